//! The service `Calls` (`proto/roost/calls.proto`), and the background work of the recorder.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, join_all};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::peers::{MemberAddress, Peers};
use roost_core::cluster::replica::{Peer, Replica};
use roost_core::config::LiveConfig;
use roost_core::limits;
use roost_core::pb::calls::calls_client::CallsClient;
use roost_core::pb::calls::calls_server::{Calls, CallsServer};
use roost_core::pb::calls::{ListCallsRequest, ListCallsResponse};
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::{Component, limited};
use roost_core::services::Services;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::history::{MINUTES_MAX, STEP_MS};
use super::recorder::Recorder;
use super::{metrics, now_ms, summary};

/// How long a member that hangs delays a list.
const ANSWER_WAIT: Duration = Duration::from_millis(500);

/// Cheap to clone.
#[derive(Clone)]
pub struct CallService {
    recorder: Arc<Recorder>,
    replica: Arc<dyn Replica>,
    peers: Arc<Peers>,
    config: LiveConfig,
}

impl CallService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.calls.v1.Calls",
        api: Api::Internal,
        rows: &[Row::here("ListCalls").unaudited().viewer()],
    };

    /// Also registers the recorder's metrics.
    pub fn new(services: &Services, recorder: Arc<Recorder>) -> Self {
        let Services { replica, peers, config, .. } = services;
        metrics::register(&recorder, &services.metrics);
        CallService { recorder, replica: replica.clone(), peers: peers.clone(), config: config.clone() }
    }

    async fn own_part(&self, request: ListCallsRequest) -> Result<ListCallsResponse, Status> {
        let (recorder, node) = (self.recorder.clone(), self.replica.node_id());
        let summing = tokio::task::spawn_blocking(move || summary::own(&recorder, node, &request));
        summing.await.map_err(|error| Status::internal(format!("the list was cut off: {error}")))
    }

    /// Returns `None` if the member is down, slow, or of a version without this service.
    async fn part_of(&self, member: &Peer, request: ListCallsRequest) -> Option<ListCallsResponse> {
        let call = |channel| async move {
            CallsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX).list_calls(request).await
        };
        let part = self.peers.ask(MemberAddress::Internal(&member.internal), ANSWER_WAIT, call).await.ok()?;
        // Another node may answer at its address.
        (part.nodes == [member.id] && part.step_ms == STEP_MS).then_some(part)
    }

    /// Closes each step when it ends, and follows the settings.
    async fn keep_up(&self) {
        let mut changes = self.config.changes();
        loop {
            self.recorder.configure(&self.config.get());
            let rest = Duration::from_millis(STEP_MS - now_ms() % STEP_MS);
            let _ = tokio::time::timeout(rest, changes.changed()).await;
            drop(self.recorder.history());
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
        if request.end_ms != 0 {
            return self.own_part(request).await.map(Response::new);
        }
        request.end_ms = (now_ms() / STEP_MS + 1) * STEP_MS;
        let mut others = self.replica.members();
        others.retain(|member| member.id != self.replica.node_id());
        let asked: Vec<_> = others.iter().map(|member| self.part_of(member, request.clone())).collect();
        let (own, parts) = tokio::join!(self.own_part(request.clone()), join_all(asked));
        let mut all = summary::sum(&request, parts.into_iter().flatten().chain([own?]).collect());
        all.missing = others.iter().map(|member| member.id).filter(|id| !all.nodes.contains(id)).collect();
        Ok(Response::new(all))
    }
}

impl Component for CallService {
    fn methods(&self) -> &'static [MethodTable] {
        &[Self::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(CallsServer<_>, self.clone()))
    }

    /// The node ends this task only after the last calls, whose spans it still exports.
    fn serve(&self, _shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            let (settings, node) = (this.config.get().trace.clone(), this.replica.node_id());
            let exporting = this.recorder.shared.tracer.queue.as_ref().map(|queue| queue.export(settings, node));
            tokio::join!(this.keep_up(), OptionFuture::from(exporting));
        })
    }
}
