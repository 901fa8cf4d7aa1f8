//! Forwards a unary call. During a cut it waits, because Milvus' processes exit at some errors of their etcd.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use prost::{DecodeError, Message};
use roost_cluster::call::Call;
use roost_cluster::rpc::body::grpc_reply;
use roost_cluster::rpc::{HttpService, call_local, fields};
use roost_etcd::access::EtcdGuard;
use roost_state_machine::limits::MESSAGE_BYTES_MAX;
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RequestOp, ResponseHeader, TxnRequest,
};
use roost_state_machine::pb::migration::{LiveMove, MoveStage};
use tonic::body::Body;
use tonic::{Code, Status};

use super::methods::{DELETE_RANGE, LEASE_LEASES, LEASE_TIME_TO_LIVE, PUT, RANGE, TXN};
use crate::node_state::{MoveView, NodeState};
use crate::old_etcd::Failure;

/// The pause between attempts while the old etcd is down. Its own clients would wait for it too.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// What TimeToLive returns for a lease that does not exist.
const NO_TTL: i64 = -1;

struct ForwardedCall<'a> {
    state: &'a NodeState,
    path: &'static str,
    message: &'a [u8],
    deadline: Instant,
}

/// The ingress ends the call at its deadline.
pub(super) async fn serve(
    state: &NodeState,
    guard: &EtcdGuard,
    inner: impl HttpService,
    path: &'static str,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (parts, body) = request.into_parts();
    let call = parts.extensions.get::<Call>().ok_or_else(|| Status::internal("the call has no deadline"))?;
    let frame = Limited::new(body, MESSAGE_BYTES_MAX).collect().await.map_err(Status::from_error)?.to_bytes();
    let message = fields::unframe(&frame).ok_or_else(|| Status::invalid_argument("a call has one request"))?;
    let call = ForwardedCall { state, path, message, deadline: call.deadline };
    let write = call.decode_write().map_err(|error| Status::invalid_argument(error.to_string()))?;
    guard.check_write(&parts.headers, &write)?;
    if let Some(answer) = call.forward().await? {
        return Ok(grpc_reply(fields::frame(&answer)));
    }
    if writes_for_coordinator(&state.root_path, &write) {
        return Err(Status::failed_precondition("etcdserver: Roost is this cluster's coordinator now"));
    }
    Ok(call_local(inner, Request::from_parts(parts, Body::new(Full::new(frame)))).await)
}

impl ForwardedCall<'_> {
    /// Returns `None` if the call is for Roost's own key space by now.
    async fn forward(&self) -> Result<Option<Bytes>, Status> {
        let mut views = self.state.subscribe();
        loop {
            let view = views.wait_for(|view| !self.is_held(&view.row)).await.map(|view| view.clone());
            let Ok(MoveView { row, etcd: Some(etcd) }) = view else { return Ok(None) };
            if let Some(answer) = self.answer_for_ended(&row) {
                return Ok(Some(answer));
            }
            match etcd.attempt(self.path, self.message).await {
                Err(Failure::NotSent(_)) => {}
                Err(Failure::Failed(status)) if self.is_read() && status.code() == Code::Unavailable => {}
                result => return self.confirm(result.map_err(Status::from)).await,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the old etcd's answer, unless the copy was taken before the call.
    async fn confirm(&self, result: Result<Bytes, Status>) -> Result<Option<Bytes>, Status> {
        let mut views = self.state.subscribe();
        let row = loop {
            views.mark_unchanged();
            let row = self.state.read_current(self.deadline).await;
            let row = row.map_err(|error| Status::unavailable(error.to_string()))?;
            if !self.is_held(&row) || views.changed().await.is_err() {
                break row;
            }
        };
        match result {
            result if row.stage() != MoveStage::Done => return result.map(Some),
            Ok(answer) if self.is_write() && revision_of(&answer) <= row.revision => return Ok(Some(answer)),
            // The copy may have the write.
            Err(status) if self.is_write() && status.code() == Code::Unavailable => return Err(status),
            _ => _ = views.wait_for(|view| view.etcd.is_none()).await,
        }
        Ok(None)
    }

    /// A process that asks about its lease exits if it gets no answer.
    fn is_held(&self, row: &LiveMove) -> bool {
        row.is_cutting() && self.path != LEASE_TIME_TO_LIVE
    }

    fn is_read(&self) -> bool {
        [RANGE, LEASE_TIME_TO_LIVE, LEASE_LEASES].contains(&self.path)
    }

    fn is_write(&self) -> bool {
        [PUT, DELETE_RANGE, TXN].contains(&self.path)
    }

    /// Confirms to Milvus' coordinator that its session has ended, also if the old etcd is down.
    fn answer_for_ended(&self, row: &LiveMove) -> Option<Bytes> {
        let request = (self.path == LEASE_TIME_TO_LIVE).then(|| LeaseTimeToLiveRequest::decode(self.message))?.ok()?;
        let header = Some(ResponseHeader::default());
        let answer = LeaseTimeToLiveResponse { header, id: request.id, ttl: NO_TTL, ..Default::default() };
        row.has_ended(request.id).then(|| answer.encode_to_vec().into())
    }

    /// Returns the call as a transaction, which is empty unless the call may write keys.
    fn decode_write(&self) -> Result<TxnRequest, DecodeError> {
        let request = match self.path {
            TXN => return TxnRequest::decode(self.message),
            PUT => Op::RequestPut(Message::decode(self.message)?),
            DELETE_RANGE => Op::RequestDeleteRange(Message::decode(self.message)?),
            _ => return Ok(TxnRequest::default()),
        };
        Ok(TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() })
    }
}

/// This node may not have noticed yet that the coordinator, whose calls it has held, is gone.
fn writes_for_coordinator(root_path: &str, write: &TxnRequest) -> bool {
    write.success.iter().any(|op| match &op.request {
        Some(Op::RequestPut(put)) => roost_migration::is_coordinator_key(root_path, &put.key),
        _ => false,
    })
}

/// Every response of etcd has its header in the first field.
fn revision_of(answer: &[u8]) -> i64 {
    let header = fields::field(answer, 1).and_then(|header| ResponseHeader::decode(header).ok());
    header.map_or(i64::MAX, |header| header.revision)
}
