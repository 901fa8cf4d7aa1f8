//! The leader task that drops orphans: vchannels created after the restored backup, which exist only in the WALs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::CleanupTask;
use roost_core::pb::common::{MsgBase, MsgType};
use roost_core::pb::messages::{DropCollectionMessageHeader, Message, MessageType};
use roost_core::pb::msg::DropCollectionRequest;
use roost_core::state::broadcast::message::{self, to_pchannel};
use roost_core::state::orphan::{self, OrphanAction};
use roost_core::state::segment::collection_of;

use super::producer_pool::ProducerPool;
use roost_core::nodes::streaming::StreamingNodeClients;

/// Keeps an unresponsive node from blocking the drops in other WALs.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

pub struct OrphanVChannelGc {
    pub nodes: Arc<StreamingNodeClients>,
}

#[tonic::async_trait]
impl CleanupTask for OrphanVChannelGc {
    fn name(&self) -> &'static str {
        "orphaned vchannels"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let orphans = orphan::all(leader.view()?.as_ref())?;
        // Use dedicated connections: a drop message delivered late could close a since undropped collection's vchannel.
        let producers = ProducerPool::with_dedicated_connections(leader.clone(), self.nodes.clone());
        let mut failed: BTreeSet<&str> = BTreeSet::new();
        for vchannel in &orphans {
            let action = orphan::decide_action(leader.view()?.as_ref(), vchannel)?;
            if action == OrphanAction::Keep || failed.contains(to_pchannel(vchannel)) {
                continue;
            }
            if action == OrphanAction::Drop {
                let append =
                    tokio::time::timeout(APPEND_TIMEOUT, producers.append(vchannel, build_drop_message(vchannel)));
                if !matches!(append.await, Ok(Ok(_))) {
                    failed.insert(to_pchannel(vchannel));
                    continue;
                }
                tracing::info!(vchannel, "dropped a vchannel that was created after the restored backup");
            }
            let cleanup = orphan::remove_command(leader.view()?.as_ref(), vchannel)?;
            if let Some(command) = cleanup {
                leader.propose(command).await?;
            }
        }
        Ok(())
    }
}

fn build_drop_message(vchannel: &str) -> Message {
    let collection_id = collection_of(vchannel).unwrap_or_default();
    let header = DropCollectionMessageHeader { collection_id, ..DropCollectionMessageHeader::default() };
    let base = Some(MsgBase { msg_type: MsgType::DropCollection.into(), ..MsgBase::default() });
    let body = DropCollectionRequest { base, collection_id, ..DropCollectionRequest::default() };
    message::unicast(MessageType::DropCollection, vchannel, &header, body.encode_to_vec())
}
