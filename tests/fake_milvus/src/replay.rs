//! WAL recovery during Assign: the streaming node reads the WAL from its recovery checkpoint to the end, acknowledges
//! each broadcast, and reports each dropped vchannel. Assign returns only after the coordinator has accepted them all.

use roost_state_machine::pb::common::MsgBase;
use roost_state_machine::pb::data::DropVirtualChannelRequest;
use roost_state_machine::pb::messages::MessageType;
use tonic::Status;

use super::flusher_calls::call_datacoord;
use super::message;
use super::node::Node;
use super::wal::{Wal, WalRecord};

/// A larger jump in the term can only come from a restore.
pub const RESTORE_TERM_GAP: i64 = 1 << 19;

/// How far the owners of a WAL have read it. Real nodes store this in etcd, so a restore rewinds it. The simulation
/// rewinds it to the start of the WAL.
#[derive(Debug, Default)]
pub struct RecoveryCheckpoint {
    term: i64,
    offset: u64,
    time_tick: u64,
}

impl RecoveryCheckpoint {
    /// Returns the first offset that no owner has read.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the time tick of the last message that an owner has read.
    pub fn time_tick(&self) -> u64 {
        self.time_tick
    }

    pub fn advance_past(&mut self, record: &WalRecord) {
        self.offset = self.offset.max(record.offset + 1);
        self.time_tick = self.time_tick.max(record.time_tick);
    }

    /// Goes to the start of another kind of WAL, whose messages begin after this time tick.
    pub fn restart(&mut self, time_tick: u64) {
        self.offset = 0;
        self.time_tick = time_tick;
    }

    fn open(&mut self, term: i64) -> u64 {
        if term.saturating_sub(self.term) > RESTORE_TERM_GAP {
            self.restart(0);
        }
        self.term = self.term.max(term);
        self.offset
    }
}

/// Replays the WAL from the checkpoint. If the call is cancelled, the next call resumes where it stopped.
pub async fn replay(node: &Node, wal: &Wal, term: i64) -> Result<(), Status> {
    let from = wal.checkpoint().open(term);
    // The flusher of a mute node catches up later.
    if node.knobs().mute {
        return Ok(());
    }
    for record in wal.records(from, usize::MAX) {
        let properties = &record.message.properties;
        if message::broadcast(properties).is_some() {
            node.world.acknowledge(&record.message).await;
        }
        if message::kind(properties) == Some(MessageType::DropCollection) && !message::is_control(properties) {
            report_drop(node, wal, message::vchannel(properties).unwrap_or_default()).await?;
        }
        wal.checkpoint().advance_past(&record);
    }
    Ok(())
}

/// Calls DropVirtualChannel, and removes the vchannel once the coordinator has accepted the call.
pub async fn report_drop(node: &Node, wal: &Wal, vchannel: &str) -> Result<(), Status> {
    let request = DropVirtualChannelRequest {
        base: Some(MsgBase { source_id: node.server_id().unwrap_or_default(), ..MsgBase::default() }),
        channel_name: vchannel.to_owned(),
        ..DropVirtualChannelRequest::default()
    };
    call_datacoord!(node, DropVirtualChannel, drop_virtual_channel, request).await?;
    wal.shards().remove(vchannel);
    Ok(())
}
