//! Lease clients. Each grants a lease, attaches a key, renews the lease for a while, and checks when the key is
//! deleted.

use std::sync::Arc;
use std::time::Duration;

use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{CALL_TIMEOUT, LoadContext, NodeConn, RETRY_DELAY};
use crate::check::lease::{LeaseLifetime, check_expiry};
use crate::history::{Checker, Nanos};

const TTL_S: (i64, i64) = (2, 4);
const RENEWALS_MAX: u64 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Everything is measured with one clock, so the tolerance only has to cover rounding.
const EARLY_TOLERANCE: Nanos = 20_000_000;
/// Generous, because each new leader resets a lease to its full TTL, and faults come back to back.
const LATE_TOLERANCE: Nanos = 90_000_000_000;

pub async fn run(ctx: Arc<LoadContext>, number: usize) {
    for count in 0u64.. {
        if ctx.is_stopped() {
            return;
        }
        // After a failed call, the lease expires by itself.
        if run_lease(&ctx, number, &format!("lease/{number}/{count}")).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(CALL_TIMEOUT, call).await.map_err(|_| Status::deadline_exceeded("the client timed out"))?
}

async fn run_lease(ctx: &LoadContext, number: usize, key: &str) -> Result<(), Status> {
    let NodeConn { mut kv, etcd, .. } = ctx.conn(number);
    let ttl = rand::random_range(TTL_S.0..=TTL_S.1);
    let mut renewed = ctx.clock.now();
    let grant = LeaseGrantRequest { id: 0, ttl };
    let lease = with_timeout(LeaseClient::new(etcd).lease_grant(grant)).await?.into_inner();
    let ttl = u64::try_from(lease.ttl).unwrap_or(0) * 1_000_000_000;
    let put = PutRequest { key: key.into(), value: b"x".to_vec(), lease: lease.id, ..PutRequest::default() };
    with_timeout(kv.put(put)).await?;
    for _ in 0..rand::random_range(0..=RENEWALS_MAX) {
        sleep(Duration::from_nanos(ttl / 3)).await;
        let sent_at = ctx.clock.now();
        match renew(&ctx.conn(number), lease.id).await {
            Ok(true) => renewed = sent_at,
            // The lease has expired, or its state is unknown.
            Ok(false) | Err(_) => break,
        }
    }
    loop {
        let get = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let response = with_timeout(ctx.conn(number).kv.range(get)).await;
        let now = ctx.clock.now();
        match response {
            Ok(response) if response.get_ref().kvs.is_empty() => {
                ctx.report(check_expiry(&LeaseLifetime { id: lease.id, ttl, renewed, gone: now }, EARLY_TOLERANCE));
                return Ok(());
            }
            Ok(_) if now > renewed + ttl + LATE_TOLERANCE => {
                let message = format!(
                    "lease {} of {} s is still there after {} s",
                    lease.id,
                    lease.ttl,
                    (now - renewed) / 1_000_000_000
                );
                ctx.report([Checker::Liveness.violation(message)]);
                return Ok(());
            }
            _ => sleep(POLL_INTERVAL).await,
        }
        if ctx.is_stopped() {
            return Ok(());
        }
    }
}

/// Returns whether the lease existed and was renewed.
async fn renew(conn: &NodeConn, id: i64) -> Result<bool, Status> {
    let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
    let mut client = LeaseClient::new(conn.etcd.clone());
    let response =
        with_timeout(async { client.lease_keep_alive(requests).await?.into_inner().message().await }).await?;
    Ok(response.is_some_and(|response| response.ttl > 0))
}
