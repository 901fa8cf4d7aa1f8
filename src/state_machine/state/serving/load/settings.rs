//! The properties of collections and databases that control loads: replicas, resource groups and `preload`.

use serde::{Deserialize, Serialize};

use super::load_collection::LoadCollection;
use super::memory::MemoryBudget;
use super::{allowed_groups, replicas};
use crate::error::Rejection;
use crate::pb::schema::{CollectionSchema, FieldSchema};
use crate::pb::store;
use crate::state::catalog::property::{Properties, parse_bool};
use crate::state::catalog::property_key::{GROUP_KEYS, REPLICA_KEYS};
use crate::state::catalog::system_field::FIRST_USER_ID;
use crate::state::engine::clock::LOGICAL_BITS;
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::tables::{BALANCE, COLLECTIONS, DATABASES, LOADS};
use crate::state::serving::group;
use crate::state::serving::placement::{DEFAULT_GROUP, GroupMap};
use crate::state::{Apply, ApplyError, CommandContext};

const PRELOAD: &str = "preload";
/// The type parameter that excludes a field from loads unless it is requested explicitly.
pub const SKIP_LOAD: &str = "field.skipLoad";

/// The requested replicas of a load. A number below 1 or an empty list means unspecified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadSettings {
    pub replicas: i32,
    pub groups: Vec<String>,
}

/// The cluster-level replica settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterReplicas {
    pub settings: LoadSettings,
    /// Whether these settings override requests and properties.
    pub forced: bool,
}

impl ClusterReplicas {
    /// Returns the settings that a leader last applied, which are stored in the balancer's row.
    pub fn from_row(row: store::Balance) -> Self {
        let settings = LoadSettings { replicas: row.replicas, groups: row.resource_groups };
        ClusterReplicas { settings, forced: row.replicas_forced }
    }

    /// Whether the replica number and the groups are both set and consistent. As in Milvus, only complete settings
    /// change loaded collections or can be forced.
    pub fn is_complete(&self) -> bool {
        self.settings.replicas > 0 && !self.settings.groups.is_empty() && self.settings.resolve(&[]).is_ok()
    }

    pub fn is_forced(&self) -> bool {
        self.forced && self.is_complete()
    }

    /// Returns the effective settings of a load. If the request sets neither a number nor groups, each is taken from
    /// the collection's properties, then the database's properties, then the cluster settings.
    pub fn effective(
        &self,
        request: LoadSettings,
        row: &store::Collection,
        database: &store::Database,
    ) -> LoadSettings {
        if self.is_forced() {
            return self.settings.clone();
        }
        if request != LoadSettings::default() {
            return request;
        }
        let props = LoadSettings::from_properties(row, database);
        LoadSettings {
            replicas: if props.replicas > 0 { props.replicas } else { self.settings.replicas },
            groups: if props.groups.is_empty() { self.settings.groups.clone() } else { props.groups },
        }
    }
}

fn property_value<'p>(properties: &'p [store::Property], key: &str) -> Option<&'p str> {
    properties.iter().find(|property| property.key == key).map(|property| property.value.as_str())
}

/// Returns a property of a collection, or else the corresponding one of its database.
pub(crate) fn inherited_property<'p>(
    row: &'p store::Collection,
    database: &'p store::Database,
    [key, database_key]: [&str; 2],
) -> Option<&'p str> {
    property_value(&row.properties, key).or_else(|| property_value(&database.properties, database_key))
}

fn split_groups(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|group| !group.is_empty())
}

/// Returns the resource groups that these properties name.
pub(super) fn named_groups(set: &Properties) -> impl Iterator<Item = &str> {
    set.iter().filter(|(key, _)| GROUP_KEYS.contains(&key.as_str())).flat_map(|(_, value)| split_groups(value))
}

impl LoadSettings {
    /// Returns the settings in the properties of a collection, or else in those of its database.
    pub fn from_properties(row: &store::Collection, database: &store::Database) -> Self {
        let property = |keys| inherited_property(row, database, keys).unwrap_or_default();
        LoadSettings {
            replicas: property(REPLICA_KEYS).parse().unwrap_or(0),
            groups: split_groups(property(GROUP_KEYS)).map(str::to_owned).collect(),
        }
    }

    /// Whether the properties set the replica number or the resource groups.
    pub fn has_any_key(set: &Properties) -> bool {
        set.iter().any(|(key, _)| REPLICA_KEYS.contains(&key.as_str()) || GROUP_KEYS.contains(&key.as_str()))
    }

    /// Rejects an overlong group name before [`LoadSettings::resolve`] copies it for each replica.
    pub fn check_names(&self) -> Result<(), Rejection> {
        match self.groups.iter().find(|name| name.len() > MAX_NAME_BYTES) {
            Some(name) => Err(Rejection::ResourceGroupNotFound { group: name.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the resource group of each replica. Unspecified settings are taken from the `existing` replicas.
    pub fn resolve(&self, existing: &[store::Replica]) -> Result<Vec<String>, Rejection> {
        let count = usize::try_from(self.replicas).ok().filter(|count| *count > 0).unwrap_or(existing.len().max(1));
        replicas::check_count(count)?;
        if self.groups.len() > 1 && self.groups.len() != count {
            return Err(Rejection::invalid(format!(
                "replica=[{count}] resource group=[{}], resource group num can only be 0, 1 or same as replica number",
                self.groups.join(",")
            )));
        }
        let groups = match (self.groups.as_slice(), existing) {
            ([], []) => vec![DEFAULT_GROUP.to_owned()],
            ([], existing) => existing.iter().map(|replica| replica.resource_group.clone()).collect(),
            (names, _) => names.to_vec(),
        };
        Ok(groups.into_iter().cycle().take(count).collect())
    }

    /// Like [`Self::resolve`], but also requires the groups to exist.
    fn resolve_among(&self, existing: &[store::Replica], all_groups: &GroupMap) -> Result<Vec<String>, Rejection> {
        let groups = self.resolve(existing)?;
        replicas::check_groups(&groups, all_groups)?;
        Ok(groups)
    }
}

/// Returns the fields to load if a request lists none. System fields are always loaded and are not included.
pub fn default_load_fields(schema: &CollectionSchema) -> impl Iterator<Item = &FieldSchema> {
    let is_skipped = |field: &FieldSchema| {
        field.type_params.iter().any(|param| param.key == SKIP_LOAD && parse_bool(&param.value) == Some(true))
    };
    let subfields = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(subfields).filter(move |field| field.field_id >= FIRST_USER_ID && !is_skipped(field))
}

/// Updates the replicas of the loaded collections among `collections`. Without `settings`, each uses its own
/// properties, as far as its memory ceiling allows. Returns whether any load changed.
pub(crate) fn configure(
    ctx: &mut CommandContext<'_, '_>,
    collections: &[i64],
    settings: Option<&LoadSettings>,
) -> Result<bool, ApplyError> {
    let all_groups = group::all(ctx.txn)?;
    let mut budget = MemoryBudget::default();
    let mut changed = false;
    for id in collections {
        match configure_one(ctx, *id, settings, &all_groups, &mut budget) {
            Ok(has_changed) => changed |= has_changed,
            Err(ApplyError::Rejected(Rejection::QuotaExceeded { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(changed)
}

/// `settings` come from an operator, so they may exceed the memory ceiling.
fn configure_one(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    settings: Option<&LoadSettings>,
    all_groups: &GroupMap,
    budget: &mut MemoryBudget,
) -> Result<bool, ApplyError> {
    let (Some(load), Some(row)) = (LOADS.get(ctx.txn, &id)?, COLLECTIONS.get(ctx.txn, &id)?) else { return Ok(false) };
    let database = DATABASES.get_or_default(ctx.txn, &row.database_id)?;
    let props = LoadSettings::from_properties(&row, &database);
    let groups = match settings.unwrap_or(&props).resolve_among(&load.replicas, all_groups) {
        Ok(groups) => allowed_groups::confine(ctx.txn, &database, groups)?,
        Err(error) if settings.is_some() => return Err(error.into()),
        // As in Milvus, properties may refer to missing groups. The next load request reports the error.
        Err(_) => return Ok(false),
    };
    if settings.is_none() {
        budget.admit(ctx.txn, &database, Some(&load), (&load, groups.len()))?;
    }
    replicas::change(ctx, id, &groups, ctx.now_ms << LOGICAL_BITS)
}

/// Applies the properties that were just set on a collection to its load.
pub(crate) fn on_properties_set(ctx: &mut CommandContext<'_, '_>, id: i64, set: &Properties) -> Result<(), ApplyError> {
    if ctx.rules.properties_change_loads() && LoadSettings::has_any_key(set) {
        allowed_groups::check_properties(ctx.txn, &allowed_groups::database_of(ctx.txn, id)?, set)?;
        let all_groups = group::all(ctx.txn)?;
        configure_one(ctx, id, None, &all_groups, &mut MemoryBudget::default())?;
    }
    if set.iter().any(|(key, _)| key == PRELOAD) {
        preload(ctx, &COLLECTIONS.get_or_default(ctx.txn, &id)?)?;
    }
    Ok(())
}

/// Loads a collection with the property `preload`, if it can be loaded now.
pub(crate) fn preload(ctx: &mut CommandContext<'_, '_>, row: &store::Collection) -> Result<(), ApplyError> {
    let is_enabled = ctx.rules.properties_change_loads()
        && property_value(&row.properties, PRELOAD).and_then(parse_bool) == Some(true);
    if !is_enabled || LOADS.get(ctx.txn, &row.id)?.is_some() {
        return Ok(());
    }
    let cluster = ClusterReplicas::from_row(BALANCE.get_or_default(ctx.txn, &())?);
    let database = DATABASES.get_or_default(ctx.txn, &row.database_id)?;
    let settings = cluster.effective(LoadSettings::default(), row, &database);
    let all = group::all(ctx.txn)?;
    let Ok(replicas) = settings.resolve_among(&[], &all) else { return Ok(()) };
    let replicas = allowed_groups::confine(ctx.txn, &database, replicas)?;
    let fields = default_load_fields(&row.decoded_schema()?).map(|field| field.field_id).collect();
    let load = LoadCollection { collection_id: row.id, replicas, fields, ts: ctx.now_ms << LOGICAL_BITS };
    match load.apply(ctx) {
        // A rejection, such as for a missing index, happens before any write, so it is safe to ignore.
        Ok(_) | Err(ApplyError::Rejected(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Subjects the load of a collection to the ceilings of the database that it is about to move to.
pub(crate) fn on_moving(ctx: &mut CommandContext<'_, '_>, id: i64, to: &store::Database) -> Result<(), ApplyError> {
    let Some(load) = LOADS.get(ctx.txn, &id)? else { return Ok(()) };
    MemoryBudget::default().admit(ctx.txn, to, None, (&load, load.replicas.len()))?;
    allowed_groups::move_replicas(ctx, to, &load)
}
