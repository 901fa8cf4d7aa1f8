//! Call metrics. They are computed from the call history on each scrape, so that calls do not contend on counters.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use roost_platform::process::metrics::Metrics;

use super::catalog::CallMethod;
use super::databases::DatabaseMetrics;
use super::outcome::CallOutcome;
use super::recorder::CallRecorder;
use super::stats::CallStats;

/// Includes MilvusService, because Roost directly serves the calls that a Milvus proxy would forward to RootCoord.
const ROOTCOORD_SERVICES: [&str; 2] = ["milvus.proto.rootcoord.RootCoord", "milvus.proto.milvus.MilvusService"];
/// The methods that Milvus' RootCoord counts under their own names.
const DDL_METHODS: &str = "CreateDatabase DropDatabase ListDatabases AlterDatabase DescribeDatabase CreateCollection \
    DropCollection TruncateCollection HasCollection DescribeCollection ShowCollections ShowCollectionIDs \
    RenameCollection AlterCollection AddCollectionField AlterCollectionField AddCollectionFunction \
    AlterCollectionFunction DropCollectionFunction CreatePartition DropPartition HasPartition ShowPartitions \
    CreateAlias DropAlias AlterAlias DescribeAlias ListAliases CreateCredential GetCredential UpdateCredential \
    DeleteCredential ListCredUsers CreateRole AlterRole DropRole OperateUserRole SelectRole SelectUser \
    OperatePrivilege SelectGrant BackupRBAC RestoreRBAC CreatePrivilegeGroup DropPrivilegeGroup ListPrivilegeGroups \
    OperatePrivilegeGroup BackupEzk AddCollectionStructField AlterCollectionSchema";
const DDL_RENAMED: [(&str, &str); 4] = [
    ("DescribeCollectionInternal", "DescribeCollection"),
    ("ShowPartitionsInternal", "ShowPartitions"),
    ("OperatePrivilegeV2", "OperatePrivilege"),
    ("ListPolicy", "PolicyList"),
];
/// The number of buckets in Milvus' DDL latency histogram. Their upper bounds are 1, 2, 4, ... milliseconds.
const DDL_BUCKETS: i32 = 18;

pub(super) fn register(recorder: &Arc<CallRecorder>, metrics: &Metrics) {
    metrics.register_unprefixed(|registry| registry.register_collector(Box::new(DdlRequests(recorder.clone()))));
    metrics.register(|registry| {
        registry.register_collector(Box::new(Responses(recorder.clone())));
        registry.register_collector(Box::new(DatabaseMetrics(recorder.clone())));
        if let Some(queue) = &recorder.ctx.tracer.queue {
            registry.register("spans_exported", "Spans that the collector has taken", queue.exported.clone());
            registry.register("spans_dropped", "Spans that did not reach the collector", queue.dropped.clone());
        }
    });
}

struct Responses(Arc<CallRecorder>);

impl Collector for Responses {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let totals = self.0.history().totals.clone();
        let help = "Calls that this node received and that have ended, by method and outcome.";
        let mut family = encoder.encode_descriptor("responses", help, None, MetricType::Counter)?;
        for (method, stats) in totals {
            let name = self.0.ctx.catalog.methods[method].full_name();
            // Export zero counts too, because `rate()` misses the first increment of a new series.
            for (outcome, count) in CallOutcome::ALL.iter().zip(stats.outcomes) {
                let labels = [("method", name.as_str()), ("outcome", outcome.name())];
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
            }
        }
        let help = "Calls that are not answered yet, without those that wait on purpose.";
        let mut gauge = encoder.encode_descriptor("requests_in_flight", help, None, MetricType::Gauge)?;
        gauge.encode_gauge(&self.0.in_flight(|_| true).cast_signed())
    }
}

/// Exports DDL metrics under the names that Milvus' dashboard queries.
struct DdlRequests(Arc<CallRecorder>);

impl Collector for DdlRequests {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut functions = BTreeMap::<&str, CallStats>::new();
        for (method, stats) in &self.0.history().totals {
            if let Some(function) = function_name(&self.0.ctx.catalog.methods[*method]) {
                functions.entry(function).or_default().add(stats);
            }
        }
        // Use a gauge, because a counter's name would get the suffix `_total`.
        let name = "milvus_rootcoord_ddl_req_count";
        let help = "Calls about metadata since the start of this node.";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (function, stats) in &functions {
            let total = stats.calls();
            let success = stats.outcomes[CallOutcome::Ok as usize];
            for (status, count) in [("total", total), ("success", success), ("fail", total - success)] {
                let labels = [("function_name", *function), ("status", status)];
                family.encode_family(&labels)?.encode_gauge(&count.cast_signed())?;
            }
        }
        let name = "milvus_rootcoord_ddl_req_latency";
        let help = "Milliseconds of the calls about metadata.";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (function, stats) in &functions {
            let labels = [("function_name", *function)];
            let sum_ms = stats.sum_us as f64 / 1e3;
            let mut histogram = family.encode_family(&labels)?;
            histogram.encode_histogram::<NoLabelSet>(sum_ms, stats.calls(), &ddl_buckets(stats), None)?;
        }
        Ok(())
    }
}

fn function_name(info: &CallMethod) -> Option<&'static str> {
    let renamed = || DDL_RENAMED.iter().find(|(method, _)| *method == info.name).map(|(_, function)| *function);
    let lookup = || DDL_METHODS.split(' ').find(|method| *method == info.name).or_else(renamed);
    ROOTCOORD_SERVICES.contains(&info.service.as_str()).then(lookup).flatten()
}

/// Returns each bucket's upper bound and non-cumulative count.
fn ddl_buckets(stats: &CallStats) -> Vec<(f64, u64)> {
    stats.histogram((0..DDL_BUCKETS).map(|power| 2f64.powi(power)).chain([f64::INFINITY]))
}

impl fmt::Debug for Responses {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Responses")
    }
}

impl fmt::Debug for DdlRequests {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("DdlRequests")
    }
}

#[cfg(test)]
mod tests {
    use super::super::RecordedResult;
    use super::*;

    #[test]
    fn times_fall_into_the_buckets_of_milvus() {
        let mut stats = CallStats::default();
        for us in [0, 999, 1001, 1999, 2001, 131_000_000, 132_000_000, u32::MAX] {
            stats.record(&RecordedResult::OK, Some(us));
        }
        let used: Vec<_> = ddl_buckets(&stats).into_iter().filter(|(_, count)| *count > 0).collect();
        assert_eq!(used, [(1.0, 2), (2.0, 2), (4.0, 1), (131_072.0, 1), (f64::INFINITY, 2)]);
    }
}
