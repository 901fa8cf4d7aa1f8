//! Roost's state machine in memory, without a cluster. Building a large state here is much faster than through Raft.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use anyhow::{Result, ensure};
use prost::Message;
use roost_raft::apply::StateHash;
use roost_raft::kv::{KeyRange, MemTables, Read, Space, Txn};
use roost_raft::machine::{ApplyContext, Machine};
use roost_raft::snapshot::{SnapshotHeader, write_snapshot};
use roost_raft::system::{self, SystemCommand};
use roost_raft::types::{CommittedLeaderId, LogId};
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_state_machine::state::{Command, CreateCollection, DEFAULT_PARTITION, DdlLimits, Entry, Reply, Roost, View};

/// The wall-clock time stamped on every command.
pub const NOW_MS: u64 = 1_732_245_423_000;
/// The vector field of [`collection`].
pub const VECTOR_FIELD: i64 = 101;

pub struct OfflineState {
    tables: MemTables,
    index: u64,
    apply_version: u32,
}

impl OfflineState {
    pub fn new(apply_version: u32) -> Self {
        OfflineState { tables: MemTables::default(), index: 0, apply_version }
    }

    pub fn view(&self) -> View<'_> {
        View::new(&self.tables)
    }

    /// Executes a command, which must not be rejected.
    pub fn apply(&mut self, command: Command) -> Result<Reply> {
        let entry = Entry { at_ms: NOW_MS, request: None, principal: String::new(), source: String::new(), command };
        let entry = entry.encode()?;
        self.index += 1;
        let context = ApplyContext { index: self.index, term: 1, leader: 1, apply_version: self.apply_version };
        let reply = Reply::decode(&self.write(|txn| Roost.apply(&context, &entry, txn, &mut Vec::new()))?)?;
        ensure!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
        Ok(reply)
    }

    /// Changes rows without a command.
    pub fn write<T>(&mut self, change: impl FnOnce(&mut Txn<'_>) -> io::Result<T>) -> Result<T> {
        let mut txn = Txn::new(&self.tables);
        let result = change(&mut txn)?;
        let rows = txn.into_rows();
        self.tables.commit(rows);
        Ok(result)
    }

    /// Writes a backup, from which a cluster can be restored.
    pub fn save(mut self, file: &Path) -> Result<()> {
        let raise = SystemCommand::RaiseApplyVersion { version: self.apply_version };
        self.write(|txn| system::apply(&raise, txn))?;
        let mut hash = StateHash::default();
        for space in Space::REPLICATED {
            self.tables.scan(space, KeyRange::ALL, false, &mut |key, value| {
                hash.add(space, key, value);
                Ok(ControlFlow::Continue(()))
            })?;
        }
        let last_log_id = Some(LogId::new(CommittedLeaderId::new(1), self.index));
        let header = SnapshotHeader { cluster_id: None, node_id: 1, last_log_id, membership: Default::default(), hash };
        write_snapshot(&self.tables, &header, &mut File::create(file)?)?;
        Ok(())
    }
}

/// Returns a command that creates a collection with a primary key, a vector field and two shards.
pub fn collection(name: &str) -> CreateCollection {
    let field = |field_id: i64, name: &str, data_type: DataType| FieldSchema {
        field_id,
        name: name.to_owned(),
        data_type: data_type.into(),
        ..FieldSchema::default()
    };
    let id = FieldSchema { is_primary_key: true, ..field(100, "id", DataType::Int64) };
    let fields = vec![id, field(VECTOR_FIELD, "vector", DataType::FloatVector)];
    let schema = CollectionSchema { name: name.to_owned(), fields, ..CollectionSchema::default() };
    CreateCollection {
        database: String::new(),
        name: name.to_owned(),
        schema: schema.encode_to_vec(),
        shards: 2,
        consistency: 2,
        properties: Vec::new(),
        partitions: vec![DEFAULT_PARTITION.to_owned()],
        ts: 1 << 40,
        limits: DdlLimits::default(),
    }
}
