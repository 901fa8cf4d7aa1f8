//! Buffers the bodies of requests within the budget.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use roost_core::error::Rejection;
use roost_core::rpc::fields::FRAME_HEADER;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{Account, Charge};
use crate::limits;

/// No connection reads this much at once, so such a piece is an inflated message with a buffer of its own.
const OWN_BUFFER_BYTES: usize = 1 << 20;

/// A request, or its beginning, with its charge.
pub struct BufferedBody {
    pub bytes: Bytes,
    _charge: Charge,
}

/// The reason why a body was not read completely.
#[derive(Debug)]
pub enum BodyError {
    NoRoom,
    Refused(Status),
}

/// Names the setting, because a request can be too large for a small node even when it is alone.
pub fn no_room() -> Rejection {
    Rejection::RateLimited { detail: "too many bytes in progress for this node's memory (node.memory_bytes)".into() }
}

/// Reads a complete request.
pub async fn keep(body: Body, account: &Arc<Account>) -> Result<BufferedBody, BodyError> {
    keep_up_to(limits::MESSAGE_BYTES_MAX, body, account).await
}

/// Reads a complete request whose message has at most `most` bytes.
pub async fn keep_up_to(most: usize, body: Body, account: &Arc<Account>) -> Result<BufferedBody, BodyError> {
    match begin(|read| read.len() > most + FRAME_HEADER, body, account).await? {
        (kept, None) => Ok(kept),
        (_, Some(_)) => {
            let refusal = format!("the request is larger than {most} bytes");
            Err(BodyError::Refused(Status::resource_exhausted(refusal)))
        }
    }
}

/// Reads a request until the part that has arrived is enough, and returns the unread rest. Every piece is charged
/// before the next one is read.
pub async fn begin(
    is_enough: impl Fn(&[u8]) -> bool,
    mut body: Body,
    account: &Arc<Account>,
) -> Result<(BufferedBody, Option<Body>), BodyError> {
    let (mut bytes, charge) = (BytesMut::new(), Charge::new(account, 0));
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(unreadable)?;
        // gRPC does not use trailers in requests.
        let Ok(data) = frame.into_data() else { continue };
        if !charge.try_set(bytes.len() + data.len()) {
            return Err(BodyError::NoRoom);
        }
        match bytes.is_empty() && data.len() >= OWN_BUFFER_BYTES {
            true => bytes = data.into(),
            // Copied, because a small piece may keep the whole read buffer of its connection in memory.
            false => bytes.extend_from_slice(&data),
        }
        if is_enough(&bytes) {
            return Ok((BufferedBody { bytes: bytes.freeze(), _charge: charge }, Some(body)));
        }
    }
    Ok((BufferedBody { bytes: bytes.freeze(), _charge: charge }, None))
}

/// Keeps the verdict of a layer that has looked into the body. Other errors come from the connection.
fn unreadable(status: Status) -> BodyError {
    match status.code() {
        Code::InvalidArgument | Code::ResourceExhausted => BodyError::Refused(status),
        _ => BodyError::Refused(Status::invalid_argument("cannot read the request's body")),
    }
}
