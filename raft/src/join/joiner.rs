//! Runs a node with an empty disk until it has an id. Either a leader admits it, or all listed nodes durably promise to
//! form the same new cluster (see `founding`). Raft is not started yet, so the node cannot vote or acknowledge entries.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;

use super::admission::NO_QUORUM;
use super::founding::JoinStep;
use super::rpc::{JoinHandler, JoinRpcClient, JoinService};
use super::{Applicant, Founders, JoinDisk, JoinState, MemberIdentity, NodeProfile};
use crate::failpoint;
use crate::network::proto::join_server::JoinServer;
use crate::network::{Dialer, SharedSecret};
use crate::types::NodeId;

/// The bounds of the delay between join attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
const STARTING: &str = "it is starting as a member";

/// Forms a new cluster or joins an existing one.
pub struct ClusterJoiner {
    client: JoinRpcClient,
    /// `None` once the node has stored its identity. The lock serializes that step with promises.
    state: Mutex<Option<(Applicant, JoinDisk)>>,
}

/// How this node can become a member.
enum JoinOffer {
    Founder(Founders),
    Admitted(MemberIdentity),
}

impl ClusterJoiner {
    pub fn new(
        disk: JoinDisk,
        profile: NodeProfile,
        apply_version: u32,
        dial: Dialer,
        secret: SharedSecret,
    ) -> io::Result<Arc<Self>> {
        let (incarnation, promised) = disk.ticket()?;
        let applicant = Applicant { profile, disk: incarnation, apply_version, promised };
        Ok(Arc::new(ClusterJoiner {
            client: JoinRpcClient { dial, secret },
            state: Mutex::new(Some((applicant, disk))),
        }))
    }

    /// Returns the service that must run on the peer listener during [`ClusterJoiner::join`].
    pub fn service(self: &Arc<Self>) -> JoinServer<JoinService> {
        JoinService::server(self.clone(), self.client.secret.clone())
    }

    /// Returns the node id once it is stored and the disk is closed. `on_wait` is told why each attempt failed.
    pub async fn join(&self, on_wait: impl Fn(&str)) -> io::Result<NodeId> {
        let mut backoff = BACKOFF_MIN;
        loop {
            match self.find_offer().await {
                Ok(offer) => {
                    if let Some(node) = self.accept(offer)? {
                        return Ok(node);
                    }
                }
                Err(reason) => on_wait(&reason),
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff + BACKOFF_MIN).min(BACKOFF_MAX);
        }
    }

    fn applicant(&self) -> Result<Applicant, String> {
        Ok(self.state.lock().as_ref().ok_or(STARTING)?.0.clone())
    }

    async fn find_offer(&self) -> Result<JoinOffer, String> {
        let list = self.applicant()?.profile.list;
        let replies = join_all(list.iter().map(|address| self.client.describe(address))).await;
        // The node may have given a promise meanwhile.
        let applicant = self.applicant()?;
        match applicant.next_step(&replies) {
            JoinStep::Wait(reason) => Err(reason),
            JoinStep::Follow(founders) => Ok(JoinOffer::Founder(founders)),
            JoinStep::Join(leaders) => {
                self.client.request_admission(&applicant, &leaders).await.map(JoinOffer::Admitted)
            }
            JoinStep::Propose(founders) => {
                try_join_all(founders.0.iter().map(|founder| self.request_promise(founder, &founders))).await?;
                Ok(JoinOffer::Founder(founders))
            }
        }
    }

    /// Calls the advertised address, so that a cluster is never formed with an unreachable address.
    async fn request_promise(&self, founder: &Applicant, founders: &Founders) -> Result<(), String> {
        let NodeProfile { name, member, .. } = &founder.profile;
        // Each disk promises only once, so two addresses that lead to one node cannot both succeed.
        let result = self.client.promise(&member.peer, founders).await;
        result.map_err(|reason| format!("{name} does not agree at its advertised address {member}: {reason}"))
    }

    /// Stores the offered identity. Returns `None` if a later promise has superseded the offer.
    fn accept(&self, offer: JoinOffer) -> io::Result<Option<NodeId>> {
        let mut state = self.state.lock();
        let Some((applicant, disk)) = state.as_ref() else { return Ok(None) };
        let (identity, outcome) = match offer {
            JoinOffer::Founder(founders) => (applicant.founder_identity(&founders), "is a founder of a new cluster"),
            JoinOffer::Admitted(identity) => (Some(identity), "was admitted to the cluster"),
        };
        let Some(identity) = identity else { return Ok(None) };
        failpoint::point("join-before-seat");
        let result = disk.store_identity(&identity, applicant.disk);
        // Clear the state even after an error, because the identity may have reached the disk.
        *state = None;
        result?;
        tracing::info!(node = identity.node, cluster = %identity.cluster, "this node {outcome}");
        Ok(Some(identity.node))
    }
}

#[tonic::async_trait]
impl JoinHandler for ClusterJoiner {
    fn join_state(&self) -> Result<JoinState, String> {
        self.applicant().map(JoinState::Empty)
    }

    fn promise(&self, founders: &Founders) -> Result<(), String> {
        let mut state = self.state.lock();
        let (applicant, disk) = state.as_mut().ok_or(STARTING)?;
        *applicant = applicant.promise(founders).ok_or("another node answers there, or it has changed")?;
        disk.store_ticket((applicant.disk, applicant.promised)).map_err(|error| error.to_string())
    }

    async fn admit(self: Arc<Self>, _: Applicant) -> Result<MemberIdentity, String> {
        // The members still believe that the previous node at this address is their leader.
        Err(NO_QUORUM.to_owned())
    }
}
