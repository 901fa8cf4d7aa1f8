//! WAL producers. Each watches the channel assignments on a Roost node, and appends to the channels in turn, through
//! the streaming node that owns each.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{CALL_TIMEOUT, LoadContext, RETRY_DELAY, lock};
use crate::check::append::Append;
use crate::history::Checker;
use crate::support::streaming::{AppendError, Assignment, Discovery, Owner, Producer};

const APPENDS_PER_STREAM: u64 = 5;
const THINK_TIME: Duration = Duration::from_millis(10);

pub async fn run(ctx: Arc<LoadContext>, number: usize) {
    while !ctx.is_stopped() {
        if let Ok(discovery) = Discovery::open(&ctx.conn(number).internal).await {
            follow_assignments(&ctx, number, discovery).await;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Appends to the assigned channels until the discovery stream ends.
async fn follow_assignments(ctx: &LoadContext, number: usize, mut discovery: Discovery) {
    let mut current = Assignment::default();
    for round in number.. {
        if ctx.is_stopped() {
            return;
        }
        // Pick up a newer assignment if there is one. Block only for the first.
        let wait = if current.owners.is_empty() { CALL_TIMEOUT } else { Duration::from_millis(1) };
        match timeout(wait, discovery.next()).await {
            Ok(Ok(next)) if next.version <= current.version => {
                let message = format!("version {:?} was sent after {:?}", next.version, current.version);
                ctx.report([Checker::Channels.violation(message)]);
                return;
            }
            Ok(Ok(next)) => current = next,
            Ok(Err(_)) => return,
            Err(_) => {}
        }
        let Some((pchannel, owner)) = current.owners.iter().nth(round % current.owners.len().max(1)) else { return };
        // Appends time out instead of waiting for a hung node, which may still respond later.
        append(ctx, pchannel, owner).await;
        sleep(THINK_TIME).await;
    }
}

/// Appends some messages to one channel.
async fn append(ctx: &LoadContext, pchannel: &str, owner: &Owner) {
    // Keep the epoch open until the last response, because it is checked against the WALs once it closes.
    let epoch = ctx.epoch();
    let Ok(Ok(mut producer)) = timeout(CALL_TIMEOUT, Producer::open(pchannel, owner)).await else { return };
    for _ in 0..APPENDS_PER_STREAM {
        match timeout(CALL_TIMEOUT, producer.append(b"chaos")).await {
            Ok(Ok(offset)) => {
                let Owner { term, server_id, .. } = *owner;
                lock(&epoch.appends).push(Append { pchannel: pchannel.to_owned(), term, server_id, offset });
                epoch.completed.fetch_add(1, Ordering::Relaxed);
            }
            Ok(Err(AppendError::Refused(_))) => return,
            Ok(Err(AppendError::Lost(_))) | Err(_) => {
                epoch.open.fetch_add(1, Ordering::Relaxed);
                return;
            }
        }
    }
}
