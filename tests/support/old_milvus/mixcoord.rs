//! Milvus' coordinator with a supervisor, as far as a live move meets it. It takes a server id, registers as a standby,
//! becomes active if it can, and exits when its lease is gone. While active, it saves its bound of timestamps, and
//! takes the channels from nodes without a session. It serves no call.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use prost::Message;
use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::pb::streaming::{PChannelMeta, PChannelMetaState};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{EtcdEndpoints, Lease, PCHANNELS, SESSION_TTL_S, SESSIONS, Session};
use crate::forwarder::bind_reusable;

const TIMESTAMP_KEY: &str = "by-dev/kv/gid/timestamp";
/// How far the saved bound is ahead of the clock.
const SAVE_AHEAD: Duration = Duration::from_secs(3);
/// Milvus saves less often. This way most cuts meet a save.
const WORK_INTERVAL: Duration = Duration::from_millis(200);
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The active coordinator has these sessions too. While one exists, no standby becomes active.
const OLD_ROLES: [&str; 3] = ["rootcoord", "datacoord", "querycoord"];
/// The frame with which a gRPC server greets each connection.
const HTTP2_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const BACKLOG: u32 = 128;

#[derive(Clone, Copy, Debug, Default)]
pub struct MixcoordState {
    /// The server id of the process, once it has registered.
    pub server_id: Option<i64>,
    pub is_active: bool,
    /// How often a process has become active.
    pub activations: u32,
    pub exits: u32,
    /// The highest bound whose save was acknowledged. Milvus may have given out every timestamp below it.
    pub bound_ms: u64,
}

/// Dropping it kills the process, whose sessions then expire.
pub struct Mixcoord {
    state: watch::Receiver<MixcoordState>,
    is_frozen: watch::Sender<bool>,
    _supervisor: JoinSet<()>,
}

impl Mixcoord {
    pub fn start(etcd: &EtcdEndpoints, version: &str) -> Self {
        // It keeps the port while no process listens.
        let reserved = bind_reusable((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = reserved.local_addr().unwrap();
        let process = Process { etcd: etcd.fresh(), address, version: version.to_owned(), state: Default::default() };
        let state = process.state.subscribe();
        let is_frozen = watch::Sender::new(false);
        let frozen = is_frozen.subscribe();
        let mut supervisor = JoinSet::new();
        supervisor.spawn(async move {
            let _reserved = reserved;
            unless_frozen(process.supervise(), frozen).await;
        });
        Mixcoord { state, is_frozen, _supervisor: supervisor }
    }

    pub fn state(&self) -> MixcoordState {
        *self.state.borrow()
    }

    /// A frozen process reacts to nothing, but its connections stay open.
    pub fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.send_replace(is_frozen);
    }
}

async fn unless_frozen(work: impl Future<Output = ()>, mut frozen: watch::Receiver<bool>) {
    let mut work = pin!(work);
    while frozen.wait_for(|is_frozen| !is_frozen).await.is_ok() {
        tokio::select! {
            biased;
            () = frozen.wait_for(|is_frozen| *is_frozen).map(drop) => {}
            () = &mut work => return,
        }
    }
}

struct Process {
    etcd: EtcdEndpoints,
    address: SocketAddr,
    version: String,
    state: watch::Sender<MixcoordState>,
}

impl Process {
    async fn supervise(self) {
        loop {
            let listener = bind_reusable(self.address).unwrap().listen(BACKLOG).unwrap();
            tokio::select! {
                biased;
                () = self.run() => {}
                () = accept(listener) => {}
            }
            self.state.send_modify(|state| {
                *state = MixcoordState { server_id: None, is_active: false, exits: state.exits + 1, ..*state };
            });
            sleep(RESTART_DELAY).await;
        }
    }

    async fn run(&self) {
        let Some(server_id) = self.take_server_id().await else { return };
        let lease = Lease::grant(&self.etcd, SESSION_TTL_S).await;
        let session = Session { server_id, address: self.address.to_string(), version: self.version.clone(), lease };
        let work = async {
            session.register("mixcoord", &self.etcd).await;
            self.state.send_modify(|state| state.server_id = Some(server_id));
            while !self.try_to_activate(&session).await {
                sleep(WORK_INTERVAL).await;
            }
            self.state.send_modify(|state| {
                state.is_active = true;
                state.activations += 1;
            });
            loop {
                self.save_bound().await;
                self.release_channels().await;
                sleep(WORK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = lease.hold(&self.etcd) => {}
            () = work => {}
        }
    }

    /// Returns `None` where Milvus panics: the counter is no number.
    async fn take_server_id(&self) -> Option<i64> {
        let key = format!("{SESSIONS}id");
        loop {
            let row = self.etcd.get(&key).await;
            let id: i64 = row.as_ref().map_or(Some(1), |row| str::from_utf8(&row.value).ok()?.parse().ok())?;
            let revision = row.map_or(0, |row| row.mod_revision);
            if self.etcd.put_if(&key, revision, vec![put(&key, (id + 1).to_string())]).await {
                return Some(id);
            }
        }
    }

    async fn try_to_activate(&self, session: &Session) -> bool {
        let active = format!("{SESSIONS}mixcoord");
        let sessions = self.etcd.get_prefix(SESSIONS).await;
        // The answer to an earlier attempt may have been lost.
        if sessions.iter().any(|row| row.key == active.as_bytes() && row.lease == session.lease.id) {
            return true;
        }
        let has = |role| sessions.iter().any(|row| row.key.starts_with(format!("{SESSIONS}{role}").as_bytes()));
        if OLD_ROLES.into_iter().any(has) {
            return false;
        }
        let mut puts = Vec::from_iter(OLD_ROLES.map(|role| session.put(role)));
        puts.extend([session.put("mixcoord"), put(&format!("{SESSIONS}version"), self.version.clone())]);
        self.etcd.put_if(&active, 0, puts).await
    }

    async fn save_bound(&self) {
        let saved = self.etcd.get(TIMESTAMP_KEY).await.and_then(|row| row.value.try_into().ok());
        let ahead = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + SAVE_AHEAD;
        let bound_ns = saved.map_or(0, u64::from_be_bytes).max(ahead.as_nanos().try_into().unwrap());
        self.etcd.put(TIMESTAMP_KEY, &bound_ns.to_be_bytes(), 0).await;
        self.state.send_modify(|state| state.bound_ms = bound_ns / 1_000_000);
    }

    async fn release_channels(&self) {
        let channels = self.etcd.get_prefix(PCHANNELS).await;
        let sessions = self.etcd.get_prefix(SESSIONS).await;
        for row in channels {
            let mut meta = PChannelMeta::decode(row.value.as_slice()).unwrap();
            let is_assigned = meta.state() == PChannelMetaState::PchannelMetaStateAssigned;
            let Some(owner) = meta.node.as_ref().filter(|_| is_assigned) else { continue };
            let session = format!("{SESSIONS}streamingnode-{}", owner.server_id);
            if sessions.iter().all(|row| row.key != session.as_bytes()) {
                meta.set_state(PChannelMetaState::PchannelMetaStateUnavailable);
                let key = str::from_utf8(&row.key).unwrap();
                self.etcd.put_if(key, row.mod_revision, vec![put(key, meta.encode_to_vec())]).await;
            }
        }
    }
}

fn put(key: &str, value: impl Into<Vec<u8>>) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

/// Keeps each connection open until its peer closes it, or the process ends.
async fn accept(listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((mut connection, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(async move {
            connection.write_all(&HTTP2_SETTINGS).await?;
            tokio::io::copy(&mut connection, &mut tokio::io::sink()).await
        });
    }
}
