//! Builds the response to GetDataDistribution.

use roost_state_machine::error::ok_status;
use roost_state_machine::pb::query::{
    ChannelVersionInfo, GetDataDistributionResponse, LeaderView, LeaderViewStatus, SegmentDist,
};

use super::QueryState;
use super::delegator::Delegator;

impl QueryState {
    /// Omits the distribution if no request has changed it since `since_ts`. A delegator that catches up or loses a
    /// worker does not count as a change.
    pub fn distribution(&self, node_id: i64, memory_bytes: u64, since_ts: i64) -> GetDataDistributionResponse {
        let last_modify_ts = self.modified_ns();
        let status = Some(ok_status());
        if since_ts != 0 && since_ts >= last_modify_ts {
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
            segments: self.segments.to_proto(),
            channels: delegators.iter().map(channel).collect(),
            leader_views: delegators.iter().map(|delegator| delegator.leader_view()).collect(),
            last_modify_ts,
            mem_capacity_in_mb: (memory_bytes >> 20) as f64,
            cpu_num: 4,
        }
    }
}

impl Delegator {
    fn leader_view(&self) -> LeaderView {
        let state = self.state();
        let dist = |route: &super::delegator::SegmentRoute| SegmentDist { node_id: route.node, version: route.version };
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
