//! Converts gRPC replies to JSON. A reply is charged to the memory budget during the conversion.

use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use roost_cluster::rpc::fields::FRAME_HEADER_LEN;
use roost_cluster::rpc::json::JsonMethod;
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::budget::{MemoryAccount, MemoryCharge};
use crate::etcd::error::TOO_MANY_REQUESTS;

/// Longer replies take milliseconds to convert, so a blocking thread converts them.
const LARGE_REPLY_BYTES: usize = 1 << 20;

pub(super) async fn unary(
    method: Arc<JsonMethod>,
    response: Response<Body>,
    account: &Arc<MemoryAccount>,
) -> Response<Body> {
    let mut replies = ReplyReader::new(response, account);
    let text = async {
        let message = replies.next().await?.ok_or_else(truncated_error)?;
        // The status follows the reply.
        replies.next().await?;
        render(&method, "", message, "").await
    };
    match text.await {
        Ok(text) => json_response(StatusCode::OK, Body::new(Full::new(text))),
        Err(status) => error_response(&status),
    }
}

/// Converts a streaming response to one JSON line per message. Waits for the first message, so that an early error can
/// set the HTTP status.
pub(super) async fn stream(
    method: Arc<JsonMethod>,
    response: Response<Body>,
    account: &Arc<MemoryAccount>,
    parse_error: &OnceLock<Status>,
) -> Response<Body> {
    let mut lines = LineReader { method, replies: ReplyReader::new(response, account) };
    let first = lines.next().await;
    if let Some(status) = parse_error.get() {
        return error_response(status);
    }
    let first = match first {
        Ok(first) => first,
        Err(status) => return json_response(http_status(status.code()), Body::new(Full::new(error_line(&status)))),
    };
    let rest = futures::stream::unfold(Some(lines), async |lines| {
        let mut lines = lines?;
        match lines.next().await {
            Ok(line) => Some((line?, Some(lines))),
            Err(status) => Some((error_line(&status), None)),
        }
    });
    let all = futures::StreamExt::chain(futures::stream::iter(first), rest);
    let frames = futures::StreamExt::map(all, |line| Ok::<_, Status>(Frame::data(line)));
    json_response(StatusCode::OK, Body::new(StreamBody::new(frames)))
}

/// Returns etcd's response for a gRPC status.
pub(super) fn error_response(status: &Status) -> Response<Body> {
    let code = status.code() as i32;
    let message = status.message();
    let text = json!({ "error": message, "code": code, "message": message }).to_string();
    json_response(http_status(status.code()), Body::new(Full::new(Bytes::from(text))))
}

/// Returns the last line of a stream that fails.
fn error_line(status: &Status) -> Bytes {
    let http = http_status(status.code());
    let error = json!({
        "grpc_code": status.code() as i32,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    });
    Bytes::from(json!({ "error": error }).to_string())
}

fn json_response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Maps codes as grpc-gateway does, which etcd uses.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn truncated_error() -> Status {
    Status::unavailable("etcdserver: the answer broke off")
}

/// Renders a reply as JSON between `prefix` and `suffix`.
async fn render(method: &Arc<JsonMethod>, prefix: &str, message: Bytes, suffix: &str) -> Result<Bytes, Status> {
    let is_large = message.len() > LARGE_REPLY_BYTES;
    let mut text = prefix.as_bytes().to_vec();
    let method = method.clone();
    let suffix = suffix.to_owned();
    let render = move || {
        method.reply_to_json(message, &mut text).map_err(Status::internal)?;
        text.extend_from_slice(suffix.as_bytes());
        Ok(Bytes::from(text))
    };
    if is_large {
        tokio::task::spawn_blocking(render).await.unwrap_or_else(|_| Err(truncated_error()))
    } else {
        render()
    }
}

struct LineReader {
    method: Arc<JsonMethod>,
    replies: ReplyReader,
}

impl LineReader {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(message) = self.replies.next().await? else { return Ok(None) };
        render(&self.method, "{\"result\":", message, "}\n").await.map(Some)
    }
}

/// Splits a gRPC response body into messages.
struct ReplyReader {
    /// The status of a response without a body.
    error: Option<Status>,
    body: Body,
    buffer: BytesMut,
    /// Covers the latest message and its JSON form.
    charge: MemoryCharge,
}

impl ReplyReader {
    fn new(response: Response<Body>, account: &Arc<MemoryAccount>) -> Self {
        let (parts, body) = response.into_parts();
        ReplyReader {
            error: error_status(&parts.headers),
            body,
            buffer: BytesMut::new(),
            charge: MemoryCharge::new(account, 0),
        }
    }

    /// Returns `None` at the end of a successful call.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if let Some(status) = self.error.take() {
            return Err(status);
        }
        loop {
            if let Some(&[_, length @ ..]) = self.buffer.first_chunk::<FRAME_HEADER_LEN>() {
                let length = u32::from_be_bytes(length) as usize;
                if !self.charge.try_set(2 * length) {
                    return Err(TOO_MANY_REQUESTS.status());
                }
                if self.buffer.len() - FRAME_HEADER_LEN >= length {
                    self.buffer.advance(FRAME_HEADER_LEN);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
                self.buffer.reserve(FRAME_HEADER_LEN + length - self.buffer.len());
            }
            match self.body.frame().await {
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(truncated_error()),
                Some(frame) => match frame?.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(frame) => {
                        if let Some(status) = frame.trailers_ref().and_then(error_status) {
                            return Err(status);
                        }
                    }
                },
            }
        }
    }
}

fn error_status(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}
