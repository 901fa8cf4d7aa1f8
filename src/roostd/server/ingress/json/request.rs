//! Converts JSON requests to the bodies of gRPC calls. Buffered JSON counts in the same budget as requests of gRPC.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use roost_core::rpc::json::{JsonMethod, JsonObjects};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

use crate::budget::Charge;
use crate::etcd::error::{REQUEST_TOO_LARGE, STOPPED, TIMEOUT, TOO_MANY_REQUESTS};
use crate::limits;

/// The maximum length of a request. Base64 needs four bytes for three.
const JSON_BYTES_MAX: usize = limits::ETCD_MESSAGE_BYTES_MAX / 3 * 4;

/// Longer requests may take milliseconds to convert, which would delay keep-alives on the same thread.
const SHORT_BYTES_MAX: usize = 16 << 10;
/// Long requests that are converted at the same time. Each may take forty times its size in memory.
const CONVERSIONS_MAX: usize = 2;

/// Converts single requests, the long ones on threads that may block. Cheap to clone.
#[derive(Clone)]
pub(super) struct Converter(Arc<Semaphore>);

impl Default for Converter {
    fn default() -> Self {
        Converter(Arc::new(Semaphore::new(CONVERSIONS_MAX)))
    }
}

impl Converter {
    pub(super) async fn convert(&self, method: &Arc<JsonMethod>, text: Bytes) -> Result<Bytes, Status> {
        if text.len() <= SHORT_BYTES_MAX {
            return method.request(&text).map_err(Status::invalid_argument);
        }
        let (turn, method) = (self.0.clone().acquire_owned().await.map_err(|_| STOPPED.status())?, method.clone());
        // The thread keeps its turn even if the caller is gone.
        let converting = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            method.request(&text)
        });
        converting.await.map_err(|_| STOPPED.status())?.map_err(Status::invalid_argument)
    }
}

/// Converts the body of a call with one request.
pub(super) async fn whole(
    converter: &Converter,
    method: &Arc<JsonMethod>,
    body: Body,
    charge: &Charge,
) -> Result<Body, Status> {
    let reading = read(body, charge);
    let text = tokio::time::timeout(limits::CALL_TIME_DEFAULT, reading).await.map_err(|_| TIMEOUT.status())??;
    let request = converter.convert(method, text.into()).await?;
    Ok(Body::new(Full::new(request)))
}

async fn read(mut body: Body, charge: &Charge) -> Result<Vec<u8>, Status> {
    let mut text = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            text.extend_from_slice(&data);
            room(text.len(), charge)?;
        }
    }
    Ok(text)
}

fn room(bytes: usize, charge: &Charge) -> Result<(), Status> {
    match bytes > JSON_BYTES_MAX {
        true => Err(REQUEST_TOO_LARGE.status()),
        false if charge.try_set(bytes) => Ok(()),
        false => Err(TOO_MANY_REQUESTS.status()),
    }
}

/// Converts the body of a call with a stream of requests. An invalid first request fails the call, with the reason in
/// `wrong`. A later invalid one only ends the requests, as in etcd.
pub(super) fn stream(
    converter: Converter,
    method: Arc<JsonMethod>,
    body: Body,
    charge: Charge,
    wrong: Arc<OnceLock<Status>>,
) -> Body {
    let requests = Requests { converter, method, body, charge, objects: JsonObjects::default(), any: false };
    let frames = futures::stream::unfold(Some(requests), move |requests| {
        let wrong = wrong.clone();
        async move {
            let mut requests = requests?;
            match requests.next().await {
                Ok(request) => {
                    requests.any = true;
                    Some((Ok(Frame::data(request?)), Some(requests)))
                }
                Err(_) if requests.any => None,
                Err(status) => {
                    // Nothing else sets it.
                    let _ = wrong.set(status.clone());
                    Some((Err(status), None))
                }
            }
        }
    });
    Body::new(StreamBody::new(frames))
}

struct Requests {
    converter: Converter,
    method: Arc<JsonMethod>,
    body: Body,
    charge: Charge,
    objects: JsonObjects,
    any: bool,
}

impl Requests {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(object) = self.objects.take_next().map_err(Status::invalid_argument)? {
                let request = self.converter.convert(&self.method, object).await?;
                room(self.objects.len(), &self.charge)?;
                return Ok(Some(request));
            }
            match self.body.frame().await {
                Some(frame) => {
                    if let Ok(data) = frame?.into_data() {
                        self.objects.push(&data);
                        room(self.objects.len(), &self.charge)?;
                    }
                }
                None if self.objects.is_empty() => return Ok(None),
                None => return Err(Status::invalid_argument("unexpected end of JSON")),
            }
        }
    }
}
