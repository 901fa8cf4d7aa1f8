//! Collections and partitions that the old cluster dropped after the backup.
//!
//! Streaming nodes replay such a drop from the WAL, close the vchannels and report the drop. The restored collection
//! keeps its segments, but needs new vchannels to be writable: an operator must drop it and then recover ("undrop") it.

use std::collections::BTreeSet;
use std::io;

use prost::Message;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::pb::common::SegmentState;
use roost_core::pb::data::{SaveBinlogPathsRequest, SegmentLevel};
use roost_core::pb::etcd::api::PutRequest;
use roost_core::pb::store::Collection;
use roost_core::state::keyspace::KeyspaceCommand;
use roost_core::state::quarantine::CLOSED_PREFIX;
use roost_core::state::segment::collection_of;
use roost_core::state::{Command, View, quarantine};
use roost_raft::kv::Read;

use crate::DataCoord;

fn owner_of(read: &dyn Read, vchannel: &str) -> io::Result<Option<Collection>> {
    let collection = View::new(read).collection_by_id(collection_of(vchannel).unwrap_or_default())?;
    Ok(collection.filter(|collection| collection.vchannels.iter().any(|name| name == vchannel)))
}

/// Whether the segment's partition exists. False for a dropped segment, and for an unknown segment that is not L0.
fn has_partition(view: &View<'_>, save: &SaveBinlogPathsRequest) -> io::Result<bool> {
    let partition_id = match view.segments().get(save.segment_id)? {
        Some(row) if row.state() != SegmentState::Dropped => row.partition_id,
        None if save.seg_level() == SegmentLevel::L0 => save.partition_id,
        _ => return Ok(false),
    };
    Ok(partition_id < 0 || view.has_partition(collection_of(&save.channel).unwrap_or_default(), partition_id)?)
}

impl DataCoord {
    /// Returns true, and records the vchannel as closed, if a node reports a drop made by the old cluster. This
    /// cluster's own drops remove the collection or partition first. `save` is set if the report is about one segment.
    pub(crate) async fn is_replayed_drop(
        &self,
        call: &Call,
        vchannel: &str,
        save: Option<&SaveBinlogPathsRequest>,
    ) -> Result<bool, CallError> {
        let is_replayed = {
            let view = self.metastore.view(call).await?;
            quarantine::is_restored(view.as_ref())?
                && owner_of(view.as_ref(), vchannel)?.is_some()
                && save.map_or(Ok(true), |save| has_partition(&view, save))?
        };
        if is_replayed {
            tracing::warn!(vchannel, "the WAL has a drop from after the backup; the collection keeps its rows");
            let put = PutRequest { key: format!("{CLOSED_PREFIX}{vchannel}").into_bytes(), ..PutRequest::default() };
            let command = Command::Keyspace(KeyspaceCommand::Put(put.encode_to_vec()));
            // The call has no request id, but the put is idempotent.
            self.quarantine.propose(&Leader::current(self.metastore.proposer())?, command).await?;
        }
        Ok(is_replayed)
    }
}

/// Returns the comma-separated names of the collections with a closed vchannel, if any.
pub(super) fn closed_collections(read: &dyn Read) -> io::Result<Option<String>> {
    let mut names = BTreeSet::new();
    for vchannel in quarantine::closed_vchannels(read)? {
        names.extend(owner_of(read, &vchannel)?.map(|collection| collection.name));
    }
    let names = Vec::from_iter(names).join(", ");
    Ok((!names.is_empty()).then_some(names))
}
