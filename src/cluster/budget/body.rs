//! Buffers request bodies and charges them to the memory budget.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{MemoryAccount, MemoryCharge};
use crate::rpc::fields::FRAME_HEADER_LEN;

/// No socket read is this large, so a chunk of this size is a decompressed message that owns its buffer.
const ZERO_COPY_BYTES_MIN: usize = 1 << 20;

/// A request body or its prefix, charged to the budget.
pub struct BufferedBody {
    pub bytes: Bytes,
    _charge: MemoryCharge,
}

/// The reason why a body was not read completely.
#[derive(Debug)]
pub enum BodyError {
    OverBudget,
    Rejected(Status),
}

/// The message names the setting, because even a single request can be too large for a small node.
pub fn over_budget() -> Rejection {
    Rejection::RateLimited { detail: "too many bytes in progress for this node's memory (node.memory_bytes)".into() }
}

pub async fn read_body(body: Body, account: &Arc<MemoryAccount>) -> Result<BufferedBody, BodyError> {
    read_body_up_to(limits::MESSAGE_BYTES_MAX, body, account).await
}

/// Reads a complete request whose message has at most `limit` bytes.
pub async fn read_body_up_to(
    limit: usize,
    body: Body,
    account: &Arc<MemoryAccount>,
) -> Result<BufferedBody, BodyError> {
    match read_prefix(|read| read.len() > limit + FRAME_HEADER_LEN, body, account).await? {
        (buffered, None) => Ok(buffered),
        (_, Some(_)) => {
            let reason = format!("the request is larger than {limit} bytes");
            Err(BodyError::Rejected(Status::resource_exhausted(reason)))
        }
    }
}

/// Reads the body until `is_enough` accepts the prefix, and also returns the unread remainder. Each chunk is charged
/// before the next one is read.
pub async fn read_prefix(
    is_enough: impl Fn(&[u8]) -> bool,
    mut body: Body,
    account: &Arc<MemoryAccount>,
) -> Result<(BufferedBody, Option<Body>), BodyError> {
    let mut bytes = BytesMut::new();
    let charge = MemoryCharge::new(account, 0);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(to_body_error)?;
        // gRPC does not use trailers in requests.
        let Ok(data) = frame.into_data() else { continue };
        if !charge.try_set(bytes.len() + data.len()) {
            return Err(BodyError::OverBudget);
        }
        if bytes.is_empty() && data.len() >= ZERO_COPY_BYTES_MIN {
            bytes = data.into();
        } else {
            // Copy, because a small chunk may pin the connection's whole read buffer.
            bytes.extend_from_slice(&data)
        }
        if is_enough(&bytes) {
            return Ok((BufferedBody { bytes: bytes.freeze(), _charge: charge }, Some(body)));
        }
    }
    Ok((BufferedBody { bytes: bytes.freeze(), _charge: charge }, None))
}

/// Preserves the status of a layer that rejected the body. All other errors are transport errors.
fn to_body_error(status: Status) -> BodyError {
    match status.code() {
        Code::InvalidArgument | Code::ResourceExhausted => BodyError::Rejected(status),
        _ => BodyError::Rejected(Status::invalid_argument("cannot read the request's body")),
    }
}
