//! The startup phase: the node opens its disk and, if the disk is empty, joins the cluster and copies the state.
//!
//! Meanwhile it answers probes and peers. A joining node keeps its other ports closed, so that clients which still have
//! its address go to another node at once.

use std::sync::{Arc, Once};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use futures::FutureExt;
use parking_lot::Mutex;
use roost_cluster::rpc::{ClusterSecretLayer, Middleware};
use roost_config::{Config, ListenConfig};
use roost_platform::process::shutdown::Shutdown;
use roost_platform::process::supervisor;
use roost_platform::tls::TlsLinks;
use roost_raft::Host;
use roost_raft::error::HostStartError;
use roost_raft::host::HostConfig;
use roost_raft::join::{ClusterJoiner, JoinDisk, NodeProfile};
use roost_raft::network::{AppendService, Dialer, SharedSecret};
use roost_raft::types::Member;
use roost_state_machine::state::Roost;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::block_in_place;
use tonic::Status;
use tonic::service::Routes;

use super::process::{ProcessError, to_raft_member};
use super::{ListenerPort, Listeners, PeerLayer, PortListener, RaftServices, bind};

const RESOLVE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Stops an interim server when dropped.
type ServerGuard = oneshot::Sender<()>;

/// The interim servers of a starting node. They share their sockets with the final ones, so no caller is turned away.
pub(super) struct Startup {
    /// Why the node is not ready yet, as reported to HTTP probes.
    reason: Arc<Mutex<String>>,
    /// The client and internal listeners. `None` with `cluster.join`, which keeps them closed until `finish`.
    caller_listeners: Option<(PortListener, PortListener)>,
    http: PortListener,
    peer: PortListener,
    peer_server: Option<ServerGuard>,
    shutdown: Shutdown,
    started: Once,
    _probes: ServerGuard,
}

impl Startup {
    pub fn begin(config: &Config, listeners: Listeners, shutdown: Shutdown) -> Startup {
        let Listeners { client, internal, peer, http } = listeners;
        let caller_listeners = (!config.uses_join()).then_some((client, internal));
        let reason = Arc::new(Mutex::new("this node is opening its disk".to_owned()));
        let probe_reason = reason.clone();
        let not_ready = async move || (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", probe_reason.lock()));
        let router = Router::new().route("/livez", get(async || "OK")).fallback(not_ready);
        let (probes, dropped) = oneshot::channel();
        tokio::spawn(http.clone().serve(Routes::from(router).prepare(), dropped.map(drop)));
        Startup {
            reason,
            caller_listeners,
            http,
            peer,
            peer_server: None,
            shutdown,
            started: Once::new(),
            _probes: probes,
        }
    }

    /// Waits until a joining node is a voter. Then stops the interim servers and returns all listeners.
    pub async fn finish(
        mut self,
        host: &Host<Roost>,
        listen: &ListenConfig,
        tls: &TlsLinks,
    ) -> Result<Listeners, ProcessError> {
        if self.peer_server.is_some() {
            self.run_or_stop_host(host, host.wait_for_promotion(|reason| self.report_waiting(reason)))
                .await?
                .map_err(HostStartError::Io)?;
        }
        let (client, internal) = match self.caller_listeners.take() {
            Some(open) => open,
            None => {
                let budget = &self.peer.budget;
                (
                    bind(ListenerPort::Client, listen.client, budget).await?,
                    bind(ListenerPort::Internal, listen.internal, budget).await?,
                )
            }
        };
        self.report_started();
        Ok(Listeners { client, internal, peer: self.peer, http: self.http }.with_tls(tls))
    }

    /// Starts the Raft host. Fills in the name and addresses in `settings` and, with `cluster.join`, the node id.
    pub async fn start_host(
        &mut self,
        config: &Config,
        advertised: &Member,
        mut settings: HostConfig,
        dial: Dialer,
    ) -> Result<Arc<Host<Roost>>, ProcessError> {
        let list = config.join_list().iter().map(ToString::to_string).collect();
        settings.address = Some(advertised.peer.clone());
        settings.profile = config.node_name().map(|name| NodeProfile { name, member: advertised.clone(), list });
        if let Some(profile) = settings.profile.clone().filter(|_| config.uses_join()) {
            settings.node_id = self.load_id_or_join(&settings, profile, dial.clone()).await?;
        }
        let secret = settings.shared_secret.clone();
        let host = Host::start_with(settings, dial, Roost).await?;
        // Catch up first, because the components start with the replicated settings.
        if host.is_joining().map_err(HostStartError::Io)? {
            self.serve_peers(raft_services(&host), host.runtime(), secret);
            self.run_or_stop_host(&host, host.catch_up(|reason| self.report_waiting(reason))).await?;
        }
        Ok(host)
    }

    /// Returns the advertised addresses.
    pub async fn resolve_addresses(&self, config: &Config) -> Result<Member, ProcessError> {
        loop {
            match block_in_place(|| config.locate_self()) {
                Ok(advertised) => return Ok(to_raft_member(&advertised)),
                // The machine may not have an IP address or a DNS record yet.
                Err(reason) => self.report_waiting(&reason.to_string()),
            }
            self.unless_stopped(tokio::time::sleep(RESOLVE_RETRY_DELAY)).await?;
        }
    }

    async fn load_id_or_join(
        &mut self,
        settings: &HostConfig,
        profile: NodeProfile,
        dial: Dialer,
    ) -> Result<u64, ProcessError> {
        let disk = block_in_place(|| JoinDisk::open(&settings.data_dir, settings.budget))?;
        if let Some(id) = disk.node_id() {
            return Ok(id);
        }
        let version = settings.offered_version::<Roost>();
        let joiner = ClusterJoiner::new(disk, profile, version, dial, settings.shared_secret.clone());
        let joiner = joiner.map_err(HostStartError::Io)?;
        // Ignore appends, which the leader may still send to the previous node at this address.
        let appends: AppendService = Arc::new(|_| Box::pin(async {}));
        let raft = RaftServices { routes: Routes::new(joiner.service()), appends };
        self.serve_peers(raft, &Handle::current(), settings.shared_secret.clone());
        let joined = self.unless_stopped(joiner.join(|reason| self.report_waiting(reason))).await?;
        self.peer_server = None;
        Ok(joined.map_err(HostStartError::Io)?)
    }

    /// Waits for `work`. If the host fails first or the process must stop, stops the host.
    async fn run_or_stop_host<T>(&self, host: &Host<Roost>, work: impl Future<Output = T>) -> Result<T, ProcessError> {
        let mut failure = host.failure();
        let outcome = tokio::select! {
            result = self.unless_stopped(work) => result,
            Ok(reason) = failure.wait_for(Option::is_some) => {
                Err(ProcessError::from_server(host, super::ServerError::Fatal(reason.clone().unwrap_or_default())))
            }
        };
        if outcome.is_err() {
            host.stop().await;
        }
        outcome
    }

    /// Signals readiness to systemd, which must wait for the disk (for rolling restarts) but not for other nodes.
    fn report_started(&self) {
        self.started.call_once(|| supervisor::notify("READY=1"));
    }

    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, ProcessError> {
        tokio::select! {
            result = work => Ok(result),
            reason = self.shutdown.requested() => {
                tracing::info!(reason, "shutting down");
                supervisor::notify("STOPPING=1");
                Err(ProcessError::Stopped)
            }
        }
    }

    fn report_waiting(&self, reason: &str) {
        self.report_started();
        let mut current = self.reason.lock();
        if *current != reason {
            tracing::info!(reason, "waiting to join");
            reason.clone_into(&mut current);
        }
    }

    fn serve_peers(&mut self, raft: RaftServices, runtime: &Handle, secret: SharedSecret) {
        // All other calls fail as if this node were down.
        let unavailable = async || {
            Status::unavailable("the node there is new, and has not joined yet").into_http::<axum::body::Body>()
        };
        let routes = Routes::from(raft.routes.into_axum_router().fallback(unavailable));
        let calls = ClusterSecretLayer::with_shared_secret(Some(secret)).wrap(PeerLayer.wrap(routes.prepare()));
        let (server, dropped) = oneshot::channel();
        tokio::spawn(self.peer.clone().for_raft(runtime, raft.appends).serve(calls, dropped.map(drop)));
        self.peer_server = Some(server);
    }
}

pub(super) fn raft_services(host: &Host<Roost>) -> RaftServices {
    RaftServices {
        routes: Routes::new(host.peer_service()).add_service(host.join_service()),
        appends: host.append_service(),
    }
}
