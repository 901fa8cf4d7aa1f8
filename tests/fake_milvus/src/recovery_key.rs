//! A streaming node's recovery checkpoint in etcd. It decides which kind of WAL the node opens, whatever the node's
//! settings say, and is saved when the node closes the WAL.

use std::time::Duration;

use roost_milvus::nodes::streaming_error::streaming_status;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::streaming::StreamingCode;
use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;
use roost_state_machine::state::streaming::wal_change::kind_name;
use tonic::Status;

use super::channels::OpenChannel;
use super::etcd::EtcdSessionClient;
use super::message;
use super::node::Node;
use super::retries::Retries;
use super::wal::Wal;

/// A node that closes a WAL gives up its checkpoint after this time.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Selects the kind of the WAL that the node is about to open under this term.
pub async fn load(node: &Node, wal: &Wal, term: i64) -> Result<(), Status> {
    let Some(etcd) = node.world.etcd() else { return Ok(()) };
    let mut retries = Retries::start();
    let stored = loop {
        match etcd.recovery_checkpoint(wal.name()).await {
            Ok(stored) => break stored,
            Err(_) => retries.pause().await,
        }
    };
    let kind = stored.as_ref().and_then(|stored| stored.message_id.as_ref()).map(|id| id.wal_name());
    let kind = kind.unwrap_or(node.world.wals.default_kind());
    if !node.names.wals.contains(&kind_name(kind.into())) {
        return Err(streaming_status(StreamingCode::Inner, "the simulated node does not reach this kind of WAL"));
    }
    wal.select_kind(kind, term, stored.as_ref().map_or(0, |stored| stored.time_tick));
    if stored.is_none() {
        save(etcd, wal.name(), kind, 0).await;
    }
    Ok(())
}

pub async fn save_at_close(node: &Node, closed: &OpenChannel) {
    let Some(etcd) = node.world.etcd() else { return };
    let time_tick = closed.wal.checkpoint().time_tick();
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, save(etcd, closed.wal.name(), closed.kind, time_tick)).await;
}

/// The offset is kept with the WAL, so the id only names the kind.
async fn save(etcd: &EtcdSessionClient, pchannel: &str, kind: WalName, time_tick: u64) {
    let checkpoint = RecoveryCheckpoint { message_id: Some(message::id(kind, 0)), time_tick };
    let mut retries = Retries::start();
    while etcd.save_recovery_checkpoint(pchannel, &checkpoint).await.is_err() {
        retries.pause().await;
    }
}
