//! Checks a [`CollectionRequirement`]: finds the collections that a request concerns, and the user's rights on them.

use std::io;

use roost_cluster::rpc::fields::{self, MalformedMessage};
use roost_state_machine::state::View;
use roost_state_machine::state::access::ANY;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;

use super::policy::Permission;
use super::policy_cache::PolicyCache;
use super::privilege::Privilege;
use super::request::{AccessRequest, cap_name};
use super::rules::CollectionRequirement;
use super::unannotated::{CollectionNeed, JobKind};

#[derive(Clone, Debug)]
pub(super) struct QualifiedName {
    pub database: String,
    pub collection: String,
}

impl QualifiedName {
    /// Like the handlers, this searches all databases.
    pub(super) fn by_id(view: &View<'_>, id: i64) -> io::Result<Option<Self>> {
        let Some(row) = view.collection_by_id(id)? else { return Ok(None) };
        let database = view.database_by_id(row.database_id)?;
        Ok(database.map(|database| QualifiedName { database: database.name, collection: row.name }))
    }

    /// What is left of a dropped collection is shown only to those who may see all collections.
    fn by_id_or_all(view: &View<'_>, id: i64) -> io::Result<Self> {
        Ok(Self::by_id(view, id)?.unwrap_or_else(Self::all))
    }

    fn all() -> Self {
        QualifiedName { database: ANY.to_owned(), collection: ANY.to_owned() }
    }
}

/// The ways in which one request names collections.
pub(super) struct NamedCollections<'a> {
    need: CollectionNeed,
    database: &'a str,
    name: Option<&'a str>,
    id: Option<i64>,
    job: Option<(JobKind, i64)>,
}

impl<'a> NamedCollections<'a> {
    pub(super) fn read(
        requirement: CollectionRequirement,
        access: AccessRequest<'a>,
    ) -> Result<Self, MalformedMessage> {
        let name = requirement.name_field.map(|number| fields::string(access.message, number)).transpose()?;
        let id = access.rule.collection_id_field.map(|number| fields::integer(access.message, number)).transpose()?;
        let job =
            requirement.job_field.map(|(kind, number)| fields::integer(access.message, number).map(|id| (kind, id)));
        Ok(NamedCollections {
            need: requirement.need,
            database: access.database,
            // Protobuf cannot tell these values from absent fields.
            name: name.filter(|name| !name.is_empty()),
            id: id.filter(|id| *id != 0),
            job: job.transpose()?,
        })
    }

    /// Whether the user has the needed right on every collection.
    pub(super) fn are_allowed(
        &self,
        view: &View<'_>,
        aliases: &PolicyCache,
        has_any_grant: impl Fn(&QualifiedName) -> bool,
        has_permission: impl Fn(&Permission<'_>) -> bool,
    ) -> io::Result<bool> {
        let is_allowed = |name: &QualifiedName| {
            let QualifiedName { database, collection: object } = name;
            let mut privileges = self.need.privileges.iter().filter_map(|name| Privilege::from_name(name));
            let permission =
                |privilege: Privilege| Permission { object_type: privilege.object_type(), privilege, database, object };
            (self.need.any_grant && has_any_grant(name))
                || privileges.any(|privilege| has_permission(&permission(privilege)))
        };
        let named = match (self.name.map(cap_name), self.id) {
            (Some(name), _) => {
                let collection = aliases.resolve_alias(self.database, name.trim()).unwrap_or_else(|| name.to_owned());
                Some(QualifiedName { database: self.database.to_owned(), collection })
            }
            (None, Some(id)) => Some(QualifiedName::by_id_or_all(view, id)?),
            (None, None) => self.need.defaults_to_all.then(QualifiedName::all),
        };
        let of_job = self.job.map(|(kind, id)| job_collections(view, kind, id)).transpose()?.unwrap_or_default();
        Ok(named.iter().all(is_allowed) && (of_job.is_empty() || of_job.iter().any(is_allowed)))
    }
}

/// Returns the collections to which a job belongs. An unknown job has none, and nothing to hide.
fn job_collections(view: &View<'_>, kind: JobKind, id: i64) -> io::Result<Vec<QualifiedName>> {
    let ids = match kind {
        JobKind::Compaction => Vec::from_iter(view.tasks().compaction(id)?.map(|row| row.collection_id)),
        JobKind::Import => Vec::from_iter(view.imports().job(id)?.map(|job| job.collection_id)),
        JobKind::Restore => {
            let snapshots = SnapshotView::new(view.as_ref());
            let Some(job) = snapshots.job(id)? else { return Ok(Vec::new()) };
            // The right to restore is one on the source.
            let source = snapshots.get(job.snapshot_id)?.map(|snapshot| snapshot.collection_id);
            source.into_iter().chain([job.id]).collect()
        }
    };
    ids.into_iter().map(|id| QualifiedName::by_id_or_all(view, id)).collect()
}
