//! Finishes changes of collections and partitions. Their messages go to the collection's vchannels.

use prost::Message as _;
use roost_core::pb::common::ConsistencyLevel;
use roost_core::pb::etcd_meta::{CollectionInfo, CollectionShardInfo, CollectionState, PartitionInfo, PartitionState};
use roost_core::pb::messages::{
    AlterCollectionMessageBody, AlterCollectionMessageHeader, CreateCollectionMessageHeader,
    CreatePartitionMessageHeader, DropCollectionMessageHeader, DropPartitionMessageHeader,
    TruncateCollectionMessageHeader,
};
use roost_core::pb::msg::{CreateCollectionRequest, CreatePartitionRequest, DropPartitionRequest};
use roost_core::pb::schema::CollectionSchema;

use super::{Outcome, Overlay, Task, access, catalogue, serving};
use crate::catalogue::path;
use crate::{Report, Result};

/// The name of the level among the properties of a new schema, and in the mask of an alteration.
const CONSISTENCY: &str = "consistency_level";
/// The property with which Milvus keeps compactions from a collection during its truncation.
const TRUNCATING: &str = "collection.on.truncating";
/// The part of an alteration on which nodes act.
pub(super) const MASK_SCHEMA: &str = "schema";

const OLD_LAYOUT: &str = "its collection is stored as in Milvus 2.1";

/// A collection and the path of its key.
struct Found {
    path: String,
    info: CollectionInfo,
}

impl Found {
    /// Looks in the given database first. The collection may have moved since the message was made.
    fn new(keys: &Overlay<'_>, database_id: i64, id: i64) -> Result<Option<Self>> {
        if let Some(found) = Self::at(keys, path::collection(database_id, id))? {
            return Ok(Some(found));
        }
        for database in keys.list(path::DATABASES)? {
            let [database_id] = database.ids()?;
            if let Some(found) = Self::at(keys, path::collection(database_id, id))? {
                return Ok(Some(found));
            }
        }
        Self::at(keys, format!("{}{id}", path::OLD_COLLECTIONS))
    }

    fn at(keys: &Overlay<'_>, path: String) -> Result<Option<Self>> {
        let Some(entry) = keys.get(&path)? else { return Ok(None) };
        Ok(Some(Found { info: entry.decode()?, path }))
    }

    fn live(keys: &Overlay<'_>, database_id: i64, id: i64) -> Result<Option<Self>> {
        let found = Self::new(keys, database_id, id)?;
        Ok(found.filter(|found| found.info.state() == CollectionState::CollectionCreated))
    }

    fn name(&self) -> &str {
        self.info.schema.as_ref().map_or("", |schema| &schema.name)
    }

    /// Whether Milvus reads its fields and partitions from its own key.
    fn has_old_layout(&self) -> bool {
        !self.info.partition_i_ds.is_empty() || self.info.schema.as_ref().is_some_and(|own| !own.fields.is_empty())
    }

    fn save(&self, keys: &mut Overlay<'_>) {
        keys.put(&self.path, self.info.encode_to_vec());
    }

    fn owed(&self) -> Outcome {
        Outcome::Owed(format!("the collection {}", self.name()), self.info.id)
    }
}

fn gone(id: i64) -> Outcome {
    Outcome::Finished(format!("the dropped collection {id}"))
}

/// The start positions are left out: Roost takes them from the acknowledgements.
pub(super) fn create(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let CreateCollectionMessageHeader { collection_id: id, db_id, .. } = task.header()?;
    // Milvus writes the collection's own key last.
    if let Some(found) = Found::new(keys, db_id, id)? {
        return Ok(found.owed());
    }
    let body: CreateCollectionRequest = task.body()?;
    let mut schema = task.required(body.collection_schema, "schema")?;
    let mut properties = std::mem::take(&mut schema.properties);
    let level = properties.iter().find(|pair| pair.key == CONSISTENCY).and_then(|pair| level(&pair.value));
    let level = task.required(level, "consistency level")?;
    properties.retain(|pair| pair.key != CONSISTENCY);
    for (partition_id, name) in body.partition_i_ds.into_iter().zip(body.partition_names) {
        put_partition(keys, task, id, partition_id, name);
    }
    let info = CollectionInfo {
        id,
        db_id,
        schema: Some(CollectionSchema { db_name: body.db_name, ..put_parts(keys, id, schema)? }),
        create_time: task.time(),
        update_timestamp: task.time(),
        shards_num: i32::try_from(body.virtual_channel_names.len()).unwrap_or(i32::MAX),
        shard_infos: vec![CollectionShardInfo::default(); body.virtual_channel_names.len()],
        virtual_channel_names: body.virtual_channel_names,
        physical_channel_names: body.physical_channel_names,
        consistency_level: level.into(),
        properties,
        ..CollectionInfo::default()
    };
    let new = Found { path: path::collection(db_id, id), info };
    new.save(keys);
    Ok(new.owed())
}

fn level(text: &str) -> Option<ConsistencyLevel> {
    match text.parse::<i32>() {
        Ok(number) => ConsistencyLevel::try_from(number).ok(),
        Err(_) => ConsistencyLevel::from_str_name(text),
    }
}

/// Replaces the parts of a schema that have keys of their own. Returns the rest.
fn put_parts(keys: &mut Overlay<'_>, id: i64, mut schema: CollectionSchema) -> Result<CollectionSchema> {
    for prefix in [path::FIELDS, path::STRUCT_FIELDS, path::FUNCTIONS] {
        keys.remove_all(&path::parts(prefix, id))?;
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
        partition_created_timestamp: task.time(),
        collection_id,
        state: PartitionState::PartitionCreated.into(),
    };
    keys.put(&path::partition(collection_id, id), info.encode_to_vec());
}

/// The other subjects leave out the indexes, loads and segments of a collection in the state Dropping.
pub(super) fn drop(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropCollectionMessageHeader { collection_id: id, db_id } = task.header()?;
    let Some(mut found) = Found::new(keys, db_id, id)? else {
        return Ok(Outcome::Owed(format!("the collection {id}"), id));
    };
    found.info.set_state(CollectionState::CollectionDropping);
    found.save(keys);
    let database = catalogue::database_name(keys, found.info.db_id)?;
    access::move_grants(keys, (&database, found.name()), None)?;
    Ok(found.owed())
}

pub(super) fn alter(keys: &mut Overlay<'_>, task: &Task, report: &mut Report) -> Result<Outcome> {
    let header: AlterCollectionMessageHeader = task.header()?;
    let id = header.collection_id;
    let updates = task.required(task.body::<AlterCollectionMessageBody>()?.updates, "updates")?;
    let Some(old) = Found::live(keys, header.db_id, id)? else { return Ok(gone(id)) };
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
                let new = put_parts(keys, id, task.required(updates.schema.clone(), "schema")?)?;
                let CollectionSchema { name, description, db_name, .. } = schema;
                schema = CollectionSchema { name, description, db_name, ..new };
            }
            _ => return Ok(Outcome::Refused("Roost does not know a part that it changes")),
        }
    }
    catalogue::drop_indexes(keys, id, |_, field_id| header.dropped_field_ids.contains(&field_id))?;
    info.schema = Some(schema);
    info.update_timestamp = info.update_timestamp.max(task.time());
    let path = if info.db_id == old.info.db_id { old.path.clone() } else { path::collection(info.db_id, id) };
    let new = Found { path, info };
    replace(keys, &old, &new)?;
    if updates.alter_load_config.is_some() {
        catalogue::note_replicas(&format!("the collection {}", new.name()), report);
    }
    Ok(new.owed())
}

fn replace(keys: &mut Overlay<'_>, old: &Found, new: &Found) -> Result<()> {
    keys.remove(&old.path);
    new.save(keys);
    if old.path == new.path && old.name() == new.name() {
        return Ok(());
    }
    let old_database = catalogue::database_name(keys, old.info.db_id)?;
    let new_database = catalogue::database_name(keys, new.info.db_id)?;
    access::move_grants(keys, (&old_database, old.name()), Some((&new_database, new.name())))
}

/// Roost drops the segments of each vchannel when it has the acknowledgement, as for a truncation of its own.
pub(super) fn truncate(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let TruncateCollectionMessageHeader { db_id, collection_id: id, .. } = task.header()?;
    let Some(mut found) = Found::live(keys, db_id, id)? else { return Ok(gone(id)) };
    let info = &mut found.info;
    info.properties.retain(|pair| pair.key != TRUNCATING);
    info.shard_infos.resize(info.virtual_channel_names.len(), CollectionShardInfo::default());
    for (shard, vchannel) in info.shard_infos.iter_mut().zip(&info.virtual_channel_names) {
        let time = task.time_in(vchannel).unwrap_or(task.time());
        shard.last_truncate_time_tick = shard.last_truncate_time_tick.max(time);
    }
    found.save(keys);
    Ok(found.owed())
}

pub(super) fn create_partition(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let CreatePartitionMessageHeader { collection_id, partition_id } = task.header()?;
    let CreatePartitionRequest { db_id, partition_name, .. } = task.body()?;
    let Some(found) = Found::live(keys, db_id, collection_id)? else { return Ok(gone(collection_id)) };
    if found.has_old_layout() {
        return Ok(Outcome::Refused(OLD_LAYOUT));
    }
    let outcome = partition_owed(&found, &partition_name);
    if keys.get(&path::partition(collection_id, partition_id))?.is_none() {
        put_partition(keys, task, collection_id, partition_id, partition_name);
    }
    serving::load_new_partition(keys, collection_id, partition_id)?;
    Ok(outcome)
}

pub(super) fn drop_partition(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropPartitionMessageHeader { collection_id, partition_id } = task.header()?;
    let DropPartitionRequest { db_id, partition_name, .. } = task.body()?;
    let Some(found) = Found::live(keys, db_id, collection_id)? else { return Ok(gone(collection_id)) };
    if found.has_old_layout() {
        return Ok(Outcome::Refused(OLD_LAYOUT));
    }
    let path = path::partition(collection_id, partition_id);
    if let Some(entry) = keys.get(&path)? {
        let info = PartitionInfo { state: PartitionState::PartitionDropping.into(), ..entry.decode()? };
        keys.put(&path, info.encode_to_vec());
    }
    Ok(partition_owed(&found, &partition_name))
}

fn partition_owed(collection: &Found, name: &str) -> Outcome {
    Outcome::Owed(format!("the partition {name} in the collection {}", collection.name()), collection.info.id)
}
