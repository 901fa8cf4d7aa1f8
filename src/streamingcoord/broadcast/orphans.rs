//! The leader task that drops orphans: vchannels created after the restored backup, which exist only in the WALs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_state_machine::pb::common::{MsgBase, MsgType};
use roost_state_machine::pb::messages::{DropCollectionMessageHeader, Message, MessageType};
use roost_state_machine::pb::msg::DropCollectionRequest;
use roost_state_machine::state::data::segment::collection_of;
use roost_state_machine::state::streaming::broadcast::message::{self, to_pchannel};
use roost_state_machine::state::streaming::orphan::{self, OrphanAction};

use super::producer_pool::ProducerPool;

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
