//! The `Calls` service (`proto/roost/calls.proto`), which reports RPC statistics merged across all members.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, join_all};
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::peers::{MemberAddress, Peers};
use roost_cluster::raft_node::{ClusterMember, RaftNode};
use roost_cluster::rpc::component::{Component, limited};
use roost_config::LiveConfig;
use roost_milvus::services::NodeServices;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::limits;
use roost_state_machine::pb::calls::calls_client::CallsClient;
use roost_state_machine::pb::calls::calls_server::{Calls, CallsServer};
use roost_state_machine::pb::calls::{ListCallsRequest, ListCallsResponse};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::history::{MINUTES_MAX, STEP_MS};
use super::recorder::CallRecorder;
use super::{metrics, now_ms, summary};

/// Limits how long an unresponsive member can delay `ListCalls`.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

/// Cheap to clone.
#[derive(Clone)]
pub struct CallService {
    recorder: Arc<CallRecorder>,
    raft: Arc<dyn RaftNode>,
    peers: Arc<Peers>,
    config: LiveConfig,
}

impl CallService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.calls.v1.Calls",
        api: ApiKind::Internal,
        methods: &[MethodSpec::local("ListCalls").unaudited().viewer()],
    };

    /// Also registers the recorder's metrics.
    pub fn new(services: &NodeServices, recorder: Arc<CallRecorder>) -> Self {
        let NodeServices { raft, peers, config, .. } = services;
        metrics::register(&recorder, &services.metrics);
        CallService { recorder, raft: raft.clone(), peers: peers.clone(), config: config.clone() }
    }

    async fn local_summary(&self, request: ListCallsRequest) -> Result<ListCallsResponse, Status> {
        let recorder = self.recorder.clone();
        let node = self.raft.node_id();
        let task = tokio::task::spawn_blocking(move || summary::local(&recorder, node, &request));
        task.await.map_err(|error| Status::internal(format!("the list was cut off: {error}")))
    }

    /// Returns `None` if the member is down, slow, or of a version without this service.
    async fn fetch_summary(&self, member: &ClusterMember, request: ListCallsRequest) -> Option<ListCallsResponse> {
        let call = |channel| async move {
            CallsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX).list_calls(request).await
        };
        let part = self.peers.call(MemberAddress::Internal(&member.internal), MEMBER_TIMEOUT, call).await.ok()?;
        // A different node may now be listening at the member's address.
        (part.nodes == [member.id] && part.step_ms == STEP_MS).then_some(part)
    }

    /// Merges the shards into the history at the end of each time step, and applies setting changes.
    async fn run_ticker(&self) {
        let mut changes = self.config.subscribe();
        loop {
            self.recorder.configure(&self.config.get());
            let remaining = Duration::from_millis(STEP_MS - now_ms() % STEP_MS);
            let _ = tokio::time::timeout(remaining, changes.changed()).await;
            // This also merges the shards. A node that cannot read its tables keeps all names.
            let view = self.raft.view().ok();
            self.recorder
                .retain_databases(|name| !matches!(view.as_ref().map(|view| view.database(name)), Some(Ok(None))));
        }
    }
}

#[tonic::async_trait]
impl Calls for CallService {
    async fn list_calls(&self, request: Request<ListCallsRequest>) -> Result<Response<ListCallsResponse>, Status> {
        let mut request = request.into_inner();
        if !(1..=MINUTES_MAX).contains(&request.minutes) {
            return Err(Status::invalid_argument(format!("minutes must be from 1 to {MINUTES_MAX}")));
        }
        // Another member sets `end_ms` when it fans out the request, and needs only this node's share.
        if request.end_ms != 0 {
            return self.local_summary(request).await.map(Response::new);
        }
        request.end_ms = (now_ms() / STEP_MS + 1) * STEP_MS;
        let mut others = self.raft.members();
        others.retain(|member| member.id != self.raft.node_id());
        let fetches: Vec<_> = others.iter().map(|member| self.fetch_summary(member, request.clone())).collect();
        let (local, parts) = tokio::join!(self.local_summary(request.clone()), join_all(fetches));
        let mut total = summary::merge(&request, parts.into_iter().flatten().chain([local?]).collect());
        total.missing = others.iter().map(|member| member.id).filter(|id| !total.nodes.contains(id)).collect();
        Ok(Response::new(total))
    }
}

impl Component for CallService {
    fn methods(&self) -> &'static [MethodTable] {
        &[Self::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(CallsServer<_>, self.clone()))
    }

    /// Ignores shutdown: the node stops this task after the last call, so that the final spans are still exported.
    fn serve(&self, _shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            let settings = this.config.get().trace.clone();
            let node = this.raft.node_id();
            let exporter = this.recorder.ctx.tracer.queue.as_ref().map(|queue| queue.export(settings, node));
            tokio::join!(this.run_ticker(), OptionFuture::from(exporter));
        })
    }
}
