//! Replays the RPCs that a Milvus 2.6.20 streaming node sends for one vchannel, from its first row on, and checks the
//! responses. Sizes, timestamps and positions were recorded from a real cluster.

mod completion;
mod responses;

use std::collections::BTreeMap;
use std::sync::Arc;

use roost_cluster::leader::tso::{PeerClocks, WindowExtender};
use roost_cluster::peers::Peers;
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::{SoloRaftNode, call};
use roost_config::Config;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_milvus::services::NodeServices;
use roost_state_machine::pb::common::{MsgBase, SegmentLevel, SegmentState, WalName};
use roost_state_machine::pb::data::data_coord_server::DataCoord as DataCoordServer;
use roost_state_machine::pb::data::{
    self, Binlog, CheckPoint, FieldBinlog, SaveBinlogPathsRequest, SegmentStartPosition,
};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::pb::streaming::AckedCheckpoint;
use roost_state_machine::state::CollectionChange;
use roost_state_machine::state::catalog::collection::CloseCollection;
use roost_state_machine::state::cluster::worker::RegisterWorker;
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::streaming::broadcast::BeginBroadcasts;
use roost_state_machine::state::streaming::broadcast::{AckBroadcast, BroadcastCommand};
use roost_state_machine::state::streaming::pchannel::{
    AddPChannels, AssignPChannels, FinishAssignments, MarkUnavailable,
};
use roost_state_machine::state::testing::{change, create_collection, drop_collection};
use roost_state_machine::state::{
    AssignPChannel, Command, CreateCollection, PChannelCommand, Reply, WorkerCommand, WorkerReply, pchannel_name,
};
use roost_streamingcoord::broadcast::{BroadcastProgress, BroadcastService, WalWriter};
use tonic::Request;

use crate::DataCoord;

const SEGMENT: i64 = 471_220_446_053_994_946;
const L0_SEGMENT: i64 = 471_220_446_053_994_974;
const FLUSH_TS: u64 = 471_220_453_285_298_177;

/// A leader, a registered streaming node, and a collection in that node's WALs.
struct Cluster {
    raft: Arc<SoloRaftNode>,
    proposer: Arc<Proposer>,
    datacoord: DataCoord,
    node: i64,
    collection: store::Collection,
    partition: i64,
}

impl Cluster {
    async fn new() -> Self {
        let raft = SoloRaftNode::new();
        let config = Config::default();
        let services = NodeServices::new(raft.clone(), &config, 1);
        let proposer = services.proposer.clone();
        services.clock.mark_verified(1);
        raft.lead(1);
        let clocks = Arc::new(PeerClocks::new(raft.clone(), Arc::new(Peers::new(None))));
        let keeper = WindowExtender::new(services.oracle.clone(), clocks);
        tokio::spawn(roost_cluster::leader::run(proposer.clone(), vec![Arc::new(keeper)]));
        let metastore = services.metastore.clone();
        let board = Arc::<BroadcastProgress>::default();
        let cluster = "by-dev".to_owned();
        let service = BroadcastService { metastore, raft: raft.clone(), progress: board, cluster };
        let nodes = Arc::new(StreamingNodeClients::new("by-dev".into()));
        let logs = WalWriter { service, nodes };
        let datacoord = DataCoord::new(&services, &config, logs);
        let propose = async |command| proposer.propose_internal(1, command).await.unwrap();
        propose(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() }))).await;
        let register = RegisterWorker {
            request: vec![1],
            role: WorkerRole::StreamingNode.into(),
            address: "node:1".into(),
            version: "2.6.20".into(),
            hostname: String::new(),
            labels: BTreeMap::new(),
            capacity: None,
            ttl_s: 60,
        };
        let node = match propose(Command::Worker(WorkerCommand::Register(register))).await {
            Reply::Worker(WorkerReply::Registered { server_id, .. }) => server_id,
            other => panic!("{other:?}"),
        };
        propose(Command::PChannel(PChannelCommand::Add(AddPChannels { names: vec![pchannel_name(0)] }))).await;
        let order = AssignPChannel { name: pchannel_name(0), term: 1, node };
        propose(Command::PChannel(PChannelCommand::Assign(AssignPChannels { assignments: vec![order] }))).await;
        propose(Command::PChannel(PChannelCommand::AssignDone(FinishAssignments {
            accepted: vec![(pchannel_name(0), 2)],
        })))
        .await;
        propose(Command::CreateCollection(CreateCollection { shards: 1, ..create_collection("", "c") })).await;
        let (collection, partition) = {
            let view = raft.view().unwrap();
            let collection = view.collection(view.database("").unwrap().unwrap().id, "c").unwrap().unwrap();
            let partition = view.partitions(collection.id).unwrap()[0].id;
            (collection, partition)
        };
        Cluster { raft, proposer, datacoord, node, collection, partition }
    }

    /// Returns the service as other processes call it.
    fn service(&self) -> &impl DataCoordServer {
        &self.datacoord
    }

    fn vchannel(&self) -> String {
        self.collection.vchannels[0].clone()
    }

    fn position(&self, offset: u8, timestamp: u64) -> MsgPosition {
        let msg_id = vec![offset, 0, 0x74, 0xfd, 0x7f, 0x1c, 0x8a, 6];
        MsgPosition {
            channel_name: self.vchannel(),
            msg_id,
            timestamp,
            wal_name: WalName::RocksMq.into(),
            ..Default::default()
        }
    }

    fn base(&self) -> Option<MsgBase> {
        Some(MsgBase { source_id: self.node, ..Default::default() })
    }

    /// Returns the request that saves 233 flushed rows.
    fn save_flushed_request(&self) -> SaveBinlogPathsRequest {
        let log = |log_id, log_size, memory_size| Binlog {
            entries_num: 233,
            timestamp_from: 471_220_453_114_904_598,
            timestamp_to: 471_220_453_114_904_598,
            log_size,
            log_id,
            memory_size,
            ..Default::default()
        };
        let group = |field_id, child_fields: &[i64], binlogs| FieldBinlog {
            field_id,
            binlogs,
            child_fields: child_fields.to_vec(),
            format: String::new(),
        };
        let start = self.position(0x0c, 471_220_453_114_904_598);
        SaveBinlogPathsRequest {
            base: self.base(),
            segment_id: SEGMENT,
            collection_id: self.collection.id,
            field2_binlog_paths: vec![
                group(0, &[100, 0, 1], vec![log(471_220_446_053_994_947, 6714, 5682)]),
                group(101, &[101], vec![log(471_220_446_053_994_949, 8042, 7486)]),
            ],
            field2_statslog_paths: vec![group(100, &[], vec![log(471_220_446_053_994_960, 827, 827), log(1, 829, 0)])],
            check_points: vec![CheckPoint {
                segment_id: SEGMENT,
                position: Some(self.position(0x0f, 471_220_453_285_298_180)),
                num_of_rows: 233,
            }],
            start_positions: vec![SegmentStartPosition { start_position: Some(start), segment_id: SEGMENT }],
            flushed: true,
            channel: self.vchannel(),
            seg_level: SegmentLevel::L1.into(),
            partition_id: self.partition,
            storage_version: 2,
            with_full_binlogs: true,
            ..Default::default()
        }
    }

    /// Returns the request that saves two deleted rows of unknown partitions.
    fn save_deletes_request(&self) -> SaveBinlogPathsRequest {
        let log = Binlog { entries_num: 2, log_size: 12, log_id: 471_220_446_053_994_991, ..Default::default() };
        let start = Some(self.position(0x1d, 471_220_456_156_037_137));
        SaveBinlogPathsRequest {
            segment_id: L0_SEGMENT,
            field2_binlog_paths: Vec::new(),
            field2_statslog_paths: Vec::new(),
            deltalogs: vec![FieldBinlog { field_id: 100, binlogs: vec![log], ..Default::default() }],
            check_points: vec![CheckPoint {
                segment_id: L0_SEGMENT,
                position: Some(self.position(0x24, 471_220_456_470_347_780)),
                num_of_rows: 0,
            }],
            start_positions: vec![SegmentStartPosition { start_position: start, segment_id: L0_SEGMENT }],
            seg_level: SegmentLevel::L0.into(),
            partition_id: -1,
            storage_version: 0,
            ..self.save_flushed_request()
        }
    }

    /// Lets every WAL acknowledge the collection's creation.
    async fn deliver_creation(&self) {
        let task = self.raft.view().unwrap().broadcasts().undelivered(self.collection.id).unwrap().remove(0);
        let checkpoint = prost::Message::encode_to_vec(&AckedCheckpoint { time_tick: 1, ..Default::default() });
        let checkpoints = task.channels.into_iter().map(|channel| (channel.vchannel, checkpoint.clone())).collect();
        let ack = AckBroadcast { id: task.id, checkpoints, finish: true };
        for command in [BroadcastCommand::Begin(BeginBroadcasts { ids: vec![task.id] }), BroadcastCommand::Acked(ack)] {
            self.proposer.propose_internal(1, Command::Broadcast(command)).await.unwrap();
        }
    }

    async fn checkpoint(&self, offset: u8, ts: u64) -> i32 {
        let request = data::UpdateChannelCheckpointRequest {
            base: self.base(),
            channel_checkpoints: vec![self.position(offset, ts)],
            ..Default::default()
        };
        self.service().update_channel_checkpoint(grpc_request(request)).await.unwrap().into_inner().code
    }

    async fn alloc(&self) -> data::SegmentInfo {
        let request = data::AllocSegmentRequest {
            collection_id: self.collection.id,
            partition_id: self.partition,
            segment_id: SEGMENT,
            vchannel: self.vchannel(),
            storage_version: 2,
            is_created_by_streaming: true,
            schema_version: 0,
        };
        let answer = self.service().alloc_segment(grpc_request(request)).await.unwrap().into_inner();
        assert_eq!(answer.status.unwrap().code, 0);
        answer.segment_info.unwrap()
    }

    async fn is_flushed(&self) -> bool {
        let request = data::GetFlushStateRequest {
            segment_i_ds: vec![SEGMENT],
            flush_ts: FLUSH_TS,
            collection_id: self.collection.id,
            ..Default::default()
        };
        self.service().get_flush_state(grpc_request(request)).await.unwrap().into_inner().flushed
    }

    async fn infos(&self, include_un_healthy: bool) -> data::GetSegmentInfoResponse {
        let request =
            data::GetSegmentInfoRequest { segment_i_ds: vec![SEGMENT], include_un_healthy, ..Default::default() };
        self.service().get_segment_info(grpc_request(request)).await.unwrap().into_inner()
    }

    async fn recovery(&self) -> data::GetChannelRecoveryInfoResponse {
        let request = data::GetChannelRecoveryInfoRequest { vchannel: self.vchannel(), ..Default::default() };
        self.service().get_channel_recovery_info(grpc_request(request)).await.unwrap().into_inner()
    }
}

fn grpc_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(call());
    request
}

#[tokio::test]
async fn a_streaming_node_writes_flushes_and_recovers() {
    let cluster = Cluster::new().await;
    let datacoord = cluster.service();
    assert_eq!(cluster.recovery().await.status.unwrap().code, 1, "its creation is not in the log yet: ask again");
    assert_eq!(cluster.checkpoint(6, 471_220_452_538_187_794).await, 0);
    let begun = cluster.alloc().await;
    let expected = data::SegmentInfo {
        id: SEGMENT,
        collection_id: cluster.collection.id,
        partition_id: cluster.partition,
        insert_channel: cluster.vchannel(),
        state: SegmentState::Growing.into(),
        level: SegmentLevel::L1.into(),
        storage_version: 2,
        is_created_by_streaming: true,
        ..Default::default()
    };
    assert_eq!(begun, expected);

    // A proxy flushes the collection.
    let flush =
        |collection_id| datacoord.flush(grpc_request(data::FlushRequest { collection_id, ..Default::default() }));
    let flushing = flush(cluster.collection.id).await.unwrap().into_inner();
    assert!(flushing.segment_i_ds.is_empty() && flushing.flush_segment_i_ds.is_empty() && flushing.flush_ts > 0);
    assert_eq!(flushing.channel_cps[&cluster.vchannel()], cluster.position(6, 471_220_452_538_187_794));
    assert_eq!(flush(1).await.unwrap().into_inner().status.unwrap().code, 100);
    assert!(!cluster.is_flushed().await);
    for _ in 0..2 {
        assert_eq!(
            datacoord.save_binlog_paths(grpc_request(cluster.save_flushed_request())).await.unwrap().into_inner().code,
            0
        );
    }
    assert!(!cluster.is_flushed().await, "the vchannel is not saved up to the flush");
    assert_eq!(cluster.checkpoint(0x11, 471_220_453_586_763_782).await, 0);
    assert!(cluster.is_flushed().await);
    let count = data::GetCollectionStatisticsRequest { collection_id: cluster.collection.id, ..Default::default() };
    let count = datacoord.get_collection_statistics(grpc_request(count)).await.unwrap().into_inner();
    assert_eq!((count.stats[0].key.as_str(), count.stats[0].value.as_str()), ("row_count", "233"));
    assert_eq!(
        datacoord.save_binlog_paths(grpc_request(cluster.save_deletes_request())).await.unwrap().into_inner().code,
        0
    );

    // Another node opens the WAL.
    let info = cluster.recovery().await.info.unwrap();
    assert_eq!(info.seek_position, Some(cluster.position(0x11, 471_220_453_586_763_782)));
    assert_eq!((info.flushed_segment_ids, info.unflushed_segment_ids), (vec![SEGMENT], vec![]));
    let shown = cluster.infos(true).await;
    let saved = cluster.save_flushed_request();
    let expected = data::SegmentInfo {
        num_of_rows: 233,
        state: SegmentState::Flushed.into(),
        start_position: saved.start_positions[0].start_position.clone(),
        dml_position: saved.check_points[0].position.clone(),
        binlogs: saved.field2_binlog_paths,
        statslogs: saved.field2_statslog_paths,
        is_invisible: true,
        ..expected
    };
    assert_eq!((shown.infos, shown.channel_checkpoint.len()), (vec![expected], 1));

    // Query nodes read the rows from the WAL until they are sorted.
    let request = data::GetRecoveryInfoRequestV2 { collection_id: cluster.collection.id, ..Default::default() };
    let target = datacoord.get_recovery_info_v2(grpc_request(request)).await.unwrap().into_inner();
    let channel = &target.channels[0];
    assert_eq!((&channel.unflushed_segment_ids, &channel.level_zero_segment_ids), (&vec![SEGMENT], &vec![L0_SEGMENT]));
    assert_eq!(channel.delete_checkpoint, cluster.save_deletes_request().start_positions[0].start_position);
    assert!(target.segments.is_empty() && channel.flushed_segment_ids.is_empty());
}

#[tokio::test]
async fn a_previous_owner_cannot_save_and_a_drop_may_be_repeated() {
    let cluster = Cluster::new().await;
    let datacoord = cluster.service();
    cluster.alloc().await;
    let foreign = SaveBinlogPathsRequest {
        base: Some(MsgBase { source_id: cluster.node + 1, ..Default::default() }),
        ..cluster.save_flushed_request()
    };
    assert_eq!(datacoord.save_binlog_paths(grpc_request(foreign)).await.unwrap().into_inner().code, 500);
    let unknown = SaveBinlogPathsRequest { segment_id: 7, ..cluster.save_flushed_request() };
    assert_eq!(datacoord.save_binlog_paths(grpc_request(unknown)).await.unwrap().into_inner().code, 600);
    assert_eq!(cluster.alloc().await.state(), SegmentState::Growing);

    cluster.deliver_creation().await;
    assert_eq!(cluster.checkpoint(6, 471_220_452_538_187_794).await, 0);
    cluster.proposer.propose_internal(1, drop_collection("", "c")).await.unwrap();
    assert_eq!(cluster.alloc().await.state(), SegmentState::Growing, "the drop waits for its flush");
    let close = CloseCollection { collection_id: cluster.collection.id, is_flushed: false };
    cluster.proposer.propose_internal(1, change(CollectionChange::Close(close))).await.unwrap();
    for _ in 0..2 {
        let drop = data::DropVirtualChannelRequest { channel_name: cluster.vchannel(), ..Default::default() };
        let dropped = datacoord.drop_virtual_channel(grpc_request(drop)).await.unwrap().into_inner();
        assert_eq!(dropped.status.unwrap().code, 0);
        assert_eq!(cluster.alloc().await.state(), SegmentState::Dropped, "it is not revived");
    }
    assert_eq!(
        datacoord.save_binlog_paths(grpc_request(cluster.save_flushed_request())).await.unwrap().into_inner().code,
        0
    );
    assert_eq!(cluster.recovery().await.status.unwrap().code, 503);
    assert_eq!(cluster.infos(true).await.infos.len(), 1);
    assert_eq!(cluster.infos(false).await.status.unwrap().code, 600);
    let confirm = data::GcConfirmRequest { collection_id: cluster.collection.id, partition_id: -1 };
    assert!(!datacoord.gc_confirm(grpc_request(confirm)).await.unwrap().into_inner().gc_finished);
}

#[tokio::test]
async fn a_checkpoint_that_was_first_sent_before_its_wal_returned_is_rejected() {
    let cluster = Cluster::new().await;
    let report = async |remaining_s: u64| {
        let channel_checkpoints = vec![cluster.position(6, FLUSH_TS)];
        let message =
            data::UpdateChannelCheckpointRequest { base: cluster.base(), channel_checkpoints, ..Default::default() };
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(remaining_s);
        let mut request = Request::new(message);
        request.extensions_mut().insert(roost_cluster::call::Call { deadline, ..call() });
        cluster.service().update_channel_checkpoint(request).await.unwrap().into_inner().code
    };
    assert_eq!(report(10).await, 0, "the node had no earlier instance");
    let order = AssignPChannel { name: pchannel_name(0), term: 2, node: cluster.node };
    for command in [
        PChannelCommand::MarkUnavailable(MarkUnavailable { lost: vec![(pchannel_name(0), 2)] }),
        PChannelCommand::Assign(AssignPChannels { assignments: vec![order] }),
        PChannelCommand::AssignDone(FinishAssignments { accepted: vec![(pchannel_name(0), 3)] }),
    ] {
        cluster.proposer.propose_internal(1, Command::PChannel(command)).await.unwrap();
    }
    assert_eq!(report(10).await, 500);
    assert_eq!(report(30).await, 0);
}

#[tokio::test]
async fn permanently_rejected_saves_are_counted() {
    let cluster = Cluster::new().await;
    let mut registry = prometheus_client::registry::Registry::default();
    roost_cluster::rpc::component::Component::register_metrics(&cluster.datacoord, &mut registry);
    let save =
        async |request| cluster.service().save_binlog_paths(grpc_request(request)).await.unwrap().into_inner().code;
    assert_eq!(save(cluster.save_flushed_request()).await, 600);
    cluster.alloc().await;
    let base = Some(MsgBase { source_id: cluster.node + 1, ..Default::default() });
    for _ in 0..2 {
        assert_eq!(save(SaveBinlogPathsRequest { base: base.clone(), ..cluster.save_flushed_request() }).await, 500);
    }
    assert_eq!(save(cluster.save_flushed_request()).await, 0);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in ["segment_saves_rejected_total{code=\"500\"} 2\n", "segment_saves_rejected_total{code=\"600\"} 1\n"] {
        assert!(text.contains(line), "{text}");
    }
}

#[tokio::test]
async fn rejected_rows_are_a_problem_while_their_collection_exists() {
    let cluster = Cluster::new().await;
    let save =
        async |request| cluster.service().save_binlog_paths(grpc_request(request)).await.unwrap().into_inner().code;
    let is_problem = || cluster.datacoord.lost_rows().unwrap().is_some();
    assert_eq!(
        save(SaveBinlogPathsRequest { field2_binlog_paths: Vec::new(), ..cluster.save_flushed_request() }).await,
        600
    );
    assert!(!is_problem(), "it has no rows");
    assert_eq!(save(cluster.save_flushed_request()).await, 600);
    assert!(is_problem());
    cluster.proposer.propose_internal(1, drop_collection("", "c")).await.unwrap();
    assert!(!is_problem());
}

#[tokio::test]
async fn compactions_are_refused_while_they_are_disabled() {
    let cluster = Cluster::new().await;
    let request = roost_state_machine::pb::milvus::ManualCompactionRequest::default();
    let request = roost_cluster::rpc::handler::CallContext::from_request(grpc_request(request)).unwrap();
    assert_eq!(cluster.datacoord.compact(&request).await.unwrap().compaction_id, -1);
    let mut config = Config::default();
    config.compaction.enabled = false;
    cluster.datacoord.config.replace(config);
    let refusal = cluster.datacoord.compact(&request).await.unwrap_err().to_string();
    assert!(refusal.contains("compaction.enabled"), "{refusal}");
}
