//! One AssignmentDiscover stream: sends the assignments initially and on each change, and receives error reports.

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use prost::Message;
use roost_state_machine::pb::streaming::assignment_discover_request::Command;
use roost_state_machine::pb::streaming::assignment_discover_response::Response;
use roost_state_machine::pb::streaming::{
    AssignmentDiscoverRequest, AssignmentDiscoverResponse, CloseAssignmentDiscoverResponse,
};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tonic::Status;

use super::assignments::PublishedAssignments;
use super::reports::ErrorReportQueue;

pub struct AssignmentListener<S> {
    pub inbound: S,
    pub updates: watch::Receiver<Arc<PublishedAssignments>>,
    pub reports: Arc<ErrorReportQueue>,
    /// The client's address, as `ip:port`.
    pub source: String,
    pub _permit: OwnedSemaphorePermit,
}

impl<S> AssignmentListener<S>
where
    S: Stream<Item = Result<AssignmentDiscoverRequest, Status>> + Unpin + Send + 'static,
{
    /// Returns the encoded responses. The stream ends when the client closes it, disconnects or breaks the protocol.
    pub fn responses(mut self) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
        // Send the current assignments right away.
        self.updates.mark_changed();
        futures::stream::unfold(Some(self), |listener: Option<Self>| async move {
            let mut listener = listener?;
            let (response, has_more) = listener.next().await?;
            Some((response, has_more.then_some(listener)))
        })
    }

    /// Returns the next response, and whether more may follow.
    async fn next(&mut self) -> Option<(Result<Bytes, Status>, bool)> {
        loop {
            tokio::select! {
                changed = self.updates.changed() => {
                    // A dropped sender means that the node has stopped.
                    changed.ok()?;
                    return Some((Ok(self.updates.borrow_and_update().body.clone()), true));
                }
                message = self.inbound.next() => match message?.map(|message| message.command) {
                    Ok(Some(Command::ReportError(report))) => self.reports.enqueue(&report, &self.source),
                    Ok(Some(Command::Close(_))) => return Some((Ok(close_response()), false)),
                    Ok(None) => return Some((Err(Status::invalid_argument("a request without a command")), false)),
                    Err(status) => return Some((Err(status), false)),
                },
            }
        }
    }
}

fn close_response() -> Bytes {
    let response = Some(Response::Close(CloseAssignmentDiscoverResponse {}));
    AssignmentDiscoverResponse { response }.encode_to_vec().into()
}
