//! Differential tests that send the same random requests in the same order to a real etcd and to Roost. The responses
//! and the watch events must be equal.
//!
//! `ROOST_ETCD_REQUESTS` sets the number of requests per test (CI: [`REQUESTS`]). `ROOST_ETCD_SEED` sets the seed.
//! `ROOST_ETCD_SKIP=TEXT,TEXT` skips requests that contain one of the texts, while a known difference is investigated.
//! proptest shrinks a failing sequence: the failure shows the shortest sequence found, and both responses.
//! Revisions in the failure are relative to the start of the sequence: `BASE + n` is printed as 1099511627776 + n.

mod ask;
mod neutral;
mod side;
mod watching;

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::time::Instant;

use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use tokio::runtime::Runtime;

use crate::support::Cluster;
use crate::support::etcd::{EtcdClient, RealEtcd, enabled};
use ask::{Step, sequence};
use neutral::prettify_bytes;
use side::Side;
use watching::WatchHistory;

/// The number of requests per test in CI.
const REQUESTS: usize = 1500;
/// Some other seeds use revision -1 before the first compaction. etcd 3.4 then opens a watch that stays silent, and
/// accepts a transaction that Roost rejects (docs/reference/etcd.md).
const SEED: u64 = 1;
/// The maximum length of a sequence.
const STEPS_MAX: usize = 60;
/// Shrinking stops after this time and reports the shortest sequence found so far.
const SHRINK_MS_MAX: u32 = 120_000;

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Runs one sequence on both sides. The error describes the first difference.
async fn run_sequence(real: &mut Side, roost: &mut Side, steps: &[Step]) -> Result<(), String> {
    let begun = |side: &str, begun: Result<i64, tonic::Status>| begun.map_err(|status| format!("{side}: {status}"));
    let (expected, found) = tokio::join!(real.begin(), roost.begin());
    let equal_before = begun("etcd begins", expected)? == begun("Roost begins", found)?;
    let skipped = std::env::var("ROOST_ETCD_SKIP").unwrap_or_default();
    for (index, step) in steps.iter().enumerate() {
        let name = format!("{step:?}");
        if !skipped.is_empty() && skipped.split(',').any(|part| name.contains(part)) {
            continue;
        }
        if matches!(step, Step::Compact { .. }) {
            settle(real, roost).await.map_err(|text| format!("{text}\n  before ask {index}"))?;
        }
        let (mut expected, mut found) = tokio::join!(real.step(step), roost.step(step));
        // A hash covers absolute revisions, which differ while proptest shrinks a difference, and the ids of leases.
        // If no readable revision is left, etcd also hashes rows that a background compaction has not deleted yet.
        let in_background = steps[..index].iter().any(|step| matches!(step, Step::Compact { physical: false, .. }));
        if !equal_before || real.normalizer.has_auto_leases() || in_background {
            clear_hash(&mut expected);
            clear_hash(&mut found);
        }
        ensure_equal(&format!("the answer to ask {index}, {step:?}"), &expected, &found)?;
    }
    settle(real, roost).await
}

fn clear_hash(response: &mut side::StepResult) {
    if let side::StepResult::HashKv(response) = response {
        response.hash = 0;
    }
}

/// Waits until the watchers on both sides have delivered everything, and compares the events.
async fn settle(real: &mut Side, roost: &mut Side) -> Result<(), String> {
    let (expected, found) = tokio::join!(real.settle(), roost.settle());
    expected.map_err(|status| format!("etcd's watchers: {status}"))?;
    found.map_err(|status| format!("Roost's watchers: {status}"))?;
    let expected = real.delivered();
    let found = roost.delivered();
    ensure_equal("the number of watchers", &expected.len(), &found.len())?;
    for (nth, (expected, found)) in expected.iter().zip(&found).enumerate() {
        let what = format!("what watcher {nth} delivered");
        ensure_equal(&format!("{what}: its end"), &expected.ended, &found.ended)?;
        for (index, (expected, found)) in expected.events.iter().zip(&found.events).enumerate() {
            ensure_equal(&format!("{what}: event {index}"), expected, found)?;
        }
        if !expected.cancelled {
            let rest = |watcher: &WatchHistory, other: &WatchHistory| {
                watcher.events.iter().skip(other.events.len()).cloned().collect()
            };
            let more: Vec<_> = rest(expected, found);
            let other: Vec<_> = rest(found, expected);
            ensure_equal(&format!("{what}: its last events"), &more, &other)?;
        }
    }
    Ok(())
}

fn ensure_equal<T: Debug + PartialEq>(what: &str, expected: &T, found: &T) -> Result<(), String> {
    if expected == found {
        return Ok(());
    }
    let text = format!("{what}\n  etcd : {expected:?}\n  Roost: {found:?}");
    Err(prettify_bytes(&text))
}

/// Runs random sequences until `requests` requests were sent, and returns the number sent.
/// The first etcd is the reference. An etcd that exits is replaced, so that shrinking can continue.
fn compare(runtime: &Runtime, etcds: Vec<RealEtcd>, roost: Side, requests: usize) -> usize {
    let real = Side::new(vec![etcds[0].client()]);
    compare_steps(runtime, etcds, real, roost, requests, |_| true)
}

/// Like [`compare`], with the reference's clients as an argument, and only with the selected requests.
fn compare_steps(
    runtime: &Runtime,
    mut etcds: Vec<RealEtcd>,
    mut real: Side,
    mut roost: Side,
    requests: usize,
    selected: fn(&Step) -> bool,
) -> usize {
    let seed = env_number("ROOST_ETCD_SEED").unwrap_or(SEED);
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let config = Config {
        cases: u32::try_from(requests / (STEPS_MAX / 2)).unwrap().max(1),
        failure_persistence: None,
        max_shrink_time: SHRINK_MS_MAX,
        max_shrink_iters: u32::MAX,
        ..Config::default()
    };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    let sent = Cell::new(0);
    let started = Instant::now();
    // proptest's closure is not FnMut.
    let sides = RefCell::new((&mut etcds, &mut real, &mut roost));
    let outcome = runner.run(&sequence(STEPS_MAX), |mut steps| {
        steps.retain(selected);
        sent.set(sent.get() + steps.len());
        let (etcds, real, roost) = &mut *sides.borrow_mut();
        let mut outcome = runtime.block_on(run_sequence(real, roost, &steps));
        for etcd in etcds.iter_mut() {
            if let Some(words) = etcd.exit_log() {
                outcome = Err(format!("that etcd exited: {words}"));
                runtime.block_on(etcd.start_empty());
            }
        }
        outcome.map_err(TestCaseError::fail)
    });
    eprintln!("{} requests in {:.1?}, seed {seed}", sent.get(), started.elapsed());
    match outcome {
        Ok(()) => sent.get(),
        Err(TestError::Fail(reason, steps)) => {
            let lines: Vec<String> =
                steps.iter().map(|step| format!("  {}", prettify_bytes(&format!("{step:?}")))).collect();
            panic!("ROOST_ETCD_SEED={seed}: etcd and Roost differ in {reason}\nafter\n{}", lines.join("\n"));
        }
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

fn requests() -> usize {
    env_number("ROOST_ETCD_REQUESTS").map_or(REQUESTS, |requests| usize::try_from(requests).unwrap())
}

fn compare_with_roost(size: u64) {
    let runtime = runtime();
    let _within = runtime.enter();
    let (etcd, cluster) =
        runtime.block_on(async { tokio::join!(RealEtcd::start(), Cluster::start_with(size, enabled())) });
    let nodes: Vec<EtcdClient> = (1..=size).map(|id| EtcdClient::new(&cluster.addrs(id).client)).collect();
    runtime.block_on(async {
        for node in &nodes {
            node.wait_ready().await;
        }
    });
    let sent = compare(&runtime, vec![etcd], Side::new(nodes), requests());
    assert!(sent > 0, "requests were sent");
}

#[test]
fn one_node_answers_as_etcd_does() {
    compare_with_roost(1);
}

#[test]
fn each_of_three_nodes_answers_as_etcd_does() {
    compare_with_roost(3);
}

/// Watches are streams in both directions, which etcd's gateway does not serve over HTTP/1.
#[test]
fn each_of_three_nodes_answers_json_as_etcd_does() {
    let runtime = runtime();
    let _within = runtime.enter();
    let (etcd, cluster) =
        runtime.block_on(async { tokio::join!(RealEtcd::start(), Cluster::start_with(3, enabled())) });
    let nodes: Vec<EtcdClient> = (1..=3).map(|id| EtcdClient::via_json(&cluster.addrs(id).client)).collect();
    runtime.block_on(futures::future::join_all(nodes.iter().map(EtcdClient::wait_ready)));
    let real = Side::new(vec![EtcdClient::via_json(&etcd.endpoint())]);
    let roost = Side::new(nodes);
    let selected =
        |step: &Step| !matches!(step, Step::Watch(_) | Step::Cancel { .. } | Step::Progress | Step::HashKv { .. });
    let sent = compare_steps(&runtime, vec![etcd], real, roost, requests(), selected);
    assert!(sent > 0, "requests were sent");
}

/// Tests the comparison itself: differences between two etcds must not be reported.
#[test]
fn two_etcds_answer_alike() {
    let runtime = runtime();
    let _within = runtime.enter();
    let (one, other) = runtime.block_on(async { tokio::join!(RealEtcd::start(), RealEtcd::start()) });
    let requests = if env_number("ROOST_ETCD_REQUESTS").is_some() { requests() } else { 300 };
    let roost = Side::new(vec![other.client()]);
    compare(&runtime, vec![one, other], roost, requests);
}
