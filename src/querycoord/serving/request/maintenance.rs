//! Builds the RPCs that update the indexes and statistics of loaded data.
//!
//! A Milvus 2.6 worker has a dedicated call for each change, and does not report indexes loaded by reopening a segment.
//! A 3.0 worker supports only reopening.

use roost_state_machine::pb::common::{LoadPriority, MsgType};
use roost_state_machine::pb::query::{
    DropIndexRequest, LoadScope, LoadSegmentsRequest, SegmentLoadInfo, SyncAction, SyncDistributionRequest, SyncType,
};

use super::super::action::MissingPart;
use super::super::node_data::LoadedIndex;
use super::{QueryRpc, RpcBuilder, RpcStamp, base};

/// Makes a 3.0 worker load whatever is new in the segment's load info, and drop every index that the info omits.
pub(super) fn reopen(mut request: LoadSegmentsRequest) -> QueryRpc {
    request.set_load_scope(LoadScope::Reopen);
    QueryRpc::Load(Box::new(request))
}

impl RpcBuilder<'_> {
    /// Restricts a segment load to the indexes or statistics that a Milvus 2.6 worker lacks.
    pub(super) fn load_part(&self, mut request: LoadSegmentsRequest, missing: &MissingPart) -> QueryRpc {
        match missing {
            MissingPart::Statistics(_) => request.set_load_scope(LoadScope::Stats),
            MissingPart::Indexes(_) => {
                request.set_load_scope(LoadScope::Index);
                // Skip indexes without files, which a node rejects, and indexes newer than the target, whose
                // predecessor may still be loaded on the node.
                let ids = &self.target.indexes;
                for info in &mut request.infos {
                    info.index_infos.retain(|i| !i.index_file_paths.is_empty() && ids.contains(&i.index_id));
                }
            }
        }
        QueryRpc::Load(Box::new(request))
    }

    /// Calls the worker directly: a delegator would forward to every worker it has ever known, and fail on a dead one.
    pub(super) fn drop_indexes(
        &self,
        segment: i64,
        worker: i64,
        loaded: &[LoadedIndex],
        stamp: RpcStamp,
    ) -> Option<QueryRpc> {
        let pk_field = self.schema.fields.iter().find(|field| field.is_primary_key).map(|field| field.field_id);
        let mut ids = Vec::new();
        for index in loaded.iter().filter(|loaded| self.is_dropped(loaded)) {
            ids.push(index.id);
            // A node stores a primary key index under the field id if it was loaded after the segment.
            ids.extend(pk_field.filter(|pk_field| *pk_field == index.field));
        }
        (!ids.is_empty()).then(|| {
            QueryRpc::DropIndex(DropIndexRequest {
                base: base(MsgType::DropIndex, worker, stamp),
                segment_id: segment,
                index_i_ds: ids,
                ..Default::default()
            })
        })
    }

    /// Makes a 3.0 worker drop indexes. The call goes directly to the worker.
    pub(super) fn reopen_without(
        &self,
        segment: i64,
        worker: i64,
        loaded: &[LoadedIndex],
        stamp: RpcStamp,
    ) -> Option<QueryRpc> {
        loaded.iter().find(|loaded| self.is_dropped(loaded))?;
        let info = self.load_info(segment, &self.segments.get(&segment)?.insert_channel, LoadPriority::Low)?;
        Some(reopen(LoadSegmentsRequest { need_transfer: false, ..self.load(info, worker, worker, 0, stamp) }))
    }

    /// Checks the current index list, because an index missing from the target may just be newer than the target.
    fn is_dropped(&self, loaded: &LoadedIndex) -> bool {
        self.indexes.iter().all(|live| live.index_id != loaded.id)
    }

    pub(super) fn partition_statistics(
        &self,
        channel: &str,
        node: i64,
        replica: i64,
        versions: &[(i64, i64)],
        stamp: RpcStamp,
    ) -> QueryRpc {
        let action = SyncAction {
            r#type: SyncType::UpdatePartitionStats.into(),
            node_id: node,
            partition_stats_versions: versions.iter().copied().collect(),
            ..Default::default()
        };
        QueryRpc::Route(Box::new(SyncDistributionRequest {
            base: base(MsgType::SyncDistribution, node, stamp),
            collection_id: self.collection_id,
            channel: channel.to_owned(),
            actions: vec![action],
            replica_id: replica,
            ..Default::default()
        }))
    }

    /// Sends the index definitions in a load of a placeholder segment, since no RPC carries only definitions. A node
    /// reads them from every load, and ignores the indexes or deletes of a segment that it does not have.
    pub(super) fn define_indexes(&self, node: i64, is_v3: bool, stamp: RpcStamp) -> QueryRpc {
        let placeholder = SegmentLoadInfo { collection_id: self.collection_id, ..Default::default() };
        let mut request = self.load(placeholder, node, node, 0, stamp);
        request.need_transfer = false;
        request.set_load_scope(if is_v3 { LoadScope::Delta } else { LoadScope::Index });
        QueryRpc::Load(Box::new(request))
    }
}
