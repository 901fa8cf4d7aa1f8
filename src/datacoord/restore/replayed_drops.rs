//! Collections and partitions that the old cluster dropped after the backup.
//!
//! Streaming nodes replay such a drop from the WAL, close the vchannels and report the drop. The restored collection
//! keeps its segments, but needs new vchannels to be writable: an operator must drop it and then recover ("undrop") it.

use std::io;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::pb::common::SegmentState;
use roost_core::pb::data::{SaveBinlogPathsRequest, SegmentLevel};
use roost_core::state::View;
use roost_core::state::replayed_drop::{self, DropScope};

use crate::DataCoord;

/// False for a dropped segment, and for an unknown segment that is not L0.
fn is_undone(view: &View<'_>, vchannel: &str, save: Option<&SaveBinlogPathsRequest>) -> io::Result<bool> {
    let Some(save) = save else { return replayed_drop::is_undone(view.as_ref(), vchannel, None) };
    let partition_id = match view.segments().get(save.segment_id)? {
        Some(row) if row.state() != SegmentState::Dropped => row.partition_id,
        None if save.seg_level() == SegmentLevel::L0 => save.partition_id,
        _ => return Ok(false),
    };
    replayed_drop::is_undone(view.as_ref(), vchannel, (partition_id >= 0).then_some(partition_id))
}

impl DataCoord {
    /// Returns true, and records the vchannel as closed, if a node reports a drop made by the old cluster. `save` is
    /// set if the report is about one segment.
    pub(crate) async fn is_replayed_drop(
        &self,
        call: &Call,
        vchannel: &str,
        save: Option<&SaveBinlogPathsRequest>,
    ) -> Result<bool, CallError> {
        let command = {
            let view = self.metastore.view(call).await?;
            if !is_undone(&view, vchannel, save)? {
                return Ok(false);
            }
            let scope = if save.is_some() { DropScope::Partition } else { DropScope::Collection };
            replayed_drop::record_command(view.as_ref(), vchannel, scope)?
        };
        tracing::warn!(vchannel, "the WAL has a drop from after the backup; the collection keeps its rows");
        if let Some(command) = command {
            // The call has no request id, but a repeated put is harmless.
            self.quarantine.propose(&Leader::current(self.metastore.proposer())?, command).await?;
        }
        Ok(true)
    }
}
