//! Writes migrated databases, collections, partitions, aliases and indexes. They already exist in Milvus, so neither
//! quotas nor the rules for new names apply.

use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::pb::migration::catalogue_record::Kind;
use crate::pb::migration::{Alias, CatalogueRecord, Partitions};
use crate::pb::store;
use crate::state::catalog::{
    alias, channel, collection, database, file_resource, index, name, partition, schema, totals,
};
use crate::state::data::segment;
use crate::state::engine::limits::{MAX_INDEXES, MAX_NAME_BYTES, MAX_PROPERTIES, MAX_PROPERTY_BYTES};
use crate::state::engine::tables::{
    COLLECTION_NAMES, COLLECTIONS, DATABASE_COLLECTIONS, DATABASE_NAMES, DATABASES, INDEXES, PARTITIONS,
};
use crate::state::streaming::pchannel;
use crate::state::{ApplyError, ChannelNames, CommandContext, DEFAULT_DATABASE, DEFAULT_DATABASE_ID, DdlLimits};

const UNLIMITED: DdlLimits = DdlLimits {
    max_databases: u64::MAX,
    max_collections: u64::MAX,
    max_collections_per_database: u64::MAX,
    max_partitions: u64::MAX,
    max_shards: u64::MAX,
    max_general_capacity: u64::MAX,
};

pub(super) fn put(ctx: &mut CommandContext<'_, '_>, record: CatalogueRecord) -> Result<(), ApplyError> {
    record.validate()?;
    match record.kind {
        Some(Kind::Database(row)) => put_database(ctx, &row),
        Some(Kind::Collection(row)) => put_collection(ctx, row),
        Some(Kind::Partitions(partitions)) => put_partitions(ctx, &partitions),
        Some(Kind::Alias(alias)) => put_alias(ctx, &alias),
        Some(Kind::Index(row)) => put_index(ctx, &row),
        None => Ok(()),
    }
}

fn put_database(ctx: &mut CommandContext<'_, '_>, row: &store::Database) -> Result<(), ApplyError> {
    if row.id != DEFAULT_DATABASE_ID {
        if DATABASES.get(ctx.txn, &row.id)?.is_some() || DATABASE_NAMES.get(ctx.txn, &row.name)?.is_some() {
            return Err(duplicate("database", &row.name));
        }
        totals::add_database(ctx.txn, &UNLIMITED)?;
    }
    DATABASES.put(ctx.txn, &row.id, row);
    DATABASE_NAMES.put(ctx.txn, &row.name, &store::Reference { id: row.id });
    Ok(())
}

fn put_collection(ctx: &mut CommandContext<'_, '_>, row: store::Collection) -> Result<(), ApplyError> {
    let database = database_by_id(ctx.txn, row.database_id)?;
    if COLLECTIONS.get(ctx.txn, &row.id)?.is_some() || collection::resolve(ctx.txn, database.id, &row.name)?.is_some() {
        return Err(duplicate("collection", &row.name));
    }
    check_pchannels(ctx.txn, &row)?;
    channel::acquire(ctx.txn, &row.pchannels)?;
    totals::add_collection(ctx.txn, &database.name, &UNLIMITED)?;
    // Ignore the database's properties: its collection limit may be lower than the number it already has.
    database::add_collection(ctx, &store::Database { properties: Vec::new(), ..database }, &UNLIMITED)?;
    let mut row = store::Collection { partitions: 0, aliases: 0, created_by: String::new(), ..row };
    file_resource::bind_migrated(ctx, &mut row)?;
    collection::revision::save(ctx, &mut row);
    DATABASE_COLLECTIONS.put(ctx.txn, &(row.database_id, row.id), &store::Present {});
    COLLECTION_NAMES.put(ctx.txn, &(row.database_id, row.name), &store::Reference { id: row.id });
    Ok(())
}

fn check_pchannels(read: &dyn Read, row: &store::Collection) -> Result<(), ApplyError> {
    let names = ChannelNames::read(read)?;
    let count = pchannel::count(read)?;
    match row.pchannels.iter().find(|pchannel| names.number(pchannel).is_none_or(|number| number >= count)) {
        Some(unknown) => Err(Rejection::invalid(format!("there is no pchannel {}", name::truncate(unknown))).into()),
        None => Ok(()),
    }
}

fn put_partitions(ctx: &mut CommandContext<'_, '_>, record: &Partitions) -> Result<(), ApplyError> {
    let mut row = collection::find_by_id(ctx.txn, record.collection_id)?;
    for new in &record.partitions {
        let has_id = PARTITIONS.get(ctx.txn, &(row.id, new.id))?.is_some();
        if has_id || partition::lookup(ctx.txn, row.id, &new.name)?.is_some() {
            return Err(duplicate("partition", &new.name));
        }
        partition::put(ctx.txn, new);
        row.partitions = row.partitions.saturating_add(1);
    }
    totals::add_capacity(ctx.txn, record.partitions.len() as u64, row.shards, &UNLIMITED)?;
    collection::revision::save(ctx, &mut row);
    Ok(())
}

fn put_alias(ctx: &mut CommandContext<'_, '_>, record: &Alias) -> Result<(), ApplyError> {
    let mut row = collection::find_by_id(ctx.txn, record.collection_id)?;
    if collection::resolve(ctx.txn, row.database_id, &record.name)?.is_some() {
        return Err(duplicate("alias", &record.name));
    }
    let database = database_by_id(ctx.txn, row.database_id)?;
    database::add_alias(ctx.txn, &database)?;
    alias::put(ctx, &mut row, &record.name)
}

fn put_index(ctx: &mut CommandContext<'_, '_>, row: &store::Index) -> Result<(), ApplyError> {
    let collection = collection::find_by_id(ctx.txn, row.collection_id)?;
    if schema::find_field(&collection.decoded_schema()?, row.field_id).is_none() {
        return Err(Rejection::FieldNotFound { field: row.field_id.to_string() }.into());
    }
    let existing = index::list(ctx.txn, collection.id)?;
    if existing.iter().any(|other| other.id == row.id) {
        return Err(duplicate("index", &row.name));
    }
    if existing.len() >= MAX_INDEXES {
        return Err(Rejection::invalid(format!("a collection may have {MAX_INDEXES} indexes at most")).into());
    }
    INDEXES.put(ctx.txn, &(collection.id, row.id), row);
    Ok(())
}

fn database_by_id(read: &dyn Read, id: i64) -> Result<store::Database, ApplyError> {
    Ok(DATABASES.get(read, &id)?.ok_or_else(|| Rejection::invalid(format!("there is no database with id {id}")))?)
}

fn duplicate(kind: &str, name: &str) -> ApplyError {
    Rejection::invalid(format!("the name or the id of {kind} {} is taken", name::truncate(name))).into()
}

impl CatalogueRecord {
    /// Checks everything that does not depend on other records.
    pub fn validate(&self) -> Result<(), Rejection> {
        match &self.kind {
            Some(Kind::Database(row)) => check_database(row),
            Some(Kind::Collection(row)) => check_collection(row),
            Some(Kind::Partitions(record)) => check_partitions(record),
            Some(Kind::Alias(alias)) => check_name(&alias.name),
            Some(Kind::Index(row)) => {
                let lists = [&row.type_params, &row.index_params, &row.user_params];
                lists.into_iter().try_for_each(|params| check_properties(params))
            }
            None => Err(Rejection::invalid("a record of the catalogue is empty")),
        }
    }
}

fn check_database(row: &store::Database) -> Result<(), Rejection> {
    check_name(&row.name)?;
    if (row.id == DEFAULT_DATABASE_ID) != (row.name == DEFAULT_DATABASE) {
        return Err(Rejection::invalid(format!("the default database must have the id {DEFAULT_DATABASE_ID}")));
    }
    check_properties(&row.properties)
}

fn check_collection(row: &store::Collection) -> Result<(), Rejection> {
    check_name(&row.name)?;
    schema::check(&row.schema, &row.name)?;
    if row.state != i32::from(store::CollectionState::Created) {
        return Err(Rejection::invalid("the collection is being dropped"));
    }
    if row.shards == 0 || row.vchannels.len() != row.shards as usize || row.pchannels.len() != row.vchannels.len() {
        return Err(Rejection::invalid("each shard needs one vchannel and one pchannel"));
    }
    for (vchannel, pchannel) in row.vchannels.iter().zip(&row.pchannels) {
        check_name(vchannel)?;
        let is_on_pchannel = vchannel.rsplit_once('_').is_some_and(|(start, _)| start == pchannel);
        if !is_on_pchannel || segment::collection_of(vchannel) != Some(row.id) {
            let detail = format!("the vchannel {vchannel} does not name its pchannel and collection");
            return Err(Rejection::invalid(detail));
        }
    }
    check_properties(&row.properties)
}

fn check_partitions(record: &Partitions) -> Result<(), Rejection> {
    for row in &record.partitions {
        check_name(&row.name)?;
        if row.collection_id != record.collection_id || row.state != i32::from(store::PartitionState::Created) {
            return Err(Rejection::invalid(format!("the partition {} is not part of the collection", row.name)));
        }
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), Rejection> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(()),
        length => Err(Rejection::invalid(format!("a name has {length} bytes, not 1 to {MAX_NAME_BYTES}"))),
    }
}

fn check_properties(properties: &[store::Property]) -> Result<(), Rejection> {
    let bytes: usize = properties.iter().map(|property| property.key.len() + property.value.len()).sum();
    if properties.len() > MAX_PROPERTIES || bytes > MAX_PROPERTY_BYTES {
        let count = properties.len();
        let detail = format!("{count} properties of {bytes} bytes, at most {MAX_PROPERTIES} of {MAX_PROPERTY_BYTES}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    if !properties.is_sorted_by(|first, second| first.key < second.key) {
        return Err(Rejection::invalid("properties must be sorted by key, each key once"));
    }
    Ok(())
}
