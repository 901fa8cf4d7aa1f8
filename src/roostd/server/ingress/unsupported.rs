//! Milvus methods that Roost does not support. They are rejected in their own reply type, without reading the request,
//! because gRPC's UNIMPLEMENTED makes a proxy reset its shared connection, and SDKs would show no reason.

use std::time::{SystemTime, UNIX_EPOCH};

use http::Response;
use roost_state_machine::error::Rejection;
use tonic::body::Body;

use super::active_call::ListenerKind;
use super::methods::{StatusLocation, message_reply, rejection_reply};

/// The methods of one feature, each with the location of the status in its reply, or `None` if it has no status.
struct UnsupportedFeature {
    services: &'static [&'static str],
    feature: &'static str,
    methods: &'static [(&'static str, Option<StatusLocation>)],
}

const MILVUS: &str = "milvus.proto.milvus.MilvusService";
const TELEMETRY: &str = "milvus.proto.milvus.ClientTelemetryService";
const PROXY: &str = "milvus.proto.milvus.ProxyService";
const ROOT_COORD: &str = "milvus.proto.rootcoord.RootCoord";
const DATA_COORD: &str = "milvus.proto.data.DataCoord";
const QUERY_COORD: &str = "milvus.proto.query.QueryCoord";
/// The services of the client listener. All others belong to the internal one.
const CLIENT_SERVICES: [&str; 3] = [MILVUS, TELEMETRY, PROXY];

const WHOLE: Option<StatusLocation> = Some(StatusLocation::Whole);
const FIELD_1: Option<StatusLocation> = Some(StatusLocation::Field(1));

const UNSUPPORTED: &[UnsupportedFeature] = &[
    UnsupportedFeature {
        services: &[MILVUS],
        feature: "row-level security",
        methods: &[
            ("CreateRowPolicy", WHOLE),
            ("UpdateRowPolicy", WHOLE),
            ("DropRowPolicy", WHOLE),
            ("ListRowPolicies", FIELD_1),
            ("SetRLSPrincipalTags", WHOLE),
            ("GetRLSPrincipalTags", FIELD_1),
            ("DeleteRLSPrincipalTags", WHOLE),
            ("ListRLSPrincipals", FIELD_1),
            ("AddUserTags", WHOLE),
            ("DeleteUserTags", WHOLE),
            ("GetUserTags", FIELD_1),
            ("ListUsersWithTag", FIELD_1),
        ],
    },
    UnsupportedFeature {
        services: &[MILVUS],
        feature: "namespaces",
        methods: &[
            ("CreateNamespace", FIELD_1),
            ("DescribeNamespace", FIELD_1),
            ("ListNamespaces", FIELD_1),
            ("DropNamespace", FIELD_1),
            ("HasNamespace", FIELD_1),
            ("GetNamespaceStats", FIELD_1),
        ],
    },
    UnsupportedFeature {
        services: &[MILVUS],
        feature: "prewarming",
        methods: &[("Prewarm", FIELD_1), ("DescribePrewarmTask", FIELD_1)],
    },
    UnsupportedFeature {
        services: &[MILVUS],
        feature: "replication between clusters",
        methods: &[("GetReplicateInfo", None), ("CreateReplicateStream", None), ("DumpMessages", FIELD_1)],
    },
    UnsupportedFeature {
        services: &[MILVUS, DATA_COORD],
        feature: "external collections",
        methods: &[
            ("RefreshExternalCollection", FIELD_1),
            ("GetRefreshExternalCollectionProgress", FIELD_1),
            ("ListRefreshExternalCollectionJobs", FIELD_1),
        ],
    },
    UnsupportedFeature {
        services: &[MILVUS, DATA_COORD],
        feature: "backfill, which needs Storage V3",
        methods: &[("BatchUpdateManifest", WHOLE), ("CommitBackfillResult", FIELD_1)],
    },
    UnsupportedFeature {
        services: &[TELEMETRY, ROOT_COORD],
        feature: "the telemetry of clients",
        methods: &[("GetClientTelemetry", FIELD_1), ("PushClientCommand", FIELD_1), ("DeleteClientCommand", FIELD_1)],
    },
    UnsupportedFeature {
        services: &[ROOT_COORD, QUERY_COORD],
        feature: "clearing the queues of reads",
        methods: &[("ClearReadTaskQueue", FIELD_1)],
    },
    UnsupportedFeature {
        services: &[MILVUS, QUERY_COORD],
        feature: "computing the slop of a phrase",
        methods: &[("ComputePhraseMatchSlop", FIELD_1)],
    },
    UnsupportedFeature {
        services: &[PROXY],
        feature: "the obsolete ProxyService",
        methods: &[("RegisterLink", Some(StatusLocation::Field(2)))],
    },
];

/// Returns the answer to a call without a handler, or `None` if the method is not one of Milvus' on this listener.
pub(super) fn respond(side: ListenerKind, path: &str) -> Option<Response<Body>> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    if CLIENT_SERVICES.contains(&service) != (side == ListenerKind::Client) {
        return None;
    }
    if method == "ClientHeartbeat" && [TELEMETRY, ROOT_COORD].contains(&service) {
        return Some(heartbeat());
    }
    UNSUPPORTED.iter().filter(|entry| entry.services.contains(&service)).find_map(|entry| {
        let (_, status) = entry.methods.iter().find(|(name, _)| *name == method)?;
        let detail = format!("Roost does not support {} ({method})", entry.feature);
        Some(rejection_reply(*status, &Rejection::Unimplemented { detail }))
    })
}

/// The Go SDK reports telemetry twice a minute. Roost discards it and returns no client commands.
fn heartbeat() -> Response<Body> {
    const STATUS: u32 = 1;
    const SERVER_TIMESTAMP: u32 = 2;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut message = Vec::new();
    prost::encoding::message::encode(STATUS, &roost_state_machine::error::ok_status(), &mut message);
    prost::encoding::int64::encode(SERVER_TIMESTAMP, &i64::try_from(now.as_millis()).unwrap_or(0), &mut message);
    message_reply(&message)
}
