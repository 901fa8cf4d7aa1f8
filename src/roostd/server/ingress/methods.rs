//! The registry of gRPC methods. It combines the spec that each service declares with the compiled descriptors, so that
//! the ingress can route any method and reject a call in the method's own reply type.

use std::collections::HashMap;
use std::sync::Arc;

use http::Response;
use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorSet, MethodDescriptorProto};
pub use roost_cluster::method_table::MethodRoute;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::body::grpc_reply;
use roost_cluster::rpc::fields;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb;
use roost_state_machine::state::access::operator::Role;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use super::footprint::{LayoutId, MessageLayouts};
use crate::monitor::calls::CallMethod;

const STATUS_TYPE: &str = ".milvus.proto.common.Status";

/// The method tables do not match the proto files.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum MethodTableError {
    #[error("the compiled descriptors are damaged: {0}")]
    Descriptors(#[from] prost::DecodeError),
    #[error("{0} has no row in the METHODS of its service")]
    MissingSpec(String),
    #[error("{0} has a row, but is in no protocol file")]
    UnknownMethod(String),
    #[error("{0} has two rows")]
    DuplicateSpec(String),
}

/// How long a call of an etcd client may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdCallKind {
    /// A unary call with the default timeout.
    Unary,
    /// A unary call that waits for other clients, such as Lock. Only the caller's deadline limits it.
    Blocking,
    /// A stream that stays open until either side closes it.
    Stream,
    /// A finite bulk stream without a time limit.
    Transfer,
}

/// The location of the `common.Status` in a reply message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatusLocation {
    /// The reply is a status itself.
    Whole,
    /// The status is in this field.
    Field(u32),
}

#[derive(Clone, Copy, Debug)]
pub struct MethodInfo {
    pub route: MethodRoute,
    pub client_streaming: bool,
    pub server_streaming: bool,
    /// Whether the reply is a potentially large list. Only a few of these calls run at once.
    pub listing: bool,
    /// Whether the method's streams continue on a detached node, i.e. one that no longer follows the Raft log.
    pub allow_detached: bool,
    /// Used to estimate the decoded size of a request.
    pub(super) layout: Option<LayoutId>,
    /// Whether a call without a deadline gets the maximum timeout instead of the default.
    pub long_running: bool,
    /// Whether calls are forwarded to a Milvus proxy, if one is available.
    pub proxied: bool,
    pub idempotent: bool,
    /// Whether the client listener serves the method. If not, it must reject the call rather than forward it: forwarded
    /// calls carry the cluster secret, with which the leader's peer listener serves every method.
    pub for_clients: bool,
    /// Set for the etcd v3 API, whose services reach the leader by themselves.
    pub etcd: Option<EtcdCallKind>,
    /// Whether Milvus processes, which log in with `milvus.password`, may call this etcd method.
    pub allow_milvus: bool,
    /// The minimum role that an operator needs.
    pub role: Role,
    /// Whether each call leaves a line in the audit log.
    pub audited: bool,
    /// The method's index in [`MethodRegistry::call_methods`].
    pub index: usize,
    pub(super) status: Option<StatusLocation>,
}

/// All methods that a node serves, by path `/package.Service/Method`.
#[derive(Debug)]
pub struct MethodRegistry {
    by_path: HashMap<String, MethodInfo>,
    pub(super) layouts: Arc<MessageLayouts>,
}

impl MethodRegistry {
    /// Fails unless the specs in `tables` match the methods of their services one to one.
    pub fn new(tables: &[MethodTable]) -> Result<Self, MethodTableError> {
        let set = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET)?;
        let mut messages = HashMap::new();
        for file in &set.file {
            for message in &file.message_type {
                messages.insert(format!(".{}.{}", file.package(), message.name()), message);
            }
        }
        let mut declared = declared_methods(&set, tables);
        let layouts = Arc::new(MessageLayouts::new(&set));
        let mut by_path = HashMap::new();
        for table in tables {
            for spec in table.methods {
                let path = table.path(spec);
                if by_path.contains_key(&path) {
                    return Err(MethodTableError::DuplicateSpec(path));
                }
                let Some(method) = declared.remove(&path) else { return Err(MethodTableError::UnknownMethod(path)) };
                by_path.insert(path, MethodInfo::new(by_path.len(), table.api, spec, method, &messages, &layouts));
            }
        }
        match declared.into_keys().min() {
            Some(path) => Err(MethodTableError::MissingSpec(path)),
            None => Ok(MethodRegistry { by_path, layouts }),
        }
    }

    pub fn get(&self, path: &str) -> Option<MethodInfo> {
        self.by_path.get(path).copied()
    }

    /// Describes all methods for the call recorder, in index order.
    pub fn call_methods(&self) -> Vec<CallMethod> {
        let mut methods = Vec::from_iter(&self.by_path);
        methods.sort_by_key(|(_, method)| method.index);
        methods
            .into_iter()
            .map(|(path, method)| CallMethod::grpc(path, method.audited, method.is_long_lived()))
            .collect()
    }

    #[cfg(test)]
    pub fn iter(&self) -> impl Iterator<Item = (&str, &MethodInfo)> {
        self.by_path.iter().map(|(path, method)| (path.as_str(), method))
    }
}

/// Returns the methods that the protocol files declare for the services of these tables, by path.
fn declared_methods<'s>(
    set: &'s FileDescriptorSet,
    tables: &[MethodTable],
) -> HashMap<String, &'s MethodDescriptorProto> {
    let mut declared = HashMap::new();
    for file in &set.file {
        for service in &file.service {
            let name = format!("{}.{}", file.package(), service.name());
            if tables.iter().any(|table| table.service == name) {
                declared.extend(service.method.iter().map(|method| (format!("/{name}/{}", method.name()), method)));
            }
        }
    }
    declared
}

fn etcd_call(spec: &MethodSpec, method: &MethodDescriptorProto) -> EtcdCallKind {
    if spec.finite_stream {
        EtcdCallKind::Transfer
    } else if method.client_streaming() || method.server_streaming() {
        EtcdCallKind::Stream
    } else if spec.blocking {
        EtcdCallKind::Blocking
    } else {
        EtcdCallKind::Unary
    }
}

fn locate_status(reply: &str, messages: &HashMap<String, &DescriptorProto>) -> Option<StatusLocation> {
    if reply == STATUS_TYPE {
        return Some(StatusLocation::Whole);
    }
    let field = messages.get(reply)?.field.iter().find(|field| field.type_name() == STATUS_TYPE)?;
    u32::try_from(field.number()).ok().map(StatusLocation::Field)
}

impl MethodInfo {
    fn new(
        index: usize,
        api: ApiKind,
        spec: &MethodSpec,
        method: &MethodDescriptorProto,
        messages: &HashMap<String, &DescriptorProto>,
        layouts: &MessageLayouts,
    ) -> Self {
        MethodInfo {
            route: spec.route,
            client_streaming: method.client_streaming(),
            server_streaming: method.server_streaming(),
            listing: spec.listing,
            allow_detached: spec.allow_detached,
            layout: layouts.id(method.input_type()),
            long_running: spec.long_timeout,
            proxied: spec.proxied,
            idempotent: spec.idempotent,
            for_clients: matches!(api, ApiKind::Milvus | ApiKind::Etcd),
            etcd: (api == ApiKind::Etcd).then(|| etcd_call(spec, method)),
            allow_milvus: spec.allow_milvus_nodes,
            role: spec.role,
            audited: spec.audited,
            index,
            status: locate_status(method.output_type(), messages),
        }
    }

    /// Every user-initiated write is audited. Unaudited calls are reads or routine traffic from Milvus processes, which
    /// they retry after any failure anyway.
    pub(super) fn is_safe_to_retry(&self) -> bool {
        self.idempotent || !self.audited || matches!(self.route, MethodRoute::Local | MethodRoute::Leader)
    }

    fn is_long_lived(&self) -> bool {
        self.client_streaming || self.server_streaming || self.etcd == Some(EtcdCallKind::Blocking)
    }

    /// Returns the encoded `common.Status` in the body of a reply.
    #[cfg(test)]
    pub fn status_in<'b>(&self, body: &'b [u8]) -> Option<&'b [u8]> {
        let reply = fields::unframe(body)?;
        match self.status? {
            StatusLocation::Whole => Some(reply),
            StatusLocation::Field(number) => fields::field(reply, number),
        }
    }

    /// Builds a reply that rejects the call: in the reply's status if it has one, or else as a gRPC error.
    pub fn reject(&self, rejection: &Rejection) -> Response<Body> {
        rejection_reply(self.status, rejection)
    }
}

/// See [`MethodInfo::reject`].
pub(super) fn rejection_reply(location: Option<StatusLocation>, rejection: &Rejection) -> Response<Body> {
    let Some(location) = location else {
        return rejection.to_tonic().into_http();
    };
    let status = rejection.to_status().encode_to_vec();
    let mut response = match location {
        StatusLocation::Whole => message_reply(&status),
        StatusLocation::Field(number) => message_reply(&encode_field(number, &status)),
    };
    let mut metadata = MetadataMap::new();
    rejection.cause().write(&mut metadata);
    response.headers_mut().extend(metadata.into_headers());
    response
}

/// Builds a reply of one small message.
pub(super) fn message_reply(message: &[u8]) -> Response<Body> {
    grpc_reply(fields::frame(message))
}

/// Encodes a message with one length-delimited field.
fn encode_field(number: u32, value: &[u8]) -> Vec<u8> {
    const LENGTH_DELIMITED: u64 = 2;
    let mut message = Vec::with_capacity(value.len() + 12);
    prost::encoding::encode_varint(u64::from(number) << 3 | LENGTH_DELIMITED, &mut message);
    prost::encoding::encode_varint(value.len() as u64, &mut message);
    message.extend_from_slice(value);
    message
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use roost_cluster::leader::tso::TimestampService;
    use roost_milvus::quota::deny::is_ddl;
    use roost_milvus::quota::limits::RATE_TYPES;

    use super::*;
    use crate::gateway::Gateway;
    use crate::server::tests::tables;

    const MILVUS: &str = Gateway::METHODS.service;

    #[test]
    fn every_service_has_a_table_unless_others_serve_it() {
        let tables = tables();
        let pool = prost_reflect::DescriptorPool::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
        for service in pool.services() {
            // These services are implemented by Milvus nodes, proxies and the simulator.
            let is_foreign = service.name().contains("Node") || ["Proxy", "Sim"].contains(&service.name());
            let count = tables.iter().filter(|table| table.service == service.full_name()).count();
            assert_eq!(count, usize::from(!is_foreign), "tables of {}", service.full_name());
        }
    }

    #[test]
    fn specs_and_methods_must_match() {
        const ALLOCATE: MethodSpec = MethodSpec::leader("Allocate");
        const CLOCK: MethodSpec = MethodSpec::local("Clock");
        const RESET: MethodSpec = MethodSpec::write("Reset");
        let error = |specs: &'static [MethodSpec]| {
            MethodRegistry::new(&[MethodTable { methods: specs, ..TimestampService::METHODS }]).err()
        };
        let path = |name: &str| format!("/roost.tso.v1.Timestamp/{name}");
        assert_eq!(error(TimestampService::METHODS.methods), None);
        assert_eq!(error(&[CLOCK]), Some(MethodTableError::MissingSpec(path("Allocate"))));
        assert_eq!(error(&[ALLOCATE, CLOCK, RESET]), Some(MethodTableError::UnknownMethod(path("Reset"))));
        assert_eq!(error(&[ALLOCATE, CLOCK, CLOCK]), Some(MethodTableError::DuplicateSpec(path("Clock"))));
    }

    /// The ingress would silently ignore such a flag.
    #[test]
    fn no_spec_has_a_flag_of_another_api() {
        for table in tables() {
            for spec in table.methods {
                let path = table.path(spec);
                assert!(table.api == ApiKind::Milvus || !(spec.proxied || spec.rate.is_some()), "{path}");
                assert!(
                    table.api == ApiKind::Etcd || !(spec.blocking || spec.finite_stream || spec.allow_milvus_nodes),
                    "{path}"
                );
                assert!(table.api == ApiKind::Internal || spec.role == Role::Admin, "{path}");
                assert!(table.api != ApiKind::Etcd || spec.route == MethodRoute::Local, "{path}");
            }
        }
    }

    #[test]
    fn every_ddl_rate_type_limits_some_method() {
        for kind in RATE_TYPES.into_iter().filter(|kind| is_ddl(*kind)) {
            assert!(Gateway::METHODS.methods.iter().any(|spec| spec.rate == Some(kind)), "{kind:?}");
        }
    }

    #[test]
    fn every_milvus_reply_has_a_status_and_clients_reach_only_their_methods() {
        let methods = MethodRegistry::for_tests().unwrap();
        // Milvus' streaming services reject calls with gRPC's status.
        let with_status = |path: &str| path.starts_with("/milvus.") && !path.starts_with("/milvus.proto.streaming.");
        let bare = methods.iter().filter(|(path, method)| with_status(path) && method.status.is_none());
        let bare: Vec<&str> = bare.map(|(path, _)| path).collect();
        assert_eq!(bare, ["/milvus.proto.milvus.MilvusService/Dummy"]);
        assert!(methods.get("/milvus.proto.milvus.MilvusService/Nonsense").is_none());
        let etcd = |path: &str| methods.get(path).unwrap().etcd;
        assert_eq!(etcd("/etcdserverpb.KV/Put"), Some(EtcdCallKind::Unary));
        for path in ["/etcdserverpb.Watch/Watch", "/v3electionpb.Election/Observe"] {
            assert_eq!(etcd(path), Some(EtcdCallKind::Stream), "{path}");
        }
        assert_eq!(etcd("/etcdserverpb.Maintenance/Snapshot"), Some(EtcdCallKind::Transfer));
        for path in ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"] {
            assert_eq!(etcd(path), Some(EtcdCallKind::Blocking), "{path}");
        }
        assert_eq!(etcd("/roost.admin.v1.Admin/Status"), None);
        let for_clients = |path: &str| methods.get(path).unwrap().for_clients;
        assert!(for_clients("/milvus.proto.milvus.MilvusService/CreateCollection"));
        assert!(for_clients("/etcdserverpb.KV/Put"));
        for path in [
            "/milvus.proto.rootcoord.RootCoord/CreateCollection",
            "/roost.admin.v1.Admin/MemberRemove",
            "/roost.access.v1.Access/SetCondition",
            "/roost.tso.v1.Timestamp/Allocate",
            "/roost.session.v1.Session/Register",
        ] {
            assert!(!for_clients(path), "{path}");
        }
    }

    /// prost leaves out a map's value that is an empty message, and the Node SDK then cannot decode the reply.
    #[test]
    fn no_reply_to_a_client_has_a_map_of_messages() {
        let pool = prost_reflect::DescriptorPool::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
        let service = pool.get_service_by_name(MILVUS).unwrap();
        let mut pending: Vec<_> = service.methods().map(|method| method.output()).collect();
        let mut seen = std::collections::BTreeSet::new();
        while let Some(message) = pending.pop() {
            if !seen.insert(message.full_name().to_owned()) {
                continue;
            }
            for inner in message.fields().filter_map(|field| field.kind().as_message().cloned()) {
                assert!(!message.is_map_entry(), "declare {} as a repeated entry", message.full_name());
                pending.push(inner);
            }
        }
        assert!(seen.contains("milvus.proto.schema.LongArray"));
    }

    /// A method that has no rule, or that streams its requests, would not be checked.
    #[test]
    fn every_method_of_milvus_clients_can_be_checked() {
        let methods = MethodRegistry::for_tests().unwrap();
        let rules = roost_milvus::access::AccessRules::load().unwrap();
        let client_methods = methods.iter().filter(|(_, method)| method.for_clients && method.etcd.is_none());
        let mut count = 0;
        for (path, method) in client_methods {
            assert!(rules.get(path).is_some() && !method.client_streaming, "{path}");
            count += 1;
        }
        assert!(count > 60);
    }

    #[tokio::test]
    async fn a_refusal_is_a_reply_of_the_methods_own_type() {
        let methods = MethodRegistry::for_tests().unwrap();
        let rejection = Rejection::RateLimited { detail: "full".into() };
        let reply = async |name: &str| {
            let response = methods.get(&format!("/{MILVUS}/{name}")).unwrap().reject(&rejection);
            let collected = response.into_body().collect().await.unwrap();
            assert_eq!(collected.trailers().unwrap().get("grpc-status").unwrap(), "0");
            collected.to_bytes().slice(fields::FRAME_HEADER_LEN..)
        };
        let bare = pb::common::Status::decode(reply("CreateCollection").await).unwrap();
        assert_eq!(bare.code, 8);
        let connect = pb::milvus::ConnectResponse::decode(reply("Connect").await).unwrap();
        assert_eq!(connect.status.unwrap(), bare);
        let states = pb::milvus::ComponentStates::decode(reply("GetComponentStates").await).unwrap();
        assert_eq!(states.status.unwrap().code, 8);
    }
}
