//! The calls that change the indexes and statistics of loaded data.
//!
//! A 2.6 worker has a call for each change, and does not report the indexes that a reopening brings. A 3.0 worker only
//! reopens.

use roost_core::pb::common::{LoadPriority, MsgType};
use roost_core::pb::query::{
    DropIndexRequest, LoadScope, LoadSegmentsRequest, SegmentLoadInfo, SyncAction, SyncDistributionRequest, SyncType,
};

use super::super::node_data::LoadedIndex;
use super::super::order::Lack;
use super::{Call, Frame, Stamp, base};

/// Makes a 3.0 worker load what is new in the description of a segment, and drop each index that it leaves out.
pub(super) fn reopen(mut request: LoadSegmentsRequest) -> Call {
    request.set_load_scope(LoadScope::Reopen);
    Call::Load(Box::new(request))
}

impl Frame<'_> {
    /// Limits the load of a segment to what its 2.6 worker lacks.
    pub(super) fn complete(&self, mut request: LoadSegmentsRequest, lack: &Lack) -> Call {
        match lack {
            Lack::Statistics(_) => request.set_load_scope(LoadScope::Stats),
            Lack::Indexes(_) => {
                request.set_load_scope(LoadScope::Index);
                // A node rejects an index without files. One that is newer than the target may have a predecessor on
                // the node.
                let known = &self.target.indexes;
                for info in &mut request.infos {
                    info.index_infos.retain(|one| !one.index_file_paths.is_empty() && known.contains(&one.index_id));
                }
            }
        }
        Call::Load(Box::new(request))
    }

    /// The call goes to the worker itself. A delegator would pass it to every worker that it has ever known, and fail
    /// at a dead one.
    pub(super) fn drop_indexes(&self, segment: i64, worker: i64, held: &[LoadedIndex], stamp: Stamp) -> Option<Call> {
        let key = self.schema.fields.iter().find(|field| field.is_primary_key).map(|field| field.field_id);
        let mut ids = Vec::new();
        for index in held.iter().filter(|held| self.is_dropped(held)) {
            ids.push(index.id);
            // A node keeps an index of the primary key under the field's id if it came after the segment.
            ids.extend(key.filter(|key| *key == index.field));
        }
        (!ids.is_empty()).then(|| {
            Call::DropIndex(DropIndexRequest {
                base: base(MsgType::DropIndex, worker, stamp),
                segment_id: segment,
                index_i_ds: ids,
                ..Default::default()
            })
        })
    }

    /// Makes a 3.0 worker drop indexes. This call too goes to the worker itself.
    pub(super) fn reopen_without(&self, segment: i64, worker: i64, held: &[LoadedIndex], stamp: Stamp) -> Option<Call> {
        held.iter().find(|held| self.is_dropped(held))?;
        let info = self.load_info(segment, &self.files.get(&segment)?.insert_channel, LoadPriority::Low)?;
        Some(reopen(LoadSegmentsRequest { need_transfer: false, ..self.load(info, worker, worker, 0, stamp) }))
    }

    /// An index that the target lacks may also be newer than the target.
    fn is_dropped(&self, held: &LoadedIndex) -> bool {
        self.indexes.iter().all(|live| live.index_id != held.id)
    }

    pub(super) fn partition_statistics(
        &self,
        channel: &str,
        node: i64,
        replica: i64,
        versions: &[(i64, i64)],
        stamp: Stamp,
    ) -> Call {
        let action = SyncAction {
            r#type: SyncType::UpdatePartitionStats.into(),
            node_id: node,
            partition_stats_versions: versions.iter().copied().collect(),
            ..Default::default()
        };
        Call::Route(Box::new(SyncDistributionRequest {
            base: base(MsgType::SyncDistribution, node, stamp),
            collection_id: self.collection_id,
            channel: channel.to_owned(),
            actions: vec![action],
            replica_id: replica,
            ..Default::default()
        }))
    }

    /// No call carries only definitions. A node takes them from every load, and then ignores the indexes or deletes of
    /// a segment that it does not have.
    pub(super) fn define(&self, node: i64, is_3: bool, stamp: Stamp) -> Call {
        let no_segment = SegmentLoadInfo { collection_id: self.collection_id, ..Default::default() };
        let mut request = self.load(no_segment, node, node, 0, stamp);
        request.need_transfer = false;
        request.set_load_scope(if is_3 { LoadScope::Delta } else { LoadScope::Index });
        Call::Load(Box::new(request))
    }
}
