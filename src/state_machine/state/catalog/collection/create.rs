//! Creates a collection with all its partitions and channels in one step.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::field_ids::FieldIdAllocator;
use super::{creator, dialect, edit, lookup, revision};
use crate::error::Rejection;
use crate::pb::common::ConsistencyLevel;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::catalog::channel::{self, PCHANNELS};
use crate::state::catalog::param_key::{MAX_FIELD_ID, NAMESPACE_SHARDING};
use crate::state::catalog::property::{self, Properties, to_pairs};
use crate::state::catalog::{alias, database, file_resource, name, partition, schema, totals};
use crate::state::cluster::id;
use crate::state::data::history;
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::reply::CollectionCreated;
use crate::state::engine::tables::{COLLECTION_NAMES, DATABASE_COLLECTIONS};
use crate::state::streaming::pchannel;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, Rules, TIME_ZONE};

/// Idempotent: creating an identical collection succeeds, creating a different one with the same name does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateCollection {
    /// Empty means the default database.
    pub database: String,
    pub name: String,
    /// An encoded `CollectionSchema`. The proposer has normalised it and added the system fields and ids.
    pub schema: Vec<u8>,
    pub shards: u32,
    /// A `common.ConsistencyLevel`.
    pub consistency: i32,
    pub properties: Properties,
    /// The names of the initial partitions.
    pub partitions: Vec<String>,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
    pub limits: DdlLimits,
}

/// For a collection that neither sets a time zone nor inherits its database's.
const DEFAULT_TIME_ZONE: &str = "UTC";

impl Apply for CreateCollection {
    const NAME: &'static str = "create_collection";
    type Reply = CollectionCreated;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::long_running_if_many(self.partitions.len())
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionCreated, ApplyError> {
        let (mut schema, mut properties) = self.validate(ctx.rules)?;
        self.check_channels(ctx)?;
        let database = database::find(ctx, &self.database)?;
        let partitions = self.partitions.len() as u64;
        // As in Milvus, even an identical repeated create fails in a full database.
        if ctx.rules.checks_limits_before_name() {
            database::check_collection_limit(ctx, &database, &self.limits)?;
            totals::check_collection_limit(ctx.txn, &database.name, &self.limits)?;
            totals::check_capacity(ctx.txn, partitions, self.shards, &self.limits)?;
        }
        if alias::resolve(ctx.txn, database.id, &self.name)?.is_some() {
            return Err(Rejection::CollectionNameIsAlias { collection: self.name.clone() }.into());
        }
        inherit_time_zone(&mut properties, &database.properties);
        if let Some(row) = lookup(ctx.txn, database.id, &self.name)? {
            return self.compare_existing(ctx, &row, &schema, &properties);
        }
        add_v3_properties(ctx, &schema, &mut properties)?;
        totals::add_collection(ctx.txn, &database.name, &self.limits)?;
        database::add_collection(ctx, &database, &self.limits)?;
        totals::add_capacity(ctx.txn, partitions, self.shards, &self.limits)?;

        history::begin(ctx)?;
        let id = id::alloc(ctx, 1)?;
        let channels = channel::allocate(ctx, id, self.shards)?;
        for partition in &self.partitions {
            partition::insert(ctx, id, partition, self.ts)?;
        }
        let resources_changed = file_resource::bind(ctx, id, &mut schema)?;
        let mut row = store::Collection {
            id,
            database_id: database.id,
            name: self.name.clone(),
            schema: if resources_changed { edit::encode_schema(&schema)? } else { self.schema.clone() },
            shards: self.shards,
            consistency: self.consistency,
            properties,
            partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
            vchannels: channels.vchannels,
            pchannels: channels.pchannels,
            created_ts: self.ts,
            updated_ts: self.ts,
            schema_version: schema.version,
            state: store::CollectionState::Created.into(),
            aliases: 0,
            truncated_ts: 0,
            revision: 0,
            start_positions: Vec::new(),
            created_by: creator::charge_caller(ctx, &database.name)?,
            has_l0_import: false,
            has_two_phase_import: false,
        };
        revision::save(ctx, &mut row);
        COLLECTION_NAMES.put(ctx.txn, &(database.id, row.name.clone()), &store::Reference { id });
        DATABASE_COLLECTIONS.put(ctx.txn, &(database.id, id), &store::Present {});
        ctx.events.push(Event::CollectionCreated { database_id: database.id, collection_id: id, name: row.name });
        Ok(CollectionCreated { collection_id: id, existed: false })
    }
}

/// Records the use of Milvus 3.0 features, and adds the properties that 3.0 sets on every collection.
fn add_v3_properties(
    ctx: &mut CommandContext<'_, '_>,
    schema: &CollectionSchema,
    properties: &mut Vec<store::Property>,
) -> Result<(), ApplyError> {
    dialect::use_features(ctx, &dialect::schema_features(schema))?;
    dialect::record_text_use(ctx, schema)?;
    dialect::use_features(ctx, &dialect::property_features(&to_pairs(properties)))?;
    if !dialect::for_command(ctx)?.is_v3() {
        return Ok(());
    }
    FieldIdAllocator::new(schema, properties).record(properties);
    if let Err(index) = properties.binary_search_by(|property| property.key.as_str().cmp(NAMESPACE_SHARDING)) {
        properties.insert(index, store::Property { key: NAMESPACE_SHARDING.to_owned(), value: false.to_string() });
    }
    Ok(())
}

/// Adds the database's time zone, or the default, unless the collection sets its own. Keeps the properties sorted.
fn inherit_time_zone(properties: &mut Vec<store::Property>, database: &[store::Property]) {
    let Err(index) = properties.binary_search_by(|property| property.key.as_str().cmp(TIME_ZONE)) else { return };
    let inherited = database.iter().find(|property| property.key == TIME_ZONE);
    let value = inherited.map_or(DEFAULT_TIME_ZONE, |property| &property.value).to_owned();
    properties.insert(index, store::Property { key: TIME_ZONE.to_owned(), value });
}

/// Compares properties. The oldest collections may lack the time zone.
fn same_properties(stored: &[store::Property], new: &[store::Property]) -> bool {
    let not_tz = |property: &&store::Property| property.key != TIME_ZONE;
    stored == new
        || (!stored.iter().any(|property| property.key == TIME_ZONE) && stored.iter().eq(new.iter().filter(not_tz)))
}

impl fmt::Display for CreateCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::escape(name::database_or_default(&self.database));
        let name = name::escape(&self.name);
        let shards = self.shards;
        let partitions = self.partitions.len();
        write!(f, "create collection {database}.{name} shards={shards} partitions={partitions}")
    }
}

impl CreateCollection {
    /// Runs the checks that need no stored state. Returns the decoded schema and the properties to store.
    fn validate(&self, rules: Rules) -> Result<(CollectionSchema, Vec<store::Property>), Rejection> {
        name::check_collection(&self.name)?;
        let shards = u64::from(self.shards);
        let max_shards = self.limits.max_shards;
        if shards == 0 {
            return Err(Rejection::invalid("shard num must be greater than 0"));
        }
        if shards > max_shards {
            return Err(Rejection::invalid(format!("shard num ({shards}) exceeds max configuration ({max_shards})")));
        }
        if shards > u64::from(PCHANNELS) {
            return Err(Rejection::invalid(format!("shard num ({shards}) exceeds system limit ({PCHANNELS})")));
        }
        if ConsistencyLevel::try_from(self.consistency).is_err() {
            return Err(Rejection::invalid(format!("invalid consistency level: {}", self.consistency)));
        }
        self.check_partitions()?;
        let schema = schema::check(&self.schema, &self.name)?;
        Ok((schema, property::to_stored(&self.properties, rules)?))
    }

    /// Each shard needs its own pchannel.
    fn check_channels(&self, ctx: &CommandContext<'_, '_>) -> Result<(), ApplyError> {
        let shards = self.shards;
        // Every cluster has at least one pchannel, so a single shard needs no read.
        let channels = if shards > 1 { pchannel::count(ctx.txn)? } else { 1 };
        if shards > u32::from(channels) {
            let detail = format!("shard num ({shards}) exceeds max configuration ({channels})");
            return Err(Rejection::invalid(detail).into());
        }
        Ok(())
    }

    fn check_partitions(&self) -> Result<(), Rejection> {
        if self.partitions.is_empty() {
            return Err(Rejection::invalid("a collection needs at least one partition"));
        }
        partition::check_count(self.partitions.len() as u64, &self.name, &self.limits)?;
        let mut seen = BTreeSet::new();
        for partition in &self.partitions {
            name::check_partition(partition)?;
            if !seen.insert(partition) {
                return Err(Rejection::invalid(format!("duplicated partition name {partition} found")));
            }
        }
        Ok(())
    }

    /// Handles a create for an existing name: succeeds only if the request matches the existing collection.
    fn compare_existing(
        &self,
        ctx: &CommandContext<'_, '_>,
        row: &store::Collection,
        schema: &CollectionSchema,
        properties: &[store::Property],
    ) -> Result<CollectionCreated, ApplyError> {
        // Older collections differ in the dynamic field's nullability.
        let same_schema = if ctx.rules.repeated_create_ignores_dynamic_field() {
            schema::is_same_except_dynamic
        } else {
            schema::is_same
        };
        let user_properties = |properties: &[store::Property]| -> Vec<store::Property> {
            let is_system =
                |key: &str| ctx.rules.has_milvus3_dialect() && [MAX_FIELD_ID, NAMESPACE_SHARDING].contains(&key);
            properties.iter().filter(|property| !is_system(&property.key)).cloned().collect()
        };
        let same = row.shards == self.shards
            && row.consistency == self.consistency
            && same_properties(&user_properties(&row.properties), &user_properties(properties))
            && same_schema(&row.decoded_schema()?, schema)
            && self.same_partitions(ctx, row, schema)?;
        if !same {
            return Err(Rejection::CollectionDiffers { collection: self.name.clone() }.into());
        }
        Ok(CollectionCreated { collection_id: row.id, existed: true })
    }

    /// Compares the requested partitions with the existing ones. With a partition key, partitions never change.
    /// Otherwise clients may have created and dropped partitions, but the requested ones must exist.
    fn same_partitions(
        &self,
        ctx: &CommandContext<'_, '_>,
        row: &store::Collection,
        schema: &CollectionSchema,
    ) -> Result<bool, ApplyError> {
        if schema::has_partition_key(schema) {
            return Ok(row.partitions as usize == self.partitions.len());
        }
        for name in &self.partitions {
            if partition::lookup(ctx.txn, row.id, name)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
