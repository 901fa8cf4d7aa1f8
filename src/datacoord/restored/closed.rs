//! Collections and partitions that the old cluster dropped after the backup.
//!
//! Streaming nodes replay that drop from their logs, close the vchannels and report it. The restored collection keeps
//! its segments all the same. Only new vchannels make it writable again, and an undrop gives it these.

use std::collections::BTreeSet;
use std::io;

use prost::Message;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::pb::common::SegmentState;
use roost_core::pb::data::{SaveBinlogPathsRequest, SegmentLevel};
use roost_core::pb::etcd::api::{PutRequest, RangeRequest};
use roost_core::pb::store::Collection;
use roost_core::state::keyspace::{self, KeyspaceCommand};
use roost_core::state::quarantine::CLOSED;
use roost_core::state::segment::collection_of;
use roost_core::state::{Command, View, quarantine};
use roost_raft::kv::Read;

use crate::DataCoord;

const CLOSED_END: &str = "roost/closed0";

/// Returns the collection that uses the vchannel now.
fn user_of(read: &dyn Read, vchannel: &str) -> io::Result<Option<Collection>> {
    let collection = View::new(read).collection_by_id(collection_of(vchannel).unwrap_or_default())?;
    Ok(collection.filter(|collection| collection.vchannels.iter().any(|own| own == vchannel)))
}

/// False for a segment that this cluster has dropped itself. Only one of deletes may be unknown.
fn has_partition(view: &View<'_>, save: &SaveBinlogPathsRequest) -> io::Result<bool> {
    let partition_id = match view.segments().get(save.segment_id)? {
        Some(row) if row.state() != SegmentState::Dropped => row.partition_id,
        None if save.seg_level() == SegmentLevel::L0 => save.partition_id,
        _ => return Ok(false),
    };
    Ok(partition_id < 0 || view.has_partition(collection_of(&save.channel).unwrap_or_default(), partition_id)?)
}

impl DataCoord {
    /// Records the vchannel and returns true if the drop that a node reports is not this cluster's, which removes the
    /// collection or the partition first. `save` is given if the report is about one segment.
    pub(crate) async fn is_replayed_drop(
        &self,
        call: &Call,
        vchannel: &str,
        save: Option<&SaveBinlogPathsRequest>,
    ) -> Result<bool, CallError> {
        let is_replayed = {
            let view = self.metastore.view(call).await?;
            quarantine::is_restored(view.as_ref())?
                && user_of(view.as_ref(), vchannel)?.is_some()
                && save.map_or(Ok(true), |save| has_partition(&view, save))?
        };
        if is_replayed {
            tracing::warn!(vchannel, "the log has a drop from after the backup; the collection keeps its rows");
            let put = PutRequest { key: format!("{CLOSED}{vchannel}").into_bytes(), ..PutRequest::default() };
            let command = Command::Keyspace(KeyspaceCommand::Put(put.encode_to_vec()));
            // The call has no request id, and a repetition does no harm.
            self.quarantine.propose(&Leader::current(self.metastore.proposer())?, command).await?;
        }
        Ok(is_replayed)
    }
}

/// Lists the collections with a closed vchannel, if there are any.
pub(super) fn collections(read: &dyn Read) -> io::Result<Option<String>> {
    let all = RangeRequest { key: CLOSED.into(), range_end: CLOSED_END.into(), ..RangeRequest::default() };
    let mut names = BTreeSet::new();
    for row in keyspace::range(read, &all).map_err(io::Error::other)?.kvs {
        let key = String::from_utf8_lossy(&row.key);
        names.extend(user_of(read, key.trim_start_matches(CLOSED))?.map(|collection| collection.name));
    }
    let names = Vec::from_iter(names).join(", ");
    Ok((!names.is_empty()).then_some(names))
}
