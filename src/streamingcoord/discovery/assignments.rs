//! The latest assignments of channels to nodes, as this node publishes them to clients.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use roost_core::cluster::replica::Replica;
use roost_core::pb::store::{self, PChannelState, WorkerRole};
use roost_core::pb::streaming::assignment_discover_response::Response;
use roost_core::pb::streaming::{
    AssignmentDiscoverResponse, CChannelAssignment, CChannelMeta, FullStreamingNodeAssignmentWithVersion, PChannelInfo,
    StreamingNodeAssignment, StreamingNodeInfo, StreamingVersion, VersionPair,
};
use roost_core::process::series::Series;
use roost_core::process::shutdown::Shutdown;
use roost_core::state::{Event, View};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::Status;

use std::time::Duration;

use crate::limits;

/// Changes within this time of each other are published together: channels that move together are taken one by one.
const ASSIGNMENT_GATHER: Duration = Duration::from_millis(10);

/// The first half of the version pair until the cluster has committed its own. Milvus puts the coordinator's session
/// there, because its second half restarts with each coordinator. Roost's second half is a revision of the log, which
/// outlives every leader.
const FIRST_GENERATION: i64 = 1;
/// Milvus' first streaming version.
const STREAMING_VERSION: i64 = 1;

/// The assignments that were published last.
#[derive(Clone, Debug, Default)]
pub struct Published {
    generation: i64,
    /// Increases with every change.
    pub version: u64,
    /// An encoded `AssignmentDiscoverResponse`.
    pub body: Bytes,
    /// The content of `body` without the version.
    picture: FullStreamingNodeAssignmentWithVersion,
    /// Whether a streaming node has ever been given a channel.
    pub ever_enabled: bool,
}

/// Publishes the assignments to the listeners of this node.
pub struct Assignments {
    replica: Arc<dyn Replica>,
    latest: watch::Sender<Arc<Published>>,
    /// The version of the tables that was read last; locked while new assignments are built.
    seen: Mutex<u64>,
    listeners: Arc<Semaphore>,
}

impl Assignments {
    pub fn new(replica: Arc<dyn Replica>) -> Arc<Self> {
        Arc::new(Assignments {
            replica,
            latest: watch::Sender::default(),
            seen: Mutex::new(0),
            listeners: Arc::new(Semaphore::new(limits::ASSIGNMENT_LISTENERS_MAX)),
        })
    }

    /// Returns the current assignments and every later change. Slow receivers see only the latest.
    pub fn watch(&self) -> watch::Receiver<Arc<Published>> {
        self.latest.subscribe()
    }

    /// Reserves a slot for one more listener, which is freed when the permit is dropped.
    pub fn listen(&self) -> Result<OwnedSemaphorePermit, Status> {
        let most = limits::ASSIGNMENT_LISTENERS_MAX;
        let full = |_| Status::resource_exhausted(format!("{most} listeners on this node"));
        self.listeners.clone().try_acquire_owned().map_err(full)
    }

    pub fn listeners(&self) -> usize {
        limits::ASSIGNMENT_LISTENERS_MAX.saturating_sub(self.listeners.available_permits())
    }

    /// Follows the log until `shutdown` is requested.
    pub async fn follow(self: Arc<Self>, shutdown: Shutdown) {
        let mut changes = self.replica.changes();
        loop {
            let this = self.clone();
            let looked = tokio::task::spawn_blocking(move || this.refresh()).await;
            if let Ok(Err(error)) = looked {
                // The host monitors its storage and stops the node.
                tracing::error!(%error, "could not read the assignments");
            }
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                if change.may_include(concerns) {
                    break;
                }
            }
            tokio::time::sleep(ASSIGNMENT_GATHER).await;
        }
    }

    /// Publishes what the tables contain now. Cheap if nothing has changed.
    pub fn refresh(&self) -> io::Result<()> {
        let mut seen = self.seen.lock();
        let view = self.replica.view()?;
        let version = view.assignment_version()?;
        if version == *seen && !self.latest.borrow().body.is_empty() {
            return Ok(());
        }
        let (picture, generation) = (picture(&view)?, view.streaming()?.generation.max(FIRST_GENERATION));
        *seen = version;
        let published = self.latest.borrow().clone();
        if picture != published.picture || generation != published.generation || published.body.is_empty() {
            self.latest.send_replace(Arc::new(Published::new(picture, generation, version)));
        }
        Ok(())
    }
}

impl Published {
    fn new(picture: FullStreamingNodeAssignmentWithVersion, generation: i64, version: u64) -> Self {
        let local = i64::try_from(version).unwrap_or(i64::MAX);
        let pair = Some(VersionPair { global: generation, local });
        // Older clients read the first field.
        let full =
            FullStreamingNodeAssignmentWithVersion { version: pair, version_by_revision: pair, ..picture.clone() };
        let ever_enabled = picture.streaming_version.is_some();
        let response = AssignmentDiscoverResponse { response: Some(Response::FullAssignment(full)) };
        Published { generation, version, body: response.encode_to_vec().into(), picture, ever_enabled }
    }

    /// Returns the content of `body` without the version.
    pub fn picture(&self) -> &FullStreamingNodeAssignmentWithVersion {
        &self.picture
    }
}

/// Returns the metrics of the listeners on this node.
pub fn listener_series(assignments: &Assignments) -> Vec<Series> {
    let listeners = assignments.listeners() as f64;
    let version = assignments.latest.borrow().version as f64;
    vec![
        Series::gauge("streaming_assignment_listeners", "Streams that receive channel assignments", listeners),
        Series::gauge("streaming_assignment_version", "Version of the assignments that were published last", version),
    ]
}

/// Whether an event may change the assignments.
fn concerns(event: &Event) -> bool {
    matches!(event, Event::AssignmentsChanged { .. } | Event::WorkerChanged { .. })
}

/// Returns everything but the version. Channels of dead nodes are left out, because they are about to be reassigned.
fn picture(view: &View<'_>) -> io::Result<FullStreamingNodeAssignmentWithVersion> {
    let common = view.streaming()?;
    let mut assignments: BTreeMap<i64, StreamingNodeAssignment> = BTreeMap::new();
    for worker in view.workers()?.into_iter().filter(|worker| worker.role() == WorkerRole::StreamingNode) {
        let node = StreamingNodeInfo { server_id: worker.id, address: worker.address };
        assignments.insert(worker.id, StreamingNodeAssignment { node: Some(node), channels: Vec::new() });
    }
    let rows = view.pchannels()?;
    // A client that calls a killed node waits for a connection until the node disappears from this list.
    let owners: BTreeSet<i64> = rows.iter().filter_map(|row| Some(row.node.as_ref()?.server_id)).collect();
    for former in rows.iter().flat_map(|row| &row.histories).filter_map(|term| term.node.as_ref()) {
        if !owners.contains(&former.server_id) {
            assignments.remove(&former.server_id);
        }
    }
    for row in rows.into_iter().filter(|row| row.state() == PChannelState::Assigned) {
        let store::PChannel { name, term, access_mode, node, .. } = row;
        let owner = node.and_then(|node| assignments.get_mut(&node.server_id));
        if let Some(owner) = owner {
            owner.channels.push(PChannelInfo { name, term, access_mode });
        }
    }
    let pchannel = match common.control_channel.is_empty() {
        true => view.channel_names()?.of(0),
        false => common.control_channel,
    };
    Ok(FullStreamingNodeAssignmentWithVersion {
        assignments: assignments.into_values().collect(),
        cchannel: Some(CChannelAssignment { meta: Some(CChannelMeta { pchannel }) }),
        replicate_configuration: view.broadcasts().replication()?.map(|row| row.decoded()).transpose()?,
        streaming_version: common.ever_enabled.then_some(StreamingVersion { version: STREAMING_VERSION }),
        ..FullStreamingNodeAssignmentWithVersion::default()
    })
}
