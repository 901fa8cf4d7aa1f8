//! The main loop of a chaos run: inject a fault, heal the cluster, run the checks, and repeat.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::{Cluster, SLOTS, WalKind};
use crate::fault::{Capabilities, Fault, UpgradeStage, WorkerFault};
use crate::history::{Checker, Clock, Violation};
use crate::nemesis::Nemesis;
use crate::node::LaunchConfig;
use crate::verify::{self, VerifyState};
use crate::work::{self, WorkKind, WorkStats};
use crate::workload::{Workload, lock, wait_closed};
use crate::{storage, workers};

/// How long the workload runs undisturbed before each fault.
const QUIET_PERIOD: Duration = Duration::from_millis(400);
/// Number of faults before each stage of an upgrade.
const FAULTS_PER_STAGE: usize = 4;
/// How often timer lag is sampled, to detect CPU starvation.
const TICK: Duration = Duration::from_millis(20);
/// Number of violations shown for one round.
const VIOLATIONS_SHOWN: usize = 6;

pub struct RunPlan {
    pub program: LaunchConfig,
    /// The roostd of a released version, from which the run upgrades.
    pub released: Option<PathBuf>,
    /// `roost-sim`, if streaming nodes are used.
    pub workers: Option<PathBuf>,
    pub wal: WalKind,
    /// Data directory of the nodes.
    pub data: PathBuf,
    pub seed: u64,
    /// The run ends with the first round that finishes after this time.
    pub duration: Duration,
    /// The run ends after this many faults.
    pub faults_max: u64,
    /// Repeat these faults instead of random ones.
    pub faults: Option<Vec<Fault>>,
}

pub struct ChaosOutcome {
    pub faults: u64,
    pub violations: Vec<Violation>,
    pub state: VerifyState,
    pub wal: WalKind,
    pub work_stats: WorkStats,
    pub elapsed: Duration,
    /// The largest delay of a timer in this program. A machine that is too busy misses every time limit.
    pub timer_lag: Duration,
    /// The directory that is kept after a violation.
    pub kept_dir: Option<PathBuf>,
}

impl ChaosOutcome {
    pub fn summary(&self, seed: u64) -> String {
        let state = &self.state;
        format!(
            "chaos: {} — seed {seed}, {}, {} faults in {} s, {} operations answered, {} left open, \
             {} watch events, {} appends, {} broadcasts, {} searches, {}, {} histories undecided, \
             slowest recovery {:.1} s, timers up to {:.1} s late",
            if self.violations.is_empty() {
                "no violation".to_owned()
            } else {
                format!("{} VIOLATIONS", self.violations.len())
            },
            self.wal,
            self.faults,
            self.elapsed.as_secs(),
            state.operations,
            state.open,
            state.events,
            state.appends,
            state.broadcasts,
            state.searches,
            self.work_stats,
            state.undecided,
            state.slowest_recovery.as_secs_f64(),
            self.timer_lag.as_secs_f64(),
        )
    }
}

pub async fn run(plan: RunPlan) -> Result<ChaosOutcome> {
    let started = Instant::now();
    let timer_lag = Arc::new(AtomicU64::new(0));
    let mut monitor = JoinSet::new();
    monitor.spawn(measure_timer_lag(timer_lag.clone()));
    let mut rng = StdRng::seed_from_u64(plan.seed);
    let mut cluster = Cluster::start(plan.program, plan.released, plan.workers, plan.wal, &plan.data).await?;
    if !cluster.can_fill_disk() {
        eprintln!("    no small disk could be mounted: skipping faults of full disks");
    }
    let upgrades = cluster.released.is_some();
    let mut stages = UpgradeStage::ALL.into_iter().filter(move |_| upgrades);
    if !upgrades && plan.faults.is_none() {
        eprintln!("    no released roostd was given (ROOST_RELEASED_PROGRAMS): skipping the rolling upgrade");
    }
    let addresses: Vec<_> = (0..SLOTS).map(|slot| cluster.addresses(slot)).collect();
    let mut workload = Workload::start(Clock::start(), &addresses, cluster.slots());
    workload.start_worker_clients(cluster.maybe_start_workers().await?, &cluster);
    let mut state = VerifyState::default();
    let mut violations = verify::check_liveness(&mut cluster, &workload, &mut state).await?;
    violations.extend(workers::wait_for_channels(&cluster).await);
    state.slowest_recovery = Duration::ZERO;
    let mut pending = initial_faults(&cluster, &mut rng);
    let mut faults = 0;
    let mut rounds = 0;
    while violations.is_empty() && started.elapsed() < plan.duration && faults < plan.faults_max {
        rounds += 1;
        let stage = if rounds % (FAULTS_PER_STAGE + 1) == 0 { stages.next() } else { None };
        let fault = match (&plan.faults, stage) {
            (Some(fixed), _) => {
                let mut rotation = fixed.iter().cycle().skip(rounds - 1).take(fixed.len());
                let possible = rotation.find(|fault| cluster.capabilities().allows(fault));
                possible.cloned().context("none of these faults is possible")?
            }
            (None, Some(stage)) => Fault::Upgrade(stage),
            (None, None) => next_fault(&mut pending, &mut rng, cluster.capabilities()),
        };
        // Add background faults only in the random phase. A full-disk fault may still be pending for lack of its node.
        let is_random = plan.faults.is_none() && pending.len() < 2;
        let background = if is_random { Fault::random_background(&mut rng, cluster.capabilities()) } else { None };
        faults += 1 + u64::from(background.is_some());
        let suffix = background.as_ref().map(|background| format!("; meanwhile: {background}")).unwrap_or_default();
        eprintln!("[{:6.1} s] {faults:3}: {fault}{suffix}", started.elapsed().as_secs_f64());
        violations = run_round(&fault, background.as_ref(), &mut cluster, &workload, &mut rng, &mut state).await?;
        workload.start_worker_clients(cluster.maybe_start_workers().await?, &cluster);
        for violation in violations.iter().take(VIOLATIONS_SHOWN) {
            eprintln!("{violation}");
        }
    }
    if violations.is_empty() {
        if cluster.workers().is_some() && plan.faults.is_none() {
            violations.extend(check_work(&cluster, &workload, upgrades).await);
        }
        violations.extend(verify::check_final_values(&cluster, &workload, &state).await);
        violations.extend(workload.take_violations());
        for violation in violations.iter().take(VIOLATIONS_SHOWN) {
            eprintln!("{violation}");
        }
    }
    let work_stats = lock(&workload.ctx.work_stats).clone();
    workload.stop().await;
    let kept_dir = if violations.is_empty() { None } else { Some(cluster.keep_dir()) };
    let timer_lag = Duration::from_millis(timer_lag.load(Ordering::Relaxed));
    Ok(ChaosOutcome {
        faults,
        violations,
        state,
        wal: plan.wal,
        work_stats,
        elapsed: started.elapsed(),
        timer_lag,
        kept_dir,
    })
}

/// Returns one fault of each kind, to be popped from the end. The two WAL kinds use opposite orders, so that two short
/// runs together cover most faults. Both start with the forwarder fault, where their behavior differs.
fn initial_faults(cluster: &Cluster, rng: &mut StdRng) -> Vec<Fault> {
    let mut faults = Fault::faults(cluster.eventual_capabilities());
    faults.shuffle(rng);
    if !cluster.wal.has_fencing() {
        faults.reverse();
    }
    faults.sort_by_key(|fault| *fault == Fault::Worker(WorkerFault::KillForwarder));
    faults
}

/// Checks that each kind of work has succeeded. An upgraded cluster deletes no file until its operator allows that.
async fn check_work(cluster: &Cluster, workload: &Workload, is_upgraded: bool) -> Vec<Violation> {
    let mut required = vec![WorkKind::Flushes, WorkKind::Imports, WorkKind::Compactions, WorkKind::Backups];
    required.extend((!is_upgraded).then_some(WorkKind::DeletedFiles));
    let mut violations = work::wait_for_success(workload, &required).await;
    violations.extend(storage::check(cluster, workload).await);
    violations.extend(lock(&workload.ctx.work_stats).check_required(&[WorkKind::VerifiedBackups]));
    violations
}

/// Records the largest delay of a timer in milliseconds.
async fn measure_timer_lag(timer_lag: Arc<AtomicU64>) {
    loop {
        let due = Instant::now() + TICK;
        sleep_until(due).await;
        timer_lag.fetch_max(u64::try_from(due.elapsed().as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// Returns the next pending fault that is possible, or else a random one. The small disk's node may have been replaced.
fn next_fault(pending: &mut Vec<Fault>, rng: &mut StdRng, caps: Capabilities) -> Fault {
    let index = pending.iter().rposition(|fault| caps.allows(fault));
    index.map_or_else(|| Fault::random(rng, caps), |index| pending.remove(index))
}

/// Injects one fault, heals it, and checks what was observed.
async fn run_round(
    fault: &Fault,
    background: Option<&Fault>,
    cluster: &mut Cluster,
    workload: &Workload,
    rng: &mut StdRng,
    state: &mut VerifyState,
) -> Result<Vec<Violation>> {
    sleep(QUIET_PERIOD).await;
    let mut nemesis = Nemesis { cluster, workload, rng, may_exit: false };
    let result = match background {
        Some(background) => match nemesis.start(background).await {
            Ok(()) => nemesis.run(fault).await,
            err => err,
        },
        None => nemesis.run(fault).await,
    };
    let may_exit = nemesis.may_exit;
    let mut violations = Vec::new();
    if let Err(error) = result {
        // Injection fails if there is no leader or an operator command fails, which is a liveness violation.
        violations.push(Checker::Liveness.violation(format!("while injecting `{fault}`: {error:#}")));
    }
    let exits = cluster.unexpected_exits()?;
    if !may_exit {
        violations.extend(exits.into_iter().map(|exit| Checker::Liveness.violation(exit)));
    }
    if !violations.is_empty() {
        return Ok(violations);
    }
    cluster.heal()?;
    cluster.heal_workers().await?;
    violations.extend(workers::stop_draining(cluster).await);
    violations.extend(verify::check_liveness(cluster, workload, state).await?);
    violations.extend(cluster.unexpected_exits()?.into_iter().map(|exit| Checker::Liveness.violation(exit)));
    if !violations.is_empty() {
        return Ok(violations);
    }
    violations.extend(verify::check_hashes(cluster).await?);
    let (storage, history) = tokio::join!(storage::check(cluster, workload), check_epoch(cluster, workload, state));
    violations.extend(storage.into_iter().chain(history));
    violations.extend(verify::check_alarms(cluster).await);
    Ok(violations)
}

/// Ends the epoch, and checks what its clients observed.
async fn check_epoch(cluster: &Cluster, workload: &Workload, state: &mut VerifyState) -> Vec<Violation> {
    let epoch = Arc::new(wait_closed(workload.next_epoch()).await);
    let mut violations = workers::check_settled(cluster, &epoch, state).await;
    violations.extend(workers::check_search(cluster, workload, state).await);
    verify::read_final_values(cluster, workload, &epoch).await;
    let (up_to, lagging) = verify::wait_for_watchers(cluster, workload, epoch.number).await;
    violations.extend(lagging);
    let events: Vec<_> = workload.watchers.iter().map(|watcher| (watcher.number, watcher.take_events(up_to))).collect();
    violations.extend(verify::check_collections(cluster, workload, &epoch, state).await);
    violations.extend(tokio::task::block_in_place(|| verify::check_history(&epoch, events, up_to, state)));
    violations.extend(workload.take_violations());
    violations
}
