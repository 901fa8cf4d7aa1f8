//! The latest assignments of channels to nodes, as this node publishes them to clients.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use roost_cluster::raft_node::RaftNode;
use roost_platform::process::series::Series;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::store::{self, PChannelState, WorkerRole};
use roost_state_machine::pb::streaming::assignment_discover_response::Response;
use roost_state_machine::pb::streaming::{
    AssignmentDiscoverResponse, CChannelAssignment, CChannelMeta, FullStreamingNodeAssignmentWithVersion,
    PChannelAccessMode, PChannelInfo, StreamingNodeAssignment, StreamingNodeInfo, StreamingVersion, VersionPair,
};
use roost_state_machine::state::{Event, View};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::Status;

use crate::limits;

/// Changes within this window are published together, since the channels of one plan are opened one by one.
const PUBLISH_DEBOUNCE: Duration = Duration::from_millis(10);

/// The default generation, which is the `global` part of the assignments' `VersionPair`. Milvus puts the coordinator's
/// session id there, because its `local` part restarts with each coordinator. Roost's `local` part is a replicated
/// revision, which survives leader changes.
const FIRST_GENERATION: i64 = 1;
/// Milvus' first streaming version.
const STREAMING_VERSION: i64 = 1;

/// The assignments that were published last.
#[derive(Clone, Debug, Default)]
pub struct PublishedAssignments {
    generation: i64,
    /// Increases with every change.
    pub version: u64,
    /// An encoded `AssignmentDiscoverResponse`.
    pub body: Bytes,
    /// The content of `body` without the version.
    snapshot: FullStreamingNodeAssignmentWithVersion,
    /// Whether a streaming node has ever been given a channel.
    pub ever_enabled: bool,
}

/// Publishes the assignments to this node's listeners (AssignmentDiscover streams).
pub struct AssignmentPublisher {
    raft: Arc<dyn RaftNode>,
    latest: watch::Sender<Arc<PublishedAssignments>>,
    /// The assignment version last read from the tables. The lock also serializes refreshes.
    last_version: Mutex<u64>,
    listeners: Arc<Semaphore>,
}

impl AssignmentPublisher {
    pub fn new(raft: Arc<dyn RaftNode>) -> Arc<Self> {
        Arc::new(AssignmentPublisher {
            raft,
            latest: watch::Sender::default(),
            last_version: Mutex::new(0),
            listeners: Arc::new(Semaphore::new(limits::ASSIGNMENT_LISTENERS_MAX)),
        })
    }

    /// Returns the current assignments and every later change. Slow receivers see only the latest.
    pub fn watch(&self) -> watch::Receiver<Arc<PublishedAssignments>> {
        self.latest.subscribe()
    }

    /// Reserves a slot for one more listener, which is freed when the permit is dropped.
    pub fn reserve_listener(&self) -> Result<OwnedSemaphorePermit, Status> {
        let max = limits::ASSIGNMENT_LISTENERS_MAX;
        let full = |_| Status::resource_exhausted(format!("{max} listeners on this node"));
        self.listeners.clone().try_acquire_owned().map_err(full)
    }

    pub fn listener_count(&self) -> usize {
        limits::ASSIGNMENT_LISTENERS_MAX.saturating_sub(self.listeners.available_permits())
    }

    /// Publishes applied assignment changes until `shutdown` is requested.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let mut changes = self.raft.changes();
        loop {
            let this = self.clone();
            let result = tokio::task::spawn_blocking(move || this.refresh()).await;
            if let Ok(Err(error)) = result {
                // Logging is enough: the Raft host monitors its storage and stops the node.
                tracing::error!(%error, "could not read the assignments");
            }
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                if change.may_include(affects_assignments) {
                    break;
                }
            }
            tokio::time::sleep(PUBLISH_DEBOUNCE).await;
        }
    }

    /// Publishes what the tables contain now. Cheap if nothing has changed.
    pub fn refresh(&self) -> io::Result<()> {
        let mut last_version = self.last_version.lock();
        let view = self.raft.view()?;
        let version = view.assignment_version()?;
        if version == *last_version && !self.latest.borrow().body.is_empty() {
            return Ok(());
        }
        let snapshot = build_snapshot(&view)?;
        let generation = view.streaming()?.generation.max(FIRST_GENERATION);
        *last_version = version;
        let published = self.latest.borrow().clone();
        if snapshot != published.snapshot || generation != published.generation || published.body.is_empty() {
            self.latest.send_replace(Arc::new(PublishedAssignments::new(snapshot, generation, version)));
        }
        Ok(())
    }
}

impl PublishedAssignments {
    fn new(snapshot: FullStreamingNodeAssignmentWithVersion, generation: i64, version: u64) -> Self {
        let local = i64::try_from(version).unwrap_or(i64::MAX);
        let pair = Some(VersionPair { global: generation, local });
        // Older clients read `version` instead of `version_by_revision`.
        let full =
            FullStreamingNodeAssignmentWithVersion { version: pair, version_by_revision: pair, ..snapshot.clone() };
        let ever_enabled = snapshot.streaming_version.is_some();
        let response = AssignmentDiscoverResponse { response: Some(Response::FullAssignment(full)) };
        PublishedAssignments { generation, version, body: response.encode_to_vec().into(), snapshot, ever_enabled }
    }

    pub fn snapshot(&self) -> &FullStreamingNodeAssignmentWithVersion {
        &self.snapshot
    }
}

pub fn listener_series(assignments: &AssignmentPublisher) -> Vec<Series> {
    let listeners = assignments.listener_count() as f64;
    let version = assignments.latest.borrow().version as f64;
    vec![
        Series::gauge("streaming_assignment_listeners", "Streams that receive channel assignments", listeners),
        Series::gauge("streaming_assignment_version", "Version of the assignments that were published last", version),
    ]
}

fn affects_assignments(event: &Event) -> bool {
    matches!(event, Event::AssignmentsChanged { .. } | Event::WorkerChanged { .. })
}

/// Returns everything but the version. Channels of dead nodes are left out, because they are about to be reassigned.
fn build_snapshot(view: &View<'_>) -> io::Result<FullStreamingNodeAssignmentWithVersion> {
    let streaming = view.streaming()?;
    let mut assignments: BTreeMap<i64, StreamingNodeAssignment> = BTreeMap::new();
    for worker in view.workers()?.into_iter().filter(|worker| worker.role() == WorkerRole::StreamingNode) {
        let node = StreamingNodeInfo { server_id: worker.id, address: worker.address };
        assignments.insert(worker.id, StreamingNodeAssignment { node: Some(node), channels: Vec::new() });
    }
    let rows = view.pchannels()?;
    // Omit nodes that are losing their last channel: a client keeps dialing a killed node while it is listed.
    let owners: BTreeSet<i64> = rows.iter().filter_map(|row| Some(row.node.as_ref()?.server_id)).collect();
    for former in rows.iter().flat_map(|row| &row.histories).filter_map(|term| term.node.as_ref()) {
        if !owners.contains(&former.server_id) {
            assignments.remove(&former.server_id);
        }
    }
    for row in rows.into_iter().filter(|row| row.state() == PChannelState::Assigned) {
        // Clients then open no producer, but delegators go on reading.
        let access_mode =
            if row.is_held() { PChannelAccessMode::PchannelAccessReadonly.into() } else { row.access_mode };
        let store::PChannel { name, term, node, .. } = row;
        let owner = node.and_then(|node| assignments.get_mut(&node.server_id));
        if let Some(owner) = owner {
            owner.channels.push(PChannelInfo { name, term, access_mode });
        }
    }
    let pchannel =
        if streaming.control_channel.is_empty() { view.channel_names()?.name(0) } else { streaming.control_channel };
    Ok(FullStreamingNodeAssignmentWithVersion {
        assignments: assignments.into_values().collect(),
        cchannel: Some(CChannelAssignment { meta: Some(CChannelMeta { pchannel }) }),
        replicate_configuration: view.broadcasts().replication()?.map(|row| row.decode_config()).transpose()?,
        streaming_version: streaming.ever_enabled.then_some(StreamingVersion { version: STREAMING_VERSION }),
        ..FullStreamingNodeAssignmentWithVersion::default()
    })
}
