//! The segments and indexes that query nodes use. Each node is asked, because only the nodes know for certain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use roost_core::cluster::replica::Replica;
use roost_core::nodes::milvus_channel::{MilvusCluster, dial};
use roost_core::pb::common::MsgBase;
use roost_core::pb::query::GetDataDistributionRequest;
use roost_core::pb::query::query_node_client::QueryNodeClient;
use roost_core::pb::store::{Worker, WorkerRole};
use tonic::{Request, async_trait};

/// How long a node may take to report its segments. Reports of large nodes take long.
const REPORT_WAIT: Duration = Duration::from_secs(30);
const REPORT_BYTES_MAX: usize = 256 << 20;

/// What query nodes may read from the object store. They read the files of a loaded index late if it is not warmed up.
#[derive(Clone, Debug, Default)]
pub(super) struct InUse {
    /// The segments that any node has loaded or should have loaded.
    pub segments: BTreeSet<i64>,
    /// The builds of the loaded indexes.
    pub builds: BTreeSet<i64>,
}

/// Knows what query nodes use.
#[async_trait]
pub(super) trait Loaded: Send + Sync {
    /// An error means that anything may be in use.
    async fn in_use(&self) -> Result<InUse, String>;
}

/// The registered query nodes.
pub(super) struct QueryNodes {
    pub replica: Arc<dyn Replica>,
    pub cluster: MilvusCluster,
}

#[async_trait]
impl Loaded for QueryNodes {
    async fn in_use(&self) -> Result<InUse, String> {
        let nodes = self.nodes().map_err(|error| error.to_string())?;
        let asked: Vec<_> = nodes.iter().map(|node| self.ask(node)).collect();
        let mut all = InUse::default();
        for report in join_all(asked).await {
            let report = report?;
            all.segments.extend(report.segments);
            all.builds.extend(report.builds);
        }
        Ok(all)
    }
}

impl QueryNodes {
    /// Returns the nodes. Of two sessions with one address, the older one belongs to a dead process.
    fn nodes(&self) -> std::io::Result<Vec<Worker>> {
        let mut newest = BTreeMap::<String, Worker>::new();
        for worker in self.replica.view()?.workers()? {
            let known = newest.get(&worker.address).map_or(i64::MIN, |known| known.created_revision);
            if worker.role() == WorkerRole::QueryNode && worker.created_revision > known {
                newest.insert(worker.address.clone(), worker);
            }
        }
        Ok(newest.into_values().collect())
    }

    async fn ask(&self, node: &Worker) -> Result<InUse, String> {
        let failed = |why: &dyn std::fmt::Display| format!("query node {} did not report its segments: {why}", node.id);
        let channel = dial(&self.cluster, node.id, &node.address, REPORT_WAIT).map_err(|error| failed(&error))?;
        let mut client = QueryNodeClient::new(channel).max_decoding_message_size(REPORT_BYTES_MAX);
        let base = Some(MsgBase { source_id: node.id, target_id: node.id, ..MsgBase::default() });
        let request = GetDataDistributionRequest { base, ..GetDataDistributionRequest::default() };
        let answer = match tokio::time::timeout(REPORT_WAIT, client.get_data_distribution(Request::new(request))).await
        {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) => return Err(failed(&status.message())),
            Err(_) => return Err(failed(&format!("no answer within {REPORT_WAIT:?}"))),
        };
        if let Some(status) = answer.status.filter(|status| status.code != 0) {
            return Err(failed(&status.reason));
        }
        let mut segments: BTreeSet<i64> = answer.segments.iter().map(|segment| segment.id).collect();
        let indexes = answer.segments.iter().flat_map(|segment| segment.index_info.values());
        let builds = indexes.map(|index| index.build_id).collect();
        // A delegator also names segments that should be loaded again, because their node has left.
        for view in answer.leader_views {
            segments.extend(view.segment_dist.into_keys().chain(view.growing_segments.into_keys()));
        }
        Ok(InUse { segments, builds })
    }
}
