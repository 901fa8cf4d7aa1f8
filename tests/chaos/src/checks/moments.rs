//! What a restore to an earlier moment must return, and when it may be refused.

use std::time::Duration;

use super::rows::Rows;
use super::{AFTERMATH, Checks, PROGRESS, ROWS, Span, Verdict, require};
use crate::history::{Moment, Object, Restore, Time};
use crate::plan::{DROP_TOLERANCE, Kind, Setup, Trouble};

const DEFAULT_WINDOW: Duration = Duration::from_hours(24);
/// A moment is a whole number of milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);
const TOO_OLD: &str = "the earliest moment is";
const UNSAVED: &str = "the last moment before is";

pub fn window(setup: &Setup) -> Duration {
    setup.settings.get(DROP_TOLERANCE).and_then(|ms| ms.parse().ok()).map_or(DEFAULT_WINDOW, Duration::from_millis)
}

/// Returns by how much it may have put a node's clock wrong.
fn skew(trouble: &Trouble) -> Duration {
    Duration::from_secs_f64(match trouble.kind {
        Kind::ClockAhead | Kind::ClockBehind => trouble.strength,
        Kind::ClockDrift => trouble.lasts * trouble.strength / 1e6,
        Kind::Suspend => trouble.lasts,
        _ => 0.0,
    })
}

impl Checks {
    pub(super) fn restored_moment(&mut self, moment: &Moment, outcome: Restore) -> Verdict {
        let span = self.span_of(moment);
        match outcome {
            Restore::Completed { collection, parts } => {
                let rows = self.rows(moment.collection).during(span);
                self.collections.insert(collection, Rows::copy_of(&rows));
                for (part, is_there) in parts {
                    let is_right = self.register(part).during(span).iter().any(|value| value.is_some() == is_there);
                    require(ROWS, is_right, || format!("whether the copy of {moment:?} has {part:?} is {is_there}"))?;
                }
                Ok(())
            }
            Restore::Refused(reason) => {
                require(PROGRESS, self.may_refuse(moment, span, &reason), || format!("{moment:?} is refused: {reason}"))
            }
            Restore::Failed(reason) => require(PROGRESS, self.was_troubled(moment.requested), || {
                format!("the restore of {moment:?} has failed: {reason}")
            }),
        }
    }

    /// A moment is a reading of the leaders' clocks, so in the history's time it is a span.
    fn span_of(&self, moment: &Moment) -> Span {
        let error = ROUNDING + self.conditions.since(Time::ZERO).map(skew).sum::<Duration>();
        Span { from: moment.at.saturating_sub(error), until: self.now.min(moment.at + error + moment.timestamp_age) }
    }

    fn may_refuse(&mut self, moment: &Moment, span: Span, reason: &str) -> bool {
        let since = Span { until: self.now, ..span };
        let life = self.register(Object::Collection(moment.collection));
        let may_not_exist = life.during(span).contains(&None);
        let was_dropped = life.during(since).contains(&None);
        let skew: Duration = self.conditions.since(Time::ZERO).map(skew).sum();
        let is_too_old = self.now - span.from + skew >= self.window;
        let is_in_future = moment.at + skew > moment.requested;
        let is_of_another_cluster = self.conditions.since(span.from).any(|trouble| trouble.kind == Kind::Handover);
        if reason.contains(UNSAVED) {
            // A drop saves all earlier writes, unless a trouble prevents that.
            let was_troubled = self.conditions.since(span.from.saturating_sub(AFTERMATH)).next().is_some();
            let rows = self.rows(moment.collection);
            return may_not_exist
                || rows.drops_partition_during(span)
                || (was_troubled && (was_dropped || rows.drops_partition_during(since)));
        }
        // Garbage collection also removes the record of a dropped collection.
        let has_expired = is_too_old && (reason.contains(TOO_OLD) || was_dropped);
        may_not_exist || has_expired || is_in_future || is_of_another_cluster
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Access, Answer, Change, Event, Fact, Id, Keys, Request};

    const SOURCE: Id = 1;
    const COPY: Id = 2;

    fn call(checks: &mut Checks, second: u64, request: Request, answer: Answer) -> bool {
        let called = checks.judge(Time::from_secs(second), Event::Called(second, request));
        called.and_then(|()| checks.judge(Time::from_secs(second + 1), Event::Answered(second, answer))).is_ok()
    }

    /// Restores a moment between an insert and a delete. Returns `None` if that outcome breaks a promise.
    fn restore(outcome: Restore) -> Option<Checks> {
        let mut checks = Checks::new(&Setup::default(), 1);
        let create = |collection| Request::Access(Object::Collection(collection), Access::Write(Some(0)));
        let insert = Request::Change(SOURCE, Change::Insert { partition: 0, keys: Keys(vec![1, 2]) });
        let delete = Request::Change(SOURCE, Change::Delete(Keys(vec![1])));
        for (second, request) in [(10, create(SOURCE)), (20, insert), (30, delete), (40, create(COPY))] {
            assert!(call(&mut checks, second, request, Answer::Done));
        }
        let [at, requested, now] = [25, 39, 45].map(Time::from_secs);
        let moment = Moment { collection: SOURCE, at, timestamp_age: Duration::ZERO, requested };
        checks.judge(now, Event::Learnt(Fact::Moment(moment, outcome))).ok().map(|()| checks)
    }

    #[test]
    fn a_copy_has_only_the_rows_and_partitions_of_its_moment() {
        let completed = |parts| restore(Restore::Completed { collection: COPY, parts });
        for (keys, is_right) in [(vec![1, 2], true), (vec![2], false), (vec![1, 2, 3], false)] {
            let query = Request::Query { of: Object::Collection(COPY), is_direct: false };
            assert_eq!(call(&mut completed(Vec::new()).unwrap(), 50, query, Answer::Rows(Keys(keys))), is_right);
        }
        assert!(completed(vec![(Object::Partition(SOURCE, 7), true)]).is_none());
    }

    #[test]
    fn without_a_cause_no_restore_is_refused_or_fails() {
        for reason in [TOO_OLD, UNSAVED, "not found"] {
            assert!(restore(Restore::Refused(reason.into())).is_none(), "{reason}");
        }
        assert!(restore(Restore::Failed("no file".into())).is_none());
    }
}
