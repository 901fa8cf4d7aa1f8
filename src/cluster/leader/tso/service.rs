//! The streaming gRPC service for timestamps. Requests that arrive together share one leadership check.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use futures::{Stream, StreamExt, stream};
use roost_state_machine::limits;
use roost_state_machine::pb::tso::timestamp_server::Timestamp;
use roost_state_machine::pb::tso::{AllocateRequest, AllocateResponse, ClockRequest, ClockResponse};
use tonic::{Request, Response, Status, Streaming};

use super::oracle::{TsoAllocator, TsoError};
use crate::method_table::{ApiKind, MethodSpec, MethodTable};
use crate::raft_node::RaftNodeError;
use crate::retry;

/// Maximum number of requests answered after one leadership check.
const TIMESTAMP_BATCH_MAX: usize = 256;

#[derive(Clone)]
pub struct TimestampService {
    oracle: Arc<TsoAllocator>,
}

type Responses = Vec<Result<AllocateResponse, Status>>;

impl TimestampService {
    pub fn new(oracle: Arc<TsoAllocator>) -> Self {
        TimestampService { oracle }
    }

    /// Reserves a range for each request of the batch, and confirms leadership once before responding.
    async fn allocate_batch(oracle: Arc<TsoAllocator>, batch: Vec<Result<AllocateRequest, Status>>) -> Responses {
        let deadline = Instant::now() + limits::CALL_TIMEOUT_DEFAULT;
        let mut responses = Responses::with_capacity(batch.len());
        let mut term = None;
        for request in batch {
            let AllocateRequest { id, count } = match request {
                Ok(request) => request,
                Err(status) => {
                    responses.push(Err(status));
                    break;
                }
            };
            match oracle.reserve(count, deadline).await {
                // The batch spans two terms. The earlier term is over, so its ranges must not be returned.
                Ok((_, range_term)) if term.is_some_and(|earlier| earlier != range_term) => {
                    return vec![Err(not_leader())];
                }
                Ok((first, range_term)) => {
                    term = Some(range_term);
                    responses.push(Ok(AllocateResponse { id, first, count, error: String::new() }));
                }
                Err(TsoError::NotLeader) => return vec![Err(not_leader())],
                Err(error) => {
                    responses.push(Ok(AllocateResponse { id, first: 0, count: 0, error: error.to_string() }));
                }
            }
        }
        match term {
            Some(term) if oracle.confirm_leader(term).await.is_err() => vec![Err(not_leader())],
            _ => responses,
        }
    }
}

/// Returns the status that ends the stream. The client then opens a new stream, which goes to the new leader.
fn not_leader() -> Status {
    retry::to_status(&RaftNodeError::NotLeader)
}

impl TimestampService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.tso.v1.Timestamp",
        api: ApiKind::Internal,
        methods: &[MethodSpec::leader("Allocate").unaudited(), MethodSpec::local("Clock").unaudited()],
    };
}

#[tonic::async_trait]
impl Timestamp for TimestampService {
    type AllocateStream = Pin<Box<dyn Stream<Item = Result<AllocateResponse, Status>> + Send>>;

    async fn allocate(
        &self,
        request: Request<Streaming<AllocateRequest>>,
    ) -> Result<Response<Self::AllocateStream>, Status> {
        let oracle = self.oracle.clone();
        let responses = request
            .into_inner()
            .ready_chunks(TIMESTAMP_BATCH_MAX)
            .then(move |batch| Self::allocate_batch(oracle.clone(), batch))
            .flat_map(stream::iter);
        Ok(Response::new(Box::pin(responses)))
    }

    async fn clock(&self, _request: Request<ClockRequest>) -> Result<Response<ClockResponse>, Status> {
        Ok(Response::new(ClockResponse { now_ms: self.oracle.clock.wall_ms() }))
    }
}
