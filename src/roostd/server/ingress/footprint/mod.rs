//! Limits the decoded size (footprint) of a request before it is decoded.
//!
//! An empty list item takes two bytes on the wire but up to hundreds in memory, so the encoded size is a poor bound. A
//! streaming scan adds up the list items of each request without buffering it.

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

use crate::budget::{MemoryAccount, MemoryCharge};
pub(super) use layouts::{LayoutId, MessageLayouts};
use scan::FootprintScan;

/// Maximum size of the lists of one decoded message. That is about two million names, or 200,000 grants.
const FOOTPRINT_MAX: usize = 64 << 20;

/// Wraps the body so that it fails if a decoded message would be too large. The footprint stays charged to the memory
/// budget as long as the request's extensions live.
pub(super) fn limit(mut request: Request<Body>, layouts: &Arc<MessageLayouts>, layout: LayoutId) -> Request<Body> {
    let charge = Arc::new(MemoryCharge::new(MemoryAccount::for_request(request.extensions()), 0));
    request.extensions_mut().insert(charge.clone());
    request.map(|body| Body::new(BoundedBody { body, scan: FootprintScan::new(layouts.clone(), layout), charge }))
}

struct BoundedBody {
    body: Body,
    scan: FootprintScan,
    charge: Arc<MemoryCharge>,
}

impl BoundedBody {
    fn admit(&mut self, data: &[u8]) -> Result<(), Status> {
        let footprint = self.scan.feed(data);
        if footprint > FOOTPRINT_MAX {
            let reason = format!("the request has too many items, or too long a name: more than {FOOTPRINT_MAX} bytes");
            return Err(Status::resource_exhausted(reason));
        }
        if self.charge.try_set(footprint) {
            Ok(())
        } else {
            Err(Status::resource_exhausted("too many large requests are in progress on this node"))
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
