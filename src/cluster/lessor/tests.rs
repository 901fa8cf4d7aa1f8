//! Tests the lessor on an in-memory Raft node, with a fake clock.

use std::sync::atomic::Ordering;

use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::state::keyspace::{GrantLease, PutKey, RevokeLease};

use super::*;
use crate::leader::clock::fake::FakeClock;
use crate::leader::clock::{GuardedClock, SystemClock};
use crate::proposer::Proposer;
use crate::testing::{SharedTables, SoloRaftNode, eventually};

struct Fixture {
    raft: Arc<SoloRaftNode>,
    proposer: Arc<Proposer>,
    lessor: Arc<Lessor>,
    clock: Arc<FakeClock>,
    guarded: Arc<GuardedClock>,
    tasks: tokio::task::JoinHandle<()>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}

impl Fixture {
    fn new(id: u64, tables: &Arc<Mutex<SharedTables>>) -> Self {
        let raft = SoloRaftNode::with_tables(id, tables.clone());
        let guarded = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(raft.clone(), guarded.clone());
        let clock = FakeClock::at(0);
        let lessor = Lessor::new(raft.clone(), clock.clone());
        let tasks = tokio::spawn(crate::leader::run(proposer.clone(), vec![lessor.clone()]));
        Fixture { raft, proposer, lessor, clock, guarded, tasks }
    }

    async fn new_leader(term: u64) -> Self {
        let fixture = Fixture::new(1, &Arc::default());
        fixture.lead(term).await;
        fixture
    }

    async fn lead(&self, term: u64) {
        self.guarded.mark_verified(term);
        self.raft.lead(term);
        wait_until(async || self.lessor.state.lock().as_ref().is_some_and(|state| state.term == term)).await;
    }

    async fn grant(&self, id: i64, ttl_s: i64) {
        self.proposer.propose_internal(self.term(), GrantLease { id, ttl_s }).await.unwrap().unwrap();
    }

    /// Waits until the lessor tracks this many leases, which is when their TTLs start to run.
    async fn wait_tracked(&self, count: usize) {
        wait_until(async || self.lessor.state.lock().as_ref().is_some_and(|state| state.deadlines.len() == count))
            .await;
    }

    async fn put(&self, key: &str, lease: i64) {
        let request = PutRequest { key: key.into(), lease, ..PutRequest::default() };
        self.proposer
            .propose_internal(self.term(), PutKey { request: request.encode_to_vec() })
            .await
            .unwrap()
            .unwrap();
    }

    fn term(&self) -> u64 {
        self.raft.leadership().borrow().term
    }

    /// Advances the clock without making the process look suspended.
    fn advance(&self, ms: u64) {
        for step in (0..ms).step_by(500) {
            self.clock.advance((ms - step).min(500));
            self.lessor.with_deadlines(self.term(), |_, _| ()).unwrap();
        }
    }

    fn lease(&self, id: i64) -> Option<Lease> {
        keyspace::lease(self.raft.view().unwrap().as_ref(), id).unwrap()
    }

    async fn remaining_s(&self, id: i64) -> Option<i64> {
        self.lessor.time_to_live(id).await.unwrap().map(|time| time.remaining_s)
    }

    async fn wait_removed(&self, id: i64) {
        wait_until(async || self.lease(id).is_none()).await;
    }
}

async fn wait_until(condition: impl AsyncFnMut() -> bool) {
    assert!(eventually(condition).await);
}

fn renewed(ttl_s: i64) -> Result<Option<LeaseTime>, CallError> {
    Ok(Some(LeaseTime { remaining_s: ttl_s, granted_s: ttl_s }))
}

#[tokio::test]
async fn a_lease_lives_as_long_as_it_is_renewed() {
    let fixture = Fixture::new_leader(1).await;
    fixture.grant(7, 10).await;
    fixture.grant(8, 10).await;
    fixture.put("a", 7).await;
    fixture.put("b", 8).await;
    assert_eq!(fixture.lessor.renew(7).await, renewed(10), "at once, whether or not its grant was followed");
    assert_eq!(fixture.lessor.renew(9).await, Ok(None));
    fixture.wait_tracked(2).await;
    for _ in 0..3 {
        fixture.advance(4000);
        assert_eq!(fixture.lessor.renew(7).await, renewed(10));
    }
    fixture.wait_removed(8).await;
    assert_eq!(fixture.lessor.renew(8).await, Ok(None));
    assert_eq!(fixture.remaining_s(8).await, None);
    fixture.advance(4001);
    assert_eq!(fixture.remaining_s(7).await, Some(5));
    fixture.advance(6000);
    assert_eq!(fixture.lessor.renew(7).await, Ok(None), "too late, even before it is gone");
    fixture.wait_removed(7).await;
    let keys = keyspace::lease_keys(fixture.raft.view().unwrap().as_ref(), 7, None, 10).unwrap();
    assert_eq!(keys, Vec::<Vec<u8>>::new());
}

#[tokio::test]
async fn a_revoked_lease_is_not_renewed() {
    let fixture = Fixture::new_leader(1).await;
    fixture.grant(7, 10).await;
    assert_eq!(fixture.lessor.renew(7).await, renewed(10));
    fixture.proposer.propose_internal(fixture.term(), RevokeLease { id: 7 }).await.unwrap().unwrap();
    assert_eq!(fixture.lessor.renew(7).await, Ok(None), "at once");
    fixture.grant(7, 20).await;
    assert_eq!(fixture.lessor.renew(7).await, renewed(20), "another one of that id");
}

#[tokio::test]
async fn only_the_leader_renews() {
    let tables = Arc::default();
    let first = Fixture::new(1, &tables);
    let second = Fixture::new(2, &tables);
    let elsewhere = Err(CallError::Retry(RaftNodeError::NotLeader));
    assert_eq!(first.lessor.renew(7).await, elsewhere);
    first.lead(1).await;
    first.grant(7, 10).await;
    assert_eq!(first.lessor.renew(7).await, renewed(10));
    second.lead(2).await;
    assert!(first.raft.leadership().borrow().is_self, "it does not know yet");
    assert_eq!(first.lessor.renew(7).await, elsewhere, "a renewal counts only if the leader still led after it");
    assert_eq!(first.lessor.time_to_live(7).await, elsewhere);
    assert_eq!(second.lessor.renew(7).await, renewed(10));
    first.raft.follow(2, Some(2));
    wait_until(async || first.lessor.state.lock().is_none()).await;
    assert_eq!(first.lessor.renew(7).await, elsewhere);
}

#[tokio::test]
async fn a_new_leader_restores_the_full_ttl_or_the_checkpoint() {
    let tables = Arc::default();
    let first = Fixture::new(1, &tables);
    let second = Fixture::new(2, &tables);
    first.lead(1).await;
    first.grant(7, 60).await;
    first.grant(8, 60).await;
    first.wait_tracked(2).await;
    first.advance(20_000);
    assert_eq!(first.lessor.renew(8).await, renewed(60));
    first.advance(10_000);
    wait_until(async || first.lease(7).unwrap().remaining_ttl_s == 30).await;
    assert_eq!(first.lease(8).unwrap().remaining_ttl_s, 0);
    first.raft.follow(2, Some(2));
    second.lead(2).await;
    assert_eq!((second.remaining_s(7).await, second.remaining_s(8).await), (Some(30), Some(60)));
    second.advance(30_000);
    second.wait_removed(7).await;
    assert!(second.lease(8).is_some());
}

#[tokio::test]
async fn a_renewal_is_answered_after_its_checkpoint_was_cleared() {
    let fixture = Fixture::new_leader(1).await;
    fixture.grant(7, 60).await;
    fixture.wait_tracked(1).await;
    fixture.advance(30_000);
    wait_until(async || fixture.lease(7).unwrap().remaining_ttl_s == 30).await;
    fixture.raft.lose_replies.store(true, Ordering::Relaxed);
    let renewal = fixture.lessor.renew(7);
    let patience = Duration::from_millis(50);
    assert!(tokio::time::timeout(patience, renewal).await.is_err(), "whether it was taken back is unknown");
    fixture.raft.lose_replies.store(false, Ordering::Relaxed);
    assert_eq!(fixture.lessor.renew(7).await, renewed(60));
    assert_eq!(fixture.lease(7).unwrap().remaining_ttl_s, 0);
    assert_eq!(fixture.remaining_s(7).await, Some(60));
}

#[tokio::test]
async fn time_spent_suspended_is_not_deducted_from_leases() {
    let fixture = Fixture::new_leader(1).await;
    fixture.grant(7, 10).await;
    fixture.wait_tracked(1).await;
    fixture.advance(3000);
    assert_eq!(fixture.remaining_s(7).await, Some(7));
    fixture.clock.advance(1_000_000);
    assert_eq!(fixture.remaining_s(7).await, Some(7), "the process was suspended");
    assert_eq!(fixture.lessor.renew(7).await, renewed(10));
    fixture.advance(10_000);
    fixture.wait_removed(7).await;
}

#[tokio::test]
async fn grants_that_were_missed_are_found() {
    let fixture = Fixture::new_leader(1).await;
    // This thread is the only one and nothing here awaits, so the lessor falls behind.
    for id in 1..=300 {
        fixture.grant(id, 10).await;
    }
    fixture.wait_tracked(300).await;
    fixture.advance(10_000);
    for id in 1..=300 {
        fixture.wait_removed(id).await;
    }
}

#[tokio::test]
async fn expiry_is_repeated_until_it_is_done() {
    let fixture = Fixture::new_leader(1).await;
    fixture.grant(7, 10).await;
    for key in 0..=roost_state_machine::state::engine::limits::MAX_EXPIRED_KEYS {
        fixture.put(&format!("{key}"), 7).await;
    }
    fixture.wait_tracked(1).await;
    fixture.raft.lose_replies.store(true, Ordering::Relaxed);
    fixture.advance(10_000);
    wait_until(async || fixture.lease(7).is_none_or(|lease| lease.ending)).await;
    fixture.raft.lose_replies.store(false, Ordering::Relaxed);
    fixture.wait_removed(7).await;
    fixture.wait_tracked(0).await;
    let view = fixture.raft.view().unwrap();
    assert_eq!(keyspace::lease_keys(view.as_ref(), 7, None, 10).unwrap(), Vec::<Vec<u8>>::new());
}

#[tokio::test]
async fn an_expiry_command_is_limited_in_keys_and_key_bytes() {
    let fixture = Fixture::new_leader(1).await;
    for (lease, keys, length) in [(1, 40, 3), (2, 1, 100), (3, 0, 0), (4, 1, 100), (5, 1, 1)] {
        fixture.grant(lease, 10).await;
        for key in 0..keys {
            fixture.put(&format!("{lease}/{key:0length$}"), lease).await;
        }
    }
    let fitting = |leases: &[i64], keys, bytes| {
        expiry_batch::batch_len(fixture.raft.view().unwrap().as_ref(), leases, keys, bytes).unwrap()
    };
    let all = [1, 2, 3, 4, 5];
    assert_eq!(fitting(&all, 43, 1000), 5);
    assert_eq!(fitting(&all, 42, 1000), 4, "the last one is a key too much");
    assert_eq!(fitting(&all, 40, 1000), 1);
    assert_eq!(fitting(&all, 1, 1), 1, "the first one goes in any case, in steps");
    assert_eq!(fitting(&all, 99, 303), 3, "40 keys of 5 bytes, one of 102, none");
    assert_eq!(fitting(&all, 99, 404), 4);
    assert_eq!(fitting(&[9], 1, 1), 1, "a lease that is gone has none");
    // All leases expire, however they are batched.
    fixture.wait_tracked(5).await;
    fixture.advance(10_000);
    for lease in all {
        fixture.wait_removed(lease).await;
    }
}

/// Simulates successive leaders, each lasting the given milliseconds of lease time. Each leader renews lease 8, and
/// none renews lease 7. Neither lease may expire early.
async fn run_terms(tables: &Arc<Mutex<SharedTables>>, ttl_s: i64, lengths_ms: &[u64]) -> Vec<Fixture> {
    let fixtures: Vec<Fixture> = (1..=3).map(|id| Fixture::new(id, tables)).collect();
    let ttl_ms = u64::try_from(ttl_s).unwrap() * 1000;
    fixtures[0].lead(1).await;
    fixtures[0].grant(7, ttl_s).await;
    fixtures[0].grant(8, ttl_s).await;
    fixtures[0].wait_tracked(2).await;
    let mut lived_ms = 0;
    let mut unrenewed_ms = 0;
    for (term, length_ms) in (1..).zip(lengths_ms) {
        let fixture = &fixtures[term as usize % 3];
        if term > 1 {
            fixtures[(term as usize - 1) % 3].raft.follow(term, Some(fixture.raft.id));
        }
        fixture.lead(term).await;
        if unrenewed_ms < ttl_ms && fixture.lessor.renew(8).await.unwrap().is_some() {
            unrenewed_ms = 0;
        }
        fixture.advance(*length_ms);
        lived_ms += length_ms;
        unrenewed_ms += length_ms;
        // This leader's tasks check the deadlines at once and have time to act.
        fixture.lessor.clear_needed.notify_one();
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(lived_ms >= ttl_ms || fixture.lease(7).is_some(), "over after {lived_ms} ms of {ttl_ms}");
        assert!(unrenewed_ms >= ttl_ms || fixture.lease(8).is_some(), "over {unrenewed_ms} ms after it was renewed");
    }
    fixtures
}

#[tokio::test]
async fn under_leaders_that_come_and_go_no_lease_ends_early_and_each_ends_after_them() {
    const TTL_S: i64 = 20;
    let mut random = StdRng::seed_from_u64(0x1ea5e);
    for _ in 0..8 {
        let lengths: Vec<u64> = (0..random.random_range(2..12)).map(|_| random.random_range(100..15_000)).collect();
        let tables = Arc::default();
        let fixtures = run_terms(&tables, TTL_S, &lengths).await;
        // The last leader stays.
        let last = &fixtures[lengths.len() % 3];
        last.advance(u64::try_from(TTL_S).unwrap() * 1000);
        last.wait_removed(7).await;
        last.wait_removed(8).await;
    }
}

#[tokio::test]
async fn leaders_that_each_stay_for_half_a_lease_do_not_make_it_immortal() {
    let tables = Arc::default();
    let fixtures: Vec<Fixture> = (1..=3).map(|id| Fixture::new(id, &tables)).collect();
    fixtures[0].lead(1).await;
    fixtures[0].grant(7, 40).await;
    fixtures[0].wait_tracked(1).await;
    let mut remaining_s = 40;
    for term in 2..=4 {
        fixtures[(term - 2) % 3].advance(u64::try_from(remaining_s).unwrap() * 500);
        // The lease has a checkpoint, so the next leader continues from its remaining time.
        wait_until(async || fixtures[0].lease(7).unwrap().remaining_ttl_s == remaining_s / 2).await;
        remaining_s /= 2;
        fixtures[(term - 2) % 3].raft.follow(term as u64, Some(term as u64));
        fixtures[(term - 1) % 3].lead(term as u64).await;
        assert_eq!(fixtures[(term - 1) % 3].remaining_s(7).await, Some(remaining_s));
    }
}

#[tokio::test]
async fn keep_alives_of_ten_thousand_leases_cost_next_to_nothing() {
    let mut deadlines = LeaseDeadlines::default();
    let lease = |id| Lease { id, generation: 1, granted_ttl_s: 60, remaining_ttl_s: 0, ending: false };
    let leases: Vec<Lease> = (1..=10_000).map(lease).collect();
    for lease in leases.iter() {
        deadlines.insert(0, lease);
    }
    let started = Instant::now();
    // Ten minutes, with a keep-alive every 20 s and a check every 250 ms.
    for now_ms in (0..600_000_u64).step_by(250) {
        let turn = usize::try_from(now_ms % 20_000).unwrap() / 250 * 125;
        for lease in &leases[turn..turn + 125] {
            assert_eq!(deadlines.renew(now_ms, lease), RenewStatus::Done);
        }
        let due = deadlines.take_due(now_ms);
        assert!(due.expired.is_empty() && due.checkpoints.is_empty());
    }
    let share = started.elapsed().as_secs_f64() / 600.0;
    assert!(share < 0.02, "{share} of a core");
}
