//! Test helpers that build the commands to start a bulk import.

use prost::Message;
use roost_machine::kv::Txn;

use super::{World, schema};
use crate::pb::store;
use crate::pb::streaming::AckedCheckpoint;
use crate::state::cluster::worker::SetWorkerPrefix;
use crate::state::data::import::SubmitImport;
use crate::state::engine::tables::STREAMING;
use crate::state::streaming::broadcast::AckBroadcast;
use crate::state::streaming::broadcast::BeginBroadcasts;
use crate::state::{BroadcastCommand, Command, RegisterWorker, View, WorkerCommand};

pub const PATHS: [&str; 3] = ["/import/a.json", "/import/b.json", "/import/c.json"];

/// Makes catalog changes broadcast messages to the WALs.
pub fn enable_streaming(txn: &mut Txn<'_>) {
    let control_channel = "by-dev-rootcoord-dml_0".to_owned();
    let row = store::Streaming { ever_enabled: true, announced: true, control_channel, ..Default::default() };
    STREAMING.put(txn, &(), &row);
}

pub fn submit(collection: &store::Collection, partitions: &[i64]) -> SubmitImport {
    SubmitImport {
        collection_id: collection.id,
        partitions: partitions.to_vec(),
        schema: schema("c").encode_to_vec(),
        files: PATHS.iter().map(|path| vec![(*path).to_owned()]).collect(),
        options: Vec::new(),
        is_l0: false,
        timeout_ms: 0,
    }
}

/// Returns every WAL's acknowledgement of an import message, with increasing timestamps.
pub fn acks(view: &View<'_>, collection: &store::Collection, first_ts: u64) -> Vec<BroadcastCommand> {
    let id = view.broadcasts().pending_ids_for(collection.id, 9).unwrap()[0];
    let checkpoint = |time_tick| AckedCheckpoint { time_tick, ..AckedCheckpoint::default() }.encode_to_vec();
    let ack = |(vchannel, ts): (&String, u64)| {
        BroadcastCommand::Acked(AckBroadcast {
            id,
            checkpoints: vec![(vchannel.clone(), checkpoint(ts))],
            finish: true,
        })
    };
    let acks = collection.vchannels.iter().zip(first_ts..).map(ack);
    [BroadcastCommand::Begin(BeginBroadcasts { ids: vec![id] })].into_iter().chain(acks).collect()
}

/// Enables the Milvus 3.0 features by registering a data node of that version.
pub fn register_milvus3_node(world: &mut World) {
    world.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
    let node = RegisterWorker {
        request: "of 3.0".into(),
        role: store::WorkerRole::DataNode.into(),
        address: "10.0.0.3:21124".into(),
        version: "3.0.0".into(),
        hostname: "h".into(),
        labels: Default::default(),
        capacity: None,
        ttl_s: 10,
    };
    world.run(Command::Worker(WorkerCommand::Register(node)));
}
