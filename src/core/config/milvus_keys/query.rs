//! The keys of Milvus' QueryCoord: replicas, loads and the balance of query nodes.

use super::{Form, Key, Lookup};

const NOT_READ: &str = "Milvus 2.6 does not read it either";
const ON_CHANGE: &str = "a collection is checked when it or a report about it changes";
const SESSIONS: &str = "every change of a session is handled at once";
const BY_GAIN: &str = "a segment moves only if that gains more than its new load costs";
const ONE_SCORE: &str = "Roost's MultipleTargetBalancer counts each segment as 100,000 rows";
const NO_SEARCH: &str = "Roost takes the best moves, up to query.balance_max_moves, and tries no others";
const WITH_LOGS: &str = "a delegator runs on the streaming node that writes its log";
const ALL_COLLECTIONS: &str = "every check of a collection also balances it";
const AT_ONCE: &str = "Roost sends a query node up to 32 loads at once, the most urgent first";
const LONG_WAIT: &str = "Roost waits up to 30 minutes for a node that still answers, so large data needs no setting";
const LISTENER: &str = "all coordinators are at listen.internal";
const MESSAGES: &str = "Roost has its own limits of messages";

pub(super) const KEYS: &[Key] = &[
    // Replicas and loads.
    Key::same("queryCoord.clusterLevelLoadReplicaNumber", "0", "query.replicas"),
    Key::same("queryCoord.clusterLevelLoadResourceGroups", "", "query.resource_groups"),
    Key::same("queryCoord.clusterLevelLoadForceOverrideUserReplicaMode", "false", "query.force_replicas"),
    Key::unused(
        "queryCoord.clusterLevelLoadWaitRGReadyTimeout",
        "3m",
        "a new replica begins with the nodes that its group has, and balance fills later ones",
    ),
    Key::taken("queryCoord.loadTimeoutSeconds", "600", "query.load_timeout_ms", Form::SECONDS),
    Key::same("queryCoord.forceLoadPriority", "", "query.load_priority"),
    Key::taken("queryCoord.resourceExhaustionPenaltyDuration", "30", "query.exhausted_pause_ms", Form::SECONDS),
    Key::unused("queryCoord.resourceExhaustionCleanupInterval", "10", "the pause of an exhausted node ends by itself"),
    Key::unused(
        "queryCoord.autoWarmupForNonPKIsolationCollection",
        "false",
        "Roost forces no warmup: set the properties warmup.* of the collection",
    ),
    Key::unused(
        "queryCoord.collectionRecoverTimes",
        "3",
        "a new leader continues every load, until query.load_timeout_ms ends it",
    ),
    Key::unused(
        "queryCoord.updateTargetNeedSegmentDataReady",
        "true",
        "a delegator gets a target only when all its segments are loaded",
    ),
    Key::unused("queryCoord.enableRGAutoRecover", "true", "resource groups always get the nodes that they request"),
    // Balance.
    Key::same("queryCoord.balancer", "ChannelLevelScoreBalancer", "query.balancer"),
    Key::same("queryCoord.autoBalance", "true", "query.auto_balance"),
    Key::same("queryCoord.autoBalanceChannel", "true", "query.auto_balance_channels"),
    Key::taken("queryCoord.autoBalanceInterval", "3000", "query.balance_interval_ms", Form::Computed(balance_interval)),
    Key::same("queryCoord.balanceSegmentBatchSize", "5", "query.balance_max_moves")
        .or(&["queryCoord.collectionBalanceSegmentBatchSize"]),
    Key::same("queryCoord.scoreUnbalanceTolerationFactor", "0.05", "query.balance_tolerance"),
    Key::same("queryCoord.globalRowCountFactor", "0.1", "query.global_row_factor"),
    Key::same("queryCoord.channelExclusiveNodeFactor", "3", "query.nodes_per_channel"),
    Key::unused("queryCoord.reverseUnBalanceTolerationFactor", "1.3", BY_GAIN),
    Key::unused("queryCoord.balanceCostThreshold", "0.001", BY_GAIN),
    Key::unused("queryCoord.rowCountFactor", "0.4", ONE_SCORE),
    Key::unused("queryCoord.segmentCountFactor", "0.4", ONE_SCORE),
    Key::unused(
        "queryCoord.globalSegmentCountFactor",
        "0.1",
        "query.global_row_factor weighs the segments of other collections too",
    ),
    Key::unused("queryCoord.segmentCountMaxSteps", "50", NO_SEARCH),
    Key::unused("queryCoord.rowCountMaxSteps", "50", NO_SEARCH),
    Key::unused("queryCoord.randomMaxSteps", "10", NO_SEARCH),
    Key::unused("queryCoord.collectionChannelCountFactor", "10", WITH_LOGS),
    Key::unused("queryCoord.balanceChannelBatchSize", "1", WITH_LOGS)
        .or(&["queryCoord.collectionBalanceChannelBatchSize"]),
    Key::unused(
        "queryCoord.delegatorMemoryOverloadFactor",
        "0.1",
        "delegators run in streaming nodes, which hold no sealed segments",
    ),
    Key::unused("queryCoord.balanceTriggerOrder", "ByRowCount", ALL_COLLECTIONS),
    Key::unused("queryCoord.enableBalanceOnMultipleCollections", "true", ALL_COLLECTIONS),
    Key::unused("queryCoord.balanceCheckCollectionMaxCount", "100", ALL_COLLECTIONS),
    Key::unused("queryCoord.enableStoppingBalance", "true", "the data of a stopping node always moves to others"),
    Key::unused(
        "queryCoord.stoppingBalanceAssignPolicy",
        "ScoreBased",
        "query.balancer also places the segments of a stopping node",
    ),
    Key::unused(
        "queryCoord.checkAutoBalanceConfigInterval",
        "10",
        "it looks for nodes older than Milvus 2.3, which Roost does not serve",
    ),
    // Reports and orders.
    Key::taken("queryCoord.distPullInterval", "500", "query.report_interval_ms", Form::Time(1)),
    Key::unused(
        "queryCoord.distRequestTimeout",
        "5000",
        "a node that has not reported for 5 s is replaced until it answers again",
    ),
    Key::unused("queryCoord.heatbeatWarningLag", "5000", "Roost warns of the first report that a node misses"),
    Key::unused("queryCoord.taskExecutionCap", "360", AT_ONCE),
    Key::unused("queryCoord.queryNodeTaskParallelismFactor", "20", AT_ONCE),
    Key::unused("queryCoord.channelTaskCapFraction", "0.3", AT_ONCE),
    Key::unused("queryCoord.channelTaskTimeout", "60000", LONG_WAIT),
    Key::unused("queryCoord.segmentTaskTimeout", "120000", LONG_WAIT),
    Key::unused("queryCoord.brokerTimeout", "5000", "all coordinators read the same state, without calls"),
    Key::unused("queryCoord.observerTaskParallel", "16", "one loop checks all collections"),
    Key::unused("queryCoord.dispatchInterval", "500", "orders are sent as soon as a node has room"),
    Key::unused("queryCoord.NextTargetSurviveTime", "300", ON_CHANGE),
    Key::unused("queryCoord.UpdateNextTargetInterval", "10", ON_CHANGE),
    Key::unused("queryCoord.checkInterval", "1000", ON_CHANGE),
    Key::unused("queryCoord.checkSegmentInterval", "1000", ON_CHANGE),
    Key::unused("queryCoord.checkChannelInterval", "1000", ON_CHANGE),
    Key::unused("queryCoord.checkBalanceInterval", "300", ON_CHANGE),
    Key::unused("queryCoord.checkIndexInterval", "10000", ON_CHANGE),
    Key::unused("queryCoord.checkNodeInReplicaInterval", "60", ON_CHANGE),
    Key::unused("queryCoord.collectionObserverInterval", "200", ON_CHANGE),
    Key::unused("queryCoord.leaderViewUpdateInterval", "1", ON_CHANGE),
    Key::unused("queryCoord.updateCollectionLoadStatusInterval", "5", ON_CHANGE),
    Key::unused("queryCoord.checkResourceGroupInterval", "10", SESSIONS),
    Key::unused("queryCoord.checkNodeSessionInterval", "60", SESSIONS),
    // The process.
    Key::unused("queryCoord.enableActiveStandby", "false", "Raft elects the leader, and all other nodes stand by"),
    Key::unused("queryCoord.gracefulStopTimeout", "5", "Roost's coordinators stop together with their node"),
    Key::unused("queryCoord.ip", "", LISTENER),
    Key::unused("queryCoord.port", "19531", LISTENER),
    Key::unused("queryCoord.grpc.serverMaxSendSize", "536870912", MESSAGES),
    Key::unused("queryCoord.grpc.serverMaxRecvSize", "268435456", MESSAGES),
    Key::for_nodes("queryCoord.grpc.clientMaxSendSize", "268435456"),
    Key::for_nodes("queryCoord.grpc.clientMaxRecvSize", "536870912"),
    // Query nodes read these, despite their names.
    Key::for_nodes("queryCoord.overloadedMemoryThresholdPercentage", "90"),
    Key::for_nodes("queryCoord.cleanExcludeSegmentInterval", "60"),
    Key::unused("queryCoord.autoHandoff", "true", NOT_READ),
    Key::unused("queryCoord.balanceIntervalSeconds", "60", NOT_READ),
    Key::unused("queryCoord.checkHandoffInterval", "5000", NOT_READ),
    Key::unused("queryCoord.checkHealthInterval", "3000", NOT_READ),
    Key::unused("queryCoord.checkHealthRPCTimeout", "2000", NOT_READ),
    Key::unused("queryCoord.growingRowCountWeight", "4", NOT_READ),
    Key::unused("queryCoord.heartbeatAvailableInterval", "10000", NOT_READ),
    Key::unused("queryCoord.memoryUsageMaxDifferencePercentage", "30", NOT_READ),
    Key::unused("queryCoord.task.retryinterval", "", NOT_READ),
    Key::unused("queryCoord.task.retrynum", "5", NOT_READ),
    Key::unused("queryCoord.taskMergeCap", "1", NOT_READ),
];

/// Milvus finds work for the balance by a timer, and Roost by events. So the shipped interval means no pause.
fn balance_interval(value: &str, _: &Lookup<'_>) -> Result<Option<String>, String> {
    let interval_ms: u64 = value.parse().map_err(|_| "not a whole number of milliseconds".to_owned())?;
    Ok(Some(if interval_ms == 3000 { 0 } else { interval_ms }.to_string()))
}
