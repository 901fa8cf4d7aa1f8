//! Maps Milvus' QueryCoord keys to Roost settings: replicas, loading and query node balancing.

use super::{Format, Key, KeyLookup};

const OBSOLETE: &str = "Milvus 2.6 does not read it either";
const EVENT_DRIVEN: &str = "a collection is checked when it or a report about it changes";
const SESSION_EVENTS: &str = "every change of a session is handled at once";
const COST_BASED: &str = "a segment moves only if that gains more than its new load costs";
const FIXED_SCORE: &str = "Roost's MultipleTargetBalancer counts each segment as 100,000 rows";
const GREEDY_BALANCE: &str = "Roost takes the best moves, up to query.balance_max_moves, and tries no others";
const FOLLOWS_WAL: &str = "a delegator runs on the streaming node that writes its WAL";
const ALL_COLLECTIONS: &str = "every check of a collection also balances it";
const FIXED_CONCURRENCY: &str = "Roost sends a query node up to 32 loads at once, the most urgent first";
const FIXED_TIMEOUT: &str =
    "Roost waits up to 30 minutes for a node that still answers, so large data needs no setting";
const SHARED_LISTENER: &str = "all coordinators are at listen.internal";
const FIXED_GRPC_LIMITS: &str = "Roost has its own limits of messages";

pub(super) const KEYS: &[Key] = &[
    // Replicas and loads.
    Key::as_is("queryCoord.clusterLevelLoadReplicaNumber", "0", "query.replicas"),
    Key::as_is("queryCoord.clusterLevelLoadResourceGroups", "", "query.resource_groups"),
    Key::as_is("queryCoord.clusterLevelLoadForceOverrideUserReplicaMode", "false", "query.force_replicas"),
    Key::unused(
        "queryCoord.clusterLevelLoadWaitRGReadyTimeout",
        "3m",
        "a new replica begins with the nodes that its group has, and balance fills later ones",
    ),
    Key::mapped("queryCoord.loadTimeoutSeconds", "600", "query.load_timeout_ms", Format::SECONDS),
    Key::as_is("queryCoord.forceLoadPriority", "", "query.load_priority"),
    Key::mapped("queryCoord.resourceExhaustionPenaltyDuration", "30", "query.exhausted_pause_ms", Format::SECONDS),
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
    Key::as_is("queryCoord.balancer", "ChannelLevelScoreBalancer", "query.balancer"),
    Key::as_is("queryCoord.autoBalance", "true", "query.auto_balance"),
    Key::as_is("queryCoord.autoBalanceChannel", "true", "query.auto_balance_channels"),
    Key::mapped(
        "queryCoord.autoBalanceInterval",
        "3000",
        "query.balance_interval_ms",
        Format::Custom(balance_interval),
    ),
    Key::as_is("queryCoord.balanceSegmentBatchSize", "5", "query.balance_max_moves")
        .or(&["queryCoord.collectionBalanceSegmentBatchSize"]),
    Key::as_is("queryCoord.scoreUnbalanceTolerationFactor", "0.05", "query.balance_tolerance"),
    Key::as_is("queryCoord.globalRowCountFactor", "0.1", "query.global_row_factor"),
    Key::as_is("queryCoord.channelExclusiveNodeFactor", "3", "query.nodes_per_channel"),
    Key::unused("queryCoord.reverseUnBalanceTolerationFactor", "1.3", COST_BASED),
    Key::unused("queryCoord.balanceCostThreshold", "0.001", COST_BASED),
    Key::unused("queryCoord.rowCountFactor", "0.4", FIXED_SCORE),
    Key::unused("queryCoord.segmentCountFactor", "0.4", FIXED_SCORE),
    Key::unused(
        "queryCoord.globalSegmentCountFactor",
        "0.1",
        "query.global_row_factor weighs the segments of other collections too",
    ),
    Key::unused("queryCoord.segmentCountMaxSteps", "50", GREEDY_BALANCE),
    Key::unused("queryCoord.rowCountMaxSteps", "50", GREEDY_BALANCE),
    Key::unused("queryCoord.randomMaxSteps", "10", GREEDY_BALANCE),
    Key::unused("queryCoord.collectionChannelCountFactor", "10", FOLLOWS_WAL),
    Key::unused("queryCoord.balanceChannelBatchSize", "1", FOLLOWS_WAL)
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
    // Distribution reports and task scheduling.
    Key::mapped("queryCoord.distPullInterval", "500", "query.report_interval_ms", Format::Time(1)),
    Key::unused(
        "queryCoord.distRequestTimeout",
        "5000",
        "a node that has not reported for 5 s is replaced until it answers again",
    ),
    Key::unused("queryCoord.heatbeatWarningLag", "5000", "Roost warns of the first report that a node misses"),
    Key::unused("queryCoord.taskExecutionCap", "360", FIXED_CONCURRENCY),
    Key::unused("queryCoord.queryNodeTaskParallelismFactor", "20", FIXED_CONCURRENCY),
    Key::unused("queryCoord.channelTaskCapFraction", "0.3", FIXED_CONCURRENCY),
    Key::unused("queryCoord.channelTaskTimeout", "60000", FIXED_TIMEOUT),
    Key::unused("queryCoord.segmentTaskTimeout", "120000", FIXED_TIMEOUT),
    Key::unused("queryCoord.brokerTimeout", "5000", "all coordinators read the same state, without calls"),
    Key::unused("queryCoord.observerTaskParallel", "16", "one loop checks all collections"),
    Key::unused("queryCoord.dispatchInterval", "500", "tasks are dispatched as soon as a node has capacity"),
    Key::unused("queryCoord.NextTargetSurviveTime", "300", EVENT_DRIVEN),
    Key::unused("queryCoord.UpdateNextTargetInterval", "10", EVENT_DRIVEN),
    Key::unused("queryCoord.checkInterval", "1000", EVENT_DRIVEN),
    Key::unused("queryCoord.checkSegmentInterval", "1000", EVENT_DRIVEN),
    Key::unused("queryCoord.checkChannelInterval", "1000", EVENT_DRIVEN),
    Key::unused("queryCoord.checkBalanceInterval", "300", EVENT_DRIVEN),
    Key::unused("queryCoord.checkIndexInterval", "10000", EVENT_DRIVEN),
    Key::unused("queryCoord.checkNodeInReplicaInterval", "60", EVENT_DRIVEN),
    Key::unused("queryCoord.collectionObserverInterval", "200", EVENT_DRIVEN),
    Key::unused("queryCoord.leaderViewUpdateInterval", "1", EVENT_DRIVEN),
    Key::unused("queryCoord.updateCollectionLoadStatusInterval", "5", EVENT_DRIVEN),
    Key::unused("queryCoord.checkResourceGroupInterval", "10", SESSION_EVENTS),
    Key::unused("queryCoord.checkNodeSessionInterval", "60", SESSION_EVENTS),
    // The QueryCoord process.
    Key::unused("queryCoord.enableActiveStandby", "false", "Raft elects the leader, and all other nodes stand by"),
    Key::unused("queryCoord.gracefulStopTimeout", "5", "Roost's coordinators stop together with their node"),
    Key::unused("queryCoord.ip", "", SHARED_LISTENER),
    Key::unused("queryCoord.port", "19531", SHARED_LISTENER),
    Key::unused("queryCoord.grpc.serverMaxSendSize", "536870912", FIXED_GRPC_LIMITS),
    Key::unused("queryCoord.grpc.serverMaxRecvSize", "268435456", FIXED_GRPC_LIMITS),
    Key::for_nodes("queryCoord.grpc.clientMaxSendSize", "268435456"),
    Key::for_nodes("queryCoord.grpc.clientMaxRecvSize", "536870912"),
    // Query nodes read these, despite their names.
    Key::for_nodes("queryCoord.overloadedMemoryThresholdPercentage", "90"),
    Key::for_nodes("queryCoord.cleanExcludeSegmentInterval", "60"),
    Key::unused("queryCoord.autoHandoff", "true", OBSOLETE),
    Key::unused("queryCoord.balanceIntervalSeconds", "60", OBSOLETE),
    Key::unused("queryCoord.checkHandoffInterval", "5000", OBSOLETE),
    Key::unused("queryCoord.checkHealthInterval", "3000", OBSOLETE),
    Key::unused("queryCoord.checkHealthRPCTimeout", "2000", OBSOLETE),
    Key::unused("queryCoord.growingRowCountWeight", "4", OBSOLETE),
    Key::unused("queryCoord.heartbeatAvailableInterval", "10000", OBSOLETE),
    Key::unused("queryCoord.memoryUsageMaxDifferencePercentage", "30", OBSOLETE),
    Key::unused("queryCoord.task.retryinterval", "", OBSOLETE),
    Key::unused("queryCoord.task.retrynum", "5", OBSOLETE),
    Key::unused("queryCoord.taskMergeCap", "1", OBSOLETE),
];

/// Milvus balances on a timer, whereas Roost reacts to events, so Milvus' default interval maps to no cooldown.
fn balance_interval(value: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let interval_ms: u64 = value.parse().map_err(|_| "not a whole number of milliseconds".to_owned())?;
    Ok(Some(if interval_ms == 3000 { 0 } else { interval_ms }.to_string()))
}
