//! Collections and partitions that the old cluster dropped after the backup.
//!
//! Streaming nodes replay such a drop from the WAL and report it. The restored collection keeps its segments, and
//! `reopen` makes it writable again.

use std::io;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::data::{SaveBinlogPathsRequest, SegmentLevel};
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::collection::closing;
use roost_state_machine::state::data::segment::collection_of;
use roost_state_machine::state::keyspace::KeyspaceError;
use roost_state_machine::state::streaming::orphan;
use roost_state_machine::state::streaming::replayed_drop::{self, WalChange};

use crate::DataCoord;

/// Returns the drop that a report stems from: none for a dropped segment, or for an unknown one that is not L0.
fn reported_drop(view: &View<'_>, save: Option<&SaveBinlogPathsRequest>) -> io::Result<Option<WalChange>> {
    let Some(save) = save else { return Ok(Some(WalChange::DropCollection)) };
    let partition_id = match view.segments().get(save.segment_id)? {
        Some(row) if row.state() != SegmentState::Dropped => row.partition_id,
        None if save.seg_level() == SegmentLevel::L0 => save.partition_id,
        _ => return Ok(None),
    };
    Ok(Some(if partition_id < 0 { WalChange::DropCollection } else { WalChange::DropPartition(partition_id) }))
}

/// Whether this cluster has dropped the collection too, before the replay. Its own drop may have to wait for a change
/// of the WAL, which must therefore know that no node flushes the vchannel any more.
fn is_dropped_twice(view: &View<'_>, vchannel: &str) -> io::Result<bool> {
    let collection_id = collection_of(vchannel).unwrap_or_default();
    Ok(closing::is_closing(view.as_ref(), collection_id)? && orphan::may_have_unknown(view.as_ref())?)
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
            match reported_drop(&view, save)? {
                Some(drop) if replayed_drop::is_undone(view.as_ref(), vchannel, drop)? => {
                    tracing::warn!(vchannel, "the WAL has a drop from after the backup; the collection keeps its rows");
                    replayed_drop::record_command(view.as_ref(), vchannel, drop)?
                }
                Some(drop) if save.is_none() && is_dropped_twice(&view, vchannel)? => {
                    replayed_drop::record_command(view.as_ref(), vchannel, drop)?
                }
                _ => return Ok(false),
            }
        };
        if let Some(command) = command {
            // The call has no request id, but a repeated put is harmless.
            let leader = Leader::current(self.metastore.proposer())?;
            leader.propose(command).await?.map_err(KeyspaceError::into_internal)?;
        }
        Ok(true)
    }
}
