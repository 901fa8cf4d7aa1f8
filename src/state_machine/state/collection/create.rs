//! Creates a collection with all its partitions and channels in one step.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::field_ids::FieldIds;
use super::{creator, dialect, edit, lookup, revision};
use crate::error::Rejection;
use crate::pb::common::ConsistencyLevel;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::channel::{self, PCHANNELS};
use crate::state::context::{CommandContext, Outcome, Refusal};
use crate::state::event::Event;
use crate::state::limits::Limits;
use crate::state::param_key::{MAX_FIELD_ID, NAMESPACE_SHARDING};
use crate::state::property::{self, Properties, pairs};
use crate::state::reply::Reply;
use crate::state::tables::{COLLECTION_NAMES, DATABASE_COLLECTIONS};
use crate::state::{TIME_ZONE, alias, database, file_resource, id, name, partition, pchannel, schema, totals};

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
    pub limits: Limits,
}

/// The first apply version in which every collection has a time zone: its own, its database's, or the default one.
const INHERITED_SINCE: u32 = 4;
const USUAL_TIME_ZONE: &str = "UTC";
/// The first apply version in which equal declarations may have their parameters in a different order.
const ANY_ORDER_SINCE: u32 = 4;
/// The first apply version that ignores whether the dynamic field allows missing values. Older collections declared it
/// differently.
const ANY_DYNAMIC_SINCE: u32 = 9;
/// The first apply version that ignores partitions created later when it compares declarations.
const MORE_PARTITIONS_SINCE: u32 = 5;
/// The first apply version in which the limits apply before the name is looked up, as in Milvus. A collection at the
/// limit of its database cannot be created again, even if it is identical.
const LIMITS_FIRST_SINCE: u32 = 9;

impl CreateCollection {
    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let (mut declared, mut properties) = self.check(ctx.apply_version)?;
        self.check_channels(ctx)?;
        let database = database::find(ctx, &self.database)?;
        let partitions = self.partitions.len() as u64;
        if ctx.apply_version >= LIMITS_FIRST_SINCE {
            database::collections_below_limit(ctx, &database, &self.limits)?;
            totals::collections_below_limit(ctx.txn, &database.name, &self.limits)?;
            totals::capacity_below_limit(ctx.txn, partitions, self.shards, &self.limits)?;
        }
        if alias::target(ctx.txn, database.id, &self.name)?.is_some() {
            return Err(Rejection::CollectionNameIsAlias { collection: self.name.clone() }.into());
        }
        if ctx.apply_version >= INHERITED_SINCE {
            inherit(&mut properties, &database.properties);
        }
        if let Some(row) = lookup(ctx.txn, database.id, &self.name)? {
            return self.compare(ctx, &row, &declared, &properties);
        }
        complete_for_3(ctx, &declared, &mut properties)?;
        totals::add_collection(ctx.txn, &database.name, &self.limits)?;
        database::add_collection(ctx, &database, &self.limits)?;
        totals::add_capacity(ctx.txn, partitions, self.shards, &self.limits)?;

        let id = id::take(ctx, 1)?;
        let placed = channel::place(ctx, id, self.shards)?;
        for partition in &self.partitions {
            partition::insert(ctx, id, partition, self.ts)?;
        }
        let has_other_resources = file_resource::bind(ctx, id, &mut declared)?;
        let mut row = store::Collection {
            id,
            database_id: database.id,
            name: self.name.clone(),
            schema: if has_other_resources { edit::encoded(&declared)? } else { self.schema.clone() },
            shards: self.shards,
            consistency: self.consistency,
            properties,
            partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
            vchannels: placed.vchannels,
            pchannels: placed.pchannels,
            created_ts: self.ts,
            updated_ts: self.ts,
            schema_version: declared.version,
            state: store::CollectionState::Created.into(),
            aliases: 0,
            truncated_ts: 0,
            revision: 0,
            start_positions: Vec::new(),
            created_by: creator::add(ctx, &database.name)?,
        };
        revision::save(ctx, &mut row);
        COLLECTION_NAMES.put(ctx.txn, &(database.id, row.name.clone()), &store::Reference { id });
        DATABASE_COLLECTIONS.put(ctx.txn, &(database.id, id), &store::Present {});
        ctx.events.push(Event::CollectionCreated { database_id: database.id, collection_id: id, name: row.name });
        Ok(Reply::CollectionCreated { collection_id: id, existed: false })
    }

    /// Checks everything that does not depend on other rows.
    fn check(&self, apply_version: u32) -> Result<(CollectionSchema, Vec<store::Property>), Rejection> {
        name::collection_name(&self.name)?;
        let (shards, max_shards) = (u64::from(self.shards), self.limits.max_shards);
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
        let declared = schema::check(&self.schema, &self.name)?;
        Ok((declared, property::stored(&self.properties, apply_version)?))
    }

    /// Each shard needs its own pchannel.
    fn check_channels(&self, ctx: &CommandContext<'_, '_>) -> Result<(), Refusal> {
        let shards = self.shards;
        // Every cluster has one, so most creations read nothing.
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
            name::partition_name(partition)?;
            if !seen.insert(partition) {
                return Err(Rejection::invalid(format!("duplicated partition name {partition} found")));
            }
        }
        Ok(())
    }

    /// Returns the reply if a collection with this name exists.
    fn compare(
        &self,
        ctx: &CommandContext<'_, '_>,
        row: &store::Collection,
        declared: &CollectionSchema,
        properties: &[store::Property],
    ) -> Outcome {
        let version = ctx.apply_version;
        let same_schema = match version {
            ..ANY_ORDER_SINCE => schema::same,
            ANY_ORDER_SINCE..ANY_DYNAMIC_SINCE => schema::same_in_any_order,
            _ => schema::same_but_for_dynamic,
        };
        let own = |properties: &[store::Property]| -> Vec<store::Property> {
            let is_added = |key: &str| version >= dialect::SINCE && [MAX_FIELD_ID, NAMESPACE_SHARDING].contains(&key);
            properties.iter().filter(|property| !is_added(&property.key)).cloned().collect()
        };
        let same = row.shards == self.shards
            && row.consistency == self.consistency
            && same_properties(&own(&row.properties), &own(properties))
            && same_schema(&row.decoded_schema()?, declared)
            && self.same_partitions(ctx, row, declared)?;
        if !same {
            return Err(Rejection::CollectionDiffers { collection: self.name.clone() }.into());
        }
        Ok(Reply::CollectionCreated { collection_id: row.id, existed: true })
    }

    /// Compares the declared partitions with the existing ones. Those of a partition key never change. In other
    /// collections clients may create and drop partitions, but the declared ones must exist.
    fn same_partitions(
        &self,
        ctx: &CommandContext<'_, '_>,
        row: &store::Collection,
        declared: &CollectionSchema,
    ) -> Result<bool, Refusal> {
        if ctx.apply_version < MORE_PARTITIONS_SINCE || schema::has_partition_key(declared) {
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

/// Records the use of features of Milvus 3.0, and adds the properties that it gives to every collection.
fn complete_for_3(
    ctx: &mut CommandContext<'_, '_>,
    schema: &CollectionSchema,
    properties: &mut Vec<store::Property>,
) -> Result<(), Refusal> {
    dialect::begin_uses(ctx, &dialect::features_of_schema(schema))?;
    dialect::begin_uses(ctx, &dialect::features_of_properties(&pairs(properties)))?;
    if !dialect::at(ctx)?.is_3() {
        return Ok(());
    }
    FieldIds::after(schema, properties).record(properties);
    if let Err(place) = properties.binary_search_by(|property| property.key.as_str().cmp(NAMESPACE_SHARDING)) {
        properties.insert(place, store::Property { key: NAMESPACE_SHARDING.to_owned(), value: false.to_string() });
    }
    Ok(())
}

/// Adds properties from the database that the collection does not set. Keeps them sorted.
fn inherit(properties: &mut Vec<store::Property>, database: &[store::Property]) {
    let Err(place) = properties.binary_search_by(|property| property.key.as_str().cmp(TIME_ZONE)) else { return };
    let own = database.iter().find(|property| property.key == TIME_ZONE);
    let value = own.map_or(USUAL_TIME_ZONE, |property| &property.value).to_owned();
    properties.insert(place, store::Property { key: TIME_ZONE.to_owned(), value });
}

/// Compares properties. Collections older than [`INHERITED_SINCE`] may lack the inherited ones.
fn same_properties(stored: &[store::Property], declared: &[store::Property]) -> bool {
    let own = |property: &&store::Property| property.key != TIME_ZONE;
    stored == declared
        || (!stored.iter().any(|property| property.key == TIME_ZONE) && stored.iter().eq(declared.iter().filter(own)))
}

impl fmt::Display for CreateCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (database, name) = (name::database_or_default(&self.database).escape_debug(), self.name.escape_debug());
        let (shards, partitions) = (self.shards, self.partitions.len());
        write!(f, "create collection {database}.{name} shards={shards} partitions={partitions}")
    }
}
