//! The calls that change the indexes and statistics of loaded data.

use roost_core::pb::common::MsgType;
use roost_core::pb::query::{
    DropIndexRequest, LoadScope, LoadSegmentsRequest, SegmentLoadInfo, SyncAction, SyncDistributionRequest, SyncType,
};

use super::super::node_data::LoadedIndex;
use super::super::order::Lack;
use super::{Call, Frame, Stamp, base};

impl Frame<'_> {
    /// Limits the load of a segment to what its worker lacks.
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
        // The node may have an index that is newer than the target.
        for index in held.iter().filter(|held| self.indexes.iter().all(|live| live.index_id != held.id)) {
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

    /// No call carries only definitions. A node takes them from every load, and then ignores the indexes of a segment
    /// that it does not have.
    pub(super) fn define(&self, node: i64, stamp: Stamp) -> Call {
        let no_segment = SegmentLoadInfo { collection_id: self.collection_id, ..Default::default() };
        let mut request = self.load(no_segment, node, node, 0, stamp);
        request.need_transfer = false;
        request.set_load_scope(LoadScope::Index);
        Call::Load(Box::new(request))
    }
}
