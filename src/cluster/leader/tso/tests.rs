//! Tests that timestamps stay unique and ordered across concurrent callers, leader changes, pauses and clock jumps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proptest::prelude::*;
use roost_state_machine::limits;
use roost_state_machine::state::streaming::quarantine;
use roost_state_machine::state::{AllocId, Command, Reply, RequestId};

use super::window::WindowExhausted;
use super::*;
use crate::call::Call;
use crate::call_error::CallError;
use crate::leader::clock::GuardedClock;
use crate::leader::clock::fake::FakeClock;
use crate::leader::{self, LeaderTask};
use crate::proposer::Proposer;
use crate::raft_node::{RaftNode, RaftNodeError};
use crate::testing::{SoloRaftNode, eventually};

const WINDOW_MS: u64 = 3000;
const START_MS: u64 = 1_700_000_000_000;

#[test]
fn a_window_serves_only_between_its_bounds_and_never_backwards() {
    let window = TsoWindow::new(1, 1000, 1003);
    assert_eq!(window.reserve(900, 5), Ok(compose(1000)), "the found bound is the floor, whatever the clock says");
    assert_eq!(window.reserve(1001, 1), Ok(compose(1001)));
    assert_eq!(window.reserve(1000, 2), Ok(compose(1001) + 1), "the clock went back, the timestamps did not");
    assert_eq!(window.reserve(1001, 1 << LOGICAL_BITS), Ok(compose(1001) + 3), "the logical part carries");
    assert_eq!(window.reserve(1001, 1 << LOGICAL_BITS), Err(WindowExhausted), "it would pass the bound");
    assert_eq!(window.reserve(5000, 1), Err(WindowExhausted), "the clock has passed the bound");
    assert_eq!(window.reserve(1002, 1), Ok(compose(1002) + 3), "a refused request took nothing");
    window.raise_bound(6000);
    window.raise_bound(2000);
    assert_eq!((window.reserve(5000, 1), window.bound_ms()), (Ok(compose(5000)), 6000));
    assert_eq!(window.reserve(u64::MAX >> LOGICAL_BITS, u32::MAX), Err(WindowExhausted), "no overflow");
}

#[test]
fn timestamps_that_are_ahead_of_the_clock_tell_its_moments_apart() {
    let window = TsoWindow::new(1, 4000, 9000);
    window.skip_to(4000, 1000);
    let timeline = roost_state_machine::pb::store::Timeline { since_ms: 0, leads: Vec::from_iter(window.lead()) };
    for now_ms in [1000, 1001, 2500, 4100, 4200, 4201, 6000] {
        assert_eq!(timeline.time_of(window.reserve(now_ms, 1000).unwrap()), now_ms);
    }
    assert_eq!(window.reserve(7000, 1), Ok(compose(7000)), "the clock has caught up");
}

#[test]
fn a_timestamp_is_what_milvus_clients_decode() {
    assert_eq!(compose(1_700_000_000_000) | 5, 445_644_800_000_000_005);
    assert_eq!(physical_ms(445_644_800_000_000_005), 1_700_000_000_000);
}

/// An event in a cluster of three nodes whose clocks may be set to any time.
#[derive(Clone, Debug)]
enum Step {
    Allocate(u32),
    /// A caller still uses the previous leader. No answer is sent, because that node cannot prove its leadership.
    AllocateOnDeposed(u32),
    Pass(u64),
    SetClock(usize, i64),
    Elect(usize),
    Extend,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (1u32..1000).prop_map(Step::Allocate),
        1 => Just(Step::Allocate(limits::TIMESTAMPS_PER_REQUEST_MAX)),
        2 => (1u32..1000).prop_map(Step::AllocateOnDeposed),
        4 => (0u64..2000).prop_map(Step::Pass),
        2 => (0usize..3, -100_000i64..100_000).prop_map(|(node, by)| Step::SetClock(node, by)),
        2 => (0usize..3).prop_map(Step::Elect),
        3 => Just(Step::Extend),
    ];
    proptest::collection::vec(step, 1..200)
}

proptest! {
    #[test]
    fn timestamps_increase_across_clock_and_leader_changes(steps in steps()) {
        let mut clocks = [START_MS, START_MS + 700, START_MS - 40_000];
        let mut stored_ms = 0u64;
        let mut term = 1u64;
        let mut leader = 0usize;
        let open = |term, leader: usize, clocks: &[u64; 3], stored_ms: &mut u64| {
            let from = (*stored_ms).max(clocks[leader]);
            *stored_ms = from + WINDOW_MS;
            TsoWindow::new(term, from, *stored_ms)
        };
        let mut window = open(term, leader, &clocks, &mut stored_ms);
        let mut deposed: Option<(TsoWindow, usize)> = None;
        let mut last = 0u64;
        for step in steps {
            match step {
                Step::Allocate(count) => {
                    if let Ok(first) = window.reserve(clocks[leader], count) {
                        prop_assert!(first > last, "{first} after {last}");
                        last = first + u64::from(count) - 1;
                        prop_assert!(physical_ms(last) < stored_ms, "served above the stored bound");
                    }
                }
                Step::AllocateOnDeposed(count) => {
                    if let Some((old, node)) = &deposed && let Ok(first) = old.reserve(clocks[*node], count) {
                        prop_assert!(first + u64::from(count) <= compose(window_floor(&window)), "ranges overlap");
                    }
                }
                Step::Pass(ms) => clocks = clocks.map(|clock| clock + ms),
                Step::SetClock(node, by) => clocks[node] = clocks[node].saturating_add_signed(by),
                Step::Elect(node) => {
                    term += 1;
                    let next = open(term, node, &clocks, &mut stored_ms);
                    deposed = Some((std::mem::replace(&mut window, next), leader));
                    leader = node;
                }
                Step::Extend => {
                    let bound = physical_ms(window.peek_next(clocks[leader])) + WINDOW_MS;
                    stored_ms = stored_ms.max(bound);
                    window.raise_bound(stored_ms);
                }
            }
        }
    }
}

/// Returns the lowest millisecond from which `window` may still serve.
fn window_floor(window: &TsoWindow) -> u64 {
    physical_ms(window.peek_next(0))
}

/// The clocks of the other voters, as set by the test.
struct FixedClocks(Mutex<Option<Vec<u64>>>);

#[tonic::async_trait]
impl VoterClocks for FixedClocks {
    async fn peer_times_ms(&self) -> Option<Vec<u64>> {
        self.0.lock().clone()
    }
}

struct Node {
    raft: Arc<SoloRaftNode>,
    clock: Arc<FakeClock>,
    clocks: Arc<FixedClocks>,
    oracle: Arc<TsoAllocator>,
    proposer: Arc<Proposer>,
    tasks: tokio::task::JoinHandle<()>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}

fn node(raft: Arc<SoloRaftNode>, wall_ms: u64) -> Node {
    let clock = FakeClock::at(wall_ms);
    let guarded = Arc::new(GuardedClock::new(clock.clone(), 60_000));
    let as_dyn: Arc<dyn crate::raft_node::RaftNode> = raft.clone();
    let oracle = TsoAllocator::new(as_dyn.clone(), guarded.clone(), WINDOW_MS);
    let proposer = Proposer::new(as_dyn.clone(), guarded);
    let clocks = Arc::new(FixedClocks(Mutex::new(None)));
    let keeper: Arc<dyn LeaderTask> = Arc::new(WindowExtender::new(oracle.clone(), clocks.clone()));
    let tasks = tokio::spawn(leader::run(proposer.clone(), vec![keeper]));
    Node { raft, clock, clocks, oracle, proposer, tasks }
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_callers_and_changing_leaders_never_get_the_same_timestamp() {
    let shared = Arc::default();
    let nodes: Vec<Node> =
        (1..=3).map(|id| node(SoloRaftNode::with_tables(id, Arc::clone(&shared)), START_MS + id * 250)).collect();
    let nodes = Arc::new(nodes);
    nodes[0].raft.lead(1);
    let done = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let callers: Vec<_> = (0..8)
        .map(|caller| {
            let nodes = nodes.clone();
            let done = done.clone();
            tokio::spawn(async move {
                let mut mine = Vec::new();
                while !done.load(Ordering::Relaxed) {
                    for node in nodes.iter() {
                        let count = 1 + caller % 3;
                        if let Ok(first) = node.oracle.allocate(count, deadline()).await {
                            assert!(mine.last().is_none_or(|last| first > *last), "a later answer is smaller");
                            mine.extend(first..first + u64::from(count));
                        }
                    }
                    tokio::task::yield_now().await;
                }
                mine
            })
        })
        .collect();
    for term in 2..30u64 {
        tokio::time::sleep(Duration::from_millis(15)).await;
        let old = &nodes[(term as usize + 1) % 3];
        let new = &nodes[(term as usize + 2) % 3];
        for node in nodes.iter() {
            node.clock.advance(400);
        }
        if term % 5 == 0 {
            new.clock.set_wall(START_MS);
        }
        // The new leader starts its term before the old one has noticed.
        new.raft.lead(term);
        tokio::time::sleep(Duration::from_millis(3)).await;
        for node in [old, &nodes[term as usize % 3]] {
            node.raft.follow(term, Some(new.raft.id));
        }
    }
    tokio::time::sleep(Duration::from_millis(50)).await;
    done.store(true, Ordering::Relaxed);
    let mut all = BTreeSet::new();
    let mut total = 0;
    for caller in callers {
        let mine = caller.await.unwrap();
        total += mine.len();
        all.extend(mine);
    }
    assert_eq!(all.len(), total, "some timestamp was given twice");
    assert!(total > 1000, "the test allocated only {total}");
}

#[tokio::test]
async fn a_leader_that_was_deposed_while_it_allocated_does_not_answer() {
    let shared = Arc::default();
    let old = node(SoloRaftNode::with_tables(1, Arc::clone(&shared)), START_MS);
    old.raft.lead(1);
    old.oracle.allocate(1, deadline()).await.unwrap();
    let new = node(SoloRaftNode::with_tables(2, shared), START_MS);
    new.raft.lead(2);
    assert_eq!(
        old.oracle.allocate(1, deadline()).await,
        Err(TsoError::NotLeader),
        "it has not heard of the new one yet"
    );
    let first = new.oracle.allocate(1, deadline()).await.unwrap();
    assert!(physical_ms(first) >= START_MS + WINDOW_MS, "the new leader starts above all that the old one could serve");
}

#[tokio::test]
async fn a_restored_cluster_begins_above_an_old_one_that_has_just_changed_its_leader() {
    let old = node(SoloRaftNode::new(), START_MS);
    let mut last = 0;
    for term in 1..=3 {
        old.raft.lead(term);
        assert!(eventually(async || old.oracle.window().is_some_and(|window| window.term() == term)).await);
        last = old.oracle.allocate(1, deadline()).await.unwrap();
    }
    let restored = node(SoloRaftNode::new(), START_MS);
    restored.raft.raise_apply_version(13);
    restored.raft.write(|txn| {
        quarantine::begin(txn).unwrap();
        Vec::new()
    });
    restored.raft.lead(1);
    assert!(restored.oracle.allocate(1, deadline()).await.unwrap() > last);
}

#[tokio::test]
async fn counts_are_checked_and_a_stalled_log_is_not_waited_for_for_ever() {
    let node = node(SoloRaftNode::new(), START_MS);
    assert_eq!(node.oracle.allocate(1, deadline()).await, Err(TsoError::NotLeader));
    node.raft.lead(1);
    assert_eq!(node.oracle.allocate(0, deadline()).await, Err(TsoError::ZeroCount));
    let most = limits::TIMESTAMPS_PER_REQUEST_MAX;
    assert_eq!(node.oracle.allocate(most + 1, deadline()).await, Err(TsoError::CountTooLarge(most + 1)));
    let first = node.oracle.allocate(most, deadline()).await.unwrap();
    assert_eq!(physical_ms(first), START_MS);
    node.raft.stall.store(true, Ordering::Relaxed);
    node.clock.advance(10 * WINDOW_MS);
    let short = Instant::now() + Duration::from_millis(50);
    assert_eq!(node.oracle.allocate(1, short).await, Err(TsoError::Stalled));
    node.raft.stall.store(false, Ordering::Relaxed);
    let later = node.oracle.allocate(1, deadline()).await.unwrap();
    assert_eq!(physical_ms(later), START_MS + 10 * WINDOW_MS);
}

#[tokio::test]
async fn a_lost_answer_to_an_extension_costs_nothing_but_a_gap() {
    let node = node(SoloRaftNode::new(), START_MS);
    node.raft.lead(1);
    let first = node.oracle.allocate(1, deadline()).await.unwrap();
    node.raft.lose_replies.store(true, Ordering::Relaxed);
    node.clock.advance(2 * WINDOW_MS);
    let short = Instant::now() + Duration::from_millis(100);
    assert_eq!(node.oracle.allocate(1, short).await, Err(TsoError::Stalled), "an unknown commit is no commit");
    node.raft.lose_replies.store(false, Ordering::Relaxed);
    let second = node.oracle.allocate(1, deadline()).await.unwrap();
    assert!(second > first);
}

#[tokio::test]
async fn a_wrong_clock_does_not_take_the_oracle_into_the_future() {
    let shared = Arc::default();
    let right = node(SoloRaftNode::with_tables(1, Arc::clone(&shared)), START_MS);
    right.raft.lead(1);
    right.oracle.allocate(1, deadline()).await.unwrap();
    const DAY_MS: u64 = 86_400_000;
    let wrong = node(SoloRaftNode::with_tables(2, Arc::clone(&shared)), START_MS + DAY_MS);
    *wrong.clocks.0.lock() = Some(vec![START_MS, START_MS + 5]);
    wrong.raft.lead(2);
    let first = wrong.oracle.allocate(1, deadline()).await.unwrap();
    assert!(physical_ms(first) < START_MS + 60_000, "it followed a clock that nobody shares");
    // All clocks agree: the whole cluster was stopped for a day.
    let late = node(SoloRaftNode::with_tables(3, shared), START_MS + DAY_MS);
    *late.clocks.0.lock() = Some(vec![START_MS + DAY_MS]);
    late.raft.lead(3);
    let first = late.oracle.allocate(1, deadline()).await.unwrap();
    assert!(physical_ms(first) >= START_MS + DAY_MS);
}

impl Node {
    /// Executes a command that takes no timestamp from the oracle.
    async fn allocate_id(&self, sequence: u64, count: u32) -> Result<Reply, CallError> {
        let request = Some(RequestId { node: self.raft.id, boot: 1, sequence, acked_below: 0 });
        let call = Call { request, principal: String::new(), source: String::new(), deadline: deadline() };
        self.proposer.propose(&call, Command::AllocId(AllocId { count })).await
    }

    fn replicated_ms(&self) -> u64 {
        self.raft.view().unwrap().clock_ms().unwrap()
    }
}

#[tokio::test]
async fn nothing_is_stamped_before_the_clock_is_verified_for_the_term() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let shared = Arc::default();
    let right = node(SoloRaftNode::with_tables(1, Arc::clone(&shared)), START_MS);
    right.raft.lead(1);
    right.allocate_id(1, 1).await.unwrap();
    assert_eq!(right.replicated_ms(), START_MS);
    let wrong = node(SoloRaftNode::with_tables(2, Arc::clone(&shared)), START_MS + YEAR_MS);
    // No other voter has returned its time yet.
    *wrong.clocks.0.lock() = Some(Vec::new());
    wrong.raft.lead(2);
    assert_eq!(wrong.allocate_id(1, 1).await, Err(CallError::Retry(RaftNodeError::NotLeader)));
    assert_eq!(wrong.replicated_ms(), START_MS);
    *wrong.clocks.0.lock() = Some(vec![START_MS, START_MS + 5]);
    while wrong.allocate_id(1, 1).await.is_err() {}
    assert!(wrong.replicated_ms() < START_MS + 60_000, "it followed a clock that nobody shares");
    // A clock that was checked for one term is not trusted in the next.
    *wrong.clocks.0.lock() = Some(Vec::new());
    wrong.clock.set_wall(START_MS + 2 * YEAR_MS);
    wrong.raft.lead(3);
    assert_eq!(wrong.allocate_id(2, 1).await, Err(CallError::Retry(RaftNodeError::NotLeader)));
}

#[tokio::test]
async fn a_write_on_a_new_leader_waits_for_its_clock_and_no_longer() {
    let node = node(SoloRaftNode::new(), START_MS);
    assert_eq!(node.allocate_id(1, 1).await, Err(CallError::Retry(RaftNodeError::NotLeader)));
    node.raft.lead(1);
    let started = Instant::now();
    node.allocate_id(1, 1).await.unwrap();
    assert!(started.elapsed() < limits::CLOCK_VERIFY_TIMEOUT);
    let refused = node.allocate_id(2, 0).await;
    assert!(matches!(refused, Err(CallError::Committed(_))), "the log's answer is told apart: {refused:?}");
}

#[tokio::test]
async fn waiting_for_a_timestamp_to_pass_is_bounded() {
    let node = node(SoloRaftNode::new(), START_MS);
    node.raft.lead(1);
    let first = node.oracle.allocate(1, deadline()).await.unwrap();
    node.oracle.wait_past(first, deadline()).await.unwrap();
    let far = compose(START_MS + 60_000);
    assert_eq!(node.oracle.wait_past(far, Instant::now() + Duration::from_millis(50)).await, Err(TsoError::Stalled));
    let clock = node.clock.clone();
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(20)).await;
        clock.advance(2_000);
    });
    node.oracle.wait_past(compose(START_MS + 30), deadline()).await.unwrap();
}
