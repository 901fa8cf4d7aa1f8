//! Lets the other coordinators write to the logs.

use std::sync::Arc;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica;
use roost_core::error::Rejection;
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::messages::Message;
use roost_core::pb::streaming::ProduceMessageResponseResult;
use roost_core::state::broadcast::Submit;
use roost_core::state::{BroadcastCommand, BroadcastReply, Command, Reply};

use super::producers::Producers;
use super::progress::Results;
use super::service::BroadcastService;

/// Appends messages to vchannels; cheap to clone.
#[derive(Clone)]
pub struct LogWriter {
    pub service: BroadcastService,
    pub proposer: Arc<Proposer>,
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
        self.service.results(id, channels, call.deadline).await
    }

    /// Appends a message to one vchannel. After an error the message may still be in the log. Must run on the leader.
    pub async fn append(&self, vchannel: &str, message: Message) -> Result<ProduceMessageResponseResult, CallError> {
        let seen = *self.service.replica.leadership().borrow();
        if !seen.is_self {
            return Err(CallError::Retry(replica::Error::NotLeader));
        }
        let (replica, proposer) = (self.service.replica.clone(), self.proposer.clone());
        let producers = Producers::new(replica, proposer, self.nodes.clone(), seen.term);
        let appended = producers.append(vchannel, message).await;
        appended.map_err(|error| Rejection::Unavailable { detail: error.to_string() }.into())
    }
}
