//! The beginning of an import: the cluster must be empty, and gives up what it has made for itself.

use std::io;
use std::ops::ControlFlow;

use roost_raft::kv::{Read, Space};
use serde::{Deserialize, Serialize};

use super::records::shown;
use super::{Digest, clear, former};
use crate::error::Rejection;
use crate::pb::migration::{Former, Import, Phase};
use crate::state::access::{ROOT, is_built_in};
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::{MAX_DESCRIPTION_BYTES, MAX_NAME_BYTES};
use crate::state::quarantine::WOODPECKER;
use crate::state::tables::{
    COLLECTIONS, DATABASES, MIGRATION, PRIVILEGE_GROUPS, RESOURCE_GROUPS, ROLES, STREAMING, USERS,
};
use crate::state::undrop::DROPPED;
use crate::state::{DEFAULT_DATABASE_ID, DEFAULT_GROUP, Event, journal, keyspace, worker};

/// Maximum number of rows that an empty cluster may have left from earlier use. One command deletes them.
const MAX_LEFT_ROWS: usize = 1 << 18;
/// The folder of the keys that Roost writes outside Milvus' root path.
pub(super) const OWN_KEYS: &str = "roost/";

/// Opens an import. Changes nothing if the import with this digest is open or done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    pub digest: Digest,
    pub batches: u64,
    /// The old cluster's root path.
    pub root: String,
    pub description: String,
}

impl Begin {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), Refusal> {
        let earlier = super::import(ctx.txn)?;
        if earlier.is_open() && (earlier.phase() == Phase::Aborting || !earlier.is_of(self.digest)) {
            return Err(taken(&earlier).into());
        }
        if earlier.is_exported() {
            return Err(Rejection::invalid("the cluster was exported: use `roostctl export undo` first").into());
        }
        if earlier.is_of(self.digest) {
            return Ok(());
        }
        self.check(ctx.txn)?;
        let mut import = Import {
            phase: Phase::Receiving.into(),
            digest: self.digest.to_vec(),
            batches: self.batches,
            description: self.description.clone(),
            applied_digest: Digest::default().to_vec(),
            began_ms: ctx.now_ms,
            revision: keyspace::revisions(ctx.txn)?.current,
            root_path: self.root.clone(),
            former: Some(remembered(ctx.txn)?),
            ..Import::default()
        };
        former::keep(ctx.txn)?;
        if !clear::step(ctx, &mut import, MAX_LEFT_ROWS)? {
            return Err(not_empty(&format!("more than {MAX_LEFT_ROWS} rows from earlier use")).into());
        }
        MIGRATION.put(ctx.txn, &(), &import);
        ctx.events.push(Event::MigrationChanged);
        Ok(journal::event(journal::MIGRATION, "began", self.digest).detail(self.description.clone()).write(ctx)?)
    }

    /// Returns why a new import would be refused.
    pub fn objection(&self, read: &dyn Read) -> io::Result<Option<Rejection>> {
        match self.check(read) {
            Ok(()) => Ok(None),
            Err(Refusal::Rejected(rejection)) => Ok(Some(rejection)),
            Err(Refusal::Storage(error)) => Err(error),
        }
    }

    fn check(&self, read: &dyn Read) -> Result<(), Refusal> {
        if !(1..=MAX_NAME_BYTES).contains(&self.root.len()) {
            return Err(Rejection::invalid(format!("a root path has 1 to {MAX_NAME_BYTES} bytes")).into());
        }
        if self.description.len() > MAX_DESCRIPTION_BYTES || self.description.contains(char::is_control) {
            let detail = format!("a description is one line of at most {MAX_DESCRIPTION_BYTES} bytes");
            return Err(Rejection::invalid(detail).into());
        }
        if let Some(own) = worker::root(read)? {
            self.check_root(&own)?;
        }
        check_no_workers(read)?;
        match content(read)?.or(foreign_key(read, &self.root)?) {
            Some(content) => Err(not_empty(&content).into()),
            None => Ok(()),
        }
    }

    /// Checks that Milvus' processes will find their keys below this cluster's root path.
    pub fn check_root(&self, own: &str) -> Result<(), Rejection> {
        if self.root == own {
            return Ok(());
        }
        Err(Rejection::invalid(format!(
            "the old cluster's root path is {:?}, but this cluster's etcd.root_path is {own:?}: \
             set it on all nodes and restart them",
            self.root
        )))
    }
}

fn taken(open: &Import) -> Rejection {
    if open.phase() == Phase::Aborting {
        return open.not_ready();
    }
    let Import { description, applied, batches, .. } = open;
    Rejection::invalid(format!(
        "another import is open ({description}; {applied} of {batches} batches): go on with the same keys, \
         or empty the cluster with `roostctl import milvus --abort --yes`"
    ))
}

fn not_empty(content: &str) -> Rejection {
    Rejection::invalid(format!("an import needs an empty cluster, but this one has {content}"))
}

/// Fails if a process of Milvus is registered.
pub(super) fn check_no_workers(read: &dyn Read) -> Result<(), Refusal> {
    let workers = worker::all(read)?;
    let Some(first) = workers.first() else { return Ok(()) };
    let count = workers.len();
    let role = worker::role_name(first.role());
    let detail = format!(
        "processes of Milvus are registered at this cluster ({count}, such as {role} {} at {}): \
         stop them, and wait until their sessions have ended",
        first.id, first.address
    );
    Err(Rejection::invalid(detail).into())
}

/// Names something that users have created.
fn content(read: &dyn Read) -> io::Result<Option<String>> {
    if let Some((_, row)) = COLLECTIONS.page(read, &(), None, 1)?.pop() {
        return Ok(Some(format!("the collection {}", row.name)));
    }
    if let Some((id, _)) = DROPPED.page(read, &(), None, 1)?.pop() {
        return Ok(Some(format!("the dropped collection {id}, which could return")));
    }
    if let Some((_, row)) = DATABASES.page(read, &(), None, 2)?.iter().find(|(id, _)| *id != DEFAULT_DATABASE_ID) {
        return Ok(Some(format!("the database {}", row.name)));
    }
    if let Some((name, _)) = USERS.page(read, &(), None, 2)?.iter().find(|(name, _)| name != ROOT) {
        return Ok(Some(format!("the user {name}")));
    }
    if let Some((name, _)) = ROLES.page(read, &(), None, 3)?.iter().find(|(name, _)| !is_built_in(name)) {
        return Ok(Some(format!("the role {name}")));
    }
    if let Some((name, _)) = RESOURCE_GROUPS.page(read, &(), None, 2)?.iter().find(|(name, _)| name != DEFAULT_GROUP) {
        return Ok(Some(format!("the resource group {name}")));
    }
    Ok(PRIVILEGE_GROUPS.page(read, &(), None, 1)?.pop().map(|(name, _)| format!("the privilege group {name}")))
}

/// Names a key of another user of the etcd API, such as a Milvus with its own coordinators. An import would delete it.
fn foreign_key(read: &dyn Read, root: &str) -> io::Result<Option<String>> {
    let folder = format!("{root}/");
    let catalogue = format!("{root}/meta/root-coord/");
    let mut found = None;
    let mut seen = 0;
    read.scan_prefix(Space::KEYS, &[], &mut |key, _| {
        let is_below = |folder: &str| key.starts_with(folder.as_bytes());
        if is_below(&catalogue) || ![folder.as_str(), WOODPECKER, OWN_KEYS].into_iter().any(is_below) {
            found = Some(format!("the key {} of another client of its etcd API", shown(key)));
        }
        seen += 1;
        Ok(if found.is_some() || seen > MAX_LEFT_ROWS { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(found)
}

fn remembered(read: &dyn Read) -> io::Result<Former> {
    let streaming_revision = STREAMING.get_or_default(read, &())?.revision;
    Ok(Former { founded_ms: super::founded_ms(read)?, streaming_revision })
}
