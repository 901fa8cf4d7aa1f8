//! Example and property tests of rate factors, and tests of parsing Milvus' metrics.

use proptest::prelude::*;
use roost_config::{QuotaConfig, QuotaRate};
use roost_state_machine::limits::NODE_COLLECTIONS_MAX;
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::proxy::LimiterNode;

use super::*;
use crate::quota::tree::{self, CatalogLimits, CollectionLimits, DatabaseLimits, LimiterTreeInput};

const GIB: u64 = 1 << 30;
const NOW_MS: u64 = 1_732_245_423_000;

fn node_with_memory(ratio: f64, collections: &[i64]) -> NodeMetrics {
    let memory_used = (ratio * 100.0 * GIB as f64) as u64;
    NodeMetrics { memory_used, memory_total: 100 * GIB, collections: collections.into(), ..NodeMetrics::default() }
}

fn node_with_delay(delay_ms: u64, collections: &[i64]) -> NodeMetrics {
    let time_tick = (NOW_MS - delay_ms) << 18;
    NodeMetrics { time_tick, collections: collections.into(), ..NodeMetrics::default() }
}

fn factors_of(nodes: &[(WorkerRole, NodeMetrics)], settings: &WriteProtections) -> RateFactors {
    compute_factors(nodes.iter().map(|(role, node)| (*role, node)), settings, NOW_MS)
}

fn limits(lowered: &RateFactors) -> WriteLimits {
    WriteLimits::new(lowered.clone(), ExhaustedScopes::default())
}

fn all_protections() -> WriteProtections {
    let mut settings = WriteProtections::default();
    settings.growing_segments.enabled = true;
    settings.time_tick.enabled = true;
    settings.deleted_rows.enabled = true;
    settings.deleted_bytes.enabled = true;
    settings
}

#[test]
fn memory_between_the_water_levels_throttles_writes() {
    let settings = WriteProtections::default();
    let of_query_node =
        |ratio| factors_of(&[(WorkerRole::QueryNode, node_with_memory(ratio, &[7]))], &settings).get(&7).copied();
    assert_eq!(of_query_node(0.5), None);
    assert_eq!(of_query_node(0.85), None);
    let half = of_query_node(0.9).unwrap();
    assert!((half.value - 0.5).abs() < 1e-6 && half.denial().is_none(), "{half:?}");
    let none = of_query_node(0.95).unwrap();
    assert_eq!((none.value, none.code), (0.0, ErrorCode::MemoryQuotaExhausted));
    assert_eq!(none.denial().unwrap().reason(), "memory quota exceeded, please allocate more resources");
    // Memory limits nothing if it is a proxy's or is not reported.
    assert!(factors_of(&[(WorkerRole::Proxy, node_with_memory(0.99, &[7]))], &settings).is_empty());
    let unreported = NodeMetrics { collections: vec![7], ..NodeMetrics::default() };
    assert!(factors_of(&[(WorkerRole::QueryNode, unreported)], &settings).is_empty());
    let mut off = WriteProtections::default();
    off.memory.enabled = false;
    assert!(factors_of(&[(WorkerRole::QueryNode, node_with_memory(0.99, &[7]))], &off).is_empty());
}

#[test]
fn delays_and_growing_segments_count_only_if_enabled() {
    let both = [
        (WorkerRole::DataNode, node_with_delay(600_000, &[1])),
        (WorkerRole::DataNode, node_with_delay(30_000, &[2])),
        (WorkerRole::DataNode, node_with_delay(1_200_000, &[3])),
        (WorkerRole::QueryNode, NodeMetrics { growing_bytes: 39 * GIB, ..node_with_memory(0.1, &[4]) }),
    ];
    assert!(factors_of(&both, &WriteProtections::default()).is_empty());
    let found = factors_of(&both, &all_protections());
    assert_eq!(found.get(&1).unwrap().value, 0.5);
    // 2.5 % of the maximum delay is too little to have an effect.
    assert_eq!(found.get(&2), None);
    assert_eq!((found[&3].value, found[&3].code), (0.0, ErrorCode::TimeTickLongDelay));
    assert_eq!(found[&4].value, 0.5, "never below the least ratio");
}

/// The buffers of all nodes are added up for each collection.
#[test]
fn full_buffers_of_deletions_lower_rates() {
    let holds = |rows, bytes| {
        let deleted = BTreeMap::from([(7, BufferedDeletes { rows, bytes })]);
        (WorkerRole::QueryNode, NodeMetrics { buffered_deletes: deleted, ..NodeMetrics::default() })
    };
    let of_two = |one, other| factors_of(&[one, other], &all_protections()).get(&7).copied();
    assert_eq!(of_two(holds(16_384, 0), holds(16_384, 128 << 20)), None, "up to the low levels");
    let half = of_two(holds(24_576, 0), holds(24_576, 0)).unwrap();
    assert_eq!((half.value, half.denial()), (0.5, None));
    let none = of_two(holds(0, 200 << 20), holds(0, 56 << 20)).unwrap();
    assert_eq!((none.value, none.code), (0.0, ErrorCode::MemoryQuotaExhausted));
    assert!(factors_of(&[holds(1 << 40, 1 << 40)], &WriteProtections::default()).is_empty(), "off");
}

/// A rate never falls below its minimum.
#[test]
fn rates_do_not_fall_below_their_minimum() {
    let mut quota = QuotaConfig::default();
    quota.dml.enabled = true;
    quota.dml.insert.collection = QuotaRate::from(8.0);
    quota.dml.insert_min = QuotaRate::from(2.0);
    quota.dml.delete.collection = QuotaRate::from(1.0);
    quota.dml.delete_min = QuotaRate::from(2.0);
    let least = [(RateType::DmlInsert, 1_048_576.0), (RateType::DmlDelete, f64::MAX)].into();
    let collections =
        [(1, CollectionLimits::default()), (2, CollectionLimits { min_rates: least, ..CollectionLimits::default() })]
            .into();
    let catalog = CatalogLimits::from([(1, DatabaseLimits { collections, ..DatabaseLimits::default() })]);
    let rates = |value: f64, id: i64| {
        let factors = limits(&[(id, RateFactor { value, code: ErrorCode::MemoryQuotaExhausted })].into());
        let root =
            tree::build(LimiterTreeInput { quota: &quota, disk_full: false, proxies: 2, factors: &factors }, &catalog);
        let limiter = root.children[&1].children[&id].limiter.clone().unwrap();
        let factors_of = |kind| limiter.rates.iter().find(|rate| rate.rt() == kind).unwrap().r / 1_048_576.0;
        (factors_of(RateType::DmlInsert), factors_of(RateType::DmlDelete))
    };
    assert_eq!(rates(0.5, 1), (2.0, 0.5), "a share of 4 and a whole of 0.5");
    assert_eq!(rates(0.1, 1), (1.0, 0.5));
    assert_eq!(rates(0.1, 2), (0.5, 0.5), "its own, if that is lower");
    assert_eq!(rates(0.0, 1), (0.0, 0.0), "a denial is one");
}

#[test]
fn reports_are_read_as_milvus_writes_them() {
    let report = r#"{"has_error":false,"error_reason":"","name":"querynode7","hardware_infos":{"ip":"10.0.0.7:21123",
        "cpu_core_count":4,"cpu_core_usage":12.5,"memory":1000,"memory_usage":900,"disk":100,"disk_usage":1},
        "system_info":{"build_version":"2.6.18"},"type":"querynode","id":7,
        "quota_metrics":{"Hms":{"ip":"","cpu_core_count":4,"cpu_core_usage":1,"memory":2000,"memory_usage":1800},
        "Rms":[{"Label":"InsertConsumeThroughput","Rate":0.5}],
        "Fgm":{"MinFlowGraphChannel":"by-dev-rootcoord-dml_0_100v0","MinFlowGraphTt":454102000000000000,
        "NumFlowGraph":2},
        "GrowingSegmentsSize":77,"LoadedBinlogSize":88,
        "Effect":{"NodeID":7,"CollectionIDs":[100,101]},"DeleteBufferInfo":{
        "CollectionDeleteBufferNum":{"100":40,"101":-1},"CollectionDeleteBufferSize":{"101":512}}}}"#;
    let metrics = milvus::parse(report).unwrap();
    let expected = NodeMetrics {
        cpu_cores: 4,
        cpu_percent: 1.0,
        memory_used: 1800,
        memory_total: 2000,
        time_tick: 454_102_000_000_000_000,
        growing_bytes: 77,
        loaded_bytes: 88,
        collections: vec![100, 101],
        buffered_deletes: BTreeMap::from([
            (100, BufferedDeletes { rows: 40, bytes: 0 }),
            (101, BufferedDeletes { rows: 0, bytes: 512 }),
        ]),
    };
    assert_eq!(metrics, expected);
    // Without channels, the time tick is Go's largest number. An empty list is null.
    let idle = r#"{"hardware_infos":{"memory":10,"memory_usage":5},"quota_metrics":{"Hms":{"memory":0},
        "Fgm":{"MinFlowGraphTt":18446744073709551615,"NumFlowGraph":0},"Effect":{"CollectionIDs":null},
        "DeleteBufferInfo":{"CollectionDeleteBufferNum":null,"CollectionDeleteBufferSize":null}}}"#;
    let expected = NodeMetrics { memory_used: 5, memory_total: 10, ..NodeMetrics::default() };
    assert_eq!(milvus::parse(idle).unwrap(), expected);
    assert_eq!(milvus::parse("{}").unwrap(), NodeMetrics::default());
    let failed = milvus::parse(r#"{"has_error":true,"error_reason":"out of order"}"#).unwrap_err();
    assert!(failed.contains("out of order"), "{failed}");
    let many = (0..=NODE_COLLECTIONS_MAX).map(|id| id.to_string()).collect::<Vec<_>>().join(",");
    let many = milvus::parse(&format!("{{\"quota_metrics\":{{\"Effect\":{{\"CollectionIDs\":[{many}]}}}}}}"));
    assert!(many.unwrap_err().contains("131073 collections"));
    for garbage in ["", "7", "{\"hardware_infos\":7}", "{\"hardware_infos\":{\"memory\":-1}}"] {
        assert!(milvus::parse(garbage).is_err(), "{garbage}");
    }
}

#[test]
fn proxies_receive_lower_rates_and_denials() {
    let mut quota = QuotaConfig::default();
    quota.flush.enabled = false;
    quota.dml.enabled = true;
    quota.dml.insert.collection = QuotaRate::from(2.0);
    let collections = [1, 2, 3].map(|id| (id, CollectionLimits::default())).into();
    let catalog = CatalogLimits::from([(1, DatabaseLimits { collections, ..DatabaseLimits::default() })]);
    let half = RateFactor { value: 0.5, code: ErrorCode::MemoryQuotaExhausted };
    let nothing = RateFactor { value: 0.0, code: ErrorCode::TimeTickLongDelay };
    let sent = |factors: &RateFactors| {
        let factors = &limits(factors);
        tree::build(LimiterTreeInput { quota: &quota, disk_full: false, proxies: 1, factors }, &catalog)
    };
    let rate = |root: &LimiterNode, id: i64, kind: RateType| {
        let limiter = root.children[&1].children[&id].limiter.clone().unwrap();
        (limiter.rates.iter().find(|rate| rate.rt() == kind).unwrap().r, limiter.codes)
    };
    let root = sent(&RateFactors::from([(1, half), (2, nothing)]));
    let mib = 1_048_576.0;
    assert_eq!(rate(&root, 1, RateType::DmlInsert), (mib, vec![]));
    assert_eq!(rate(&root, 1, RateType::DmlDelete).0, f64::MAX, "what has no limit has no part");
    assert_eq!(rate(&root, 2, RateType::DmlInsert), (0.0, vec![ErrorCode::TimeTickLongDelay.into()]));
    assert_eq!(rate(&root, 2, RateType::DmlDelete).0, 0.0);
    assert_eq!(rate(&root, 2, RateType::DqlSearch).0, f64::MAX, "reading goes on");
    assert_eq!(rate(&root, 3, RateType::DmlInsert), (2.0 * mib, vec![]));
    // Denials are sent to proxies even without configured limits.
    quota.dml.enabled = false;
    let root = tree::build(
        LimiterTreeInput { quota: &quota, disk_full: false, proxies: 1, factors: &limits(&[(2, nothing)].into()) },
        &catalog,
    );
    assert_eq!(root.children[&1].children.keys().collect::<Vec<_>>(), [&2]);
}

#[test]
fn small_changes_are_not_sent() {
    let one = |value| RateFactors::from([(1, RateFactor { value, code: ErrorCode::MemoryQuotaExhausted })]);
    assert_eq!(stabilize(&one(0.5), one(0.51), 0.05), one(0.5));
    assert_eq!(stabilize(&one(0.5), one(0.53), 0.05), one(0.53));
    assert_eq!(stabilize(&one(0.01), one(0.0), 0.05), one(0.0), "a denial is");
    assert_eq!(stabilize(&one(0.0), one(0.01), 0.05), one(0.01), "and its end");
    assert_eq!(stabilize(&one(0.5), RateFactors::new(), 0.05), RateFactors::new());
    assert_eq!(stabilize(&RateFactors::new(), one(0.99), 0.05), one(0.99));
    let late = RateFactors::from([(1, RateFactor { value: 0.51, code: ErrorCode::TimeTickLongDelay })]);
    let sent = stabilize(&one(0.5), late, 0.05)[&1];
    assert_eq!((sent.value, sent.code), (0.5, ErrorCode::TimeTickLongDelay), "as it was, for another reason");
}

fn node() -> impl Strategy<Value = (WorkerRole, NodeMetrics)> {
    let role = proptest::sample::select(vec![
        WorkerRole::DataNode,
        WorkerRole::QueryNode,
        WorkerRole::StreamingNode,
        WorkerRole::Proxy,
    ]);
    let collections = proptest::collection::vec(1..5_i64, 0..4);
    let deleted = (any::<u64>(), any::<u64>()).prop_map(|(rows, bytes)| BufferedDeletes { rows, bytes });
    let deleted = proptest::collection::btree_map(1..5_i64, deleted, 0..3);
    (role, any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>(), collections, deleted).prop_map(
        |(role, memory_used, memory_total, time_tick, growing_bytes, collections, deleted)| {
            let metrics = NodeMetrics {
                memory_used,
                memory_total,
                time_tick,
                growing_bytes,
                collections,
                buffered_deletes: deleted,
                ..NodeMetrics::default()
            };
            (role, metrics)
        },
    )
}

/// JSON of the expected and of other types.
fn json() -> impl Strategy<Value = serde_json::Value> {
    use serde_json::json;
    prop_oneof![
        6 => (0..9_u64).prop_map(|number| json!(number)),
        1 => any::<i64>().prop_map(|number| json!(number)),
        1 => any::<u64>().prop_map(|number| json!(number)),
        1 => Just(json!(null)),
        1 => Just(json!([1, 2])),
        1 => Just(json!({"7": 9})),
        1 => Just(json!({"x": 9})),
        1 => ".*".prop_map(|text| json!(text)),
    ]
}

proptest! {
    /// Factors are always below 1, exist only for reported collections, and never increase with another node.
    #[test]
    fn factors_are_below_one_and_monotonic(nodes in proptest::collection::vec(node(), 0..8), more in node()) {
        let before = factors_of(&nodes, &all_protections());
        for (id, factor) in &before {
            prop_assert!((0.0..1.0).contains(&factor.value), "{factor:?}");
            let names = |node: &NodeMetrics| node.collections.contains(id) || node.buffered_deletes.contains_key(id);
            prop_assert!(nodes.iter().any(|(_, node)| names(node)));
        }
        let mut all = nodes.clone();
        all.push(more);
        let after = factors_of(&all, &all_protections());
        for (id, factor) in &before {
            prop_assert!(after[id].value <= factor.value);
        }
        all.reverse();
        let values = |all: &RateFactors| all.iter().map(|(id, factor)| (*id, factor.value)).collect::<Vec<_>>();
        prop_assert_eq!(values(&factors_of(&all, &all_protections())), values(&after), "in any order");
    }

    /// Higher memory usage never gives a higher factor, whatever the levels.
    #[test]
    fn memory_is_monotonic(low in 0.0..0.9_f64, span in 0.01..0.1_f64, a in 0.0..1.0_f64, b in 0.0..1.0_f64) {
        let mut settings = WriteProtections::default();
        (settings.memory.query_node_low, settings.memory.query_node_high) = (low, low + span);
        let value = |ratio| {
            let found = factors_of(&[(WorkerRole::StreamingNode, node_with_memory(ratio, &[1]))], &settings);
            found.get(&1).map_or(1.0, |factor| factor.value)
        };
        let less = a.min(b);
        let more = a.max(b);
        prop_assert!(value(more) <= value(less));
    }

    /// Arbitrary JSON is parsed or rejected, and parsed values are within bounds.
    #[test]
    fn any_report_is_read_or_refused(parts in proptest::collection::vec(json(), 8)) {
        let mut parts = parts.into_iter();
        let mut next = || parts.next().unwrap_or_default();
        let report = serde_json::json!({
            "hardware_infos": {"memory": next(), "memory_usage": 5},
            "quota_metrics": {
                "Hms": {"memory": next()},
                "Fgm": {"MinFlowGraphTt": next(), "NumFlowGraph": next()},
                "GrowingSegmentsSize": next(),
                "Effect": {"CollectionIDs": next()},
                "DeleteBufferInfo": {"CollectionDeleteBufferNum": next(), "CollectionDeleteBufferSize": next()},
            },
        });
        match milvus::parse(&report.to_string()) {
            Ok(metrics) => {
                let flow = &report["quota_metrics"]["Fgm"];
                let has_graphs = flow["NumFlowGraph"].as_i64().is_some_and(|graphs| graphs > 0);
                let tick = flow["MinFlowGraphTt"].as_u64().filter(|_| has_graphs);
                prop_assert_eq!(metrics.time_tick, tick.unwrap_or(0));
                prop_assert!(metrics.collections.len() <= NODE_COLLECTIONS_MAX);
            }
            Err(reason) => prop_assert!(reason.starts_with("cannot decode the metrics"), "{}", reason),
        }
    }
}
