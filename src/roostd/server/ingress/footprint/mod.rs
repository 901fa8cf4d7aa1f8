//! Bounds the memory that a request takes once it is decoded, before any of it is.
//!
//! An empty item of a list has two bytes on the wire, and up to hundreds in memory. So the size of a message says
//! little. Each request passes through a scan that adds up the items of its lists, and keeps none of its bytes.

mod layouts;
mod scan;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Request;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

use crate::budget::{Account, Charge};
pub(super) use layouts::{LayoutId, Layouts};
use scan::FootprintScan;

/// Maximum size of the lists of one decoded message. That is about two million names, or 200,000 grants.
const FOOTPRINT_MAX: usize = 64 << 20;

/// Returns the request with a body that fails if a message would take too much. The call holds its footprint in the
/// budget for as long as it has the request's extensions.
pub(super) fn bounded(mut request: Request<Body>, layouts: &Arc<Layouts>, layout: LayoutId) -> Request<Body> {
    let charge = Arc::new(Charge::new(Account::of(request.extensions()), 0));
    request.extensions_mut().insert(charge.clone());
    request.map(|body| Body::new(BoundedBody { body, scan: FootprintScan::new(layouts.clone(), layout), charge }))
}

struct BoundedBody {
    body: Body,
    scan: FootprintScan,
    charge: Arc<Charge>,
}

impl BoundedBody {
    fn admit(&mut self, data: &[u8]) -> Result<(), Status> {
        let footprint = self.scan.feed(data);
        if footprint > FOOTPRINT_MAX {
            let why = format!("the request has too many items, or too long a name: more than {FOOTPRINT_MAX} bytes");
            return Err(Status::resource_exhausted(why));
        }
        match self.charge.try_set(footprint) {
            true => Ok(()),
            false => Err(Status::resource_exhausted("too many large requests are in progress on this node")),
        }
    }
}

impl HttpBody for BoundedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()?;
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            self.admit(data)?;
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
