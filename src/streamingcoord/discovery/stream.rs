//! One listener: it receives the assignments at once and after each change, and may send reports in between.

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use prost::Message;
use roost_core::pb::streaming::assignment_discover_request::Command;
use roost_core::pb::streaming::assignment_discover_response::Response;
use roost_core::pb::streaming::{
    AssignmentDiscoverRequest, AssignmentDiscoverResponse, CloseAssignmentDiscoverResponse,
};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tonic::Status;

use super::assignments::Published;
use super::reports::Reports;

/// One client's stream of assignments.
pub struct Listener<S> {
    pub inbound: S,
    pub pictures: watch::Receiver<Arc<Published>>,
    pub reports: Arc<Reports>,
    /// `ip:port`.
    pub source: String,
    pub _room: OwnedSemaphorePermit,
}

impl<S> Listener<S>
where
    S: Stream<Item = Result<AssignmentDiscoverRequest, Status>> + Unpin + Send + 'static,
{
    /// Returns the encoded responses. The stream ends when the client closes it, disconnects or breaks the protocol.
    pub fn responses(mut self) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
        // The first assignments count as a change as well.
        self.pictures.mark_changed();
        futures::stream::unfold(Some(self), |listener: Option<Self>| async move {
            let mut listener = listener?;
            let (response, goes_on) = listener.next().await?;
            Some((response, goes_on.then_some(listener)))
        })
    }

    /// Returns the next response, and whether more may follow.
    async fn next(&mut self) -> Option<(Result<Bytes, Status>, bool)> {
        loop {
            tokio::select! {
                changed = self.pictures.changed() => {
                    // Without a sender the node has stopped.
                    changed.ok()?;
                    return Some((Ok(self.pictures.borrow_and_update().body.clone()), true));
                }
                message = self.inbound.next() => match message?.map(|message| message.command) {
                    Ok(Some(Command::ReportError(report))) => self.reports.take(&report, &self.source),
                    Ok(Some(Command::Close(_))) => return Some((Ok(closed()), false)),
                    Ok(None) => return Some((Err(Status::invalid_argument("a request without a command")), false)),
                    Err(status) => return Some((Err(status), false)),
                },
            }
        }
    }
}

fn closed() -> Bytes {
    let response = Some(Response::Close(CloseAssignmentDiscoverResponse {}));
    AssignmentDiscoverResponse { response }.encode_to_vec().into()
}
