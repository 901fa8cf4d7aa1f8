//! Lets the other coordinators write to the logs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::metastore::reply;
use roost_core::cluster::replica;
use roost_core::error::Rejection;
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::messages::Message;
use roost_core::pb::streaming::ProduceMessageResponseResult;
use roost_core::process::backoff::Backoff;
use roost_core::state::broadcast::Submit;
use roost_core::state::{BroadcastCommand, BroadcastReply, Command, Reply};
use roost_core::trace::{self, Phase};

use super::producers::Producers;
use super::progress::Results;
use super::service::BroadcastService;

/// Pauses between the attempts of an append. A planned move takes some milliseconds, and a fail-over seconds.
const APPEND_RETRY_MIN: Duration = Duration::from_millis(5);
const APPEND_RETRY_MAX: Duration = Duration::from_millis(200);

/// Appends messages to vchannels; cheap to clone.
#[derive(Clone)]
pub struct LogWriter {
    pub service: BroadcastService,
    pub nodes: Arc<Nodes>,
}

impl LogWriter {
    /// Sends one message to several vchannels. Returns the nodes' answers when all vchannels have it. Must run on the
    /// leader.
    pub async fn broadcast(&self, call: &Call, submit: Submit) -> Result<Results, CallError> {
        let channels = submit.vchannels.len();
        let command = Command::Broadcast(BroadcastCommand::Submit(submit));
        let submitted = reply!(Reply::Broadcast(BroadcastReply::Submitted { id }) => id);
        let id = self.service.metastore.propose(call, command, submitted).await?;
        self.service.results(id, channels, call.answer_by()).await
    }

    /// Appends a message to one vchannel, and follows the channel to its next owners until the call's time is up. The
    /// message may reach the log more than once, also after an error. Must run on the leader.
    pub async fn append(
        &self,
        call: &Call,
        vchannel: &str,
        message: Message,
    ) -> Result<ProduceMessageResponseResult, CallError> {
        let mut leadership = self.service.replica.leadership();
        let seen = *leadership.borrow_and_update();
        if !seen.is_self {
            return Err(CallError::Retry(replica::Error::NotLeader));
        }
        let leader = Leader::new(self.service.metastore.proposer().clone(), seen.term);
        let producers = Producers::new(leader, self.nodes.clone());
        tokio::select! {
            appended = append_until(call.deadline, &producers, vchannel, &message) => Ok(appended?),
            _ = leadership.wait_for(|now| *now != seen) => Err(CallError::Retry(replica::Error::NotLeader)),
        }
    }
}

async fn append_until(
    deadline: Instant,
    producers: &Producers,
    vchannel: &str,
    message: &Message,
) -> Result<ProduceMessageResponseResult, Rejection> {
    let _phase = trace::enter(Phase::Wal);
    let mut backoff = Backoff::new(APPEND_RETRY_MIN, APPEND_RETRY_MAX);
    loop {
        let error = tokio::select! {
            biased;
            // A node that hangs never says that it has lost the channel.
            error = producers.moved(vchannel) => error,
            appended = producers.append(vchannel, message.clone()) => match appended {
                Ok(result) => return Ok(result),
                Err(error) => error,
            },
        };
        if error.is_final() || Instant::now() + backoff.peek() >= deadline {
            return Err(Rejection::Unavailable { detail: error.to_string() });
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}
