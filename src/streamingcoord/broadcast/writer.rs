//! Lets the other coordinators write to the WALs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::raft_node::RaftNodeError;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_platform::process::backoff::Backoff;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::messages::Message;
use roost_state_machine::pb::store::StreamingNode;
use roost_state_machine::pb::streaming::{PChannelInfo, ProduceMessageResponseResult};
use roost_state_machine::state::streaming::broadcast::SubmitBroadcast;

use super::producer::{Owner, Producer};
use super::producer_pool::ProducerPool;
use super::progress::AppendResults;
use super::service::BroadcastService;

/// Backoff between append attempts. A planned channel move takes milliseconds, a failover seconds.
const APPEND_RETRY_MIN: Duration = Duration::from_millis(5);
const APPEND_RETRY_MAX: Duration = Duration::from_millis(200);

/// Appends messages to vchannels; cheap to clone.
#[derive(Clone)]
pub struct WalWriter {
    pub service: BroadcastService,
    pub nodes: Arc<StreamingNodeClients>,
}

impl WalWriter {
    /// Sends one message to several vchannels and waits for all append results. Must run on the leader.
    pub async fn broadcast(&self, call: &Call, submit: SubmitBroadcast) -> Result<AppendResults, CallError> {
        let channels = submit.vchannels.len();
        let id = self.service.metastore.propose(call, submit).await?.id;
        self.service.wait_for_results(id, channels, call.reply_deadline()).await
    }

    /// Appends a message to one vchannel, retrying across owner changes until the call's deadline. The message may
    /// reach the WAL more than once, even if an error is returned. Must run on the leader.
    pub async fn append(
        &self,
        call: &Call,
        vchannel: &str,
        message: Message,
    ) -> Result<ProduceMessageResponseResult, CallError> {
        let mut leadership = self.service.raft.leadership();
        let initial = *leadership.borrow_and_update();
        if !initial.is_self {
            return Err(CallError::Retry(RaftNodeError::NotLeader));
        }
        let leader = Leader::new(self.service.metastore.proposer().clone(), initial.term);
        let appender = self.appender(&leader);
        tokio::select! {
            result = appender.append(vchannel, &message, call.deadline) => {
                Ok(result.map_err(|error| Rejection::Unavailable { detail: error.to_string() })?)
            }
            _ = leadership.wait_for(|current| *current != initial) => Err(CallError::Retry(RaftNodeError::NotLeader)),
        }
    }

    pub fn appender(&self, leader: &Leader) -> WalAppender {
        WalAppender { producers: ProducerPool::new(leader.clone(), self.nodes.clone()) }
    }
}

/// Appends messages during one leader term, over one stream for each pchannel.
pub struct WalAppender {
    producers: ProducerPool,
}

#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// Every node would refuse the message again.
    #[error("{0}")]
    Refused(String),
    /// Holds the error of the last attempt.
    #[error("{0}")]
    TimedOut(String),
}

/// Appends a message to a WAL that the node has opened, although it is not one of the cluster's channels.
pub(crate) async fn append_to_probe(
    nodes: &StreamingNodeClients,
    node: &StreamingNode,
    info: PChannelInfo,
    message: Message,
) -> Result<(), String> {
    let PChannelInfo { name: pchannel, term, access_mode } = info;
    let owner = Owner { pchannel, term, access_mode, node: node.clone() };
    let append = async {
        let connection = nodes.channel(node).map_err(|error| owner.stream_error(error))?;
        let producer = Producer::open(connection, owner.clone()).await?;
        producer.recv(producer.send(message).await?).await
    };
    append.await.map(drop).map_err(|error| error.to_string())
}

impl WalAppender {
    /// Returns the only appender that reaches the channels which a change of the WAL holds.
    pub(crate) fn for_wal_change(leader: &Leader, nodes: Arc<StreamingNodeClients>) -> Self {
        WalAppender { producers: ProducerPool::for_wal_change(leader.clone(), nodes) }
    }

    /// Retries across owner changes until `deadline`. The message may reach the WAL more than once, even on an error.
    pub async fn append(
        &self,
        vchannel: &str,
        message: &Message,
        deadline: Instant,
    ) -> Result<ProduceMessageResponseResult, AppendError> {
        let _phase = trace::enter(CallPhase::Wal);
        let mut backoff = Backoff::new(APPEND_RETRY_MIN, APPEND_RETRY_MAX);
        loop {
            let error = tokio::select! {
                biased;
                // A hung node never reports that it has lost the channel.
                error = self.producers.wait_for_owner_change(vchannel) => error,
                result = self.producers.append(vchannel, message.clone()) => match result {
                    Ok(result) => return Ok(result),
                    Err(error) => error,
                },
            };
            if error.is_permanent() {
                return Err(AppendError::Refused(error.to_string()));
            }
            if Instant::now() + backoff.peek() >= deadline {
                return Err(AppendError::TimedOut(error.to_string()));
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}
