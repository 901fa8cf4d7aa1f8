//! A node before it can serve: it opens its disk and, if that is empty, joins its cluster and copies the state.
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
use roost_core::config::{Config, Listen};
use roost_core::process::shutdown::Shutdown;
use roost_core::process::supervisor;
use roost_core::rpc::{ClusterSecretLayer, Middleware};
use roost_core::state::Roost;
use roost_core::tls::Links;
use roost_raft::Host;
use roost_raft::error::StartError;
use roost_raft::host::HostConfig;
use roost_raft::join::{Disk, Newcomer, Profile};
use roost_raft::network::{AppendService, Dial, Secret};
use roost_raft::types::Member;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::block_in_place;
use tonic::Status;
use tonic::service::Routes;

use super::process::{Error, member};
use super::{Listener, Listeners, PeerLayer, Port, RaftServices, bind};

const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

/// A server that stops when this is dropped.
type Interim = oneshot::Sender<()>;

/// The interim servers of a starting node. They share their sockets with the final ones, so no caller is turned away.
pub(super) struct Startup {
    reason: Arc<Mutex<String>>,
    /// The client and the internal listener, unless they are closed for now.
    for_callers: Option<(Listener, Listener)>,
    http: Listener,
    peer: Listener,
    peer_server: Option<Interim>,
    shutdown: Shutdown,
    started: Once,
    _probes: Interim,
}

impl Startup {
    pub fn begin(config: &Config, listeners: Listeners, shutdown: Shutdown) -> Startup {
        let Listeners { client, internal, peer, http } = listeners;
        let for_callers = (!config.joins()).then_some((client, internal));
        let reason = Arc::new(Mutex::new("this node is opening its disk".to_owned()));
        let shown = reason.clone();
        let not_ready = async move || (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", shown.lock()));
        let router = Router::new().route("/livez", get(async || "OK")).fallback(not_ready);
        let (probes, dropped) = oneshot::channel();
        tokio::spawn(http.clone().serve(Routes::from(router).prepare(), dropped.map(drop)));
        Startup { reason, for_callers, http, peer, peer_server: None, shutdown, started: Once::new(), _probes: probes }
    }

    /// Waits for the vote of a joining node. Then stops the interim servers, and returns all listeners.
    pub async fn finish(mut self, host: &Host<Roost>, listen: &Listen, tls: &Links) -> Result<Listeners, Error> {
        if self.peer_server.is_some() {
            self.beside(host, host.await_vote(|why| self.waits(why))).await?.map_err(StartError::Io)?;
        }
        let (client, internal) = match self.for_callers.take() {
            Some(open) => open,
            None => {
                let budget = &self.peer.budget;
                (bind(Port::Client, listen.client, budget).await?, bind(Port::Internal, listen.internal, budget).await?)
            }
        };
        self.report_started();
        Ok(Listeners { client, internal, peer: self.peer, http: self.http }.secured(tls))
    }

    /// Returns the running host. `settings` lacks the profile, and may lack the id.
    pub async fn start_host(
        &mut self,
        config: &Config,
        own: &Member,
        mut settings: HostConfig,
        dial: Dial,
    ) -> Result<Arc<Host<Roost>>, Error> {
        let list = config.join_list().iter().map(ToString::to_string).collect();
        settings.address = Some(own.peer.clone());
        settings.profile = config.node_name().map(|name| Profile { name, member: own.clone(), list });
        if let Some(profile) = settings.profile.clone().filter(|_| config.joins()) {
            settings.node_id = self.find_id(&settings, profile, dial.clone()).await?;
        }
        let secret = settings.shared_secret.clone();
        let host = Host::start_with(settings, dial, Roost).await?;
        // The state includes settings that the components start with.
        if host.is_joining().map_err(StartError::Io)? {
            self.serve_peers(raft_services(&host), host.runtime(), secret);
            self.beside(&host, host.catch_up(|why| self.waits(why))).await?;
        }
        Ok(host)
    }

    /// Returns the advertised addresses.
    pub async fn locate(&self, config: &Config) -> Result<Member, Error> {
        loop {
            match block_in_place(|| config.locate()) {
                Ok(own) => return Ok(member(&own)),
                // The machine may not have its address yet, or DNS its name.
                Err(why) => self.waits(&why.to_string()),
            }
            self.unless_stopped(tokio::time::sleep(RESOLVE_PAUSE)).await?;
        }
    }

    async fn find_id(&mut self, settings: &HostConfig, profile: Profile, dial: Dial) -> Result<u64, Error> {
        let disk = block_in_place(|| Disk::open(&settings.data_dir, settings.budget))?;
        if let Some(id) = disk.node_id() {
            return Ok(id);
        }
        let version = settings.offered_version::<Roost>();
        let newcomer = Newcomer::new(disk, profile, version, dial, settings.shared_secret.clone());
        let newcomer = newcomer.map_err(StartError::Io)?;
        // The leader may still send entries for the node that was here.
        let appends: AppendService = Arc::new(|_| Box::pin(async {}));
        let raft = RaftServices { calls: Routes::new(newcomer.service()), appends };
        self.serve_peers(raft, &Handle::current(), settings.shared_secret.clone());
        let joined = self.unless_stopped(newcomer.join(|why| self.waits(why))).await?;
        self.peer_server = None;
        Ok(joined.map_err(StartError::Io)?)
    }

    /// Waits for `work`. If the host fails first or the process must stop, stops the host.
    async fn beside<T>(&self, host: &Host<Roost>, work: impl Future<Output = T>) -> Result<T, Error> {
        let mut failure = host.failure();
        let outcome = tokio::select! {
            done = self.unless_stopped(work) => done,
            Ok(why) = failure.wait_for(Option::is_some) => {
                Err(Error::of_running(host, super::Error::Fatal(why.clone().unwrap_or_default())))
            }
        };
        if outcome.is_err() {
            host.stop().await;
        }
        outcome
    }

    /// A supervisor must wait for the disk, so that nodes can be restarted in turn, but not for other nodes.
    fn report_started(&self) {
        self.started.call_once(|| supervisor::notify("READY=1"));
    }

    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            done = work => Ok(done),
            reason = self.shutdown.requested() => {
                tracing::info!(reason, "shutting down");
                supervisor::notify("STOPPING=1");
                Err(Error::Stopped)
            }
        }
    }

    fn waits(&self, why: &str) {
        self.report_started();
        let mut reason = self.reason.lock();
        if *reason != why {
            tracing::info!(why, "waiting to join");
            why.clone_into(&mut reason);
        }
    }

    fn serve_peers(&mut self, raft: RaftServices, runtime: &Handle, secret: Secret) {
        // To all other calls this node is as good as down.
        let absent = async || {
            Status::unavailable("the node there is new, and has not joined yet").into_http::<axum::body::Body>()
        };
        let routes = Routes::from(raft.calls.into_axum_router().fallback(absent));
        let calls = ClusterSecretLayer::sharing(Some(secret)).around(PeerLayer.around(routes.prepare()));
        let (server, dropped) = oneshot::channel();
        tokio::spawn(self.peer.clone().for_raft(runtime, raft.appends).serve(calls, dropped.map(drop)));
        self.peer_server = Some(server);
    }
}

pub(super) fn raft_services(host: &Host<Roost>) -> RaftServices {
    RaftServices {
        calls: Routes::new(host.peer_service()).add_service(host.join_service()),
        appends: host.append_service(),
    }
}
