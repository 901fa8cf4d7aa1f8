//! Tests of the code, the text and the flags of every rejection. Milvus' clients and their tests match on the texts.

mod stored;

use tonic::Code;

use crate::error::{Rejection, describe_not_found_status, ok_status};
use crate::pb::common::ErrorCode;

fn text(value: &str) -> String {
    value.to_owned()
}

/// The expected properties of a rejection. The default is a permanent server error.
struct Case {
    rejection: Rejection,
    code: i32,
    text: &'static str,
    retriable: bool,
    input: bool,
    legacy: ErrorCode,
    grpc: Code,
}

fn case(rejection: Rejection, code: i32, text: &'static str) -> Case {
    let legacy = ErrorCode::UnexpectedError;
    let grpc = Code::Internal;
    Case { rejection, code, text, retriable: false, input: false, legacy, grpc }
}

impl Case {
    fn transient(self) -> Self {
        Case { retriable: true, grpc: Code::Unavailable, ..self }
    }

    fn input(self) -> Self {
        Case { input: true, grpc: Code::InvalidArgument, ..self }
    }

    fn legacy(self, legacy: ErrorCode) -> Self {
        Case { legacy, ..self }
    }

    fn grpc(self, grpc: Code) -> Self {
        Case { grpc, ..self }
    }
}

/// Returns one test case for each variant.
#[allow(clippy::too_many_lines, reason = "a table: one row a variant")]
fn cases() -> Vec<Case> {
    use Code::{
        AlreadyExists, DeadlineExceeded, FailedPrecondition, InvalidArgument, PermissionDenied, ResourceExhausted,
        Unauthenticated, Unavailable, Unimplemented,
    };
    use ErrorCode::{
        CollectionNotExists, DiskQuotaExhausted, ForceDeny, IllegalArgument, IndexNotExist, MetaFailed,
        NoReplicaAvailable, NodeIdNotMatch, NotReadyServe, RateLimit, SegmentNotFound,
    };
    use Rejection as R;
    let d = || text("why");
    vec![
        case(R::NotReady { detail: d() }, 1, "why: service not ready").transient().legacy(NotReadyServe),
        case(R::Unavailable { detail: d() }, 2, "why: service unavailable").transient(),
        case(R::TooManyRequests { detail: text("") }, 4, "too many concurrent requests, queue is full").transient(),
        case(R::Internal { detail: d() }, 5, "why: service internal error"),
        case(R::DiskFull { detail: d() }, 7, "why: disk limit exceeded")
            .legacy(DiskQuotaExhausted)
            .grpc(ResourceExhausted),
        case(R::RateLimited { detail: d() }, 8, "why: rate limit exceeded").transient().legacy(RateLimit),
        case(R::QuotaExceeded { detail: d() }, 9, "why: quota exceeded").legacy(ForceDeny).grpc(ResourceExhausted),
        case(R::Unimplemented { detail: d() }, 10, "why: service unimplemented").grpc(Unimplemented),
        case(R::TimestampRefused { detail: d() }, 2, "no timestamp: why: service unavailable").transient(),
        case(R::OutcomeUnknown { detail: d() }, 10001, "why: deadline exceeded, the outcome is unknown")
            .grpc(DeadlineExceeded),
        case(R::Unfinished { detail: d(), step: 7 }, 2, "why: the change is committed, but cannot be used yet")
            .grpc(tonic::Code::FailedPrecondition),
        case(
            R::CollectionNotFound { database: text("default"), collection: text("x") },
            100,
            "collection not found[database=default][collection=x]",
        )
        .input()
        .legacy(CollectionNotExists),
        case(R::CollectionIdNotFound { id: 7 }, 100, "collection not found[collection=7]")
            .input()
            .legacy(CollectionNotExists),
        case(
            R::CollectionLimit { database: text("default"), limit: 2 },
            102,
            "exceeded the limit number of collections[dbName=default][limit=2]",
        )
        .input()
        .grpc(ResourceExhausted),
        case(
            R::IllegalSchema { collection: text("c"), detail: d() },
            105,
            "why: illegal collection schema[collection=c]",
        )
        .input(),
        case(
            R::VectorClusteringKey { collection: text("c"), detail: d() },
            107,
            "why: vector clustering key not allowed[collection=c]",
        )
        .input(),
        case(
            R::CollectionNameIsAlias { collection: text("c") },
            65535,
            "collection name [c] conflicts with an existing alias, please choose a unique name",
        )
        .input(),
        case(
            R::CollectionDiffers { collection: text("c") },
            1100,
            "create duplicate collection with different parameters, collection: c: invalid parameter",
        )
        .input()
        .legacy(IllegalArgument),
        case(R::DropViaAlias { alias: text("a") }, 1100, "cannot drop the collection via alias = a: invalid parameter")
            .input()
            .legacy(IllegalArgument),
        case(
            R::DropWithAliases { collection: text("c"), aliases: vec![text("a"), text("b")] },
            1100,
            "unable to drop the collection [c] because it has associated aliases [a b], please remove all aliases \
             before dropping the collection: invalid parameter",
        )
        .input()
        .legacy(IllegalArgument),
        case(R::PartitionNotFound { partition: text("p") }, 200, "partition not found[partition=p]")
            .input()
            .legacy(MetaFailed),
        case(
            R::CapacityExceeded { limit: 9 },
            250,
            "failed checking constraint: sum_collections(parition*shard) exceeding the max general capacity:9: \
             general capacity exceeded",
        )
        .grpc(ResourceExhausted),
        case(R::DatabaseNotFound { database: text("foo"), detail: text("") }, 800, "database not found[database=foo]")
            .input(),
        case(
            R::DatabaseNotFound { database: text("foo"), detail: text("failed to create collection") },
            800,
            "failed to create collection: database not found[database=foo]",
        )
        .input(),
        case(R::DatabaseLimit { limit: 64 }, 801, "exceeded the limit number of database[limit=64]")
            .input()
            .grpc(ResourceExhausted),
        case(
            R::DatabaseInvalidName { database: text("1"), detail: d() },
            802,
            "why: invalid database name[database=1]",
        )
        .input(),
        case(R::NodeNotMatch { expected: 1, actual: 2 }, 904, "node not match[expectedNodeID=1][actualNodeID=2]")
            .legacy(NodeIdNotMatch)
            .grpc(FailedPrecondition),
        case(R::NodeNotFound { node: 7 }, 901, "node not found[node=7]").grpc(FailedPrecondition),
        case(R::invalid("why"), 1100, "why: invalid parameter").input().legacy(IllegalArgument),
        case(
            R::ParameterUnexpected { expected: text("number"), actual: text("x"), detail: text("") },
            1100,
            "invalid parameter[expected=number][actual=x]",
        )
        .input()
        .legacy(IllegalArgument),
        case(
            R::ParameterOutOfRange { value: text("9"), lower: text("-1"), upper: text("5"), detail: d() },
            1100,
            "why: invalid parameter[9 out of range -1 <= value <= 5]",
        )
        .input()
        .legacy(IllegalArgument),
        case(R::ParameterMissing { detail: d() }, 1101, "why: missing parameter").input().legacy(IllegalArgument),
        case(R::ParameterTooLarge { detail: d() }, 1102, "why: parameter too large").input().legacy(IllegalArgument),
        case(
            R::AliasNotFound { database: text("default"), alias: text("a") },
            1600,
            "alias not found[database=default][alias=a]",
        )
        .input(),
        case(
            R::AliasIsCollection { database: text("default"), alias: text("a") },
            1601,
            "alias and collection name conflict[database=default][alias=a]",
        )
        .grpc(AlreadyExists),
        case(
            R::AliasExists { database: text("default"), alias: text("a"), collection: text("c") },
            1602,
            "a is alias to another collection: c: alias already exist[database=default][alias=a]",
        )
        .grpc(AlreadyExists),
        case(R::FieldInvalidName { field: text("f-"), detail: d() }, 1701, "why: field name invalid[field=f-]")
            .grpc(InvalidArgument),
        case(R::NotSupported { detail: d() }, 3000, "why: unsupported operation").grpc(Unimplemented),
        case(R::IndexNotFound { index: text("i") }, 700, "index not found[indexName=i]")
            .legacy(IndexNotExist)
            .grpc(FailedPrecondition),
        case(R::CollectionWithoutIndex { collection: text("c") }, 700, "index not found[collection=c]")
            .legacy(IndexNotExist)
            .grpc(FailedPrecondition),
        case(R::IndexAmbiguous { index: text("i") }, 702, "index duplicates[indexName=i]").input(),
        case(
            R::RevisionDiffers { collection: text("c"), expected: 1, actual: 2 },
            1100,
            "collection c is at revision 2, not 1: invalid parameter",
        )
        .input()
        .legacy(IllegalArgument),
        case(R::MetricNotFound { metric: text("m") }, 1200, "metric not found[metric=m]").grpc(InvalidArgument),
        case(R::IndexConflict { index: text("i"), detail: d() }, 702, "why: index duplicates[indexName=i]").input(),
        case(
            R::CollectionLoaded { collection: text("c"), detail: d() },
            104,
            "why: collection already loaded[collection=c]",
        )
        .input(),
        case(
            R::CollectionNotLoaded { collection: text("9"), detail: d() },
            101,
            "why: collection not loaded[collection=9]",
        )
        .grpc(FailedPrecondition),
        case(
            R::PartitionNotLoaded { partition: text("9"), detail: d() },
            201,
            "why: partition not loaded[partition=9]",
        )
        .grpc(FailedPrecondition),
        case(R::FieldNotFound { field: text("f") }, 1700, "field not found[field=f]").input(),
        case(R::ChannelNotFound { channel: text("v") }, 500, "channel not found[channel=v]").grpc(FailedPrecondition),
        case(R::SegmentNotFound { segment: 7 }, 600, "segment not found[segment=7]")
            .legacy(SegmentNotFound)
            .grpc(FailedPrecondition),
        case(R::ResourceGroupNotFound { group: text("g") }, 300, "resource group not found[rg=g]").input(),
        case(R::NotAuthenticated { detail: d() }, 1400, "why: not authenticated").input().grpc(Unauthenticated),
        case(R::NotPermitted { detail: d() }, 1401, "why: privilege not permitted").input().grpc(PermissionDenied),
        case(R::PrivilegeGroupInvalidName { detail: d() }, 1402, "invalid privilege group name[privilegeGroup=why]")
            .input(),
        case(
            R::RateExceeded { rate: text("0.1") },
            8,
            "request is rejected by grpc RateLimiter middleware, please retry later: rate limit exceeded[rate=0.1]",
        )
        .transient()
        .legacy(RateLimit),
        case(R::NotPrimary, 65535, "cluster is not primary, cannot do any DDL/DCL").grpc(FailedPrecondition),
        case(R::NotSecondary, 65535, "replicate message cannot be received in primary role").grpc(FailedPrecondition),
        case(
            R::TooFewStreamingNodes { replicas: 2, nodes: 1 },
            12,
            "when load 2 replica count: service resource insufficient[currentStreamingNode=1][expectedStreamingNode=2]",
        )
        .transient(),
        case(
            R::TooFewNodes { group: text("g"), nodes: 0, wanted: 99 },
            304,
            "resource group node not enough[rg=g][currentNodeNum=0][expectedNodeNum=99]",
        )
        .grpc(FailedPrecondition),
        case(R::CollectionNotFullyLoaded { collection: 9 }, 103, "collection not fully loaded[collection=9]")
            .transient(),
        case(R::CollectionRecovering { collection: 9 }, 106, "collection on recovering[collection=9]").transient(),
        case(R::ChannelNotAvailable { channel: text("c") }, 503, "channel not available[channel=c]")
            .legacy(NoReplicaAvailable)
            .grpc(Unavailable),
        case(R::SegmentNotLoaded { segment: 9 }, 601, "segment not loaded[segment=9]").grpc(FailedPrecondition),
        case(
            R::ResourceGroupExists { group: text("g") },
            301,
            "resource group already exist, but create with different config[rg=g]",
        )
        .input(),
        case(
            R::ResourceGroupLimit { group: text("g"), limit: 7 },
            302,
            "resource group num reach limit[rg=g][limit=7]",
        )
        .input(),
        case(
            R::ResourceGroupConfig { group: text("g"), config: text("c"), detail: d() },
            303,
            "why: resource group illegal config[rg=g][config=c]",
        )
        .input(),
        case(R::ChannelLack { channel: text("c") }, 501, "channel lacks[channel=c]")
            .legacy(MetaFailed)
            .grpc(FailedPrecondition),
        case(R::NodeNotAvailable { node: 9 }, 905, "node not available[node=9]")
            .legacy(NoReplicaAvailable)
            .grpc(FailedPrecondition),
        case(
            R::SnapshotNotFound { snapshot: text("s"), collection: 9 },
            2600,
            "collection 9: snapshot not found[snapshot=s]",
        )
        .grpc(FailedPrecondition),
        case(
            R::SnapshotPinned { snapshot: text("s") },
            2601,
            "active pins exist, unpin before dropping: snapshot is pinned[snapshot=s]",
        )
        .grpc(FailedPrecondition),
        case(
            R::RestoreNotFound { job: 9 },
            2101,
            "restore job not found: jobID=9: importing data failed on server side",
        ),
        case(R::SegmentLack { segment: 9 }, 602, "segment lacks[segment=9]").grpc(FailedPrecondition),
        case(R::Denied { reason: d() }, 9, "quota exceeded[reason=why]").legacy(ForceDeny).grpc(ResourceExhausted),
        case(R::Unexpected { detail: d() }, 65535, "why").grpc(FailedPrecondition),
        case(R::Undecodable { detail: d() }, 1100, "why").input().legacy(IllegalArgument),
        case(R::NamedCollectionNotFound { collection: text("c") }, 100, "collection not found[collection=c]")
            .input()
            .legacy(CollectionNotExists),
        case(
            R::DescribedCollectionNotFound { database: text("d"), collection: text("c") },
            100,
            "can't find collection[database=d][collection=c]",
        )
        .input()
        .legacy(CollectionNotExists),
        case(
            R::invalid("why").context("inner").context("outer").with_legacy_code(ErrorCode::DropRoleFailure),
            1100,
            "outer: inner: why: invalid parameter",
        )
        .input()
        .legacy(ErrorCode::DropRoleFailure),
        case(R::QueryPlan { detail: d(), cause: None }, 2201, "why: query plan failed").input(),
        case(
            R::QueryPlan { detail: d(), cause: Some(Box::new(R::invalid("deeper"))) },
            2201,
            "why: deeper: invalid parameter",
        )
        .input(),
        case(R::IndexNotFound { index: text("i") }.context("step"), 700, "step: index not found[indexName=i]")
            .legacy(IndexNotExist)
            .grpc(FailedPrecondition),
        case(R::ParameterAbsent { param: text("p"), detail: d() }, 1101, "why: missing parameter[missing_param=p]")
            .input()
            .legacy(IllegalArgument),
        case(
            R::ImportNotFound { job: 7 },
            2101,
            "import job does not exist, jobID=7: importing data failed on server side",
        ),
        case(R::ImportJobMissing { job: 7 }, 2101, "job 7 not found: importing data failed on server side"),
        case(R::Retired { reason: d() }, 2, "service unavailable: why").transient(),
        case(R::NotImplemented { call: text("Call") }, 65535, "Call is not implemented").grpc(FailedPrecondition),
        case(R::ImportInvalid { detail: d() }, 2100, "why: importing data failed").input(),
        case(
            R::ImportLimit,
            2101,
            "The number of jobs has reached the limit, please try again later. If your request is set to only import a \
             single file, please consider importing multiple files in one request for better efficiency.: importing \
             data failed on server side",
        ),
    ]
}

#[test]
fn each_rejection_has_milvus_code_text_and_flags() {
    for Case { rejection, code, text: reason, retriable, input, legacy, grpc } in cases() {
        let status = rejection.to_status();
        assert_eq!((status.code, rejection.code()), (code, code), "{rejection:?}");
        assert_eq!(status.reason, reason);
        assert_eq!((status.detail.as_str(), rejection.to_string().as_str()), (reason, reason));
        assert_eq!((status.retriable, rejection.retriable()), (retriable, retriable), "{rejection:?}");
        assert_eq!(status.error_code, i32::from(legacy), "{rejection:?}");
        let flag = status.extra_info.get("is_input_error").map(String::as_str);
        assert_eq!(flag, input.then_some("true"), "{rejection:?}");
        assert_eq!((rejection.to_tonic().code(), rejection.to_tonic().message()), (grpc, reason), "{rejection:?}");
    }
}

#[test]
fn success_is_all_zero_and_no_rejection_looks_like_it() {
    assert_eq!((ok_status().code, ok_status().error_code), (0, 0));
    for Case { rejection, .. } in cases() {
        assert!(rejection.code() != 0 && rejection.to_status().error_code != 0, "{rejection:?}");
    }
}

#[test]
fn only_oversized_values_are_truncated_at_a_char_boundary() {
    let name = "é".repeat(2000);
    let quoted = Rejection::PartitionNotFound { partition: name.clone() }.reason();
    assert_eq!(quoted, format!("partition not found[partition={name}]"));
    assert_eq!(Rejection::invalid(&name).reason(), format!("{name}: invalid parameter"));
    let long = Rejection::invalid("é".repeat(50_000));
    assert_eq!(long.reason(), format!("{}: invalid parameter", "é".repeat(8 << 10)));
    let field = Rejection::PartitionNotFound { partition: format!("x{}", "é".repeat(50_000)) }.reason();
    assert_eq!(field, format!("partition not found[partition=x{}]", "é".repeat((4 << 10) - 1)));
    assert_eq!(long.to_tonic().message(), "é".repeat(1024));
}

#[test]
fn describe_not_found_sets_only_the_legacy_code() {
    let status = describe_not_found_status("d", "c");
    assert_eq!((status.code, status.error_code), (0, ErrorCode::CollectionNotExists.into()));
    assert_eq!(status.reason, "can't find collection[database=d][collection=c]");
    assert_eq!(status.extra_info["is_input_error"], "true");
}

#[test]
fn a_negative_limit_of_a_database_is_printed_as_it_is() {
    let reason = Rejection::CollectionLimit { database: text("d"), limit: (-1_i64).cast_unsigned() }.reason();
    assert_eq!(reason, "exceeded the limit number of collections[dbName=d][limit=-1]");
}
