//! Applies Milvus' unfinished collection and partition broadcasts, which go to vchannels, to an overlay of its keys.

use prost::Message as _;
use roost_state_machine::pb::common::ConsistencyLevel;
use roost_state_machine::pb::etcd_meta::{
    CollectionInfo, CollectionShardInfo, CollectionState, PartitionInfo, PartitionState,
};
use roost_state_machine::pb::messages::{
    AlterCollectionMessageBody, AlterCollectionMessageHeader, CreateCollectionMessageHeader,
    CreatePartitionMessageHeader, DropCollectionMessageHeader, DropPartitionMessageHeader,
    TruncateCollectionMessageHeader,
};
use roost_state_machine::pb::msg::{CreateCollectionRequest, CreatePartitionRequest, DropPartitionRequest};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::state::catalog::property_key::TRUNCATING;

use super::overlay::Overlay;
use super::task::{Outcome, Task};
use super::{access, catalog, serving};
use crate::catalog::path;
use crate::{MigrationReport, Result};

/// The key of the consistency level, both in a new schema's properties and in an AlterCollection update mask.
const CONSISTENCY: &str = "consistency_level";
/// The only path in an AlterCollection update mask that nodes act on.
pub(super) const MASK_SCHEMA: &str = "schema";

const OLD_LAYOUT: &str = "its collection is stored as in Milvus 2.1";

struct Collection {
    path: String,
    info: CollectionInfo,
}

impl Collection {
    /// Searches the given database first, then the others: the collection may have moved since the message was created.
    fn find(keys: &Overlay<'_>, database_id: i64, id: i64) -> Result<Option<Self>> {
        if let Some(stored) = Self::read(keys, path::collection(database_id, id))? {
            return Ok(Some(stored));
        }
        for database in keys.list(path::DATABASES)? {
            let [database_id] = database.ids()?;
            if let Some(stored) = Self::read(keys, path::collection(database_id, id))? {
                return Ok(Some(stored));
            }
        }
        Self::read(keys, format!("{}{id}", path::OLD_COLLECTIONS))
    }

    fn read(keys: &Overlay<'_>, path: String) -> Result<Option<Self>> {
        let Some(entry) = keys.get(&path)? else { return Ok(None) };
        Ok(Some(Collection { info: entry.decode()?, path }))
    }

    fn live(keys: &Overlay<'_>, database_id: i64, id: i64) -> Result<Option<Self>> {
        let stored = Self::find(keys, database_id, id)?;
        Ok(stored.filter(|stored| stored.info.state() == CollectionState::CollectionCreated))
    }

    fn name(&self) -> &str {
        self.info.schema.as_ref().map_or("", |schema| &schema.name)
    }

    /// Whether the fields and partitions are stored inline in the collection's value.
    fn has_old_layout(&self) -> bool {
        !self.info.partition_i_ds.is_empty() || self.info.schema.as_ref().is_some_and(|base| !base.fields.is_empty())
    }

    fn save(&self, keys: &mut Overlay<'_>) {
        keys.put(&self.path, self.info.encode_to_vec());
    }

    fn to_outcome(&self) -> Outcome {
        Outcome::NeedsAppend(format!("the collection {}", self.name()), self.info.id)
    }
}

fn already_dropped(id: i64) -> Outcome {
    Outcome::Finished(format!("the dropped collection {id}"))
}

/// Omits the start positions, which Roost takes from the acknowledgements.
pub(super) fn create(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let CreateCollectionMessageHeader { collection_id: id, db_id, .. } = task.header()?;
    // Milvus writes the collection's own key last.
    if let Some(stored) = Collection::find(keys, db_id, id)? {
        return Ok(stored.to_outcome());
    }
    let body: CreateCollectionRequest = task.body()?;
    let mut schema = task.required(body.collection_schema, "schema")?;
    let mut properties = std::mem::take(&mut schema.properties);
    let level = properties.iter().find(|pair| pair.key == CONSISTENCY).and_then(|pair| parse_consistency(&pair.value));
    let level = task.required(level, "consistency level")?;
    properties.retain(|pair| pair.key != CONSISTENCY);
    for (partition_id, name) in body.partition_i_ds.into_iter().zip(body.partition_names) {
        put_partition(keys, task, id, partition_id, name);
    }
    let info = CollectionInfo {
        id,
        db_id,
        schema: Some(CollectionSchema { db_name: body.db_name, ..put_children(keys, id, schema)? }),
        create_time: task.timestamp(),
        update_timestamp: task.timestamp(),
        shards_num: i32::try_from(body.virtual_channel_names.len()).unwrap_or(i32::MAX),
        shard_infos: vec![CollectionShardInfo::default(); body.virtual_channel_names.len()],
        virtual_channel_names: body.virtual_channel_names,
        physical_channel_names: body.physical_channel_names,
        consistency_level: level.into(),
        properties,
        ..CollectionInfo::default()
    };
    let new = Collection { path: path::collection(db_id, id), info };
    new.save(keys);
    Ok(new.to_outcome())
}

fn parse_consistency(text: &str) -> Option<ConsistencyLevel> {
    match text.parse::<i32>() {
        Ok(number) => ConsistencyLevel::try_from(number).ok(),
        Err(_) => ConsistencyLevel::from_str_name(text),
    }
}

/// Rewrites the separate keys of the schema's fields and functions. Returns the remaining schema.
fn put_children(keys: &mut Overlay<'_>, id: i64, mut schema: CollectionSchema) -> Result<CollectionSchema> {
    for prefix in [path::FIELDS, path::STRUCT_FIELDS, path::FUNCTIONS] {
        keys.remove_all(&path::children(prefix, id))?;
    }
    for field in schema.fields.drain(..) {
        keys.put(&path::field(id, field.field_id), field.encode_to_vec());
    }
    for field in schema.struct_array_fields.drain(..) {
        keys.put(&path::struct_field(id, field.field_id), field.encode_to_vec());
    }
    for function in schema.functions.drain(..) {
        keys.put(&path::function(id, function.id), function.encode_to_vec());
    }
    Ok(CollectionSchema { properties: Vec::new(), ..schema })
}

fn put_partition(keys: &mut Overlay<'_>, task: &Task, collection_id: i64, id: i64, name: String) {
    let info = PartitionInfo {
        partition_id: id,
        partition_name: name,
        partition_created_timestamp: task.timestamp(),
        collection_id,
        state: PartitionState::PartitionCreated.into(),
    };
    keys.put(&path::partition(collection_id, id), info.encode_to_vec());
}

/// Marks the collection as Dropping, so that the other modules skip its indexes, loads and segments.
pub(super) fn drop(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropCollectionMessageHeader { collection_id: id, db_id } = task.header()?;
    let Some(mut stored) = Collection::find(keys, db_id, id)? else {
        return Ok(Outcome::NeedsAppend(format!("the collection {id}"), id));
    };
    stored.info.set_state(CollectionState::CollectionDropping);
    stored.save(keys);
    let database = catalog::database_name(keys, stored.info.db_id)?;
    access::move_grants(keys, (&database, stored.name()), None)?;
    Ok(stored.to_outcome())
}

pub(super) fn alter(keys: &mut Overlay<'_>, task: &Task, report: &mut MigrationReport) -> Result<Outcome> {
    let header: AlterCollectionMessageHeader = task.header()?;
    let id = header.collection_id;
    let updates = task.required(task.body::<AlterCollectionMessageBody>()?.updates, "updates")?;
    let Some(old) = Collection::live(keys, header.db_id, id)? else { return Ok(already_dropped(id)) };
    let mut info = old.info.clone();
    let mut schema = info.schema.take().unwrap_or_default();
    for part in header.update_mask.unwrap_or_default().paths {
        match part.as_str() {
            "db" => {
                info.db_id = updates.db_id;
                schema.db_name.clone_from(&updates.db_name);
            }
            "collection_name" => schema.name.clone_from(&updates.collection_name),
            "description" => schema.description.clone_from(&updates.description),
            "properties" => info.properties.clone_from(&updates.properties),
            CONSISTENCY => info.consistency_level = updates.consistency_level,
            MASK_SCHEMA if old.has_old_layout() => return Ok(Outcome::Refused(OLD_LAYOUT)),
            MASK_SCHEMA => {
                let new = put_children(keys, id, task.required(updates.schema.clone(), "schema")?)?;
                let CollectionSchema { name, description, db_name, .. } = schema;
                schema = CollectionSchema { name, description, db_name, ..new };
            }
            _ => return Ok(Outcome::Refused("Roost does not know a part that it changes")),
        }
    }
    catalog::drop_indexes(keys, id, |_, field_id| header.dropped_field_ids.contains(&field_id))?;
    info.schema = Some(schema);
    info.update_timestamp = info.update_timestamp.max(task.timestamp());
    let path = if info.db_id == old.info.db_id { old.path.clone() } else { path::collection(info.db_id, id) };
    let new = Collection { path, info };
    replace(keys, &old, &new)?;
    if updates.alter_load_config.is_some() {
        catalog::warn_stale_replicas(&format!("the collection {}", new.name()), report);
    }
    Ok(new.to_outcome())
}

fn replace(keys: &mut Overlay<'_>, old: &Collection, new: &Collection) -> Result<()> {
    keys.remove(&old.path);
    new.save(keys);
    if old.path == new.path && old.name() == new.name() {
        return Ok(());
    }
    let old_database = catalog::database_name(keys, old.info.db_id)?;
    let new_database = catalog::database_name(keys, new.info.db_id)?;
    access::move_grants(keys, (&old_database, old.name()), Some((&new_database, new.name())))
}

/// Roost drops a vchannel's segments once that vchannel has acknowledged, as it does for its own truncations.
pub(super) fn truncate(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let TruncateCollectionMessageHeader { db_id, collection_id: id, .. } = task.header()?;
    let Some(mut stored) = Collection::live(keys, db_id, id)? else { return Ok(already_dropped(id)) };
    let info = &mut stored.info;
    info.properties.retain(|pair| pair.key != TRUNCATING);
    info.shard_infos.resize(info.virtual_channel_names.len(), CollectionShardInfo::default());
    for (shard, vchannel) in info.shard_infos.iter_mut().zip(&info.virtual_channel_names) {
        let time = task.time_tick_in(vchannel).unwrap_or(task.timestamp());
        shard.last_truncate_time_tick = shard.last_truncate_time_tick.max(time);
    }
    stored.save(keys);
    Ok(stored.to_outcome())
}

pub(super) fn create_partition(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let CreatePartitionMessageHeader { collection_id, partition_id } = task.header()?;
    let CreatePartitionRequest { db_id, partition_name, .. } = task.body()?;
    let Some(stored) = Collection::live(keys, db_id, collection_id)? else { return Ok(already_dropped(collection_id)) };
    if stored.has_old_layout() {
        return Ok(Outcome::Refused(OLD_LAYOUT));
    }
    let outcome = partition_outcome(&stored, &partition_name);
    if keys.get(&path::partition(collection_id, partition_id))?.is_none() {
        put_partition(keys, task, collection_id, partition_id, partition_name);
    }
    serving::load_new_partition(keys, collection_id, partition_id)?;
    Ok(outcome)
}

pub(super) fn drop_partition(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropPartitionMessageHeader { collection_id, partition_id } = task.header()?;
    let DropPartitionRequest { db_id, partition_name, .. } = task.body()?;
    let Some(stored) = Collection::live(keys, db_id, collection_id)? else { return Ok(already_dropped(collection_id)) };
    if stored.has_old_layout() {
        return Ok(Outcome::Refused(OLD_LAYOUT));
    }
    let path = path::partition(collection_id, partition_id);
    if let Some(entry) = keys.get(&path)? {
        let info = PartitionInfo { state: PartitionState::PartitionDropping.into(), ..entry.decode()? };
        keys.put(&path, info.encode_to_vec());
    }
    Ok(partition_outcome(&stored, &partition_name))
}

fn partition_outcome(collection: &Collection, name: &str) -> Outcome {
    Outcome::NeedsAppend(format!("the partition {name} in the collection {}", collection.name()), collection.info.id)
}
