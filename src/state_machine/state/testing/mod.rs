//! Test support: an in-memory state machine (`World`), and builders for fully populated commands.

pub mod imports;
pub mod migration;
pub mod segments;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::{KeyRange, MemTables, Read, Space, Txn};
use roost_machine::machine::{ApplyContext, Machine};
use roost_machine::{codec, system};

use crate::error::Rejection;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::state::catalog::alias::{AlterAlias, CreateAlias, DropAlias};
use crate::state::engine::invariant;
use crate::state::*;

/// The initial clock of a `World`. It is close to zero, so ids are small.
pub const START_MS: u64 = 3_600_000;
/// The physical part of [`TS`].
pub const TS_MS: u64 = 1_732_245_423_000;
pub const TS: u64 = TS_MS << 18;

/// The in-memory state of one node, with its applied Raft log index.
#[derive(Clone)]
pub struct World {
    pub tables: MemTables,
    pub index: u64,
    pub apply_version: u32,
}

impl Default for World {
    fn default() -> Self {
        World { tables: MemTables::default(), index: 0, apply_version: Roost::APPLY_VERSION }
    }
}

impl World {
    /// Stores the version for views, as the Raft host does.
    pub fn store_apply_version(&mut self, version: u32) {
        let mut txn = Txn::new(&self.tables);
        txn.put(Space::SYSTEM, system::VERSION_KEY, codec::encode(&version).unwrap());
        let rows = txn.into_rows();
        self.tables.commit(rows);
    }

    /// Applies an entry in its own transaction.
    pub fn apply(&mut self, entry: &Entry) -> (Vec<u8>, Vec<Event>) {
        let mut results = self.apply_batch(std::slice::from_ref(entry));
        results.pop().unwrap()
    }

    /// Applies entries in one transaction, as the Raft host does. Panics if any of them hits a broken invariant.
    pub fn apply_batch(&mut self, entries: &[Entry]) -> Vec<(Vec<u8>, Vec<Event>)> {
        let mut txn = Txn::new(&self.tables);
        let mut results = Vec::new();
        for entry in entries {
            self.index += 1;
            let context = ApplyContext { index: self.index, term: 1, leader: 1, apply_version: self.apply_version };
            let mut events = Vec::new();
            let reply = Roost.apply(&context, &entry.encode().unwrap(), &mut txn, &mut events).unwrap();
            assert!(!txn.is_suspect(), "{entry}: {:?}", invariant::alarms(&txn));
            results.push((reply, events));
        }
        let rows = txn.into_rows();
        self.tables.commit(rows);
        results
    }

    /// Executes a command without a request id.
    pub fn run(&mut self, command: impl Into<Command>) -> Reply {
        self.run_at(START_MS, None, command)
    }

    pub fn run_at(&mut self, at_ms: u64, request: Option<RequestId>, command: impl Into<Command>) -> Reply {
        Reply::decode(&self.apply(&entry(at_ms, request, command.into())).0).unwrap()
    }

    pub fn run_rejected(&mut self, command: impl Into<Command>) -> Rejection {
        match self.run(command) {
            Reply::Rejected(rejection) => rejection,
            reply => panic!("not rejected: {reply:?}"),
        }
    }

    pub fn view(&self) -> View<'_> {
        View::new(&self.tables)
    }

    /// Returns every row of `Space::STATE`.
    pub fn rows(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut rows = BTreeMap::new();
        self.tables
            .scan(Space::STATE, KeyRange::ALL, false, &mut |key, value| {
                rows.insert(key.to_vec(), value.to_vec());
                Ok(ControlFlow::Continue(()))
            })
            .unwrap();
        rows
    }

    /// Returns the rows of all spaces.
    pub fn every_row(&self) -> Vec<(Space, Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        for space in Space::ALL {
            let row = &mut |key: &[u8], value: &[u8]| {
                rows.push((space, key.to_vec(), value.to_vec()));
                Ok(ControlFlow::Continue(()))
            };
            self.tables.scan(space, KeyRange::ALL, false, row).unwrap();
        }
        rows
    }

    /// Returns all rows except those of the clock, the events and the sessions.
    pub fn data_rows(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut rows = self.rows();
        rows.retain(|key, _| !matches!(key[0], 0x01 | 0x05 | 0x06 | 0x10..=0x13));
        rows
    }

    pub fn count(&self, tag: u8) -> usize {
        self.rows().keys().filter(|key| key[0] == tag).count()
    }
}

pub fn entry(at_ms: u64, request: Option<RequestId>, command: Command) -> Entry {
    Entry { at_ms, request, principal: "root".into(), source: "127.0.0.1:40000".into(), command }
}

/// Pins the bytes of a command and of its reply, which no later release may change. Give all fields different values.
#[track_caller]
pub fn assert_stored_as<C: Apply + Into<Command>>(command: C, reply: C::Reply, pinned_hex: [&str; 2]) {
    let command: Command = command.into();
    let reply: Reply = reply.into();
    let stored = [crate::state::engine::codec::encode(&command).unwrap(), reply.encode().unwrap()];
    let hex = stored.map(|bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    assert_eq!(hex, pinned_hex);
}

pub fn request(sequence: u64) -> RequestId {
    RequestId { node: 1, boot: 7, sequence, acked_below: 0 }
}

pub fn field(id: i64, name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema { field_id: id, name: name.into(), data_type: data_type.into(), ..FieldSchema::default() }
}

pub fn schema(name: &str) -> CollectionSchema {
    let id = FieldSchema { is_primary_key: true, ..field(100, "id", DataType::Int64) };
    let fields = vec![id, field(101, "vector", DataType::FloatVector)];
    CollectionSchema { name: name.into(), fields, ..CollectionSchema::default() }
}

pub fn create_collection(database: &str, name: &str) -> CreateCollection {
    CreateCollection {
        database: database.into(),
        name: name.into(),
        schema: schema(name).encode_to_vec(),
        shards: 1,
        consistency: 2,
        properties: Vec::new(),
        partitions: vec![DEFAULT_PARTITION.into()],
        ts: TS,
        limits: DdlLimits::default(),
    }
}

pub fn create_with_text(name: &str) -> Command {
    let mut schema = schema(name);
    schema.fields.push(field(102, "body", DataType::Text));
    Command::CreateCollection(CreateCollection { schema: schema.encode_to_vec(), ..create_collection("", name) })
}

pub fn create_database(name: &str) -> Command {
    let name = name.into();
    let limits = DdlLimits::default();
    Command::CreateDatabase(CreateDatabase { name, properties: Vec::new(), ts: TS, limits })
}

pub fn drop_database(name: &str) -> Command {
    Command::DropDatabase(DropDatabase { name: name.into() })
}

pub fn drop_collection(database: &str, name: &str) -> Command {
    Command::DropCollection(DropCollection { database: database.into(), name: name.into() })
}

/// Builds a rename within the default database.
pub fn rename_collection(name: &str, new_name: &str) -> RenameCollection {
    RenameCollection {
        database: String::new(),
        name: name.into(),
        new_database: String::new(),
        new_name: new_name.into(),
        ts: TS + 1,
        limits: DdlLimits::default(),
    }
}

pub fn change(change: CollectionChange) -> Command {
    Command::Collection(change)
}

pub fn erase_collection(collection_id: i64) -> Command {
    change(CollectionChange::Erase(EraseCollection { collection_id }))
}

/// Builds a command that adds a field to a collection in the default database.
pub fn add_field(collection: &str, field: Vec<u8>) -> AddField {
    let database = String::new();
    let collection = collection.to_owned();
    let limits = FieldLimits { max_fields: 64, max_vector_fields: 10 };
    AddField { database, collection, expected_id: 0, field, ts: TS + 7, limits }
}

/// Adds a BM25 function of the field `id`. The function, its output and the index all get this name.
pub fn add_function_field(collection: &crate::pb::store::Collection, name: &str) -> crate::state::AddFunctionField {
    let function = crate::pb::schema::FunctionSchema {
        name: name.to_owned(),
        r#type: crate::pb::schema::FunctionType::Bm25.into(),
        input_field_names: vec!["id".to_owned()],
        output_field_names: vec![name.to_owned()],
        ..Default::default()
    };
    crate::state::AddFunctionField {
        database: String::new(),
        collection: collection.name.clone(),
        schema_version: collection.schema_version,
        field: field(0, name, DataType::SparseFloatVector).encode_to_vec(),
        function: function.encode_to_vec(),
        index: index_command(collection.id, 0, name),
        limits: add_field("", Vec::new()).limits,
    }
}

pub fn add_struct_field(collection: &str, field: Vec<u8>) -> Command {
    let AddField { database, collection, field, ts, limits, .. } = add_field(collection, field);
    change(CollectionChange::AddStructField(AddStructField { database, collection, field, ts, limits }))
}

pub fn drop_part(collection: &str, part: SchemaPart) -> Command {
    let command = DropField { database: String::new(), collection: collection.into(), part, ts: TS + 7 };
    change(CollectionChange::DropField(command))
}

pub fn enable_dynamic_field(collection: &str) -> EnableDynamicField {
    EnableDynamicField { database: String::new(), collection: collection.into(), enable: true, ts: TS + 9 }
}

pub fn alter_field(collection: &str, field: &str, set: &[(&str, &str)], delete: &[&str]) -> AlterField {
    AlterField {
        database: String::new(),
        collection: collection.into(),
        field: field.into(),
        set: set.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        delete: delete.iter().map(ToString::to_string).collect(),
        ts: TS + 8,
        limits: ParamLimits { max_varchar_length: 65_535, max_array_capacity: 4096 },
    }
}

pub fn change_function(collection: &str, function: FunctionChange) -> Command {
    let database = String::new();
    let collection = collection.to_owned();
    let command = ChangeFunction { database, collection, expected_id: 0, change: function, ts: TS + 7 };
    change(CollectionChange::Function(command))
}

pub fn alter_settings(collection: &str, description: &str) -> AlterSettings {
    AlterSettings {
        database: String::new(),
        collection: collection.into(),
        description: Some(description.into()),
        consistency: None,
        set: Vec::new(),
        ts: TS + 5,
    }
}

pub fn truncate_collection(collection: &str, ts: u64) -> TruncateCollection {
    TruncateCollection { database: String::new(), collection: collection.into(), ts }
}

pub fn create_partition(collection: &str, name: &str) -> Command {
    Command::CreatePartition(CreatePartition {
        database: String::new(),
        collection: collection.into(),
        name: name.into(),
        ts: TS,
        limits: DdlLimits::default(),
    })
}

pub fn drop_partition(collection: &str, name: &str) -> Command {
    let collection = collection.into();
    let name = name.into();
    Command::DropPartition(DropPartition { database: String::new(), collection, name })
}

pub fn alter(collection: &str, set: &[(&str, &str)], delete: &[&str]) -> Command {
    Command::AlterCollectionProperties(AlterCollectionProperties {
        database: String::new(),
        collection: collection.into(),
        set: set.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        delete: delete.iter().map(ToString::to_string).collect(),
        ts: TS + 1,
    })
}

pub fn alter_database(name: &str, set: &[(&str, &str)], delete: &[&str]) -> Command {
    Command::AlterDatabase(AlterDatabase {
        name: name.into(),
        set: set.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        delete: delete.iter().map(ToString::to_string).collect(),
    })
}

pub fn create_alias(database: &str, alias: &str, collection: &str) -> Command {
    let database = database.into();
    let alias = alias.into();
    let collection = collection.into();
    Command::Alias(AliasCommand::Create(CreateAlias { database, alias, collection }))
}

pub fn alter_alias(database: &str, alias: &str, collection: &str) -> Command {
    let database = database.into();
    let alias = alias.into();
    let collection = collection.into();
    Command::Alias(AliasCommand::Alter(AlterAlias { database, alias, collection }))
}

pub fn drop_alias(database: &str, alias: &str) -> Command {
    Command::Alias(AliasCommand::Drop(DropAlias { database: database.into(), alias: alias.into() }))
}

pub fn alloc(count: u32) -> Command {
    Command::AllocId(AllocId { count })
}

pub fn extend(bound_ms: u64) -> Command {
    Command::ExtendTso(ExtendTso { bound_ms, operator_override: false })
}

pub fn index_command(collection_id: i64, field_id: i64, name: &str) -> CreateIndex {
    CreateIndex {
        collection_id,
        field_id,
        name: name.into(),
        default_name: "vector".into(),
        type_params: vec![("dim".into(), "8".into())],
        index_params: vec![("index_type".into(), "HNSW".into()), ("metric_type".into(), "L2".into())],
        user_params: vec![("index_type".into(), "HNSW".into()), ("metric_type".into(), "L2".into())],
        is_auto: false,
        metric_is_default: false,
        ts: TS,
    }
}

/// Builds a command that loads both fields of [`schema`] with one replica.
pub fn load_command(collection_id: i64) -> LoadCollection {
    LoadCollection { collection_id, replicas: vec!["g".into()], fields: vec![100, 101], ts: TS }
}
