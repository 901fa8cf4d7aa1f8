//! The checks: one model of what users were told, against which each event of the history is judged at once. The model
//! states what the manual lets a user expect. It reads only the history, and never calls the cluster.

mod conditions;
mod moments;
mod order;
mod progress;
mod register;
mod restores;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::history::{Access, Answer, Defect, Event, Fact, Goal, Id, Object, Request, Sequence, Time, Work};
use crate::plan::{DROP_TOLERANCE, Kind, Setup, Trouble};
use conditions::{Conditions, fails_jobs};
use order::{Numbers, Watches};
use progress::Progress;
use register::Register;
use restores::Backup;
use rows::{Row, Rows};

/// A call that may have reached a leader is retried for a minute. After this many seconds without a trouble that could
/// hold it up, it has no further effect.
const ABANDONED_CALL_S: u32 = 70;
/// A process notices within this time what has happened while it was cut off, or to its disk.
const AFTERMATH: Duration = Duration::from_secs(30);
const LEASE_ROUNDING: Duration = Duration::from_millis(20);
/// The exit code of a node that cannot use its disk.
const EXIT_DISK: i32 = 3;

const LINEARIZABLE: &str = "metadata is linearizable";
const ORDERED: &str = "numbers are unique and ordered";
const WATCHES: &str = "watchers get each change once and in order";
const LEASES: &str = "no lease ends early";
const ROWS: &str = "queries and copies have exactly the acknowledged rows";
const RIGHTS: &str = "no right outlasts its removal";
const PROGRESS: &str = "what is possible gets done";
const PROBLEMS: &str = "a lasting trouble is reported";
const STAYS_UP: &str = "a sound node keeps running, and keeps its disk";

#[derive(Clone, Copy, Debug, Default)]
struct Span {
    from: Time,
    until: Time,
}

pub struct Violation {
    pub promise: &'static str,
    pub detail: String,
}

type Verdict = Result<(), Violation>;

fn keep(promise: &'static str, result: Result<(), String>) -> Verdict {
    result.map_err(|detail| Violation { promise, detail })
}

fn require(promise: &'static str, holds: bool, detail: impl FnOnce() -> String) -> Verdict {
    keep(promise, if holds { Ok(()) } else { Err(detail()) })
}

pub struct Checks {
    now: Time,
    conditions: Conditions,
    progress: Progress,
    calls: BTreeMap<Id, (Time, Request)>,
    /// Writes with an unknown outcome, and the untroubled seconds since.
    abandoned: BTreeMap<Id, (Request, u32)>,
    registers: BTreeMap<Object, Register>,
    collections: BTreeMap<Id, Rows>,
    snapshots: BTreeMap<Id, BTreeMap<i64, Row>>,
    backups: BTreeMap<Id, Backup>,
    removed_rights: BTreeSet<Id>,
    numbers: BTreeMap<Sequence, Numbers>,
    watches: Watches,
    keeps_dropped: bool,
    /// How far back a collection can be restored.
    window: Duration,
}

impl Checks {
    /// Each time limit is multiplied by `slack`.
    pub fn new(setup: &Setup, slack: u32) -> Self {
        Checks {
            now: Time::ZERO,
            conditions: Conditions::new(setup),
            progress: Progress::new(slack),
            calls: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            registers: BTreeMap::new(),
            collections: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            backups: BTreeMap::new(),
            removed_rights: BTreeSet::new(),
            numbers: BTreeMap::new(),
            watches: Watches::default(),
            keeps_dropped: !setup.settings.contains_key(DROP_TOLERANCE),
            window: moments::window(setup),
        }
    }

    pub fn judge(&mut self, now: Time, event: Event) -> Verdict {
        self.now = now;
        match event {
            Event::Called(id, request) => self.call(id, request),
            Event::Answered(id, answer) => return self.answer(id, &answer),
            Event::Wanted(id, goal) => self.progress.want(now, id, goal),
            Event::Failed(id, reason) => self.progress.fail(id, reason),
            Event::Settled(id) => {
                self.conditions.is_founded = true;
                self.progress.settle(id);
            }
            Event::Began(id, trouble) => {
                self.progress.disturb(now, &trouble);
                self.conditions.begin(now, id, trouble);
            }
            Event::Ended(id) => {
                if let Some(trouble) = self.conditions.end(now, id) {
                    self.progress.disturb(now, trouble);
                }
            }
            Event::Learnt(fact) => return self.learn(fact),
            Event::Tick => return self.tick(),
        }
        Ok(())
    }

    fn register(&mut self, object: Object) -> &mut Register {
        self.registers.entry(object).or_default()
    }

    fn rows(&mut self, collection: Id) -> &mut Rows {
        self.collections.entry(collection).or_default()
    }

    fn call(&mut self, id: Id, request: Request) {
        let now = self.now;
        match &request {
            Request::Access(object, access) => self.register(*object).call(now, id, *access),
            Request::Change(collection, change) => self.rows(*collection).call(now, id, change.clone()),
            Request::Allocate(sequence) => self.numbers.entry(*sequence).or_default().call(id),
            _ => {}
        }
        self.calls.insert(id, (now, request));
    }

    fn answer(&mut self, id: Id, answer: &Answer) -> Verdict {
        let Some((from, request)) = self.calls.remove(&id) else { return Ok(()) };
        let span = Span { from, until: self.now };
        let is_write = matches!(request, Request::Change(..) | Request::Access(..));
        if *answer == Answer::Unknown && is_write && !matches!(request, Request::Access(_, Access::Read)) {
            self.abandoned.insert(id, (request.clone(), 0));
        }
        let may_be_stale = || self.conditions.may_have_stale_proxy(from.saturating_sub(AFTERMATH));
        match (request, answer) {
            (Request::Access(object, access), _) => return self.accessed(id, span, object, access, answer),
            (Request::Allocate(sequence), _) => return self.allocated(id, sequence, answer),
            (_, Answer::Unknown) => {}
            (Request::Change(collection, _), _) => {
                return keep(ROWS, self.rows(collection).close(span.until, id, answer));
            }
            (Request::Query { is_direct: true, .. } | Request::UseRight { is_direct: true, .. }, _)
                if may_be_stale() => {}
            (Request::Query { of, .. }, Answer::Rows(_) | Answer::Count(_)) => return self.queried(span, of, answer),
            (Request::UseRight { right, .. }, Answer::Done) => {
                let had_it = self.register(Object::Right(right)).during(span).contains(&Some(1));
                return require(RIGHTS, had_it, || format!("call {id} has used right {right}"));
            }
            (Request::Snapshot { collection }, Answer::Done) => {
                let rows = self.rows(collection).during(span);
                self.snapshots.insert(id, rows);
            }
            (Request::Backup, _) => self.back_up(id, span, *answer == Answer::Done),
            _ => {}
        }
        Ok(())
    }

    fn accessed(&mut self, id: Id, span: Span, object: Object, access: Access, answer: &Answer) -> Verdict {
        if let (Object::Right(right), Access::Write(None), Answer::Done) = (object, access, answer) {
            self.removed_rights.insert(right);
        }
        let result = self.register(object).answer(span.until, id, answer);
        keep(LINEARIZABLE, result.map_err(|values| format!("call {id} on {object:?} got {answer:?}, not {values:?}")))
    }

    fn allocated(&mut self, id: Id, sequence: Sequence, answer: &Answer) -> Verdict {
        let numbers = if let Answer::Numbers(numbers) = answer { Some(numbers) } else { None };
        let result = self.numbers.entry(sequence).or_default().answer(id, numbers, sequence != Sequence::Ids);
        keep(ORDERED, result.map_err(|detail| format!("call {id}: {sequence:?} {detail}")))
    }

    /// The rows must be those of a collection that had this name during the query.
    fn queried(&mut self, span: Span, name: Object, answer: &Answer) -> Verdict {
        let mut errors = Vec::new();
        for value in self.register(name).during(span).into_iter().flatten() {
            let collection = if let Object::Collection(collection) = name { collection } else { value };
            let result = match answer {
                Answer::Rows(keys) => self.rows(collection).check(span, keys),
                Answer::Count(count) => self.rows(collection).check_count(span, *count),
                _ => Ok(()),
            };
            match result {
                Ok(()) => return Ok(()),
                Err(error) => errors.push(format!("in collection {collection} {error}")),
            }
        }
        keep(ROWS, Err(format!("the query of {name:?} from {:.3?} on: {errors:?}", span.from)))
    }

    fn learn(&mut self, fact: Fact) -> Verdict {
        match fact {
            Fact::Copied { snapshot, collection } => {
                self.collections.extend(self.snapshots.get(&snapshot).map(|rows| (collection, Rows::copy_of(rows))));
            }
            Fact::Moment(moment, outcome) => return self.restored_moment(&moment, outcome),
            Fact::AcceptedLoss { collection } => self.rows(collection).doubt(),
            Fact::GaveUp { goal, since, reason } => {
                return require(PROGRESS, self.may_fail(&goal, since), || format!("{goal:?} has failed: {reason}"));
            }
            Fact::Restored { backup, has_keys } => self.restore(backup, has_keys),
            Fact::Rehearsed { backup, keys } => return keep(LINEARIZABLE, self.check_rehearsal(backup, &keys)),
            Fact::Wrote(event) => return keep(WATCHES, self.watches.wrote(&event)),
            Fact::Watching { watcher, after } => self.watches.begin(watcher, after),
            Fact::Watched { watcher, event } => return keep(WATCHES, self.watches.watched(watcher, &event)),
            Fact::LeaseEnded { ttl, since_renewal } => {
                let is_due = since_renewal + LEASE_ROUNDING >= ttl;
                return require(LEASES, is_due, || format!("one of {ttl:?} ended after {since_renewal:?}"));
            }
            Fact::Problems { is_complete: false, .. } => {}
            Fact::Problems { kinds, .. } => {
                return keep(PROBLEMS, self.progress.check_report(self.now, &self.conditions, &kinds));
            }
            Fact::Defect(defect, detail) => return keep(promise_of(defect), Err(detail)),
            Fact::ReplacedDisk { node } => {
                return require(STAYS_UP, self.may_exit(node, Some(EXIT_DISK)), || {
                    format!("node {node} left its disk")
                });
            }
            Fact::Exited { node, code, log } => {
                let may_exit = self.may_exit(node, code) && !log.contains("panicked");
                return require(STAYS_UP, may_exit, || format!("node {node} ended with {code:?}:\n{log}"));
            }
        }
        Ok(())
    }

    /// Whether Roost may give up a job: after a trouble, after its clocks were wrong, or because its user has removed
    /// what it was about.
    fn may_fail(&mut self, goal: &Goal, since: Time) -> bool {
        let was_troubled = self.was_troubled(since);
        let Some(collection) = goal.collection else { return was_troubled || !self.keeps_dropped };
        let span = Span { from: since, until: self.now };
        let was_dropped = self.register(Object::Collection(collection)).during(span).contains(&None);
        was_troubled || was_dropped || self.rows(collection).was_swept_since(since)
    }

    /// Whether a job that began at this time has met a trouble of which it may fail.
    fn was_troubled(&self, since: Time) -> bool {
        let shifts_time = |trouble: &Trouble| [Kind::ClockAhead, Kind::Handover].contains(&trouble.kind);
        self.conditions.since(since.saturating_sub(AFTERMATH)).any(fails_jobs)
            || self.conditions.since(Time::ZERO).any(shifts_time)
    }

    fn may_exit(&self, node: u8, code: Option<i32>) -> bool {
        use Kind::*;
        let hits = |trouble: &&Trouble| trouble.hits.contains(&node);
        // Damage may be found long after it was done.
        let may_be_lost = |trouble: &Trouble| trouble.kind.may_cost_disk() || trouble.kind == Handover;
        let ends = [PowerLossAtWrite, FailSync, FailWrites, FailReads, HangDisk, FillDisk, SlowSync];
        let mut recent = self.conditions.since(self.now.saturating_sub(AFTERMATH)).filter(hits);
        (code.is_some() && self.conditions.since(Time::ZERO).filter(hits).any(may_be_lost))
            || (code != Some(EXIT_DISK) && recent.any(|trouble| ends.contains(&trouble.kind)))
    }

    fn tick(&mut self) -> Verdict {
        if self.conditions.allow(Work::Serving) && self.conditions.delay(Work::Serving) < Duration::from_secs(1) {
            self.age_abandoned_calls()?;
        }
        let exists = |object| self.registers.get(&object).is_some_and(Register::surely_exists);
        let makes_sense = |goal: &Goal| {
            goal.collection.is_none_or(|collection| {
                exists(Object::Collection(collection))
                    && (goal.work != Work::Query || exists(Object::Load(collection)))
                    && self.collections.get(&collection).is_none_or(|rows| !rows.is_doubtful)
            })
        };
        keep(PROGRESS, self.progress.tick(self.now, &self.conditions, makes_sense))
    }

    fn age_abandoned_calls(&mut self) -> Verdict {
        let now = self.now;
        let is_over = |_: &Id, (_, seconds): &mut (Request, u32)| {
            *seconds += 1;
            *seconds > ABANDONED_CALL_S
        };
        for (id, (request, _)) in Vec::from_iter(self.abandoned.extract_if(.., is_over)) {
            match request {
                Request::Access(object, _) => self.register(object).expire(now, id),
                Request::Change(collection, _) => keep(ROWS, self.rows(collection).close(now, id, &Answer::Unknown))?,
                _ => {}
            }
        }
        Ok(())
    }
}

fn promise_of(defect: Defect) -> &'static str {
    match defect {
        Defect::MissingFile => "live segments have their files",
        Defect::DamagedBackup => "kept backups verify",
        Defect::InconsistentState => "the nodes agree, and their tables are consistent",
        Defect::Protocol => "Milvus' nodes get only what they can take",
        Defect::IneffectiveCommand => "a command that succeeded did what it said",
    }
}
