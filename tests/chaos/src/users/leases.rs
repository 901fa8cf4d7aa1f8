//! A user who takes a lease, renews it for a while, and then waits until its key is gone.

use std::time::Duration;

use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, PutRequest, RangeRequest,
};
use tokio::time::{Instant, sleep, timeout};

use super::keys::{log_in, path};
use super::session::{Outcome, Session, call, until, without_status};
use super::{SHORT_TIMEOUT, User, goal};
use crate::history::{Fact, Work};

const TTL: Duration = Duration::from_secs(3);
const RENEWALS_MAX: u32 = 6;

without_status!(LeaseGrantResponse);

pub async fn run(user: &User) {
    let session = log_in(user).await;
    while user.pause().await {
        let key = path(user, &format!("lease/{}", user.history.next_id()));
        // The server cannot have begun to count any earlier.
        let mut renewed = Instant::now();
        let Ok(id) = grant(&session, &key).await else { continue };
        for _ in 0..rand::random_range(0..=RENEWALS_MAX) {
            sleep(TTL / 3).await;
            let sent = Instant::now();
            match renew(&session, id).await {
                Some(1..) => renewed = sent,
                Some(_) => break,
                None => {}
            }
        }
        let is_gone = async || {
            let reply = call!(session, KvClient::range, RangeRequest { key: key.clone().into() })?;
            until(reply.kvs.is_empty(), "the key is there")
        };
        user.history.insist(goal("a lease ends", Work::Metadata, SHORT_TIMEOUT + TTL), is_gone).await;
        user.history.learn(Fact::LeaseEnded { ttl: TTL, since_renewal: renewed.elapsed() });
    }
}

async fn grant(session: &Session, key: &str) -> Outcome<i64> {
    let lease = call!(session, LeaseClient::lease_grant, LeaseGrantRequest { ttl: TTL.as_secs().cast_signed() })?.id;
    call!(session, KvClient::put, PutRequest { key: key.into(), lease }).map(|_| lease)
}

/// Returns the time to live, which is 0 for a lease that has ended.
async fn renew(session: &Session, id: i64) -> Option<i64> {
    let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
    let mut replies = call!(session, LeaseClient::lease_keep_alive, requests).ok()?;
    Some(timeout(SHORT_TIMEOUT, replies.message()).await.ok()?.ok()??.ttl)
}
