//! What a node answers to GetDataDistribution.

use super::Reads;
use super::delegator::Delegator;
use roost_core::error::ok_status;
use roost_core::pb::query::{
    ChannelVersionInfo, GetDataDistributionResponse, LeaderView, LeaderViewStatus, SegmentDist,
};

impl Reads {
    /// The short form if a call has changed nothing since `known`: a delegator that caught up, or lost a worker, is no
    /// reason for the long one.
    pub fn distribution(&self, node_id: i64, known: i64) -> GetDataDistributionResponse {
        let last_modify_ts = self.changed();
        let status = Some(ok_status());
        if known != 0 && known >= last_modify_ts {
            return GetDataDistributionResponse { status, node_id, last_modify_ts, ..Default::default() };
        }
        let delegators = self.delegators();
        let channel = |delegator: &std::sync::Arc<Delegator>| ChannelVersionInfo {
            channel: delegator.vchannel().to_owned(),
            collection: delegator.collection_id,
            version: delegator.version,
        };
        GetDataDistributionResponse {
            status,
            node_id,
            segments: self.segments.shown(),
            channels: delegators.iter().map(channel).collect(),
            leader_views: delegators.iter().map(|delegator| delegator.view()).collect(),
            last_modify_ts,
            mem_capacity_in_mb: 8192.0,
            cpu_num: 4,
        }
    }
}

impl Delegator {
    fn view(&self) -> LeaderView {
        let state = self.state();
        let dist = |route: &super::delegator::Route| SegmentDist { node_id: route.node, version: route.version };
        let growing = state.growing.iter().map(|(id, growing)| (*id, growing.start.clone().unwrap_or_default()));
        let rows: usize = state.growing.values().map(|growing| growing.rows.iter().count()).sum();
        LeaderView {
            collection: self.collection_id,
            channel: self.vchannel().to_owned(),
            segment_dist: state.routes.iter().map(|(id, route)| (*id, dist(route))).collect(),
            growing_segments: growing.collect(),
            partition_stats_versions: state.partition_statistics.clone(),
            target_version: state.target_version,
            num_of_growing_rows: i64::try_from(rows).unwrap_or(i64::MAX),
            status: Some(LeaderViewStatus {
                serviceable: self.is_serviceable(&state),
                catching_up_streaming_data: self.is_behind(),
            }),
            ..LeaderView::default()
        }
    }
}
