//! The listener, the metadata and the deadline of a call in the ingress.

use std::time::{Duration, Instant};

use http::Request;
use roost_cluster::call::{self, Call, OpenRequest};
use roost_milvus::access::AuthenticatedOperator;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;

use super::methods::MethodInfo;
use super::wait_policy::WaitPolicy;
use crate::limits;

/// Maximum time by which we shorten the caller's deadline, so that our answer arrives before the caller stops waiting.
const REPLY_MARGIN_MAX: Duration = Duration::from_millis(100);

/// The listener through which a call arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ListenerKind {
    Client,
    Internal,
}

/// An in-flight call. `open_request` keeps its request id live, so that the state machine deduplicates retries.
pub(super) struct ActiveCall {
    pub(super) side: ListenerKind,
    pub(super) call: Call,
    pub(super) open_request: Option<OpenRequest>,
    pub(super) wait_policy: WaitPolicy,
}

/// Builds the call metadata, without a request id.
pub(super) fn new_call(request: &Request<Body>, method: MethodInfo) -> Call {
    let source = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    let timeout = match call::requested_timeout(request.headers()) {
        None if method.long_running => limits::CALL_TIMEOUT_MAX,
        _ => call::effective_timeout(request.headers()),
    };
    Call {
        request: None,
        principal: request
            .extensions()
            .get()
            .map_or_else(|| call::principal(request.headers()), AuthenticatedOperator::principal),
        source: source.map(|address| address.to_string()).unwrap_or_default(),
        deadline: reply_deadline(timeout),
    }
}

pub(super) fn reply_deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.saturating_sub((timeout / 10).min(REPLY_MARGIN_MAX))
}
