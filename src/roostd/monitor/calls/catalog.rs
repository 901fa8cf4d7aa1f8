//! The catalog of methods whose calls are recorded. Calls refer to a method by index, which bounds label cardinality.

use std::collections::HashMap;

use roost_milvus::access::rest_routes::REST_ROUTES;

use super::databases::CallKind;

/// Probe and keep-alive methods of any service.
const PERIODIC: [&str; 8] = [
    "CheckHealth",
    "GetComponentStates",
    "GetMetrics",
    "GetQuotaMetrics",
    "LeaseKeepAlive",
    "MemberList",
    "Status",
    "UpdateChannelTimeTick",
];
/// Unaudited Roost methods that do real work and so do not count as housekeeping.
const WORKLOAD_METHODS: [&str; 2] = ["/roost.tso.v1.Timestamp/Allocate", "/roost.migration.v1.Migration/AddBatch"];
const LONG_POLLS: [&str; 1] = ["/roost.monitor.v1.Monitor/ReadEvents"];

/// A gRPC method or REST route.
#[derive(Clone, Debug)]
pub struct CallMethod {
    pub(super) service: String,
    pub(super) name: String,
    /// Housekeeping is background traffic such as probes. `roostctl call list` hides it by default.
    pub(super) is_housekeeping: bool,
    /// Whether calls block by design, which makes their latency meaningless.
    pub(super) is_long_poll: bool,
    pub(super) kind: CallKind,
}

impl CallMethod {
    /// `path` is `/package.Service/Method`.
    pub fn grpc(path: &str, is_audited: bool, is_long_poll: bool) -> Self {
        let (service, name) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        let is_roost_read = service.starts_with("roost.") && !is_audited && !WORKLOAD_METHODS.contains(&path);
        CallMethod {
            service: service.to_owned(),
            name: name.to_owned(),
            is_housekeeping: is_roost_read || PERIODIC.contains(&name),
            is_long_poll: is_long_poll || LONG_POLLS.contains(&path),
            kind: CallKind::of(name),
        }
    }

    fn rest(service: &str, name: String, kind: CallKind) -> Self {
        CallMethod { service: service.to_owned(), name, is_housekeeping: false, is_long_poll: false, kind }
    }

    /// Returns the name used in metric labels and spans.
    pub(super) fn full_name(&self) -> String {
        format!("{}/{}", self.service, self.name)
    }

    pub(super) fn matches_name(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name) || self.full_name().eq_ignore_ascii_case(name.trim_start_matches('/'))
    }

    pub(super) fn is_grpc(&self) -> bool {
        self.service.contains('.')
    }
}

/// The gRPC methods in the order given, followed by the REST routes.
pub(super) struct MethodCatalog {
    pub methods: Vec<CallMethod>,
    rest: HashMap<String, usize>,
    /// The index shared by all unlisted routes.
    other_rest: usize,
}

impl MethodCatalog {
    pub fn new(mut methods: Vec<CallMethod>) -> Self {
        let other_rest = methods.len();
        methods.push(CallMethod::rest("rest", "other".to_owned(), CallKind::Other));
        methods.extend(
            REST_ROUTES
                .iter()
                .map(|route| CallMethod::rest(route.version, route.name.to_owned(), CallKind::of(route.method))),
        );
        let routes = methods.iter().enumerate().skip(other_rest);
        let rest = routes.map(|(index, method)| (format!("/{}", method.full_name()), index)).collect();
        MethodCatalog { methods, rest, other_rest }
    }

    pub fn rest_index(&self, path: &str) -> usize {
        self.rest.get(path).copied().unwrap_or(self.other_rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_routes_of_the_rest_api_share_one_name() {
        let catalog = MethodCatalog::new(vec![CallMethod::grpc("/etcdserverpb.KV/Put", false, false)]);
        let name = |path: &str| catalog.methods[catalog.rest_index(path)].full_name();
        assert_eq!(name("/v2/vectordb/entities/search"), "v2/vectordb/entities/search");
        assert_eq!(name("/v1/vector/collections/drop"), "v1/vector/collections/drop");
        for path in ["/v2/vectordb/entities/x", "/v1/\"", "/etcdserverpb.KV/Put"] {
            assert_eq!(name(path), "rest/other");
        }
    }

    #[test]
    fn changes_and_the_reads_of_clients_are_no_housekeeping() {
        let is_housekeeping = |path, is_audited| CallMethod::grpc(path, is_audited, false).is_housekeeping;
        assert!(is_housekeeping("/roost.admin.v1.Admin/ClusterStatus", false));
        assert!(is_housekeeping("/etcdserverpb.Lease/LeaseKeepAlive", false));
        assert!(!is_housekeeping("/roost.admin.v1.Admin/MemberAdd", true));
        assert!(!is_housekeeping("/roost.tso.v1.Timestamp/Allocate", false));
        assert!(!is_housekeeping("/milvus.proto.milvus.MilvusService/HasCollection", false));
    }
}
