//! The methods whose calls are recorded. A call names its method by a place in this list, which bounds all labels.

use std::collections::HashMap;

/// Probes and keep-alives, in whatever service.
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
/// The methods of Roost's own services that are not audited, but are no housekeeping either.
const OWN_WORK: [&str; 2] = ["/roost.tso.v1.Timestamp/Allocate", "/roost.migration.v1.Migration/AddBatch"];
const LONG_POLLS: [&str; 1] = ["/roost.monitor.v1.Monitor/ReadEvents"];

/// The routes of Milvus' REST API: a version, a kind of object, and its actions.
const REST: [(&str, &str, &str); 17] = [
    ("v1", "vector", "collections collections/create collections/describe collections/drop"),
    ("v1", "vector", "insert upsert search get query delete"),
    (V2, "entities", "query get delete insert upsert search advanced_search hybrid_search"),
    (V2, "collections", "list has describe get_stats get_load_state create drop truncate rename load refresh_load"),
    (V2, "collections", "release alter_properties drop_properties add_function alter_function drop_function"),
    (V2, "collections", "compact get_compaction_state flush fields/alter_properties fields/add"),
    (V2, "databases", "create drop drop_properties list describe alter alter_properties"),
    (V2, "partitions", "list has get_stats create drop load release"),
    (V2, "users", "list describe create update_password drop grant_role revoke_role"),
    (V2, "roles", "list describe create alter drop"),
    (V2, "roles", "grant_privilege revoke_privilege grant_privilege_v2 revoke_privilege_v2"),
    (V2, "privilege_groups", "create drop list add_privileges_to_group remove_privileges_from_group"),
    (V2, "indexes", "list describe create drop alter_properties drop_properties"),
    (V2, "aliases", "list describe create drop alter"),
    (V2, "jobs/import", "list create get_progress describe"),
    (V2, "resource_groups", "create drop alter describe list transfer_replica"),
    (V2, "common", "run_analyzer"),
];
const V2: &str = "v2/vectordb";
/// Routes that are the only ones of their kind.
const REST_SINGLE: [&str; 2] = ["segments/describe", "quotacenter/describe"];

/// One method.
#[derive(Clone, Debug)]
pub struct Kind {
    pub(super) service: String,
    pub(super) name: String,
    /// Whether `roostctl call list` leaves it out by default.
    pub(super) is_housekeeping: bool,
    /// Whether its calls wait on purpose, so that their time says nothing.
    pub(super) waits: bool,
}

impl Kind {
    /// `path` is `/package.Service/Method`.
    pub fn of_grpc(path: &str, is_audited: bool, waits: bool) -> Self {
        let (service, name) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        let is_own_read = service.starts_with("roost.") && !is_audited && !OWN_WORK.contains(&path);
        Kind {
            service: service.to_owned(),
            name: name.to_owned(),
            is_housekeeping: is_own_read || PERIODIC.contains(&name),
            waits: waits || LONG_POLLS.contains(&path),
        }
    }

    fn of_rest(service: &str, name: String) -> Self {
        Kind { service: service.to_owned(), name, is_housekeeping: false, waits: false }
    }

    /// The label of its metrics, and the name of its spans.
    pub(super) fn full_name(&self) -> String {
        format!("{}/{}", self.service, self.name)
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name) || self.full_name().eq_ignore_ascii_case(name.trim_start_matches('/'))
    }

    pub(super) fn is_grpc(&self) -> bool {
        self.service.contains('.')
    }
}

/// The methods of gRPC in their given order, and then the routes of the REST API.
pub(super) struct Catalog {
    pub kinds: Vec<Kind>,
    rest: HashMap<String, usize>,
    /// Stands for all routes that are not listed.
    other_rest: usize,
}

impl Catalog {
    pub fn new(mut kinds: Vec<Kind>) -> Self {
        let other_rest = kinds.len();
        kinds.push(Kind::of_rest("rest", "other".to_owned()));
        for (service, object, actions) in REST {
            kinds.extend(actions.split(' ').map(|action| Kind::of_rest(service, format!("{object}/{action}"))));
        }
        kinds.extend(REST_SINGLE.map(|route| Kind::of_rest(V2, route.to_owned())));
        let routes = kinds.iter().enumerate().skip(other_rest);
        let rest = routes.map(|(place, kind)| (format!("/{}", kind.full_name()), place)).collect();
        Catalog { kinds, rest, other_rest }
    }

    pub fn of_rest(&self, path: &str) -> usize {
        self.rest.get(path).copied().unwrap_or(self.other_rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_routes_of_the_rest_api_share_one_name() {
        let catalog = Catalog::new(vec![Kind::of_grpc("/etcdserverpb.KV/Put", false, false)]);
        let name = |path: &str| catalog.kinds[catalog.of_rest(path)].full_name();
        assert_eq!(name("/v2/vectordb/entities/search"), "v2/vectordb/entities/search");
        assert_eq!(name("/v1/vector/collections/drop"), "v1/vector/collections/drop");
        for path in ["/v2/vectordb/entities/x", "/v1/\"", "/etcdserverpb.KV/Put"] {
            assert_eq!(name(path), "rest/other");
        }
    }

    #[test]
    fn changes_and_the_reads_of_clients_are_no_housekeeping() {
        let is_housekeeping = |path, is_audited| Kind::of_grpc(path, is_audited, false).is_housekeeping;
        assert!(is_housekeeping("/roost.admin.v1.Admin/ClusterStatus", false));
        assert!(is_housekeeping("/etcdserverpb.Lease/LeaseKeepAlive", false));
        assert!(!is_housekeeping("/roost.admin.v1.Admin/MemberAdd", true));
        assert!(!is_housekeeping("/roost.tso.v1.Timestamp/Allocate", false));
        assert!(!is_housekeeping("/milvus.proto.milvus.MilvusService/HasCollection", false));
    }
}
