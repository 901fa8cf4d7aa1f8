//! Methods of Milvus that Roost has no handler for. They are answered in their own reply type, without their request:
//! on gRPC's UNIMPLEMENTED, a proxy resets the connection that all its other calls share, and SDKs show no reason.

use std::time::{SystemTime, UNIX_EPOCH};

use http::Response;
use roost_core::error::Rejection;
use tonic::body::Body;

use super::dispatch::Side;
use super::methods::{StatusAt, framed, refusal};

/// Methods of one feature, and the place of the status in their replies. `None`: the replies have no status.
struct Refused {
    services: &'static [&'static str],
    feature: &'static str,
    methods: &'static [(&'static str, Option<StatusAt>)],
}

const MILVUS: &str = "milvus.proto.milvus.MilvusService";
const TELEMETRY: &str = "milvus.proto.milvus.ClientTelemetryService";
const PROXY: &str = "milvus.proto.milvus.ProxyService";
const ROOT_COORD: &str = "milvus.proto.rootcoord.RootCoord";
const DATA_COORD: &str = "milvus.proto.data.DataCoord";
const QUERY_COORD: &str = "milvus.proto.query.QueryCoord";
/// The services of the client listener. All others belong to the internal one.
const FOR_CLIENTS: [&str; 3] = [MILVUS, TELEMETRY, PROXY];

const WHOLE: Option<StatusAt> = Some(StatusAt::Whole);
const FIRST: Option<StatusAt> = Some(StatusAt::Field(1));

const REFUSED: &[Refused] = &[
    Refused {
        services: &[MILVUS],
        feature: "row-level security",
        methods: &[
            ("CreateRowPolicy", WHOLE),
            ("UpdateRowPolicy", WHOLE),
            ("DropRowPolicy", WHOLE),
            ("ListRowPolicies", FIRST),
            ("SetRLSPrincipalTags", WHOLE),
            ("GetRLSPrincipalTags", FIRST),
            ("DeleteRLSPrincipalTags", WHOLE),
            ("ListRLSPrincipals", FIRST),
            ("AddUserTags", WHOLE),
            ("DeleteUserTags", WHOLE),
            ("GetUserTags", FIRST),
            ("ListUsersWithTag", FIRST),
        ],
    },
    Refused {
        services: &[MILVUS],
        feature: "namespaces",
        methods: &[
            ("CreateNamespace", FIRST),
            ("DescribeNamespace", FIRST),
            ("ListNamespaces", FIRST),
            ("DropNamespace", FIRST),
            ("HasNamespace", FIRST),
            ("GetNamespaceStats", FIRST),
        ],
    },
    Refused {
        services: &[MILVUS],
        feature: "prewarming",
        methods: &[("Prewarm", FIRST), ("DescribePrewarmTask", FIRST)],
    },
    Refused {
        services: &[MILVUS],
        feature: "replication between clusters",
        methods: &[("GetReplicateInfo", None), ("CreateReplicateStream", None), ("DumpMessages", FIRST)],
    },
    Refused {
        services: &[MILVUS, DATA_COORD],
        feature: "external collections",
        methods: &[
            ("RefreshExternalCollection", FIRST),
            ("GetRefreshExternalCollectionProgress", FIRST),
            ("ListRefreshExternalCollectionJobs", FIRST),
        ],
    },
    Refused {
        services: &[MILVUS, DATA_COORD],
        feature: "snapshots outside the cluster",
        methods: &[("ExportSnapshot", FIRST), ("GetExportSnapshotState", FIRST), ("RestoreExternalSnapshot", FIRST)],
    },
    Refused {
        services: &[MILVUS, DATA_COORD],
        feature: "backfill, which needs Storage V3",
        methods: &[("BatchUpdateManifest", WHOLE), ("CommitBackfillResult", FIRST)],
    },
    Refused {
        services: &[TELEMETRY, ROOT_COORD],
        feature: "the telemetry of clients",
        methods: &[("GetClientTelemetry", FIRST), ("PushClientCommand", FIRST), ("DeleteClientCommand", FIRST)],
    },
    Refused {
        services: &[ROOT_COORD, QUERY_COORD],
        feature: "clearing the queues of reads",
        methods: &[("ClearReadTaskQueue", FIRST)],
    },
    Refused {
        services: &[MILVUS, QUERY_COORD],
        feature: "computing the slop of a phrase",
        methods: &[("ComputePhraseMatchSlop", FIRST)],
    },
    Refused {
        services: &[PROXY],
        feature: "the obsolete ProxyService",
        methods: &[("RegisterLink", Some(StatusAt::Field(2)))],
    },
];

/// Returns the answer to a call without a handler, or `None` if the method is not one of Milvus' on this listener.
pub(super) fn answer(side: Side, path: &str) -> Option<Response<Body>> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    if FOR_CLIENTS.contains(&service) != (side == Side::Client) {
        return None;
    }
    if method == "ClientHeartbeat" && [TELEMETRY, ROOT_COORD].contains(&service) {
        return Some(heartbeat());
    }
    REFUSED.iter().filter(|refused| refused.services.contains(&service)).find_map(|refused| {
        let (_, status) = refused.methods.iter().find(|(name, _)| *name == method)?;
        let detail = format!("Roost does not support {} ({method})", refused.feature);
        Some(refusal(*status, &Rejection::Unimplemented { detail }))
    })
}

/// The Go SDK reports its figures twice a minute. Roost keeps none of them, and has no commands for clients.
fn heartbeat() -> Response<Body> {
    const STATUS: u32 = 1;
    const SERVER_TIMESTAMP: u32 = 2;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut message = Vec::new();
    prost::encoding::message::encode(STATUS, &roost_core::error::ok_status(), &mut message);
    prost::encoding::int64::encode(SERVER_TIMESTAMP, &i64::try_from(now.as_millis()).unwrap_or(0), &mut message);
    framed(&message)
}
