//! Maps each `Rejection` to its Milvus error.

use super::{ErrorParts, Rejection, kind};

impl Rejection {
    /// Returns the error kind, fields and detail of this rejection.
    #[allow(clippy::too_many_lines, reason = "a table, with one row for each rejection")]
    pub(super) fn parts(&self) -> ErrorParts<'_> {
        use Rejection::*;
        match self {
            NotReady { detail } => kind::NOT_READY.detail(detail),
            Unavailable { detail } => kind::UNAVAILABLE.detail(detail),
            TooManyRequests { detail } => kind::TOO_MANY_REQUESTS.detail(detail),
            Internal { detail } => kind::INTERNAL.detail(detail),
            DiskFull { detail } => kind::DISK_LIMIT.detail(detail),
            RateLimited { detail } => kind::RATE_LIMIT.detail(detail),
            QuotaExceeded { detail } => kind::QUOTA_EXCEEDED.detail(detail),
            Unimplemented { detail } => kind::UNIMPLEMENTED.detail(detail),
            TimestampRefused { detail } => kind::UNAVAILABLE.detail(format!("no timestamp: {detail}")),
            OutcomeUnknown { detail } => kind::OUTCOME_UNKNOWN.detail(detail),
            Unfinished { detail, .. } => kind::UNFINISHED.detail(detail),

            CollectionNotFound { database, collection } => {
                kind::COLLECTION_NOT_FOUND.field("database", database).field("collection", collection)
            }
            CollectionIdNotFound { id } => kind::COLLECTION_NOT_FOUND.field("collection", id),
            CollectionLimit { database, limit } => {
                // A database's own limit may be negative.
                kind::COLLECTION_LIMIT.field("dbName", database).field("limit", limit.cast_signed())
            }
            IllegalSchema { collection, detail } => {
                kind::ILLEGAL_SCHEMA.field("collection", collection).with_detail(detail)
            }
            VectorClusteringKey { collection, detail } => {
                kind::VECTOR_CLUSTERING_KEY.field("collection", collection).with_detail(detail)
            }
            CollectionNameIsAlias { collection } => kind::UNEXPECTED_INPUT.detail(format!(
                "collection name [{collection}] conflicts with an existing alias, please choose a unique name"
            )),
            CollectionDiffers { collection } => kind::PARAMETER_INVALID
                .detail(format!("create duplicate collection with different parameters, collection: {collection}")),
            DropViaAlias { alias } => {
                kind::PARAMETER_INVALID.detail(format!("cannot drop the collection via alias = {alias}"))
            }
            DropWithAliases { collection, aliases } => kind::PARAMETER_INVALID.detail(format!(
                "unable to drop the collection [{collection}] because it has associated aliases [{}], \
                 please remove all aliases before dropping the collection",
                aliases.join(" ")
            )),
            PartitionNotFound { partition } => kind::PARTITION_NOT_FOUND.field("partition", partition),
            CapacityExceeded { limit } => kind::CAPACITY_EXCEEDED.detail(format!(
                "failed checking constraint: sum_collections(parition*shard) exceeding the max general capacity:{limit}"
            )),

            DatabaseNotFound { database, detail } => {
                kind::DATABASE_NOT_FOUND.field("database", database).with_detail(detail)
            }
            DatabaseLimit { limit } => kind::DATABASE_LIMIT.field("limit", limit),
            DatabaseInvalidName { database, detail } => {
                kind::DATABASE_INVALID_NAME.field("database", database).with_detail(detail)
            }

            NodeNotMatch { expected, actual } => {
                kind::NODE_NOT_MATCH.field("expectedNodeID", expected).field("actualNodeID", actual)
            }

            ParameterInvalid { detail } => kind::PARAMETER_INVALID.detail(detail),
            ParameterUnexpected { expected, actual, detail } => {
                kind::PARAMETER_INVALID.field("expected", expected).field("actual", actual).with_detail(detail)
            }
            ParameterOutOfRange { value, lower, upper, detail } => {
                kind::PARAMETER_INVALID.out_of_range(value, lower, upper).with_detail(detail)
            }
            ParameterMissing { detail } => kind::PARAMETER_MISSING.detail(detail),
            ParameterTooLarge { detail } => kind::PARAMETER_TOO_LARGE.detail(detail),

            AliasNotFound { database, alias } => {
                kind::ALIAS_NOT_FOUND.field("database", database).field("alias", alias)
            }
            AliasIsCollection { database, alias } => {
                kind::ALIAS_IS_COLLECTION.field("database", database).field("alias", alias)
            }
            AliasExists { database, alias, collection } => kind::ALIAS_EXISTS
                .field("database", database)
                .field("alias", alias)
                .with_detail(format!("{alias} is alias to another collection: {collection}")),

            FieldInvalidName { field, detail } => kind::FIELD_INVALID_NAME.field("field", field).with_detail(detail),
            NotSupported { detail } => kind::NOT_SUPPORTED.detail(detail),

            IndexNotFound { index } => kind::INDEX_NOT_FOUND.field("indexName", index),
            CollectionWithoutIndex { collection } => kind::INDEX_NOT_FOUND.field("collection", collection),
            IndexAmbiguous { index } => kind::INDEX_DUPLICATE.field("indexName", index),
            IndexConflict { index, detail } => kind::INDEX_DUPLICATE.field("indexName", index).with_detail(detail),
            CollectionLoaded { collection, detail } => {
                kind::COLLECTION_LOADED.field("collection", collection).with_detail(detail)
            }
            CollectionNotLoaded { collection, detail } => {
                kind::COLLECTION_NOT_LOADED.field("collection", collection).with_detail(detail)
            }
            PartitionNotLoaded { partition, detail } => {
                kind::PARTITION_NOT_LOADED.field("partition", partition).with_detail(detail)
            }
            FieldNotFound { field } => kind::FIELD_NOT_FOUND.field("field", field),
            ResourceGroupNotFound { group } => kind::RESOURCE_GROUP_NOT_FOUND.field("rg", group),
            NodeNotFound { node } => kind::NODE_NOT_FOUND.field("node", node),
            NodeNotAvailable { node } => kind::NODE_NOT_AVAILABLE.field("node", node),
            RevisionDiffers { collection, expected, actual } => kind::PARAMETER_INVALID
                .detail(format!("collection {collection} is at revision {actual}, not {expected}")),
            MetricNotFound { metric } => kind::METRIC_NOT_FOUND.field("metric", metric),
            NotAuthenticated { detail } => kind::NOT_AUTHENTICATED.detail(detail),
            NotPermitted { detail } => kind::NOT_PERMITTED.detail(detail),
            PrivilegeGroupInvalidName { detail } => kind::PRIVILEGE_GROUP_INVALID_NAME.field("privilegeGroup", detail),
            RateExceeded { rate } => kind::RATE_LIMIT
                .field("rate", rate)
                .with_detail("request is rejected by grpc RateLimiter middleware, please retry later"),
            Denied { reason } => kind::QUOTA_EXCEEDED.field("reason", reason),
            NotPrimary => kind::NOT_PRIMARY.detail(""),
            NotSecondary => kind::NOT_SECONDARY.detail(""),
            ChannelNotFound { channel } => kind::CHANNEL_NOT_FOUND.field("channel", channel),
            ChannelNotAvailable { channel } => kind::CHANNEL_NOT_AVAILABLE.field("channel", channel),
            SegmentNotFound { segment } => kind::SEGMENT_NOT_FOUND.field("segment", segment),
            TooFewStreamingNodes { replicas, nodes } => kind::RESOURCE_INSUFFICIENT
                .field("currentStreamingNode", nodes)
                .field("expectedStreamingNode", replicas)
                .with_detail(format!("when load {replicas} replica count")),
            TooFewNodes { group, nodes, wanted } => kind::RESOURCE_GROUP_NODES
                .field("rg", group)
                .field("currentNodeNum", nodes)
                .field("expectedNodeNum", wanted),
            CollectionNotFullyLoaded { collection } => kind::COLLECTION_LOADING.field("collection", collection),
            CollectionRecovering { collection } => kind::COLLECTION_RECOVERING.field("collection", collection),
            SegmentNotLoaded { segment } => kind::SEGMENT_NOT_LOADED.field("segment", segment),
            ResourceGroupExists { group } => kind::RESOURCE_GROUP_EXISTS.field("rg", group),
            ResourceGroupLimit { group, limit } => kind::RESOURCE_GROUP_LIMIT.field("rg", group).field("limit", limit),
            ChannelLack { channel } => kind::CHANNEL_LACK.field("channel", channel),
            SegmentLack { segment } => kind::SEGMENT_LACK.field("segment", segment),
            ResourceGroupConfig { group, config, detail } => {
                kind::RESOURCE_GROUP_CONFIG.field("rg", group).field("config", config).with_detail(detail)
            }
            Unexpected { detail } => kind::UNEXPECTED.detail(detail),
            Undecodable { detail } => kind::PARAMETER_UNDECODABLE.detail(detail),
            NamedCollectionNotFound { collection } => kind::COLLECTION_NOT_FOUND.field("collection", collection),
            DescribedCollectionNotFound { database, collection } => {
                kind::CANT_FIND_COLLECTION.field("database", database).field("collection", collection)
            }
            WithContext { context, legacy_code, cause } => cause.parts().with_context(context, *legacy_code),
            QueryPlan { detail, cause: None } => kind::QUERY_PLAN.detail(detail),
            QueryPlan { detail, cause: Some(cause) } => {
                kind::QUERY_PLAN_WITH_CAUSE.detail(format!("{detail}: {}", cause.reason()))
            }
            ImportNotFound { job } => kind::IMPORT_FAILED.detail(format!("import job does not exist, jobID={job}")),
            ImportInvalid { detail } => kind::IMPORT_INVALID.detail(detail),
            ImportJobMissing { job } => kind::IMPORT_FAILED.detail(format!("job {job} not found")),
            ImportLimit => kind::IMPORT_FAILED.detail(
                "The number of jobs has reached the limit, please try again later. If your request is set to only \
                 import a single file, please consider importing multiple files in one request for better efficiency.",
            ),
            SnapshotNotFound { snapshot, collection } => {
                kind::SNAPSHOT_NOT_FOUND.field("snapshot", snapshot).with_detail(format!("collection {collection}"))
            }
            SnapshotPinned { snapshot } => kind::SNAPSHOT_PINNED
                .field("snapshot", snapshot)
                .with_detail("active pins exist, unpin before dropping"),
            RestoreNotFound { job } => kind::IMPORT_FAILED.detail(format!("restore job not found: jobID={job}")),
            Retired { reason } => kind::UNAVAILABLE.with_description(reason),
            NotImplemented { call } => kind::UNEXPECTED.detail(format!("{call} is not implemented")),
            ParameterAbsent { param, detail } => {
                kind::PARAMETER_MISSING.field("missing_param", param).with_detail(detail)
            }
        }
    }
}
