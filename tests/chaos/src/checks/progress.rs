//! Checks that whatever the present troubles allow gets done in time, and that lasting trouble is reported.

use std::collections::BTreeMap;
use std::time::Duration;

use super::conditions::{Conditions, disturbs, touches};
use crate::history::{Goal, Id, RETRY_DELAY_MAX, Time, Work};
use crate::plan::{DATA_NODES, Kind, QUERY_NODES, Trouble, USERS_HOST};

/// A trouble is reported after this time, and so is the cause of a call that keeps failing.
const REPORT_LIMIT: Duration = Duration::from_secs(90);
/// A call may take this many delayed steps in turn.
const STEPS_OF_CALL: u32 = 20;
/// A goal may take this many such calls.
const CALLS_OF_GOAL: u32 = 20;

/// Returns how long this work may take after a trouble has begun or ended, besides the calls that it makes time out.
fn recovery_limit(work: Work) -> Duration {
    Duration::from_secs(match work {
        Work::Metadata => 10,
        // A session must expire, and Milvus' nodes must notice it.
        Work::Catalog | Work::Rights | Work::Write => 60,
        Work::Query | Work::Serving => 120,
        Work::Task | Work::Copy | Work::Join => 300,
        // Some problems stay for ten minutes by design.
        Work::Calm => 900,
    })
}

struct Wanted {
    goal: Goal,
    /// Since then it has made sense.
    sensible_since: Time,
    /// Since then it has been possible, and no trouble that disturbs it has begun or ended.
    possible_since: Time,
    last_failure: String,
}

pub struct Progress {
    wanted: BTreeMap<Id, Wanted>,
    /// In real time, the machine's load slows everything by up to this factor.
    slack: u32,
}

impl Progress {
    pub fn new(slack: u32) -> Self {
        Progress { wanted: BTreeMap::new(), slack }
    }

    pub fn want(&mut self, now: Time, id: Id, goal: Goal) {
        self.wanted.insert(id, Wanted { goal, sensible_since: now, possible_since: now, last_failure: String::new() });
    }

    pub fn fail(&mut self, id: Id, reason: String) {
        self.wanted.entry(id).and_modify(|wanted| wanted.last_failure = reason);
    }

    pub fn settle(&mut self, id: Id) {
        self.wanted.remove(&id);
    }

    pub fn disturb(&mut self, now: Time, trouble: &Trouble) {
        for wanted in self.wanted.values_mut().filter(|wanted| disturbs(trouble, wanted.goal.work)) {
            wanted.possible_since = now;
        }
    }

    /// `makes_sense` tells whether the goal's collection is known to be in a state that allows it.
    pub fn tick(
        &mut self,
        now: Time,
        conditions: &Conditions,
        makes_sense: impl Fn(&Goal) -> bool,
    ) -> Result<(), String> {
        // A user's attempts may meet each troubled machine before they meet a sound one.
        let attempts = 1 + conditions.active().map(|trouble| trouble.hits.len() + trouble.to.len()).sum::<usize>();
        for (id, Wanted { goal, sensible_since, possible_since, last_failure }) in &mut self.wanted {
            if !makes_sense(goal) {
                *sensible_since = now;
            }
            let call = conditions.delay(goal.work) * STEPS_OF_CALL;
            if *sensible_since == now || call > goal.timeout || !conditions.allow(goal.work) {
                *possible_since = now;
            }
            let lost_attempts = (goal.timeout + RETRY_DELAY_MAX) * attempts.min(7) as u32;
            let limit = (recovery_limit(goal.work) + lost_attempts + call * CALLS_OF_GOAL) * self.slack;
            if now - *possible_since > limit {
                let troubles = Vec::from_iter(conditions.active());
                return Err(format!("{id} {goal:?} took over {limit:.0?} with {troubles:?}; at last: {last_failure}"));
            }
        }
        Ok(())
    }

    /// `kinds` are those of a complete report.
    pub fn check_report(&self, now: Time, conditions: &Conditions, kinds: &[String]) -> Result<(), String> {
        let Some(long_ago) = now.checked_sub(REPORT_LIMIT * self.slack) else { return Ok(()) };
        if let Some(trouble) = conditions.alone_since(long_ago)
            && let Some(expected) = problem_of(trouble, conditions.nodes.len())
            && !kinds.iter().any(|kind| kind == expected)
        {
            return Err(format!("{trouble:?} is not {expected}, but {kinds:?}"));
        }
        let is_stuck = |wanted: &&Wanted| {
            wanted.sensible_since < long_ago && [Work::Write, Work::Query].contains(&wanted.goal.work)
        };
        // Roost cannot know what happens between users and itself, and how long they wait.
        let is_known = !conditions.since(long_ago).any(|trouble| touches(trouble, USERS_HOST))
            && conditions.alone_since(long_ago).is_some()
            && conditions.delay(Work::Query).is_zero();
        match self.wanted.values().find(is_stuck) {
            Some(Wanted { goal, last_failure, .. }) if kinds.is_empty() && is_known => {
                Err(format!("there is no problem, but {goal:?} keeps failing: {last_failure}"))
            }
            _ => Ok(()),
        }
    }
}

fn problem_of(trouble: &Trouble, nodes: usize) -> Option<&'static str> {
    use Kind::*;
    match trouble.kind {
        Kill | Stop | PowerLoss | Freeze | Suspend | HangDisk => Some("member_down"),
        FillDisk if trouble.strength < 500.0 => Some("disk_full"),
        OtherSetting if trouble.hits.len() == 1 => Some("settings_differ"),
        HangStore if trouble.hits.len() == nodes => Some("object_store"),
        CrashWorker | StopWorker if DATA_NODES.iter().all(|node| trouble.hits.contains(node)) => Some("no_data_node"),
        UnreachableWorker | ClosedPort if trouble.hits_any(&QUERY_NODES) => Some("worker_down"),
        WritesDenied => Some("requests_denied"),
        _ => None,
    }
}
