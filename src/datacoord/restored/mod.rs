//! The leader task that ends the quarantine of a restored cluster (`roost_core::state::quarantine`).

mod woodpecker;

use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::LeaderTerm;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config::{ObjectStorage, StorageKind};
use roost_core::error::Rejection;
use roost_core::pb::etcd::api::request_op::Request;
use roost_core::pb::etcd::api::{PutRequest, RequestOp, TxnRequest};
use roost_core::state::keyspace::{KeyspaceCommand, KeyspaceReply};
use roost_core::state::{Command, Reply, quarantine};

use crate::DataCoord;
use crate::objects::Store;

/// etcd's limit on the operations of a transaction is 128.
const PUTS_AT_ONCE: usize = 100;

/// Waits until the old cluster's streaming nodes have ended, and prepares Milvus' logs for new ones.
pub(crate) struct QuarantineTask {
    replica: Arc<dyn Replica>,
    proposer: Arc<Proposer>,
    storage: Arc<ObjectStorage>,
    /// The term that has waited long enough. A new leader does not know for how long its predecessor has waited.
    waited_in: Mutex<Option<LeaderTerm>>,
    /// Why the last attempt to prepare the logs has failed.
    failure: Mutex<Option<String>>,
}

impl QuarantineTask {
    pub(crate) fn new(replica: Arc<dyn Replica>, proposer: Arc<Proposer>, storage: Arc<ObjectStorage>) -> Arc<Self> {
        Arc::new(QuarantineTask { replica, proposer, storage, waited_in: Mutex::default(), failure: Mutex::default() })
    }

    async fn prepare_logs(&self, leading: LeaderTerm) -> Result<(), CallError> {
        let logs = woodpecker::logs(self.replica.view()?.as_ref())?;
        let store = if logs.is_empty() { None } else { self.store().await? };
        for log in logs {
            let stored = match &store {
                Some(store) => log.stored_segments(store).await.map_err(unavailable)?,
                None => Default::default(),
            };
            self.put_all(leading, log.reconcile(&stored)).await?;
        }
        let skip = woodpecker::skip_log_ids(self.replica.view()?.as_ref())?;
        self.put_all(leading, Vec::from_iter(skip)).await
    }

    /// Returns the store, unless Woodpecker's files cannot be in it.
    async fn store(&self) -> Result<Option<Store>, CallError> {
        if !self.storage.is_configured() || self.storage.kind == StorageKind::Local {
            return Ok(None);
        }
        Store::connect(&self.storage).await.map(Some).map_err(unavailable)
    }

    async fn put_all(&self, leading: LeaderTerm, puts: Vec<PutRequest>) -> Result<(), CallError> {
        for some in puts.chunks(PUTS_AT_ONCE) {
            let success = some.iter().map(|put| RequestOp { request: Some(Request::RequestPut(put.clone())) });
            let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
            self.propose(leading, Command::Keyspace(KeyspaceCommand::Txn(txn.encode_to_vec()))).await?;
        }
        Ok(())
    }

    async fn propose(&self, leading: LeaderTerm, command: Command) -> Result<(), CallError> {
        match self.proposer.propose_internal(leading.term, command).await? {
            Reply::Keyspace(KeyspaceReply::Done(_)) => Ok(()),
            other => Err(Rejection::Internal { detail: format!("keys were not written: {other:?}") }.into()),
        }
    }
}

fn unavailable(why: String) -> CallError {
    Rejection::Unavailable { detail: format!("Woodpecker's files cannot be listed: {why}") }.into()
}

#[tonic::async_trait]
impl Cleanup for QuarantineTask {
    fn name(&self) -> &'static str {
        "quarantine"
    }

    fn proposer(&self) -> &Proposer {
        &self.proposer
    }

    async fn clean(&self, leading: LeaderTerm) -> Result<(), CallError> {
        let Some(length) = quarantine::length(self.replica.view()?.as_ref())? else { return Ok(()) };
        if *self.waited_in.lock() != Some(leading) {
            let seconds = length.as_secs();
            tracing::info!(seconds, "restored cluster: waiting until the old streaming nodes have ended");
            tokio::time::sleep(length).await;
            *self.waited_in.lock() = Some(leading);
        }
        let prepared = self.prepare_logs(leading).await;
        *self.failure.lock() = prepared.as_ref().err().map(ToString::to_string);
        prepared?;
        self.propose(leading, quarantine::end()).await?;
        tracing::info!("restored cluster: streaming nodes may take channels");
        Ok(())
    }
}

impl DataCoord {
    /// Returns why a restored cluster assigns no channel yet. Must run on the leader.
    pub fn quarantine(&self) -> Result<Option<String>, CallError> {
        let Some(length) = quarantine::length(self.metastore.now()?.as_ref())? else { return Ok(None) };
        let why = self.quarantine.failure.lock().clone().unwrap_or_else(|| {
            format!("it waits {} s, until the streaming nodes of the old cluster have ended", length.as_secs())
        });
        Ok(Some(format!("the restored cluster assigns no channel yet: {why}")))
    }
}
