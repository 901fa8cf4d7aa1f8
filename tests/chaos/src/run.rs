//! One run: starts the site, lets the users and the troubles of a plan loose on it, and gives their history to the
//! checks. It ends at the first violation.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::checks::Checks;
use crate::history::{Answer, Event, Fact, History, Time};
use crate::plan::Plan;
use crate::site::{Programs, Site, is_simulated};
use crate::users::Crowd;
use crate::{troubles, users};

/// After the troubles, users who still wait for something that the checks expect fail within this time. Others may wait
/// for what the model knows nothing about.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1200);
/// In real time, this machine runs all nodes and whatever else.
const REAL_TIME_SLACK: u32 = 3;

#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    pub failure: Option<Failure>,
    pub lasted: Duration,
    /// The problems that were reported, and the warnings that were logged.
    pub reached: BTreeSet<String>,
    /// How often each goal was reached, and how many answers were checked.
    pub done: BTreeMap<String, u64>,
    /// The goals that users still wanted at the end, although the checks did not expect them.
    pub unfinished: BTreeSet<String>,
    pub trace: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Failure {
    pub promise: String,
    pub detail: String,
    /// The directory with the plan, the history, the logs and the disks.
    pub kept: Option<PathBuf>,
}

/// Reads the history.
struct Judge {
    checks: Checks,
    log: BufWriter<File>,
    wanted: BTreeMap<u64, &'static str>,
    outcome: Outcome,
    has_failed: Rc<Notify>,
}

impl Judge {
    fn read(&mut self, now: Time, event: Event) {
        // What follows a failure is only the end of the run.
        if self.outcome.failure.is_some() {
            return;
        }
        if !matches!(event, Event::Tick | Event::Learnt(Fact::ReplacedDisk { .. })) {
            let _ = writeln!(self.log, "{:.6} {event:?}", now.as_secs_f64());
        }
        self.count(&event);
        if let Err(violation) = self.checks.judge(now, event) {
            self.fail(violation.promise, format!("at {now:.3?}, {}", violation.detail));
        }
    }

    fn count(&mut self, event: &Event) {
        let done = match event {
            Event::Wanted(id, goal) => self.wanted.insert(*id, goal.what),
            Event::Settled(id) => self.wanted.remove(id),
            Event::Answered(_, answer) => (![Answer::Unknown, Answer::NoEffect].contains(answer)).then_some("answers"),
            Event::Learnt(Fact::Restored { .. }) => Some("a new cluster takes over"),
            Event::Learnt(Fact::Problems { kinds, .. }) => return self.outcome.reached.extend(kinds.iter().cloned()),
            _ => None,
        };
        if let Some(done) = done {
            *self.outcome.done.entry(done.to_owned()).or_default() += 1;
        }
    }

    fn note_unfinished(&mut self) {
        self.outcome.unfinished.extend(self.wanted.values().map(|what| (*what).to_owned()));
    }

    fn fail(&mut self, promise: &str, detail: String) {
        self.outcome.failure.get_or_insert(Failure { promise: promise.to_owned(), detail, kept: None });
        self.has_failed.notify_one();
    }
}

/// Its files are in a new directory below `data`.
pub async fn run(plan: &Plan, programs: &Programs, data: &Path) -> Result<Outcome> {
    let mut home = tempfile::Builder::new().prefix("roost-run-").tempdir_in(data)?;
    std::fs::write(home.path().join("plan"), plan.to_string())?;
    let has_failed = Rc::new(Notify::new());
    let judge = Rc::new(RefCell::new(Judge {
        checks: Checks::new(&plan.cluster, if is_simulated() { 1 } else { REAL_TIME_SLACK }),
        log: BufWriter::new(File::create(home.path().join("history"))?),
        wanted: BTreeMap::new(),
        outcome: Outcome::default(),
        has_failed: has_failed.clone(),
    }));
    let reader = judge.clone();
    let history = History::new(Box::new(move |now, event| reader.borrow_mut().read(now, event)));
    let site = Rc::new(Site::new(home.path(), programs, &plan.cluster, history.clone()).await?);
    let result = LocalSet::new()
        .run_until(async {
            tokio::select! {
                biased;
                () = has_failed.notified() => Ok(()),
                result = site.supervise() => result,
                () = site.observe() => Ok(()),
                () = tick(&history) => Ok(()),
                result = play(plan, &site, || judge.borrow_mut().note_unfinished()) => result,
            }
        })
        .await;
    let mut judge = judge.borrow_mut();
    if let Err(error) = result {
        judge.fail("the run can go on", format!("{error:#}"));
    }
    let warnings = site.stop()?;
    if let Some(panic) = warnings.iter().find(|line| line.contains("panicked")) {
        judge.fail("no node panics", panic.clone());
    }
    judge.log.flush()?;
    let mut outcome = Outcome { lasted: history.now(), ..std::mem::take(&mut judge.outcome) };
    outcome.reached.extend(warnings);
    if let Some(failure) = &mut outcome.failure {
        home.disable_cleanup(true);
        failure.kept = Some(home.path().to_owned());
    }
    Ok(outcome)
}

async fn tick(history: &History) {
    loop {
        sleep(Duration::from_secs(1)).await;
        history.record(Event::Tick);
    }
}

async fn play(plan: &Plan, site: &Rc<Site>, at_timeout: impl FnOnce()) -> Result<()> {
    // Their start would take much of a short plan.
    while site.programs.has_real_nodes && site.workers.nodes().await?.iter().any(|node| node.server_id == 0) {
        sleep(Duration::from_secs(1)).await;
    }
    if !is_simulated() {
        site.wait_until_level(&site.numbers()).await;
    }
    let start = Instant::now();
    let end = start + plan.length();
    let crowd = Crowd::new(site.clone(), start, end);
    let users = try_join_all(plan.users.iter().map(|user| users::run(crowd.clone(), user.clone())));
    let troubles = try_join_all(plan.troubles.iter().map(|trouble| troubles::run(site, trouble, start, end)));
    let all = async { tokio::try_join!(users, troubles).map(drop) };
    let timeout = async {
        sleep_until(end + FINISH_TIMEOUT).await;
        at_timeout();
    };
    tokio::select! {
        biased;
        result = all => result,
        () = timeout => Ok(()),
    }
}
