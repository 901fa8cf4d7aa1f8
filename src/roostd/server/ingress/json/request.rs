//! Converts JSON requests to gRPC request bodies. Buffered JSON is charged to the same budget as gRPC requests.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use roost_cluster::rpc::json::{JsonMethod, JsonSplitter};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

use crate::budget::MemoryCharge;
use crate::etcd::error::{REQUEST_TOO_LARGE, STOPPED, TIMEOUT, TOO_MANY_REQUESTS};
use crate::limits;

/// The maximum length of a request. Base64 needs four bytes for three.
const JSON_BYTES_MAX: usize = limits::ETCD_MESSAGE_BYTES_MAX / 3 * 4;

/// Longer requests may take milliseconds to convert, which would delay keep-alives on the same thread.
const INLINE_BYTES_MAX: usize = 16 << 10;
/// Maximum number of concurrent large conversions. Each may take forty times its size in memory.
const CONVERSIONS_MAX: usize = 2;

/// Converts individual requests, using a blocking thread for large ones. Cheap to clone.
#[derive(Clone)]
pub(super) struct Converter(Arc<Semaphore>);

impl Default for Converter {
    fn default() -> Self {
        Converter(Arc::new(Semaphore::new(CONVERSIONS_MAX)))
    }
}

impl Converter {
    pub(super) async fn convert(&self, method: &Arc<JsonMethod>, text: Bytes) -> Result<Bytes, Status> {
        if text.len() <= INLINE_BYTES_MAX {
            return method.request_from_json(&text).map_err(Status::invalid_argument);
        }
        let permit = self.0.clone().acquire_owned().await.map_err(|_| STOPPED.status())?;
        let method = method.clone();
        // The thread holds the permit even if the caller disconnects.
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            method.request_from_json(&text)
        });
        task.await.map_err(|_| STOPPED.status())?.map_err(Status::invalid_argument)
    }
}

pub(super) async fn unary(
    converter: &Converter,
    method: &Arc<JsonMethod>,
    body: Body,
    charge: &MemoryCharge,
) -> Result<Body, Status> {
    let reading = read(body, charge);
    let text = tokio::time::timeout(limits::CALL_TIMEOUT_DEFAULT, reading).await.map_err(|_| TIMEOUT.status())??;
    let request = converter.convert(method, text.into()).await?;
    Ok(Body::new(Full::new(request)))
}

async fn read(mut body: Body, charge: &MemoryCharge) -> Result<Vec<u8>, Status> {
    let mut text = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            text.extend_from_slice(&data);
            reserve(text.len(), charge)?;
        }
    }
    Ok(text)
}

fn reserve(bytes: usize, charge: &MemoryCharge) -> Result<(), Status> {
    match bytes > JSON_BYTES_MAX {
        true => Err(REQUEST_TOO_LARGE.status()),
        false if charge.try_set(bytes) => Ok(()),
        false => Err(TOO_MANY_REQUESTS.status()),
    }
}

/// Converts a client-streaming body. An invalid first request fails the call and sets `parse_error`. A later invalid
/// request only ends the request stream, as in etcd.
pub(super) fn stream(
    converter: Converter,
    method: Arc<JsonMethod>,
    body: Body,
    charge: MemoryCharge,
    parse_error: Arc<OnceLock<Status>>,
) -> Body {
    let requests =
        RequestReader { converter, method, body, charge, objects: JsonSplitter::default(), has_started: false };
    let frames = futures::stream::unfold(Some(requests), move |requests| {
        let parse_error = parse_error.clone();
        async move {
            let mut requests = requests?;
            match requests.next().await {
                Ok(request) => {
                    requests.has_started = true;
                    Some((Ok(Frame::data(request?)), Some(requests)))
                }
                Err(_) if requests.has_started => None,
                Err(status) => {
                    // This cannot fail, because there is no other writer.
                    let _ = parse_error.set(status.clone());
                    Some((Err(status), None))
                }
            }
        }
    });
    Body::new(StreamBody::new(frames))
}

struct RequestReader {
    converter: Converter,
    method: Arc<JsonMethod>,
    body: Body,
    charge: MemoryCharge,
    objects: JsonSplitter,
    has_started: bool,
}

impl RequestReader {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(object) = self.objects.take_next().map_err(Status::invalid_argument)? {
                let request = self.converter.convert(&self.method, object).await?;
                reserve(self.objects.len(), &self.charge)?;
                return Ok(Some(request));
            }
            match self.body.frame().await {
                Some(frame) => {
                    if let Ok(data) = frame?.into_data() {
                        self.objects.push(&data);
                        reserve(self.objects.len(), &self.charge)?;
                    }
                }
                None if self.objects.is_empty() => return Ok(None),
                None => return Err(Status::invalid_argument("unexpected end of JSON")),
            }
        }
    }
}
