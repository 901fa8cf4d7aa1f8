//! What a streaming node does inside Assign: it reads the WAL from its recovery checkpoint to the end, acknowledges
//! each broadcast, and reports each drop. Assign does not return before the coordinator has accepted all of that.

use tonic::Status;

use super::flusher_calls::call_datacoord;
use super::message;
use super::node::Node;
use super::wal::Wal;
use roost_core::pb::common::MsgBase;
use roost_core::pb::data::DropVirtualChannelRequest;
use roost_core::pb::messages::MessageType;

/// Only a restore skips so many terms.
const RESTORE_TERMS: i64 = 1 << 19;

/// How far the owners of a WAL have read it. Real nodes keep that in etcd, so a restore takes it back. This one goes
/// back to the beginning then.
#[derive(Debug, Default)]
pub struct RecoveryCheckpoint {
    term: i64,
    offset: u64,
}

impl RecoveryCheckpoint {
    /// Returns the first offset that no owner has read.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    pub fn pass(&mut self, offset: u64) {
        self.offset = self.offset.max(offset + 1);
    }

    fn open(&mut self, term: i64) -> u64 {
        if term.saturating_sub(self.term) > RESTORE_TERMS {
            self.offset = 0;
        }
        self.term = self.term.max(term);
        self.offset
    }
}

/// A call that is cancelled leaves the rest to the next one.
pub async fn replay(node: &Node, wal: &Wal, term: i64) -> Result<(), Status> {
    let from = wal.checkpoint().open(term);
    // The flusher of a mute node catches up later.
    if node.knobs().mute {
        return Ok(());
    }
    for record in wal.read(from, usize::MAX) {
        let properties = &record.message.properties;
        if message::broadcast(properties).is_some() {
            node.world.acks.acknowledge(&record.message).await;
        }
        if message::kind(properties) == Some(MessageType::DropCollection) && !message::is_control(properties) {
            report_drop(node, wal, message::vchannel(properties).unwrap_or_default()).await?;
        }
        wal.checkpoint().pass(record.offset);
    }
    Ok(())
}

/// Forgets the vchannel once the coordinator has accepted its drop.
pub async fn report_drop(node: &Node, wal: &Wal, vchannel: &str) -> Result<(), Status> {
    let request = DropVirtualChannelRequest {
        base: Some(MsgBase { source_id: node.server_id().unwrap_or_default(), ..MsgBase::default() }),
        channel_name: vchannel.to_owned(),
        ..DropVirtualChannelRequest::default()
    };
    call_datacoord!(node, DropVirtualChannel, drop_virtual_channel, request).await?;
    wal.shards().forget(vchannel);
    Ok(())
}
