//! The properties of each method: where it must run, whether it streams, and where its reply has Milvus' status. So the
//! ingress can answer any method in Milvus' own form. The message types come from the compiled descriptors.

use std::collections::HashMap;

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet, MethodDescriptorProto};
use roost_core::error::Rejection;
use roost_core::pb;
use roost_core::rpc::fields::FRAME_HEADER;
use tonic::body::Body;

use super::audit::is_audited;
use super::routes::{
    DATA_COORD, ETCD, ETCD_TRANSFERS, ETCD_WAITS, LISTINGS, MILVUS, ON_THE_LEADER, PATIENT, PROXIED, REPEATABLE, ROUTES,
};

/// Which node executes a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The node that was called.
    Here,
    /// The leader.
    Leader,
    /// The leader, which writes to the log under the call's request id.
    Log,
    /// The leader. The call is never repeated once it may have arrived, because two leader transfers do not have the
    /// effect of one.
    Once,
}

const STATUS_TYPE: &str = ".milvus.proto.common.Status";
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
enum StatusAt {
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
    /// Whether each call leaves a line in the audit log.
    pub audited: bool,
    status: Option<StatusAt>,
}

/// All methods that this binary has, by path `/package.Service/Method`.
#[derive(Debug)]
pub struct Methods {
    by_path: HashMap<String, Method>,
}

impl Methods {
    /// Reads the compiled descriptors.
    pub fn known() -> Result<Self, prost::DecodeError> {
        let set = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET)?;
        let mut messages = HashMap::new();
        for file in &set.file {
            for message in &file.message_type {
                messages.insert(format!(".{}.{}", file.package(), message.name()), message);
            }
        }
        let by_path = set.file.iter().flat_map(|file| methods_of(file, &messages)).collect();
        Ok(Methods { by_path })
    }

    pub fn get(&self, path: &str) -> Option<Method> {
        self.by_path.get(path).copied()
    }

    #[cfg(test)]
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Method)> {
        self.by_path.iter().map(|(path, method)| (path.as_str(), method))
    }
}

fn methods_of(file: &FileDescriptorProto, messages: &HashMap<String, &DescriptorProto>) -> Vec<(String, Method)> {
    let mut methods = Vec::new();
    for service in &file.service {
        let full_name = format!("{}.{}", file.package(), service.name());
        for method in &service.method {
            let proxied = PROXIED.iter().find(|(name, _)| full_name == MILVUS && *name == method.name());
            let writes = matches!(listed_route(&full_name, method.name()), Some(Route::Log | Route::Once));
            let found = Method {
                route: route(&full_name, method.name()),
                client_streaming: method.client_streaming(),
                server_streaming: method.server_streaming(),
                listing: LISTINGS.iter().any(|(name, names)| *name == full_name && names.contains(&method.name())),
                patient: PATIENT.contains(&method.name()),
                proxied: proxied.is_some(),
                repeatable: proxied.is_some_and(|(_, repeatable)| *repeatable)
                    || full_name == DATA_COORD && REPEATABLE.contains(&method.name()),
                for_clients: full_name == MILVUS || ETCD.contains(&file.package()),
                etcd: ETCD.contains(&file.package()).then(|| etcd_call(&full_name, method)),
                audited: proxied.is_none() && is_audited(&full_name, method.name(), writes),
                status: status_at(method.output_type(), messages),
            };
            methods.push((format!("/{full_name}/{}", method.name()), found));
        }
    }
    methods
}

fn route(service: &str, method: &str) -> Route {
    listed_route(service, method).unwrap_or(if ON_THE_LEADER.contains(&service) { Route::Log } else { Route::Here })
}

fn listed_route(service: &str, method: &str) -> Option<Route> {
    ROUTES.iter().find(|(name, _, methods)| *name == service && methods.contains(&method)).map(|(_, route, _)| *route)
}

fn etcd_call(service: &str, method: &MethodDescriptorProto) -> EtcdCall {
    let named = (service, method.name());
    match method.client_streaming() || method.server_streaming() {
        true if ETCD_TRANSFERS.contains(&named) => EtcdCall::Transfer,
        true => EtcdCall::Stream,
        false if ETCD_WAITS.contains(&named) => EtcdCall::Waits,
        false => EtcdCall::Unary,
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
    /// Returns the encoded `common.Status` in the body of a reply.
    pub fn status_in<'b>(&self, body: &'b [u8]) -> Option<&'b [u8]> {
        let reply = roost_core::rpc::fields::message(body)?;
        match self.status? {
            StatusAt::Whole => Some(reply),
            StatusAt::Field(number) => roost_core::rpc::fields::field(reply, number),
        }
    }

    /// Builds a reply that rejects the call: in the reply's status if it has one, or else as a gRPC error.
    pub fn refuse(&self, rejection: &Rejection) -> Response<Body> {
        let Some(at) = self.status else {
            return rejection.to_tonic().into_http();
        };
        let status = rejection.to_status().encode_to_vec();
        let message = match at {
            StatusAt::Whole => status,
            StatusAt::Field(number) => nested(number, &status),
        };
        let mut frame = BytesMut::with_capacity(message.len() + FRAME_HEADER);
        frame.put_u8(0); // not compressed
        // A status is a few hundred bytes.
        frame.put_u32(u32::try_from(message.len()).unwrap_or(0));
        frame.put_slice(&message);
        grpc_reply(frame.freeze())
    }
}

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Encodes a message with one length-delimited field.
fn nested(number: u32, value: &[u8]) -> Vec<u8> {
    const LENGTH_DELIMITED: u64 = 2;
    let mut message = Vec::with_capacity(value.len() + 12);
    prost::encoding::encode_varint(u64::from(number) << 3 | LENGTH_DELIMITED, &mut message);
    prost::encoding::encode_varint(value.len() as u64, &mut message);
    message.extend_from_slice(value);
    message
}

/// Builds the reply of a unary call from one message, which already has its header of five bytes.
pub fn grpc_reply(frame: Bytes) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_that_is_counted_is_served() {
        let methods = Methods::known().unwrap();
        for (path, _) in roost_core::quota::counted() {
            assert!(methods.get(&path).is_some_and(|method| method.for_clients), "{path}");
        }
    }

    #[test]
    fn every_route_names_a_method_and_every_milvus_reply_has_a_status() {
        let methods = Methods::known().unwrap();
        for (service, route, names) in ROUTES {
            for name in *names {
                let method = methods.get(&format!("/{service}/{name}"));
                assert_eq!(method.map(|m| m.route), Some(*route), "{service}/{name}");
            }
        }
        for (service, names) in LISTINGS {
            for name in *names {
                assert!(methods.get(&format!("/{service}/{name}")).unwrap().listing, "{service}/{name}");
            }
        }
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
        for (service, method) in ETCD_TRANSFERS {
            assert_eq!(etcd(&format!("/{service}/{method}")), Some(EtcdCall::Transfer), "{service}");
        }
        for (service, method) in ETCD_WAITS {
            assert_eq!(etcd(&format!("/{service}/{method}")), Some(EtcdCall::Waits), "{service}");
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
            assert_eq!(collected.trailers().unwrap().get(GRPC_STATUS).unwrap(), "0");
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
