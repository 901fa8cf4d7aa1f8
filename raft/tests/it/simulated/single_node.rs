//! Clusters with a single node.

use std::fmt::{Debug, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_raft::error::ReadError;
use roost_raft::kv::{Read, Space};
use tokio::time::{Instant, sleep};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::harness::{Disk, SimulatedHost, run};
use crate::cluster::harness::proposal;
use crate::support::Op;

/// Runs the node until `test` has finished.
fn run_single_node<T: Send + 'static>(disk: Disk, test: impl AsyncFnOnce(SimulatedHost) -> T + Send + 'static) -> T {
    run(vec![disk], |_| {}, async |cluster| test(cluster.hosts[&1].clone()).await)
}

async fn wait_for_leadership(host: &SimulatedHost) {
    host.leadership().wait_for(|seen| seen.is_self).await.unwrap();
}

#[test]
fn acknowledged_writes_survive_the_loss_of_unsynced_data() {
    let disk = Disk::new();
    run_single_node(disk.clone(), async |host| {
        wait_for_leadership(&host).await;
        host.propose(proposal(&Op::put("key", "value"))).await.unwrap();
    });
    disk.engine.lose_unsynced();
    let found = run_single_node(disk, async |host| {
        host.read_barrier(Instant::now() + Duration::from_secs(5)).await.unwrap();
        host.view().unwrap().get(Space::STATE, b"key").unwrap()
    });
    assert_eq!(found.as_deref(), Some(&b"value"[..]));
}

#[test]
fn a_start_replays_the_committed_entries_before_any_election() {
    let disk = Disk::new();
    run_single_node(disk.clone(), async |host| {
        wait_for_leadership(&host).await;
        for key in 0..100_u8 {
            host.propose(proposal(&Op::put([key], "value"))).await.unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    });
    disk.engine.lose_unsynced();
    assert_eq!(disk.engine.get(Space::STATE, &[0]).unwrap(), None, "the state was only in memory");
    let found = run_single_node(disk, async |host| host.view().unwrap().get(Space::STATE, &[98]).unwrap());
    assert_eq!(found.as_deref(), Some(&b"value"[..]));
}

#[test]
fn a_stop_leaves_nothing_to_replay() {
    let disk = Disk::new();
    run_single_node(disk.clone(), async |host| {
        wait_for_leadership(&host).await;
        host.propose(proposal(&Op::put("key", "value"))).await.unwrap();
        host.stop().await;
    });
    disk.engine.lose_unsynced();
    assert!(disk.engine.get(Space::STATE, b"key").unwrap().is_some());
}

#[test]
fn a_read_without_a_leader_waits_instead_of_spinning() {
    let disk = Disk::new();
    run_single_node(disk.clone(), async |host| wait_for_leadership(&host).await);
    // After its restart, the node has a term but no leader until the lease that it may have granted has expired.
    let refused = run_single_node(disk, async |host| {
        host.leadership().wait_for(|seen| seen.term > 0).await.unwrap();
        host.read_barrier(Instant::now() + Duration::from_millis(50)).await
    });
    assert_eq!(refused, Err(ReadError::NoQuorum));
}

#[test]
fn a_read_of_a_stopped_node_is_refused_instead_of_spinning() {
    let refused = run_single_node(Disk::new(), async |host| {
        wait_for_leadership(&host).await;
        host.stop().await;
        host.read_barrier(Instant::now() + Duration::from_secs(5)).await
    });
    assert_eq!(refused, Err(ReadError::Stopped));
}

/// A former leader may have committed entries that it has not applied, and must not guess which ones.
#[test]
fn a_restarted_leader_has_to_be_elected_again() {
    let disk = Disk::new();
    let term = async |host: SimulatedHost| {
        wait_for_leadership(&host).await;
        host.leadership().borrow().term
    };
    let before = run_single_node(disk.clone(), term);
    assert!(run_single_node(disk, term) > before);
}

/// The texts of all warnings.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<String>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }

    fn new_span(&self, _span: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut self.clone());
    }

    fn record(&self, _span: &span::Id, _values: &span::Record<'_>) {}
    fn record_follows_from(&self, _span: &span::Id, _follows: &span::Id) {}
    fn enter(&self, _span: &span::Id) {}
    fn exit(&self, _span: &span::Id) {}
}

impl Visit for Warnings {
    fn record_debug(&mut self, _field: &Field, value: &dyn Debug) {
        writeln!(self.0.lock(), "{value:?}").unwrap();
    }
}

#[test]
fn syncs_that_are_slow_for_the_election_timeout_cause_a_warning() {
    let warned = |sync_ms| {
        let disk = Disk { sync: Duration::from_millis(sync_ms), ..Disk::new() };
        run_single_node(disk, async |host| {
            let warnings = Warnings::default();
            let _guard = tracing::subscriber::set_default(warnings.clone());
            wait_for_leadership(&host).await;
            // Housekeeping runs every second.
            sleep(Duration::from_secs(3)).await;
            warnings.0.lock().contains("syncing the write-ahead log takes more than a tenth of the election timeout")
        })
    };
    assert!(warned(35), "a tenth of 300 ms is less");
    assert!(!warned(25));
}
