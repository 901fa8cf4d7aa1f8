//! The leader task that drops the vchannels which only the WALs have (`roost_core::state::orphan`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::pb::common::{MsgBase, MsgType};
use roost_core::pb::messages::{DropCollectionMessageHeader, Message, MessageType};
use roost_core::pb::msg::DropCollectionRequest;
use roost_core::state::broadcast::message::{self, pchannel_of};
use roost_core::state::orphan::{self, OrphanFate};
use roost_core::state::segment::collection_of;

use super::producers::Producers;
use roost_core::nodes::streaming::Nodes;

/// A node that does not answer must not hold up the drops in other WALs.
const APPEND_WAIT: Duration = Duration::from_secs(10);

pub struct OrphanedVChannels {
    pub nodes: Arc<Nodes>,
}

#[tonic::async_trait]
impl Cleanup for OrphanedVChannels {
    fn name(&self) -> &'static str {
        "orphaned vchannels"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let orphans = orphan::all(leader.view()?.as_ref())?;
        // A late drop would end the vchannel of an undrop.
        let producers = Producers::with_own_connections(leader.clone(), self.nodes.clone());
        let mut failed: BTreeSet<&str> = BTreeSet::new();
        for vchannel in &orphans {
            let fate = orphan::fate(leader.view()?.as_ref(), vchannel)?;
            if fate == OrphanFate::Keep || failed.contains(pchannel_of(vchannel)) {
                continue;
            }
            if fate == OrphanFate::Drop {
                let append = tokio::time::timeout(APPEND_WAIT, producers.append(vchannel, drop_of(vchannel)));
                if !matches!(append.await, Ok(Ok(_))) {
                    failed.insert(pchannel_of(vchannel));
                    continue;
                }
                tracing::info!(vchannel, "dropped a vchannel that was created after the restored backup");
            }
            let forget = orphan::dropped(leader.view()?.as_ref(), vchannel)?;
            if let Some(command) = forget {
                leader.propose(command).await?;
            }
        }
        Ok(())
    }
}

fn drop_of(vchannel: &str) -> Message {
    let collection_id = collection_of(vchannel).unwrap_or_default();
    let header = DropCollectionMessageHeader { collection_id, ..DropCollectionMessageHeader::default() };
    let base = Some(MsgBase { msg_type: MsgType::DropCollection.into(), ..MsgBase::default() });
    let body = DropCollectionRequest { base, collection_id, ..DropCollectionRequest::default() };
    message::single(MessageType::DropCollection, vchannel, &header, body.encode_to_vec())
}
