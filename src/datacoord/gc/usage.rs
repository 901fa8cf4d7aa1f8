//! Finds the segments and indexes in use on query nodes. Every node is queried, because only the nodes know for sure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use roost_cluster::raft_node::RaftNode;
use roost_milvus::nodes::milvus_channel::{MilvusCluster, dial};
use roost_state_machine::pb::common::MsgBase;
use roost_state_machine::pb::query::GetDataDistributionRequest;
use roost_state_machine::pb::query::query_node_client::QueryNodeClient;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use tonic::{Request, async_trait};

/// How long a node may take to report its segments. Generous, because a large node responds slowly.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const REPORT_BYTES_MAX: usize = 256 << 20;

/// The data that query nodes may still read from the object store. An index that is not warmed up is read lazily.
#[derive(Clone, Debug, Default)]
pub(super) struct InUse {
    /// The segments that any node has loaded or should have loaded.
    pub segments: BTreeSet<i64>,
    /// The build ids of the loaded indexes.
    pub builds: BTreeSet<i64>,
}

/// Reports which segments and indexes are in use.
#[async_trait]
pub(super) trait UsageSource: Send + Sync {
    /// An error means that anything may be in use.
    async fn in_use(&self) -> Result<InUse, String>;
}

/// The registered query nodes.
pub(super) struct QueryNodes {
    pub raft: Arc<dyn RaftNode>,
    pub cluster: MilvusCluster,
}

#[async_trait]
impl UsageSource for QueryNodes {
    async fn in_use(&self) -> Result<InUse, String> {
        let nodes = self.nodes().map_err(|error| error.to_string())?;
        let requests: Vec<_> = nodes.iter().map(|node| self.query_node(node)).collect();
        let mut in_use = InUse::default();
        for report in join_all(requests).await {
            let report = report?;
            in_use.segments.extend(report.segments);
            in_use.builds.extend(report.builds);
        }
        Ok(in_use)
    }
}

impl QueryNodes {
    /// Returns the query nodes. If two sessions share an address, the older one belongs to a dead process.
    fn nodes(&self) -> std::io::Result<Vec<Worker>> {
        let mut newest = BTreeMap::<String, Worker>::new();
        for worker in self.raft.view()?.workers()? {
            let latest = newest.get(&worker.address).map_or(i64::MIN, |latest| latest.created_revision);
            if worker.role() == WorkerRole::QueryNode && worker.created_revision > latest {
                newest.insert(worker.address.clone(), worker);
            }
        }
        Ok(newest.into_values().collect())
    }

    async fn query_node(&self, node: &Worker) -> Result<InUse, String> {
        let format_error =
            |reason: &dyn std::fmt::Display| format!("query node {} did not report its segments: {reason}", node.id);
        let channel =
            dial(&self.cluster, node.id, &node.address, REPORT_TIMEOUT).map_err(|error| format_error(&error))?;
        let mut client = QueryNodeClient::new(channel).max_decoding_message_size(REPORT_BYTES_MAX);
        let base = Some(MsgBase { source_id: node.id, target_id: node.id, ..MsgBase::default() });
        let request = GetDataDistributionRequest { base, ..GetDataDistributionRequest::default() };
        let response =
            match tokio::time::timeout(REPORT_TIMEOUT, client.get_data_distribution(Request::new(request))).await {
                Ok(Ok(response)) => response.into_inner(),
                Ok(Err(status)) => return Err(format_error(&status.message())),
                Err(_) => return Err(format_error(&format!("no answer within {REPORT_TIMEOUT:?}"))),
            };
        if let Some(status) = response.status.filter(|status| status.code != 0) {
            return Err(format_error(&status.reason));
        }
        let mut segments: BTreeSet<i64> = response.segments.iter().map(|segment| segment.id).collect();
        let indexes = response.segments.iter().flat_map(|segment| segment.index_info.values());
        let builds = indexes.map(|index| index.build_id).collect();
        // A delegator also lists segments that must be reloaded because their node has left.
        for view in response.leader_views {
            segments.extend(view.segment_dist.into_keys().chain(view.growing_segments.into_keys()));
        }
        Ok(InUse { segments, builds })
    }
}
