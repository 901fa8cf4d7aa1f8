//! Tests the window between writing an entry's rows and publishing its events.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

use roost_raft::Host;
use roost_raft::error::ReadError;
use roost_raft::host::HostConfig;
use roost_raft::kv::{Read, Space, Txn};
use roost_raft::machine::{ApplyContext, Machine};
use tokio::time::Instant;

use super::harness::{eventually, member, proposal};
use crate::support::{Op, TestMachine};

/// While it is locked, no event is sent.
static PUBLISH_GATE: Mutex<()> = Mutex::new(());

struct SlowSender;

impl Machine for SlowSender {
    type Event = ();
    const APPLY_VERSION: u32 = 1;

    fn apply(
        &self,
        context: &ApplyContext,
        command: &[u8],
        txn: &mut Txn<'_>,
        events: &mut Vec<()>,
    ) -> io::Result<Vec<u8>> {
        TestMachine.apply(context, command, txn, events)
    }

    /// Marks every command as slow, so that Raft's other tasks keep running during apply.
    fn is_slow(&self, _command: &[u8]) -> bool {
        true
    }

    fn is_routine((): &()) -> bool {
        drop(PUBLISH_GATE.lock());
        false
    }

    fn describe(&self, command: &[u8]) -> String {
        TestMachine.describe(command)
    }

    fn on_restore(&self, _view: &dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// Otherwise one read would find a row in the tables, and the next miss it in a cache that follows the events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::await_holding_lock, reason = "the lock holds up Raft's thread")]
async fn a_barrier_waits_for_the_events_of_rows_that_can_be_seen() {
    let dir = tempfile::tempdir().unwrap();
    let members = BTreeMap::from([(1, member("127.0.0.1:1".into()))]);
    let config = HostConfig::new(1, dir.path().into(), members, "a secret");
    let config = HostConfig { trust_clock: true, min_free_bytes: 1, ballast_bytes: 0, ..config };
    let host = Host::start(config, SlowSender).await.unwrap();
    eventually("a leader", async || host.propose(proposal(&Op::put("first", "1"))).await.ok()).await;

    let held = PUBLISH_GATE.lock().unwrap();
    let proposer = host.clone();
    let proposing = tokio::spawn(async move { proposer.propose(proposal(&Op::put("second", "2"))).await });
    eventually("the row", async || host.view().unwrap().get(Space::STATE, b"second").unwrap()).await;
    let passed = host.read_barrier(Instant::now() + Duration::from_millis(200)).await;
    drop(held);
    assert!(matches!(passed, Err(ReadError::Behind | ReadError::NoQuorum)), "{passed:?}");
    proposing.await.unwrap().unwrap();
    host.stop().await;
}
