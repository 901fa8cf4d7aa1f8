//! Converts the replies of gRPC to JSON. A reply counts in the budget while it is converted.

use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use roost_core::rpc::fields::FRAME_HEADER;
use roost_core::rpc::json::JsonMethod;
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::budget::{Account, Charge};
use crate::etcd::error::TOO_MANY_REQUESTS;

/// Longer replies take milliseconds to convert, so a blocking thread converts them.
const LONG_REPLY_BYTES: usize = 1 << 20;

/// Converts the response of a call with one reply.
pub(super) async fn whole(method: Arc<JsonMethod>, answer: Response<Body>, account: &Arc<Account>) -> Response<Body> {
    let mut replies = Replies::of(answer, account);
    let text = async {
        let message = replies.next().await?.ok_or_else(broken_off)?;
        // The status follows the reply.
        replies.next().await?;
        write(&method, "", message, "").await
    };
    match text.await {
        Ok(text) => json(StatusCode::OK, Body::new(Full::new(text))),
        Err(status) => refusal(&status),
    }
}

/// Converts the response of a call with a stream of replies. Each reply is a line. The response begins with the first
/// reply, so that an error before it determines the status.
pub(super) async fn stream(
    method: Arc<JsonMethod>,
    answer: Response<Body>,
    account: &Arc<Account>,
    wrong: &OnceLock<Status>,
) -> Response<Body> {
    let mut lines = Lines { method, replies: Replies::of(answer, account) };
    let first = lines.next().await;
    if let Some(status) = wrong.get() {
        return refusal(status);
    }
    let first = match first {
        Ok(first) => first,
        Err(status) => return json(http_status(status.code()), Body::new(Full::new(last_line(&status)))),
    };
    let rest = futures::stream::unfold(Some(lines), async |lines| {
        let mut lines = lines?;
        match lines.next().await {
            Ok(line) => Some((line?, Some(lines))),
            Err(status) => Some((last_line(&status), None)),
        }
    });
    let all = futures::StreamExt::chain(futures::stream::iter(first), rest);
    let frames = futures::StreamExt::map(all, |line| Ok::<_, Status>(Frame::data(line)));
    json(StatusCode::OK, Body::new(StreamBody::new(frames)))
}

/// Returns etcd's response for a gRPC status.
pub(super) fn refusal(status: &Status) -> Response<Body> {
    let (code, message) = (status.code() as i32, status.message());
    let text = json!({ "error": message, "code": code, "message": message }).to_string();
    json(http_status(status.code()), Body::new(Full::new(Bytes::from(text))))
}

/// Returns the last line of a stream that fails.
fn last_line(status: &Status) -> Bytes {
    let http = http_status(status.code());
    let error = json!({
        "grpc_code": status.code() as i32,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    });
    Bytes::from(json!({ "error": error }).to_string())
}

fn json(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Returns the HTTP status of grpc-gateway, which etcd uses.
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

fn broken_off() -> Status {
    Status::unavailable("etcdserver: the answer broke off")
}

/// Converts a reply, and puts it between two texts.
async fn write(method: &Arc<JsonMethod>, before: &str, message: Bytes, behind: &str) -> Result<Bytes, Status> {
    let long = message.len() > LONG_REPLY_BYTES;
    let mut text = before.as_bytes().to_vec();
    let (method, behind) = (method.clone(), behind.to_owned());
    let write = move || {
        method.reply(message, &mut text).map_err(Status::internal)?;
        text.extend_from_slice(behind.as_bytes());
        Ok(Bytes::from(text))
    };
    match long {
        true => tokio::task::spawn_blocking(write).await.unwrap_or_else(|_| Err(broken_off())),
        false => write(),
    }
}

struct Lines {
    method: Arc<JsonMethod>,
    replies: Replies,
}

impl Lines {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(message) = self.replies.next().await? else { return Ok(None) };
        write(&self.method, "{\"result\":", message, "}\n").await.map(Some)
    }
}

/// The messages of a reply's body.
struct Replies {
    /// The status of a response without a body.
    refused: Option<Status>,
    body: Body,
    buffer: BytesMut,
    /// For the last message and its JSON.
    charge: Charge,
}

impl Replies {
    fn of(answer: Response<Body>, account: &Arc<Account>) -> Self {
        let (parts, body) = answer.into_parts();
        Replies { refused: refused(&parts.headers), body, buffer: BytesMut::new(), charge: Charge::new(account, 0) }
    }

    /// Returns `None` at the end of a successful call.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if let Some(status) = self.refused.take() {
            return Err(status);
        }
        loop {
            if let Some(&[_, length @ ..]) = self.buffer.first_chunk::<FRAME_HEADER>() {
                let length = u32::from_be_bytes(length) as usize;
                if !self.charge.try_set(2 * length) {
                    return Err(TOO_MANY_REQUESTS.status());
                }
                if self.buffer.len() - FRAME_HEADER >= length {
                    self.buffer.advance(FRAME_HEADER);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
                self.buffer.reserve(FRAME_HEADER + length - self.buffer.len());
            }
            match self.body.frame().await {
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(broken_off()),
                Some(frame) => match frame?.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(frame) => {
                        if let Some(status) = frame.trailers_ref().and_then(refused) {
                            return Err(status);
                        }
                    }
                },
            }
        }
    }
}

fn refused(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}
