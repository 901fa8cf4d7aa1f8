//! The properties of collections and databases that control loads: replicas, resource groups and `preload`.

use serde::{Deserialize, Serialize};

use super::{LoadCollection, change_replicas};
use crate::error::Rejection;
use crate::pb::schema::{CollectionSchema, FieldSchema};
use crate::pb::store;
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::{MAX_NAME_BYTES, MAX_REPLICAS};
use crate::state::property::{Properties, switch};
use crate::state::system_field::FIRST_USER_ID;
use crate::state::tables::{BALANCE, COLLECTIONS, DATABASES, LOADS};
use crate::state::{DEFAULT_GROUP, LOGICAL_BITS, serving};

/// The first apply version in which properties change loads.
const SINCE: u32 = 9;
/// The properties of a collection and of its database.
const REPLICAS: [&str; 2] = ["collection.replica.number", "database.replica.number"];
const GROUPS: [&str; 2] = ["collection.resource_groups", "database.resource_groups"];
const PRELOAD: &str = "preload";
/// The parameter of a field that is loaded only on request.
pub const SKIP_LOAD: &str = "field.skipLoad";

/// The requested replicas of a load. A number below 1 and an empty list mean that they are not given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadSettings {
    pub replicas: i32,
    pub groups: Vec<String>,
}

/// The replicas that the cluster's settings ask for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterReplicas {
    pub settings: LoadSettings,
    /// Whether they replace what requests and properties name.
    pub forced: bool,
}

impl ClusterReplicas {
    /// Returns the settings that a leader has applied last.
    pub fn applied(row: store::Balance) -> Self {
        let settings = LoadSettings { replicas: row.replicas, groups: row.resource_groups };
        ClusterReplicas { settings, forced: row.replicas_forced }
    }

    /// Whether there are a number and groups that fit together. As in Milvus, only such settings change loaded
    /// collections or are forced.
    pub fn is_complete(&self) -> bool {
        self.settings.replicas > 0 && !self.settings.groups.is_empty() && self.settings.resolve(&[]).is_ok()
    }

    pub fn overrides(&self) -> bool {
        self.forced && self.is_complete()
    }

    /// Returns the settings of a load. A request without number and groups gets each from the properties of the
    /// collection, or else from those of its database, or else from the cluster.
    pub fn choose(&self, given: LoadSettings, row: &store::Collection, database: &store::Database) -> LoadSettings {
        if self.overrides() {
            return self.settings.clone();
        }
        if given != LoadSettings::default() {
            return given;
        }
        let own = LoadSettings::of(row, database);
        LoadSettings {
            replicas: if own.replicas > 0 { own.replicas } else { self.settings.replicas },
            groups: if own.groups.is_empty() { self.settings.groups.clone() } else { own.groups },
        }
    }
}

fn value<'p>(properties: &'p [store::Property], key: &str) -> Option<&'p str> {
    properties.iter().find(|property| property.key == key).map(|property| property.value.as_str())
}

impl LoadSettings {
    /// Returns the settings in the properties of a collection, or else in those of its database.
    pub fn of(row: &store::Collection, database: &store::Database) -> Self {
        let property = |[own, shared]: [&str; 2]| {
            value(&row.properties, own).or_else(|| value(&database.properties, shared)).unwrap_or_default()
        };
        let groups = property(GROUPS).split(',').map(str::trim).filter(|group| !group.is_empty());
        LoadSettings { replicas: property(REPLICAS).parse().unwrap_or(0), groups: groups.map(str::to_owned).collect() }
    }

    /// Whether these properties contain any of the settings.
    pub fn are_in(set: &Properties) -> bool {
        set.iter().any(|(key, _)| REPLICAS.contains(&key.as_str()) || GROUPS.contains(&key.as_str()))
    }

    /// Refuses a name that no group can have, before [`LoadSettings::resolve`] copies it for each replica.
    pub fn check_names(&self) -> Result<(), Rejection> {
        match self.groups.iter().find(|name| name.len() > MAX_NAME_BYTES) {
            Some(name) => Err(Rejection::ResourceGroupNotFound { group: name.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the resource group of each replica. What is not given stays as in the `present` replicas.
    pub fn resolve(&self, present: &[store::Replica]) -> Result<Vec<String>, Rejection> {
        let count = usize::try_from(self.replicas).ok().filter(|count| *count > 0).unwrap_or(present.len().max(1));
        if count > MAX_REPLICAS {
            let detail = format!("the number of replicas must be in 1..={MAX_REPLICAS}, got {count}");
            return Err(Rejection::invalid(detail));
        }
        if self.groups.len() > 1 && self.groups.len() != count {
            return Err(Rejection::invalid(format!(
                "replica=[{count}] resource group=[{}], resource group num can only be 0, 1 or same as replica number",
                self.groups.join(",")
            )));
        }
        let groups = match (self.groups.as_slice(), present) {
            ([], []) => vec![DEFAULT_GROUP.to_owned()],
            ([], present) => present.iter().map(|replica| replica.resource_group.clone()).collect(),
            (given, _) => given.to_vec(),
        };
        Ok(groups.into_iter().cycle().take(count).collect())
    }
}

/// Returns the fields that a load contains unless it names others. System fields are always loaded and not listed.
pub fn usual_fields(schema: &CollectionSchema) -> impl Iterator<Item = &FieldSchema> {
    let skips = |field: &FieldSchema| {
        field.type_params.iter().any(|param| param.key == SKIP_LOAD && switch(&param.value) == Some(true))
    };
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(members).filter(move |field| field.field_id >= FIRST_USER_ID && !skips(field))
}

/// Changes the replicas of those collections that are loaded. Without `settings` each follows its properties. Returns
/// whether any has changed.
pub(in crate::state) fn configure(
    ctx: &mut CommandContext<'_, '_>,
    collections: &[i64],
    settings: Option<&LoadSettings>,
) -> Result<bool, Refusal> {
    let (known, mut changed) = (serving::groups(ctx.txn)?, false);
    for id in collections {
        let (Some(load), Some(row)) = (LOADS.get(ctx.txn, id)?, COLLECTIONS.get(ctx.txn, id)?) else { continue };
        let own = LoadSettings::of(&row, &DATABASES.get_or_default(ctx.txn, &row.database_id)?);
        match settings.unwrap_or(&own).resolve(&load.replicas).and_then(|groups| existing(groups, &known)) {
            Ok(groups) => changed |= change_replicas(ctx, *id, &groups, ctx.now_ms << LOGICAL_BITS)?,
            Err(why) if settings.is_some() => return Err(why.into()),
            // As in Milvus, properties may name missing groups. The next request to load reports that.
            Err(_) => {}
        }
    }
    Ok(changed)
}

fn existing(groups: Vec<String>, known: &serving::Groups) -> Result<Vec<String>, Rejection> {
    match groups.iter().find(|name| !known.contains_key(*name)) {
        Some(unknown) => Err(Rejection::ResourceGroupNotFound { group: unknown.clone() }),
        None => Ok(groups),
    }
}

/// Applies the properties that were just set on a collection to its load.
pub(in crate::state) fn follow(ctx: &mut CommandContext<'_, '_>, id: i64, set: &Properties) -> Result<(), Refusal> {
    if ctx.apply_version >= SINCE && LoadSettings::are_in(set) {
        configure(ctx, &[id], None)?;
    }
    if set.iter().any(|(key, _)| key == PRELOAD) {
        preload(ctx, &COLLECTIONS.get_or_default(ctx.txn, &id)?)?;
    }
    Ok(())
}

/// Loads a collection with the property `preload`, if it can be loaded now.
pub(in crate::state) fn preload(ctx: &mut CommandContext<'_, '_>, row: &store::Collection) -> Result<(), Refusal> {
    let is_wanted = ctx.apply_version >= SINCE && value(&row.properties, PRELOAD).and_then(switch) == Some(true);
    if !is_wanted || LOADS.get(ctx.txn, &row.id)?.is_some() {
        return Ok(());
    }
    let cluster = ClusterReplicas::applied(BALANCE.get_or_default(ctx.txn, &())?);
    let settings = cluster.choose(LoadSettings::default(), row, &DATABASES.get_or_default(ctx.txn, &row.database_id)?);
    let known = serving::groups(ctx.txn)?;
    let Ok(replicas) = settings.resolve(&[]).and_then(|groups| existing(groups, &known)) else { return Ok(()) };
    let fields = usual_fields(&row.decoded_schema()?).map(|field| field.field_id).collect();
    let load = LoadCollection { collection_id: row.id, replicas, fields, ts: ctx.now_ms << LOGICAL_BITS };
    match load.apply(ctx, false) {
        // An index is still missing. That is checked before anything is written.
        Ok(_) | Err(Refusal::Rejected(_)) => Ok(()),
        Err(failure) => Err(failure),
    }
}
