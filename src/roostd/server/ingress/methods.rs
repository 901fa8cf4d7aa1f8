//! The properties of each method: its row, which its service declares, and what the compiled descriptors say about its
//! messages. So the ingress can route any method, and answer it in Milvus' own form.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use http::Response;
use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorSet, MethodDescriptorProto};
pub use roost_core::cluster::method_table::Route;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::error::Rejection;
use roost_core::pb;
use roost_core::rpc::body::grpc_reply;
use roost_core::rpc::fields::FRAME_HEADER;
use roost_core::state::operator::Role;
use tonic::body::Body;

use crate::monitor::calls::Kind;

use super::footprint::{LayoutId, Layouts};

const STATUS_TYPE: &str = ".milvus.proto.common.Status";

/// The tables of methods do not match the protocol files.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum MethodsError {
    #[error("the compiled descriptors are damaged: {0}")]
    Descriptors(#[from] prost::DecodeError),
    #[error("{0} has no row in the METHODS of its service")]
    NoRow(String),
    #[error("{0} has a row, but is in no protocol file")]
    NoMethod(String),
    #[error("{0} has two rows")]
    TwoRows(String),
}

/// How long a call of an etcd client may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdCall {
    /// One answer, within the usual time.
    Unary,
    /// One answer, which waits for other clients. Only the caller's own deadline limits the time.
    Waits,
    /// A stream that lives as long as both ends want.
    Stream,
    /// A stream of many pieces, which takes as long as they need.
    Transfer,
}

/// The location of the `common.Status` in a reply message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatusAt {
    /// The reply is a status itself.
    Whole,
    /// The status is in this field.
    Field(u32),
}

/// The properties of one method.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    pub route: Route,
    pub client_streaming: bool,
    pub server_streaming: bool,
    pub listing: bool,
    /// Whether its stream goes on at a node that does not follow the log.
    pub detachable: bool,
    /// The layout of its request.
    pub(super) request: Option<LayoutId>,
    /// Whether a call without a deadline gets the longest time.
    pub patient: bool,
    /// Whether a proxy answers the method, if there is one.
    pub proxied: bool,
    /// Whether the call may be repeated, whatever the outcome of the first attempt.
    pub repeatable: bool,
    /// Whether the client listener serves the method. It must not forward any other method either, because the leader's
    /// peer listener serves every method to a caller with the secret.
    pub for_clients: bool,
    /// Set for the etcd v3 API, whose services send the leader's work to the leader themselves.
    pub etcd: Option<EtcdCall>,
    /// Whether `milvus.password` opens this method of the etcd API.
    pub for_milvus: bool,
    /// The least role that an operator needs.
    pub role: Role,
    /// Whether each call leaves a line in the audit log.
    pub audited: bool,
    /// Its place in [`Methods::kinds`].
    pub place: usize,
    pub(super) status: Option<StatusAt>,
}

/// All methods that a node serves, by path `/package.Service/Method`.
#[derive(Debug)]
pub struct Methods {
    by_path: HashMap<String, Method>,
    pub(super) layouts: Arc<Layouts>,
}

impl Methods {
    /// Fails unless each method of these services has exactly one row, and each row a method.
    pub fn new(tables: &[MethodTable]) -> Result<Self, MethodsError> {
        let set = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET)?;
        let mut messages = HashMap::new();
        for file in &set.file {
            for message in &file.message_type {
                messages.insert(format!(".{}.{}", file.package(), message.name()), message);
            }
        }
        let mut declared = declared_methods(&set, tables);
        let layouts = Arc::new(Layouts::new(&set));
        let mut by_path = HashMap::new();
        for table in tables {
            for row in table.rows {
                let path = table.path(row);
                if by_path.contains_key(&path) {
                    return Err(MethodsError::TwoRows(path));
                }
                let Some(method) = declared.remove(&path) else { return Err(MethodsError::NoMethod(path)) };
                by_path.insert(path, Method::new(by_path.len(), table.api, row, method, &messages, &layouts));
            }
        }
        match declared.into_keys().min() {
            Some(path) => Err(MethodsError::NoRow(path)),
            None => Ok(Methods { by_path, layouts }),
        }
    }

    pub fn get(&self, path: &str) -> Option<Method> {
        self.by_path.get(path).copied()
    }

    /// Returns the methods for the recorder of calls.
    pub fn kinds(&self) -> Vec<Kind> {
        let mut methods = Vec::from_iter(&self.by_path);
        methods.sort_by_key(|(_, method)| method.place);
        methods.into_iter().map(|(path, method)| Kind::of_grpc(path, method.audited, method.waits())).collect()
    }

    #[cfg(test)]
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Method)> {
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

fn etcd_call(row: &Row, method: &MethodDescriptorProto) -> EtcdCall {
    if row.transfer {
        EtcdCall::Transfer
    } else if method.client_streaming() || method.server_streaming() {
        EtcdCall::Stream
    } else if row.waits {
        EtcdCall::Waits
    } else {
        EtcdCall::Unary
    }
}

fn status_at(reply: &str, messages: &HashMap<String, &DescriptorProto>) -> Option<StatusAt> {
    if reply == STATUS_TYPE {
        return Some(StatusAt::Whole);
    }
    let field = messages.get(reply)?.field.iter().find(|field| field.type_name() == STATUS_TYPE)?;
    u32::try_from(field.number()).ok().map(StatusAt::Field)
}

impl Method {
    fn new(
        place: usize,
        api: Api,
        row: &Row,
        method: &MethodDescriptorProto,
        messages: &HashMap<String, &DescriptorProto>,
        layouts: &Layouts,
    ) -> Self {
        Method {
            route: row.route,
            client_streaming: method.client_streaming(),
            server_streaming: method.server_streaming(),
            listing: row.listing,
            detachable: row.detachable,
            request: layouts.id(method.input_type()),
            patient: row.patient,
            proxied: row.proxied,
            repeatable: row.repeatable,
            for_clients: matches!(api, Api::Milvus | Api::Etcd),
            etcd: (api == Api::Etcd).then(|| etcd_call(row, method)),
            for_milvus: row.for_milvus,
            role: row.role,
            audited: row.audited,
            place,
            status: status_at(method.output_type(), messages),
        }
    }

    /// Every change that a user requests is audited. The other calls only read, or are the steady traffic of Milvus'
    /// processes, which they repeat after any break.
    pub(super) fn is_harmless_twice(&self) -> bool {
        self.repeatable || !self.audited || matches!(self.route, Route::Here | Route::Leader)
    }

    fn waits(&self) -> bool {
        self.client_streaming || self.server_streaming || self.etcd == Some(EtcdCall::Waits)
    }

    /// Returns the encoded `common.Status` in the body of a reply.
    #[cfg(test)]
    pub fn status_in<'b>(&self, body: &'b [u8]) -> Option<&'b [u8]> {
        let reply = roost_core::rpc::fields::message(body)?;
        match self.status? {
            StatusAt::Whole => Some(reply),
            StatusAt::Field(number) => roost_core::rpc::fields::field(reply, number),
        }
    }

    /// Builds a reply that rejects the call: in the reply's status if it has one, or else as a gRPC error.
    pub fn refuse(&self, rejection: &Rejection) -> Response<Body> {
        refusal(self.status, rejection)
    }
}

/// See [`Method::refuse`].
pub(super) fn refusal(at: Option<StatusAt>, rejection: &Rejection) -> Response<Body> {
    let Some(at) = at else {
        return rejection.to_tonic().into_http();
    };
    let status = rejection.to_status().encode_to_vec();
    match at {
        StatusAt::Whole => framed(&status),
        StatusAt::Field(number) => framed(&nested(number, &status)),
    }
}

/// Builds a reply of one small message.
pub(super) fn framed(message: &[u8]) -> Response<Body> {
    let mut frame = BytesMut::with_capacity(message.len() + FRAME_HEADER);
    frame.put_u8(0); // not compressed
    frame.put_u32(u32::try_from(message.len()).unwrap_or(0));
    frame.put_slice(message);
    grpc_reply(frame.freeze())
}

/// Encodes a message with one length-delimited field.
fn nested(number: u32, value: &[u8]) -> Vec<u8> {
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
    use roost_core::cluster::leader::tso::TimestampService;
    use roost_core::quota::deny::is_ddl;
    use roost_core::quota::limits::KINDS;

    use super::*;
    use crate::gateway::Gateway;
    use crate::server::tests::tables;

    const MILVUS: &str = Gateway::METHODS.service;

    #[test]
    fn every_service_has_a_table_unless_others_serve_it() {
        let tables = tables();
        let pool = prost_reflect::DescriptorPool::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
        for service in pool.services() {
            // Milvus' nodes and proxies serve these, and the simulator.
            let is_foreign = service.name().contains("Node") || ["Proxy", "Sim"].contains(&service.name());
            let count = tables.iter().filter(|table| table.service == service.full_name()).count();
            assert_eq!(count, usize::from(!is_foreign), "tables of {}", service.full_name());
        }
    }

    #[test]
    fn rows_and_methods_must_match() {
        const ALLOCATE: Row = Row::leader("Allocate");
        const CLOCK: Row = Row::here("Clock");
        const RESET: Row = Row::log("Reset");
        let error = |rows: &'static [Row]| Methods::new(&[MethodTable { rows, ..TimestampService::METHODS }]).err();
        let path = |name: &str| format!("/roost.tso.v1.Timestamp/{name}");
        assert_eq!(error(TimestampService::METHODS.rows), None);
        assert_eq!(error(&[CLOCK]), Some(MethodsError::NoRow(path("Allocate"))));
        assert_eq!(error(&[ALLOCATE, CLOCK, RESET]), Some(MethodsError::NoMethod(path("Reset"))));
        assert_eq!(error(&[ALLOCATE, CLOCK, CLOCK]), Some(MethodsError::TwoRows(path("Clock"))));
    }

    /// The ingress would ignore the mark.
    #[test]
    fn no_row_has_a_mark_of_another_api() {
        for table in tables() {
            for row in table.rows {
                let path = table.path(row);
                assert!(table.api == Api::Milvus || !(row.proxied || row.rate.is_some()), "{path}");
                assert!(table.api == Api::Etcd || !(row.waits || row.transfer || row.for_milvus), "{path}");
                assert!(table.api == Api::Internal || row.role == Role::Admin, "{path}");
                assert!(table.api != Api::Etcd || row.route == Route::Here, "{path}");
            }
        }
    }

    #[test]
    fn every_rate_of_metadata_counts_some_method() {
        for kind in KINDS.into_iter().filter(|kind| is_ddl(*kind)) {
            assert!(Gateway::METHODS.rows.iter().any(|row| row.rate == Some(kind)), "{kind:?}");
        }
    }

    #[test]
    fn every_milvus_reply_has_a_status_and_clients_reach_only_their_methods() {
        let methods = Methods::known().unwrap();
        // Milvus' streaming services reject calls with gRPC's status.
        let with_status = |path: &str| path.starts_with("/milvus.") && !path.starts_with("/milvus.proto.streaming.");
        let bare = methods.iter().filter(|(path, method)| with_status(path) && method.status.is_none());
        let bare: Vec<&str> = bare.map(|(path, _)| path).collect();
        assert_eq!(bare, ["/milvus.proto.milvus.MilvusService/Dummy"]);
        assert!(methods.get("/milvus.proto.milvus.MilvusService/Nonsense").is_none());
        let etcd = |path: &str| methods.get(path).unwrap().etcd;
        assert_eq!(etcd("/etcdserverpb.KV/Put"), Some(EtcdCall::Unary));
        for path in ["/etcdserverpb.Watch/Watch", "/v3electionpb.Election/Observe"] {
            assert_eq!(etcd(path), Some(EtcdCall::Stream), "{path}");
        }
        assert_eq!(etcd("/etcdserverpb.Maintenance/Snapshot"), Some(EtcdCall::Transfer));
        for path in ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"] {
            assert_eq!(etcd(path), Some(EtcdCall::Waits), "{path}");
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
        let mut open: Vec<_> = service.methods().map(|method| method.output()).collect();
        let mut seen = std::collections::BTreeSet::new();
        while let Some(message) = open.pop() {
            if !seen.insert(message.full_name().to_owned()) {
                continue;
            }
            for inner in message.fields().filter_map(|field| field.kind().as_message().cloned()) {
                assert!(!message.is_map_entry(), "declare {} as a repeated entry", message.full_name());
                open.push(inner);
            }
        }
        assert!(seen.contains("milvus.proto.schema.LongArray"));
    }

    /// A method that has no rule, or that streams its requests, would not be checked.
    #[test]
    fn every_method_of_milvus_clients_can_be_checked() {
        let (methods, rules) = (Methods::known().unwrap(), roost_core::access::Rules::known().unwrap());
        let of_clients = methods.iter().filter(|(_, method)| method.for_clients && method.etcd.is_none());
        let mut count = 0;
        for (path, method) in of_clients {
            assert!(rules.get(path).is_some() && !method.client_streaming, "{path}");
            count += 1;
        }
        assert!(count > 60);
    }

    #[tokio::test]
    async fn a_refusal_is_a_reply_of_the_methods_own_type() {
        let methods = Methods::known().unwrap();
        let no = Rejection::RateLimited { detail: "full".into() };
        let reply = async |name: &str| {
            let response = methods.get(&format!("/{MILVUS}/{name}")).unwrap().refuse(&no);
            let collected = response.into_body().collect().await.unwrap();
            assert_eq!(collected.trailers().unwrap().get("grpc-status").unwrap(), "0");
            collected.to_bytes().slice(FRAME_HEADER..)
        };
        let bare = pb::common::Status::decode(reply("CreateCollection").await).unwrap();
        assert_eq!(bare.code, 8);
        let inside = pb::milvus::ConnectResponse::decode(reply("Connect").await).unwrap();
        assert_eq!(inside.status.unwrap(), bare);
        let third = pb::milvus::ComponentStates::decode(reply("GetComponentStates").await).unwrap();
        assert_eq!(third.status.unwrap().code, 8);
    }
}
