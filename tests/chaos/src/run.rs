//! One run: one fault after the other, each followed by healing and checks.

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

use crate::cluster::{Cluster, PLACES, Wal};
use crate::fault::{Fault, Means, Stage, Trouble};
use crate::history::{Checker, Clock, Violation};
use crate::load::{Load, closed, lock};
use crate::node::Program;
use crate::strike::Strike;
use crate::verify::{self, Memory};
use crate::work::{self, Done, Work};
use crate::{stored, workers};

/// Duration of the load before each fault.
const CALM: Duration = Duration::from_millis(400);
/// Number of faults before each stage of an upgrade.
const BEFORE_STAGE: usize = 4;
/// Interval of the check whether this program still gets CPU time.
const TICK: Duration = Duration::from_millis(20);
/// Number of violations shown for one round.
const SHOWN: usize = 6;

/// The configuration of a run.
pub struct Plan {
    pub program: Program,
    /// The roostd of a released version, from which the run upgrades.
    pub released: Option<PathBuf>,
    /// `roost-sim`, if streaming nodes are used.
    pub workers: Option<PathBuf>,
    pub wal: Wal,
    /// Data directory of the nodes.
    pub data: PathBuf,
    pub seed: u64,
    /// The run ends with the first round that finishes after this time.
    pub lasting: Duration,
    /// The run ends after this many faults.
    pub faults_max: u64,
    /// Repeat these faults instead of random ones.
    pub faults: Option<Vec<Fault>>,
}

/// The result of a run.
pub struct Outcome {
    pub faults: u64,
    pub violations: Vec<Violation>,
    pub memory: Memory,
    pub wal: Wal,
    pub done: Done,
    pub took: Duration,
    /// The largest delay of a timer in this program. A machine that is too busy misses every time limit.
    pub late: Duration,
    /// The directory that is kept after a violation.
    pub kept: Option<PathBuf>,
}

impl Outcome {
    /// Returns one line.
    pub fn summary(&self, seed: u64) -> String {
        let memory = &self.memory;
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
            self.took.as_secs(),
            memory.operations,
            memory.open,
            memory.events,
            memory.appends,
            memory.broadcasts,
            memory.searches,
            self.done,
            memory.undecided,
            memory.slowest.as_secs_f64(),
            self.late.as_secs_f64(),
        )
    }
}

pub async fn run(plan: Plan) -> Result<Outcome> {
    let began = Instant::now();
    let late = Arc::new(AtomicU64::new(0));
    let mut watching = JoinSet::new();
    watching.spawn(watch_timers(late.clone()));
    let mut random = StdRng::seed_from_u64(plan.seed);
    let mut cluster = Cluster::start(plan.program, plan.released, plan.workers, plan.wal, &plan.data).await?;
    if !cluster.can_fill() {
        eprintln!("    no small disk could be mounted: skipping faults of full disks");
    }
    let upgrades = cluster.released.is_some();
    let mut stages = Stage::ALL.into_iter().filter(move |_| upgrades);
    if !upgrades && plan.faults.is_none() {
        eprintln!("    no released roostd was given (ROOST_RELEASED_PROGRAMS): skipping the rolling upgrade");
    }
    let addresses: Vec<_> = (0..PLACES).map(|place| cluster.addresses(place)).collect();
    let mut load = Load::start(Clock::start(), &addresses, cluster.places());
    load.use_workers(cluster.admit_workers().await?, &cluster);
    let mut memory = Memory::default();
    let mut violations = verify::alive(&mut cluster, &load, &mut memory).await?;
    violations.extend(workers::spread(&cluster).await);
    memory.slowest = Duration::ZERO;
    let mut waiting = tour(&cluster, &mut random);
    let (mut faults, mut rounds) = (0, 0);
    while violations.is_empty() && began.elapsed() < plan.lasting && faults < plan.faults_max {
        rounds += 1;
        let stage = if rounds % (BEFORE_STAGE + 1) == 0 { stages.next() } else { None };
        let fault = match (&plan.faults, stage) {
            (Some(listed), _) => {
                let mut from_next = listed.iter().cycle().skip(rounds - 1).take(listed.len());
                let possible = from_next.find(|fault| cluster.means().allow(fault));
                possible.cloned().context("none of these faults is possible")?
            }
            (None, Some(stage)) => Fault::Upgrade(stage),
            (None, None) => next(&mut waiting, &mut random, cluster.means()),
        };
        // No second fault during the tour or with listed faults. Faults of full disks may still wait for their node.
        let drawn = plan.faults.is_none() && waiting.len() < 2;
        let backdrop = if drawn { Fault::backdrop(&mut random, cluster.means()) } else { None };
        faults += 1 + u64::from(backdrop.is_some());
        let meanwhile = backdrop.as_ref().map(|backdrop| format!("; meanwhile: {backdrop}")).unwrap_or_default();
        eprintln!("[{:6.1} s] {faults:3}: {fault}{meanwhile}", began.elapsed().as_secs_f64());
        violations = round(&fault, backdrop.as_ref(), &mut cluster, &load, &mut random, &mut memory).await?;
        load.use_workers(cluster.admit_workers().await?, &cluster);
        for violation in violations.iter().take(SHOWN) {
            eprintln!("{violation}");
        }
    }
    if violations.is_empty() {
        if cluster.workers().is_some() && plan.faults.is_none() {
            violations.extend(all_work(&cluster, &load, upgrades).await);
        }
        violations.extend(verify::all_keys(&cluster, &load, &memory).await);
        violations.extend(load.take_found());
        violations.iter().take(SHOWN).for_each(|violation| eprintln!("{violation}"));
    }
    let done = lock(&load.shared.done).clone();
    load.stop().await;
    let kept = if violations.is_empty() { None } else { Some(cluster.keep()) };
    let late = Duration::from_millis(late.load(Ordering::Relaxed));
    Ok(Outcome { faults, violations, memory, wal: plan.wal, done, took: began.elapsed(), late, kept })
}

/// Returns one fault of each kind, the first one last. The two kinds of log take them from opposite ends, so that short
/// runs cover most of them together. Both begin with the fault that tells them apart.
fn tour(cluster: &Cluster, random: &mut StdRng) -> Vec<Fault> {
    let mut tour = Fault::tour(cluster.means_in_time());
    tour.shuffle(random);
    if !cluster.wal.fences() {
        tour.reverse();
    }
    tour.sort_by_key(|fault| *fault == Fault::Worker(Trouble::Forwarder));
    tour
}

/// Checks that each kind of work has succeeded. An upgraded cluster deletes no file until its operator allows that.
async fn all_work(cluster: &Cluster, load: &Load, is_upgraded: bool) -> Vec<Violation> {
    let mut required = vec![Work::Flushes, Work::Imports, Work::Compactions, Work::Backups];
    required.extend((!is_upgraded).then_some(Work::DeletedFiles));
    let mut found = work::succeeded(load, &required).await;
    found.extend(stored::check(cluster, load).await);
    found.extend(lock(&load.shared.done).lacking(&[Work::VerifiedBackups]));
    found
}

/// Records the largest delay of a timer in milliseconds.
async fn watch_timers(late: Arc<AtomicU64>) {
    loop {
        let due = Instant::now() + TICK;
        sleep_until(due).await;
        late.fetch_max(u64::try_from(due.elapsed().as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// Returns the next waiting fault, or a random one. The node on the small disk may have been replaced.
fn next(waiting: &mut Vec<Fault>, random: &mut StdRng, means: Means) -> Fault {
    let place = waiting.iter().rposition(|fault| means.allow(fault));
    place.map_or_else(|| Fault::draw(random, means), |place| waiting.remove(place))
}

/// Injects one fault, heals it, and checks what was observed.
async fn round(
    fault: &Fault,
    backdrop: Option<&Fault>,
    cluster: &mut Cluster,
    load: &Load,
    random: &mut StdRng,
    memory: &mut Memory,
) -> Result<Vec<Violation>> {
    sleep(CALM).await;
    let mut strike = Strike { cluster, load, random, may_fall: false };
    let struck = match backdrop {
        Some(backdrop) => match strike.begin(backdrop).await {
            Ok(()) => strike.run(fault).await,
            failed => failed,
        },
        None => strike.run(fault).await,
    };
    let may_fall = strike.may_fall;
    let mut found = Vec::new();
    if let Err(error) = struck {
        // A fault needs a leader, or the success of an operator's command.
        found.push(Checker::Liveness.found(format!("while injecting `{fault}`: {error:#}")));
    }
    let fallen = cluster.fallen()?;
    if !may_fall {
        found.extend(fallen.into_iter().map(|last_words| Checker::Liveness.found(last_words)));
    }
    if !found.is_empty() {
        return Ok(found);
    }
    cluster.heal()?;
    cluster.heal_workers().await?;
    found.extend(workers::stop_draining(cluster).await);
    found.extend(verify::alive(cluster, load, memory).await?);
    found.extend(cluster.fallen()?.into_iter().map(|last_words| Checker::Liveness.found(last_words)));
    if !found.is_empty() {
        return Ok(found);
    }
    found.extend(verify::equal_hashes(cluster).await?);
    let (stored, observed) = tokio::join!(stored::check(cluster, load), observed(cluster, load, memory));
    found.extend(stored.into_iter().chain(observed));
    found.extend(verify::no_alarm(cluster).await);
    Ok(found)
}

/// Ends the epoch, and checks what its clients observed.
async fn observed(cluster: &Cluster, load: &Load, memory: &mut Memory) -> Vec<Violation> {
    let epoch = Arc::new(closed(load.next_epoch()).await);
    let mut found = workers::settled(cluster, &epoch, memory).await;
    found.extend(workers::searched(cluster, load, memory).await);
    verify::last_reads(cluster, load, &epoch).await;
    let (upto, late) = verify::watchers_arrive(cluster, load, epoch.number).await;
    found.extend(late);
    let watched: Vec<_> = load.watchers.iter().map(|watcher| (watcher.number, watcher.take(upto))).collect();
    found.extend(verify::names(cluster, load, &epoch, memory).await);
    found.extend(tokio::task::block_in_place(|| verify::history(&epoch, watched, upto, memory)));
    found.extend(load.take_found());
    found
}
