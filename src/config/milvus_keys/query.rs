//! Maps Milvus' QueryCoord keys to Roost settings: replicas, loading and query node balancing.

use super::{Format, KeyLookup, KeySpec};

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

pub(super) const KEYS: &[KeySpec] = &[
    // Replicas and loads.
    KeySpec::as_is("queryCoord.clusterLevelLoadReplicaNumber", "0", "query.replicas"),
    KeySpec::as_is("queryCoord.clusterLevelLoadResourceGroups", "", "query.resource_groups"),
    KeySpec::as_is("queryCoord.clusterLevelLoadForceOverrideUserReplicaMode", "false", "query.force_replicas"),
    KeySpec::unused(
        "queryCoord.clusterLevelLoadWaitRGReadyTimeout",
        "3m",
        "a new replica begins with the nodes that its group has, and balance fills later ones",
    ),
    KeySpec::mapped("queryCoord.loadTimeoutSeconds", "600", "query.load_timeout_ms", Format::SECONDS),
    KeySpec::as_is("queryCoord.forceLoadPriority", "", "query.load_priority"),
    KeySpec::mapped("queryCoord.resourceExhaustionPenaltyDuration", "30", "query.exhausted_pause_ms", Format::SECONDS),
    KeySpec::unused(
        "queryCoord.resourceExhaustionCleanupInterval",
        "10",
        "the pause of an exhausted node ends by itself",
    ),
    KeySpec::unused(
        "queryCoord.autoWarmupForNonPKIsolationCollection",
        "false",
        "Roost forces no warmup: set the properties warmup.* of the collection",
    ),
    KeySpec::unused(
        "queryCoord.collectionRecoverTimes",
        "3",
        "a new leader continues every load, until query.load_timeout_ms ends it",
    ),
    KeySpec::unused(
        "queryCoord.updateTargetNeedSegmentDataReady",
        "true",
        "a delegator gets a target only when all its segments are loaded",
    ),
    KeySpec::unused("queryCoord.enableRGAutoRecover", "true", "resource groups always get the nodes that they request"),
    // Balance.
    KeySpec::as_is("queryCoord.balancer", "ChannelLevelScoreBalancer", "query.balancer"),
    KeySpec::as_is("queryCoord.autoBalance", "true", "query.auto_balance"),
    KeySpec::as_is("queryCoord.autoBalanceChannel", "true", "query.auto_balance_channels"),
    KeySpec::mapped(
        "queryCoord.autoBalanceInterval",
        "3000",
        "query.balance_interval_ms",
        Format::Custom(balance_interval),
    ),
    KeySpec::as_is("queryCoord.balanceSegmentBatchSize", "5", "query.balance_max_moves")
        .or(&["queryCoord.collectionBalanceSegmentBatchSize"]),
    KeySpec::as_is("queryCoord.scoreUnbalanceTolerationFactor", "0.05", "query.balance_tolerance"),
    KeySpec::as_is("queryCoord.globalRowCountFactor", "0.1", "query.global_row_factor"),
    KeySpec::as_is("queryCoord.channelExclusiveNodeFactor", "3", "query.nodes_per_channel"),
    KeySpec::unused("queryCoord.reverseUnBalanceTolerationFactor", "1.3", COST_BASED),
    KeySpec::unused("queryCoord.balanceCostThreshold", "0.001", COST_BASED),
    KeySpec::unused("queryCoord.rowCountFactor", "0.4", FIXED_SCORE),
    KeySpec::unused("queryCoord.segmentCountFactor", "0.4", FIXED_SCORE),
    KeySpec::unused(
        "queryCoord.globalSegmentCountFactor",
        "0.1",
        "query.global_row_factor weighs the segments of other collections too",
    ),
    KeySpec::unused("queryCoord.segmentCountMaxSteps", "50", GREEDY_BALANCE),
    KeySpec::unused("queryCoord.rowCountMaxSteps", "50", GREEDY_BALANCE),
    KeySpec::unused("queryCoord.randomMaxSteps", "10", GREEDY_BALANCE),
    KeySpec::unused("queryCoord.collectionChannelCountFactor", "10", FOLLOWS_WAL),
    KeySpec::unused("queryCoord.balanceChannelBatchSize", "1", FOLLOWS_WAL)
        .or(&["queryCoord.collectionBalanceChannelBatchSize"]),
    KeySpec::unused(
        "queryCoord.delegatorMemoryOverloadFactor",
        "0.1",
        "delegators run in streaming nodes, which hold no sealed segments",
    ),
    KeySpec::unused("queryCoord.balanceTriggerOrder", "ByRowCount", ALL_COLLECTIONS),
    KeySpec::unused("queryCoord.enableBalanceOnMultipleCollections", "true", ALL_COLLECTIONS),
    KeySpec::unused("queryCoord.balanceCheckCollectionMaxCount", "100", ALL_COLLECTIONS),
    KeySpec::unused("queryCoord.enableStoppingBalance", "true", "the data of a stopping node always moves to others"),
    KeySpec::unused(
        "queryCoord.stoppingBalanceAssignPolicy",
        "ScoreBased",
        "query.balancer also places the segments of a stopping node",
    ),
    KeySpec::unused(
        "queryCoord.checkAutoBalanceConfigInterval",
        "10",
        "it looks for nodes older than Milvus 2.3, which Roost does not serve",
    ),
    // Distribution reports and task scheduling.
    KeySpec::mapped("queryCoord.distPullInterval", "500", "query.report_interval_ms", Format::Time(1)),
    KeySpec::unused(
        "queryCoord.distRequestTimeout",
        "5000",
        "a node that has not reported for 5 s is replaced until it answers again",
    ),
    KeySpec::unused("queryCoord.heatbeatWarningLag", "5000", "Roost warns of the first report that a node misses"),
    KeySpec::unused("queryCoord.taskExecutionCap", "360", FIXED_CONCURRENCY),
    KeySpec::unused("queryCoord.queryNodeTaskParallelismFactor", "20", FIXED_CONCURRENCY),
    KeySpec::unused("queryCoord.channelTaskCapFraction", "0.3", FIXED_CONCURRENCY),
    KeySpec::unused("queryCoord.channelTaskTimeout", "60000", FIXED_TIMEOUT),
    KeySpec::unused("queryCoord.segmentTaskTimeout", "120000", FIXED_TIMEOUT),
    KeySpec::unused("queryCoord.brokerTimeout", "5000", "all coordinators read the same state, without calls"),
    KeySpec::unused("queryCoord.observerTaskParallel", "16", "one loop checks all collections"),
    KeySpec::unused("queryCoord.dispatchInterval", "500", "tasks are dispatched as soon as a node has capacity"),
    KeySpec::unused("queryCoord.NextTargetSurviveTime", "300", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.UpdateNextTargetInterval", "10", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.checkInterval", "1000", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.checkSegmentInterval", "1000", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.checkChannelInterval", "1000", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.checkBalanceInterval", "300", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.checkIndexInterval", "10000", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.checkNodeInReplicaInterval", "60", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.collectionObserverInterval", "200", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.leaderViewUpdateInterval", "1", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.updateCollectionLoadStatusInterval", "5", EVENT_DRIVEN),
    KeySpec::unused("queryCoord.checkResourceGroupInterval", "10", SESSION_EVENTS),
    KeySpec::unused("queryCoord.checkNodeSessionInterval", "60", SESSION_EVENTS),
    // The QueryCoord process.
    KeySpec::unused("queryCoord.enableActiveStandby", "false", "Raft elects the leader, and all other nodes stand by"),
    KeySpec::unused("queryCoord.gracefulStopTimeout", "5", "Roost's coordinators stop together with their node"),
    KeySpec::unused("queryCoord.ip", "", SHARED_LISTENER),
    KeySpec::unused("queryCoord.port", "19531", SHARED_LISTENER),
    KeySpec::unused("queryCoord.grpc.serverMaxSendSize", "536870912", FIXED_GRPC_LIMITS),
    KeySpec::unused("queryCoord.grpc.serverMaxRecvSize", "268435456", FIXED_GRPC_LIMITS),
    KeySpec::unused("queryCoord.autoHandoff", "true", OBSOLETE),
    KeySpec::unused("queryCoord.balanceIntervalSeconds", "60", OBSOLETE),
    KeySpec::unused("queryCoord.checkHandoffInterval", "5000", OBSOLETE),
    KeySpec::unused("queryCoord.checkHealthInterval", "3000", OBSOLETE),
    KeySpec::unused("queryCoord.checkHealthRPCTimeout", "2000", OBSOLETE),
    KeySpec::unused("queryCoord.growingRowCountWeight", "4", OBSOLETE),
    KeySpec::unused("queryCoord.heartbeatAvailableInterval", "10000", OBSOLETE),
    KeySpec::unused("queryCoord.memoryUsageMaxDifferencePercentage", "30", OBSOLETE),
    KeySpec::unused("queryCoord.task.retryinterval", "", OBSOLETE),
    KeySpec::unused("queryCoord.task.retrynum", "5", OBSOLETE),
    KeySpec::unused("queryCoord.taskMergeCap", "1", OBSOLETE),
];

/// Milvus balances on a timer, whereas Roost reacts to events, so Milvus' default interval maps to no cooldown.
fn balance_interval(value: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let interval_ms: u64 = value.parse().map_err(|_| "not a whole number of milliseconds".to_owned())?;
    Ok(Some(if interval_ms == 3000 { 0 } else { interval_ms }.to_string()))
}
