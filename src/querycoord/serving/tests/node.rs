//! Mock query nodes, served over sockets, that enforce the rules of real ones: a call without `base` crashes the node,
//! a delegator must exist before segments are loaded, and it serves a target only after receiving it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use roost_state_machine::pb::internal::{ShowConfigurationsRequest, ShowConfigurationsResponse};
use roost_state_machine::pb::query::query_node_server::{QueryNode, QueryNodeServer};
use roost_state_machine::pb::query::{
    self, ChannelVersionInfo, GetDataDistributionRequest, GetDataDistributionResponse, LeaderView, LeaderViewStatus,
    LoadSegmentsRequest, ReleaseSegmentsRequest, SegmentDist, SegmentVersionInfo, SyncDistributionRequest, SyncType,
    UnsubDmChannelRequest, WatchDmChannelsRequest,
};
use roost_state_machine::pb::{common, internal, milvus};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

/// The data of all nodes.
#[derive(Default)]
pub struct MockNodes {
    dist: Mutex<BTreeMap<i64, NodeDistribution>>,
    /// The received calls, as text.
    pub calls: Mutex<Vec<String>>,
    /// Loads wait while this is locked.
    pub loads: tokio::sync::Mutex<()>,
    /// Target switches and delegator shutdowns wait while this is locked.
    pub syncs: tokio::sync::Mutex<()>,
    /// The GetComponentStates call that precedes a switch waits while this is locked.
    pub states: tokio::sync::Mutex<()>,
    pub states_asked: Mutex<usize>,
    /// The delay added to both GetComponentStates and the switch.
    pub latency: Mutex<std::time::Duration>,
    /// Delegators remove the route, and then fail as if their searches had outlasted the deadline.
    pub forwards_no_releases: Mutex<bool>,
    pub unwatches: tokio::sync::Mutex<()>,
    pub load_requests: Mutex<Vec<LoadSegmentsRequest>>,
    /// Nodes that respond to neither report polls nor analyzer requests.
    pub hung: Mutex<BTreeSet<i64>>,
    /// Workers whose next report is stale and omits their loaded segments.
    pub stale: Mutex<BTreeSet<i64>>,
    /// Segments whose loads do not end while they are listed.
    pub slow: Mutex<BTreeSet<i64>>,
    /// Segments whose loads fail.
    pub broken: Mutex<BTreeSet<i64>>,
    /// Segments that fit no node.
    pub huge: Mutex<BTreeSet<i64>>,
    /// Workers whose loads do not end while they are listed.
    pub stalled: Mutex<BTreeSet<i64>>,
    /// (worker, segment) pairs in which the segment is too large for the worker.
    pub too_large_for: Mutex<BTreeSet<(i64, i64)>>,
    /// For each switch, the timestamp before which the delegator may discard deletes.
    pub delete_checkpoints: Mutex<Vec<u64>>,
}

#[derive(Default)]
struct NodeDistribution {
    sealed: BTreeMap<i64, SegmentVersionInfo>,
    shards: BTreeMap<String, Shard>,
    changed: i64,
}

#[derive(Default)]
struct Shard {
    collection: i64,
    version: i64,
    target: i64,
    is_synced: bool,
    /// The searched rows by segment, for segments that had a worker when the target arrived.
    reads: BTreeMap<i64, i64>,
    wants: BTreeSet<i64>,
    routes: BTreeMap<i64, SegmentDist>,
    partitions: Vec<i64>,
    growing: BTreeSet<i64>,
}

impl Shard {
    /// A later route to the segment is searched only from the next target on.
    fn remove_route(&mut self, segment: i64) {
        self.routes.remove(&segment);
        self.reads.remove(&segment);
    }
}

pub struct RunningNode {
    pub address: String,
    /// Each node has its own runtime, so that its connections end with it.
    runtime: Mutex<Option<Runtime>>,
}

impl RunningNode {
    /// Stops the node as if its process were killed.
    pub fn kill(&self) {
        if let Some(runtime) = self.runtime.lock().take() {
            // Dropping a runtime blocks on its threads, which is not allowed in an async task.
            std::thread::spawn(|| drop(runtime)).join().unwrap();
        }
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.kill();
    }
}

struct Node {
    id: i64,
    nodes: Arc<MockNodes>,
}

type RpcResult<T> = Result<Response<T>, Status>;

fn error_status(code: i32, reason: &str) -> common::Status {
    common::Status { code, reason: reason.into(), ..Default::default() }
}

impl MockNodes {
    pub fn start(self: &Arc<Self>, id: i64) -> RunningNode {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        self.dist.lock().insert(id, NodeDistribution { changed: 1, ..NodeDistribution::default() });
        let service = QueryNodeServer::new(Node { id, nodes: self.clone() });
        runtime.spawn(async move {
            let incoming = TcpListenerStream::new(TcpListener::from_std(listener).unwrap());
            Server::builder().add_service(service).serve_with_incoming(incoming).await.unwrap();
        });
        RunningNode { address, runtime: Mutex::new(Some(runtime)) }
    }

    /// Deletes the data of a dead node.
    pub fn remove_node(&self, id: i64) {
        self.dist.lock().remove(&id);
    }

    /// Removes a worker's segments, and leaves the routes to them.
    pub fn lose_segments(&self, worker: i64) {
        self.change(worker, |all| all.get_mut(&worker).unwrap().sealed.clear());
    }

    /// Releases a segment through its delegator, like a delayed action from a former leader.
    pub fn release(&self, delegator: i64, segment: i64) {
        self.change(delegator, |all| {
            for dist in all.values_mut() {
                dist.sealed.remove(&segment);
                for shard in dist.shards.values_mut() {
                    shard.remove_route(segment);
                }
            }
        });
    }

    /// Gives access to the growing segments of a delegator.
    pub fn with_growing<T>(&self, id: i64, channel: &str, access: impl FnOnce(&mut BTreeSet<i64>) -> T) -> T {
        self.change(id, |dist| access(&mut dist.get_mut(&id).unwrap().shards.get_mut(channel).unwrap().growing))
    }

    /// Returns the row count and the partitions that a search through this delegator sees, or `None` if it fails.
    pub fn search(&self, id: i64, channel: &str) -> Option<(i64, Vec<i64>)> {
        let dist = self.dist.lock();
        let shard = dist.get(&id)?.shards.get(channel)?;
        let is_held = |segment: &i64| {
            let at = shard.routes.get(segment).and_then(|place| dist.get(&place.node_id));
            at.is_some_and(|node| node.sealed.contains_key(segment))
        };
        let is_ready = shard.is_synced && shard.wants.iter().all(is_held);
        is_ready.then(|| (shard.reads.values().sum(), shard.partitions.clone()))
    }

    /// Returns the number of segments and vchannels on a node.
    pub fn data_count(&self, id: i64) -> usize {
        self.dist.lock().get(&id).map_or(0, |dist| dist.sealed.len() + dist.shards.len())
    }

    fn change<T>(&self, id: i64, change: impl FnOnce(&mut BTreeMap<i64, NodeDistribution>) -> T) -> T {
        let mut dist = self.dist.lock();
        let outcome = change(&mut dist);
        for dist in dist.values_mut() {
            dist.changed += 1;
        }
        assert!(dist.contains_key(&id), "a dead node was asked");
        outcome
    }
}

impl Node {
    async fn delay(&self) {
        let latency = *self.nodes.latency.lock();
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
    }

    async fn hang(&self) {
        while self.nodes.hung.lock().contains(&self.id) {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }

    /// Rejects calls that are meant for another process.
    fn check<T>(&self, request: &Request<T>, description: impl Into<String>) -> Result<(), Status> {
        let target_id = request.metadata().get("serverid").and_then(|id| id.to_str().ok()?.parse::<i64>().ok());
        if target_id != Some(self.id) {
            return Err(Status::unknown("node not match"));
        }
        self.nodes.calls.lock().push(description.into());
        Ok(())
    }
}

/// Defines methods that no coordinator calls.
macro_rules! unimplemented_rpcs {
    ($($name:ident($request:ty) -> $reply:ty;)*) => { $(
        fn $name<'s, 'async_trait>(
            &'s self,
            _: Request<$request>,
        ) -> std::pin::Pin<Box<dyn Future<Output = RpcResult<$reply>> + Send + 'async_trait>>
        where
            's: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async { Err(Status::unimplemented(stringify!($name))) })
        }
    )* };
}

#[tonic::async_trait]
impl QueryNode for Node {
    async fn show_configurations(
        &self,
        _: Request<ShowConfigurationsRequest>,
    ) -> RpcResult<ShowConfigurationsResponse> {
        Err(tonic::Status::unimplemented("not used in these tests"))
    }

    async fn get_component_states(
        &self,
        _: Request<milvus::GetComponentStatesRequest>,
    ) -> RpcResult<milvus::ComponentStates> {
        *self.nodes.states_asked.lock() += 1;
        drop(self.nodes.states.lock().await);
        self.delay().await;
        Ok(Response::new(milvus::ComponentStates::default()))
    }

    async fn get_data_distribution(
        &self,
        request: Request<GetDataDistributionRequest>,
    ) -> RpcResult<GetDataDistributionResponse> {
        if request.metadata().get("serverid").and_then(|id| id.to_str().ok()?.parse::<i64>().ok()) != Some(self.id) {
            return Err(Status::unknown("node not match"));
        }
        self.hang().await;
        let since = request.get_ref().last_update_ts;
        let dist = self.nodes.dist.lock();
        let own = dist.get(&self.id).ok_or_else(|| Status::unavailable("dying"))?;
        let mut response = GetDataDistributionResponse {
            status: Some(common::Status::default()),
            node_id: self.id,
            last_modify_ts: own.changed,
            ..Default::default()
        };
        if self.nodes.stale.lock().remove(&self.id) {
            return Ok(Response::new(GetDataDistributionResponse { last_modify_ts: own.changed + 1, ..response }));
        }
        if since != 0 && since == own.changed {
            return Ok(Response::new(response));
        }
        response.segments = own.sealed.values().cloned().collect();
        for (name, shard) in &own.shards {
            let channel = name.clone();
            let collection = shard.collection;
            let version = shard.version;
            response.channels.push(ChannelVersionInfo { channel: channel.clone(), collection, version });
            let data_count = |id: &i64| {
                let at = shard.routes.get(id).and_then(|place| dist.get(&place.node_id));
                at.is_some_and(|node| node.sealed.contains_key(id))
            };
            let serviceable = shard.is_synced && shard.wants.iter().all(data_count);
            response.leader_views.push(LeaderView {
                collection,
                channel,
                segment_dist: shard.routes.clone(),
                growing_segments: shard.growing.iter().map(|id| (*id, Default::default())).collect(),
                target_version: shard.target,
                status: Some(LeaderViewStatus { serviceable, catching_up_streaming_data: false }),
                ..Default::default()
            });
        }
        Ok(Response::new(response))
    }

    async fn watch_dm_channels(&self, request: Request<WatchDmChannelsRequest>) -> RpcResult<common::Status> {
        self.check(&request, format!("{} watch", self.id))?;
        let request = request.into_inner();
        let position = request.infos[0].seek_position.clone().unwrap();
        let is_place = !position.msg_id.is_empty() || position.wal_name() == common::WalName::WoodPecker;
        assert!(request.base.is_some() && request.infos.len() == 1 && is_place, "the node dies");
        if request.index_info_list.is_empty() {
            return Ok(Response::new(error_status(700, "index not found")));
        }
        assert!(request.schema.unwrap().fields.len() > 1 && request.load_meta.unwrap().schema_version > 0);
        let shard = Shard {
            collection: request.collection_id,
            version: request.version,
            target: request.target_version,
            ..Shard::default()
        };
        let name = request.infos[0].channel_name.clone();
        self.nodes.change(self.id, |dist| dist.get_mut(&self.id).unwrap().shards.entry(name).or_insert(shard).version);
        Ok(Response::new(common::Status::default()))
    }

    async fn unsub_dm_channel(&self, request: Request<UnsubDmChannelRequest>) -> RpcResult<common::Status> {
        self.check(&request, format!("{} unwatch", self.id))?;
        let name = request.into_inner().channel_name;
        drop(self.nodes.unwatches.lock().await);
        self.nodes.change(self.id, |dist| dist.get_mut(&self.id).unwrap().shards.remove(&name));
        Ok(Response::new(common::Status::default()))
    }

    async fn load_segments(&self, request: Request<LoadSegmentsRequest>) -> RpcResult<common::Status> {
        let target = request.get_ref().dst_node_id;
        self.check(&request, format!("{} load on {target}", self.id))?;
        let request = request.into_inner();
        assert!(request.base.is_some() && request.infos.len() == 1, "the node dies");
        drop(self.nodes.loads.lock().await);
        let info = &request.infos[0];
        self.nodes.load_requests.lock().push(request.clone());
        while self.nodes.slow.lock().contains(&info.segment_id) || self.nodes.stalled.lock().contains(&target) {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        if self.nodes.broken.lock().contains(&info.segment_id) {
            return Ok(Response::new(error_status(2000, "the file is damaged")));
        }
        if self.nodes.huge.lock().contains(&info.segment_id)
            || self.nodes.too_large_for.lock().contains(&(target, info.segment_id))
        {
            return Ok(Response::new(error_status(3, "memory limit exceeded")));
        }
        // These nodes have turned statistics off.
        if request.load_scope() != query::LoadScope::Full {
            return Ok(Response::new(common::Status::default()));
        }
        let response = self.nodes.change(self.id, |dist| {
            if !dist.get(&self.id).unwrap().shards.contains_key(&info.insert_channel) {
                return error_status(500, "channel not found");
            }
            let Some(worker) = dist.get_mut(&target) else { return error_status(905, "node not available") };
            let segment = SegmentVersionInfo {
                id: info.segment_id,
                collection: info.collection_id,
                partition: info.partition_id,
                channel: info.insert_channel.clone(),
                version: request.version,
                ..Default::default()
            };
            worker.sealed.insert(info.segment_id, segment);
            let place = SegmentDist { node_id: target, version: request.version };
            let shard = dist.get_mut(&self.id).unwrap().shards.get_mut(&info.insert_channel).unwrap();
            shard.routes.insert(info.segment_id, place);
            common::Status::default()
        });
        Ok(Response::new(response))
    }

    async fn release_segments(&self, request: Request<ReleaseSegmentsRequest>) -> RpcResult<common::Status> {
        self.check(&request, format!("{} release on {}", self.id, request.get_ref().node_id))?;
        let ReleaseSegmentsRequest { need_transfer, scope, .. } = *request.get_ref();
        let removes_route = need_transfer && scope == i32::from(query::DataScope::Historical);
        if removes_route && !request.metadata().contains_key("grpc-timeout") {
            return Err(Status::invalid_argument("a release without a deadline can come late"));
        }
        let fails = need_transfer && *self.nodes.forwards_no_releases.lock();
        let request = request.into_inner();
        assert!(request.base.is_some(), "the node dies");
        self.nodes.change(self.id, |dist| {
            for id in &request.segment_i_ds {
                if request.need_transfer
                    && let Some(shard) = dist.get_mut(&self.id).unwrap().shards.get_mut(&request.shard)
                    && shard.routes.get(id).is_some_and(|place| place.node_id == request.node_id)
                {
                    shard.remove_route(*id);
                }
                dist.get_mut(&request.node_id).filter(|_| !fails).and_then(|holder| holder.sealed.remove(id));
            }
        });
        Ok(Response::new(if fails { error_status(10001, "deadline exceeded") } else { common::Status::default() }))
    }

    async fn sync_distribution(&self, request: Request<SyncDistributionRequest>) -> RpcResult<common::Status> {
        self.check(&request, format!("{} sync", self.id))?;
        let switches = request.get_ref().actions.iter().any(|action| action.r#type() == SyncType::UpdateVersion);
        if switches && !request.metadata().contains_key("grpc-timeout") {
            return Err(Status::invalid_argument("a switch without a deadline can come late"));
        }
        let request = request.into_inner();
        drop(self.nodes.syncs.lock().await);
        self.delay().await;
        let response = self.nodes.change(self.id, |dist| {
            let Some(shard) = dist.get_mut(&self.id).unwrap().shards.get_mut(&request.channel) else {
                return error_status(500, "channel not found");
            };
            for action in request.actions {
                if action.r#type == i32::from(SyncType::Set) {
                    let place = SegmentDist { node_id: action.node_id, version: action.version };
                    shard.routes.insert(action.segment_id, place);
                } else if action.r#type == i32::from(SyncType::Remove) {
                    shard.routes.remove(&action.segment_id);
                } else if action.sealed_segment_row_count.len() == action.sealed_in_target.len() {
                    shard.target = action.target_version;
                    shard.is_synced = true;
                    self.nodes.delete_checkpoints.lock().push(action.delete_cp.unwrap().timestamp);
                    shard.partitions = request.load_meta.clone().unwrap_or_default().partition_i_ds;
                    shard.growing.retain(|id| !action.dropped_in_target.contains(id));
                    shard.wants = action.sealed_in_target.iter().copied().collect();
                    shard.reads = action.sealed_segment_row_count;
                    shard.reads.retain(|id, _| shard.routes.contains_key(id));
                }
            }
            common::Status::default()
        });
        Ok(Response::new(response))
    }

    async fn validate_analyzer(
        &self,
        _: Request<query::ValidateAnalyzerRequest>,
    ) -> RpcResult<query::ValidateAnalyzerResponse> {
        self.hang().await;
        Ok(Response::new(query::ValidateAnalyzerResponse::default()))
    }

    unimplemented_rpcs! {
        get_metrics(milvus::GetMetricsRequest) -> milvus::GetMetricsResponse;
        release_collection(query::ReleaseCollectionRequest) -> common::Status;
        load_partitions(query::LoadPartitionsRequest) -> common::Status;
        release_partitions(query::ReleasePartitionsRequest) -> common::Status;
        get_segment_info(query::GetSegmentInfoRequest) -> query::GetSegmentInfoResponse;
        get_statistics(query::GetStatisticsRequest) -> internal::GetStatisticsResponse;
        sync_file_resource(internal::SyncFileResourceRequest) -> common::Status;
        query(query::QueryRequest) -> internal::RetrieveResults;
        query_segments(query::QueryRequest) -> internal::RetrieveResults;
        delete(query::DeleteRequest) -> common::Status;
        delete_batch(query::DeleteBatchRequest) -> query::DeleteBatchResponse;
        update_schema(query::UpdateSchemaRequest) -> common::Status;
        run_analyzer(query::RunAnalyzerRequest) -> milvus::RunAnalyzerResponse;
        drop_index(query::DropIndexRequest) -> common::Status;
    }
}
