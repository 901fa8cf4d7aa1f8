//! A user who allocates ids, and timestamps through each API.

use roost_cluster::client::Timestamps;
use roost_state_machine::pb::milvus::AllocTimestampRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::pb::rootcoord::{AllocIdRequest, AllocTimestampRequest as AllocTimestampsRequest};

use super::session::{Failure, call};
use super::{SHORT_TIMEOUT, User, goal};
use crate::history::{Answer, Request, Sequence, Work};
use crate::site::login::Login;
use crate::support::config::SECRET;

pub async fn run(user: &User) {
    let client = user.session(Login::root(), SHORT_TIMEOUT);
    let internal = user.internal_session(SHORT_TIMEOUT);
    // It sends all its calls through one stream to the leader.
    let library = Timestamps::new(user.site.addresses.iter().map(|node| node.internal.clone()).collect(), Some(SECRET));
    while user.pause().await {
        let attempt = async || {
            let api = rand::random_range(0..4);
            let count = if api == 0 { 1 } else { rand::random_range(1..500) };
            let first = async {
                match api {
                    0 => Ok(call!(client, MilvusServiceClient::alloc_timestamp, AllocTimestampRequest {})?.timestamp),
                    1 => {
                        Ok(call!(internal, RootCoordClient::alloc_timestamp, AllocTimestampsRequest { count })?
                            .timestamp)
                    }
                    2 => {
                        library.allocate(count, SHORT_TIMEOUT).await.map_err(|error| Failure::NotYet(error.to_string()))
                    }
                    _ => Ok(call!(internal, RootCoordClient::alloc_id, AllocIdRequest { count })?.id.cast_unsigned()),
                }
            };
            let sequence = if api < 3 { Sequence::Timestamps } else { Sequence::Ids };
            let numbers = |first: &u64| Answer::Numbers(*first..first + u64::from(count));
            user.record(Request::Allocate(sequence), first, numbers).await
        };
        user.history.insist(goal("numbers are allocated", Work::Metadata, SHORT_TIMEOUT), attempt).await;
    }
}
