//! Serves a Consume stream, which reads any number of vchannels of one pchannel, each with its own start position and
//! filters. Messages that the WAL has already evicted are skipped.

use std::sync::Arc;

use roost_state_machine::pb::streaming::consume_request::Request;
use roost_state_machine::pb::streaming::consume_response::Response;
use roost_state_machine::pb::streaming::create_v_channel_consumer_response::Response as Created;
use roost_state_machine::pb::streaming::deliver_filter::Filter;
use roost_state_machine::pb::streaming::deliver_policy::Policy;
use roost_state_machine::pb::streaming::{
    CloseConsumerResponse, CloseVChannelConsumerResponse, ConsumeMessageReponse, ConsumeRequest, ConsumeResponse,
    CreateVChannelConsumerRequest, CreateVChannelConsumerResponse, CreateVChannelConsumersResponse, DeliverFilter,
    StreamingCode, StreamingError,
};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::channels::OpenChannel;
use super::handler::fenced_error;
use super::message;
use super::node::Node;
use super::wal::{WalError, WalRecord};

/// The maximum number of vchannel consumers on one stream.
const CONSUMERS_MAX: usize = 1024;

/// The number of messages read for one consumer before moving on to the next consumer.
const READ_BATCH_SIZE: usize = 64;

/// The readers that share one stream of a pchannel.
pub struct ConsumeSession {
    node: Arc<Node>,
    pchannel: Arc<OpenChannel>,
    responses: mpsc::Sender<Result<ConsumeResponse, Status>>,
    consumers: Vec<Consumer>,
    last_id: i64,
}

struct Consumer {
    id: i64,
    vchannel: String,
    next_offset: u64,
    filters: Vec<DeliverFilter>,
}

impl ConsumeSession {
    pub fn new(
        node: Arc<Node>,
        pchannel: Arc<OpenChannel>,
        responses: mpsc::Sender<Result<ConsumeResponse, Status>>,
    ) -> Self {
        ConsumeSession { node, pchannel, responses, consumers: Vec::new(), last_id: 0 }
    }

    pub async fn run(mut self, mut requests: Streaming<ConsumeRequest>) {
        let mut end = self.pchannel.wal.end_offset();
        loop {
            end.mark_unchanged();
            while self.deliver().await {}
            if self.responses.is_closed() {
                return;
            }
            let request = tokio::select! {
                () = self.pchannel.closed() => {
                    // The receiver may be gone.
                    let _ = self.responses.send(Err(fenced_error(&self.pchannel))).await;
                    return;
                }
                _ = end.changed() => continue,
                request = requests.message() => match request {
                    Ok(Some(ConsumeRequest { request: Some(request) })) => request,
                    Ok(Some(ConsumeRequest { request: None }) | None) | Err(_) => return,
                },
            };
            let (response, is_last) = self.handle(request);
            if !self.send(response).await || is_last {
                return;
            }
        }
    }

    /// Sends each consumer its next batch. Returns whether more messages may be available.
    async fn deliver(&mut self) -> bool {
        let mut has_more = false;
        for index in 0..self.consumers.len() {
            self.node.inject_delay().await;
            let Some(consumer) = self.consumers.get_mut(index) else { continue };
            let batch = self.pchannel.wal.records(consumer.next_offset, READ_BATCH_SIZE);
            has_more |= batch.len() == READ_BATCH_SIZE;
            let Some(last) = batch.last() else { continue };
            consumer.next_offset = last.offset + 1;
            let consumer_id = consumer.id;
            let mut records = batch;
            records.retain(|record| consumer.matches(record));
            for record in records {
                let message = Some(record.message.as_ref().clone());
                let response = Response::Consume(ConsumeMessageReponse { consumer_id, message });
                if !self.send(response).await {
                    return false;
                }
            }
        }
        has_more
    }

    async fn send(&self, response: Response) -> bool {
        self.responses.send(Ok(ConsumeResponse { response: Some(response) })).await.is_ok()
    }

    /// Returns the response, and whether the stream ends after it.
    fn handle(&mut self, request: Request) -> (Response, bool) {
        match request {
            Request::CreateVchannelConsumer(create) => (Response::CreateVchannel(self.create(create)), false),
            Request::CreateVchannelConsumers(batch) => {
                let create_vchannels = batch.create_vchannels.into_iter().map(|create| self.create(create)).collect();
                (Response::CreateVchannels(CreateVChannelConsumersResponse { create_vchannels }), false)
            }
            Request::CloseVchannel(close) => {
                self.consumers.retain(|consumer| consumer.id != close.consumer_id);
                let closed = CloseVChannelConsumerResponse { consumer_id: close.consumer_id };
                (Response::CloseVchannel(closed), false)
            }
            Request::Close(_) => (Response::Close(CloseConsumerResponse {}), true),
        }
    }

    fn create(&mut self, create: CreateVChannelConsumerRequest) -> CreateVChannelConsumerResponse {
        let response = match self.add(create) {
            Ok(id) => Created::ConsumerId(id),
            Err(WalError { code, cause }) => Created::Error(StreamingError { code: code.into(), cause }),
        };
        CreateVChannelConsumerResponse { response: Some(response) }
    }

    fn add(&mut self, create: CreateVChannelConsumerRequest) -> Result<i64, WalError> {
        let invalid = |cause: &str| Err(WalError::new(StreamingCode::InvaildArgument, cause));
        if !message::belongs_to(&create.vchannel, self.pchannel.wal.name()) {
            return invalid("not a vchannel of this pchannel");
        }
        if self.consumers.len() >= CONSUMERS_MAX {
            return invalid("too many consumers on one stream");
        }
        let parse_offset =
            |id| message::offset(id).ok_or_else(|| WalError::new(StreamingCode::InvaildArgument, "not an id"));
        let next_offset = match create.deliver_policy.and_then(|policy| policy.policy) {
            Some(Policy::All(())) => 0,
            Some(Policy::Latest(())) => *self.pchannel.wal.end_offset().borrow(),
            Some(Policy::StartFrom(id)) => parse_offset(&id)?,
            Some(Policy::StartAfter(id)) => parse_offset(&id)?.saturating_add(1),
            None => return invalid("no place to start from"),
        };
        self.last_id += 1;
        let id = self.last_id;
        let vchannel = create.vchannel;
        let filters = create.deliver_filters;
        self.consumers.push(Consumer { id, vchannel, next_offset, filters });
        Ok(id)
    }
}

impl Consumer {
    fn matches(&self, record: &WalRecord) -> bool {
        let properties = &record.message.properties;
        message::vchannel(properties).is_none_or(|vchannel| vchannel == self.vchannel)
            && self.filters.iter().all(|filter| match &filter.filter {
                None => true,
                Some(Filter::TimeTickGt(bound)) => record.time_tick > bound.time_tick,
                Some(Filter::TimeTickGte(bound)) => record.time_tick >= bound.time_tick,
                Some(Filter::MessageType(types)) => {
                    message::message_type(properties).is_some_and(|kind| types.message_types.contains(&kind))
                }
            })
    }
}
