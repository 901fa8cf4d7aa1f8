//! Checks that the calls on one object are linearizable, at each answer. It keeps every state that some order of the
//! calls so far explains, as in Lowe's just-in-time algorithm. An answer that leaves none is wrong.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Span;
use crate::history::{Access, Answer, Id, Time, Value};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: Value,
    /// The waiting calls that have had effect, with the value that each has found.
    found: BTreeMap<Id, Value>,
    /// The abandoned calls that have had effect.
    spent: BTreeSet<Id>,
}

impl State {
    /// Whether this state explains all that `other` can.
    fn covers(&self, other: &State) -> bool {
        self.value == other.value && self.found == other.found && self.spent.is_subset(&other.spent)
    }
}

pub struct Register {
    states: Vec<State>,
    waiting: BTreeMap<Id, Access>,
    /// Calls with an unknown outcome.
    abandoned: BTreeMap<Id, Access>,
    /// The possible values from each time on.
    past: Vec<(Time, BTreeSet<Value>)>,
}

impl Default for Register {
    fn default() -> Self {
        let past = vec![(Time::ZERO, BTreeSet::from([None]))];
        Register { states: vec![State::default()], waiting: BTreeMap::new(), abandoned: BTreeMap::new(), past }
    }
}

fn apply(access: Access, value: Value) -> Value {
    match access {
        Access::Write(new) => new,
        Access::Swap { expected, new } if expected == value => Some(new),
        Access::Read | Access::Swap { .. } => value,
        Access::Create => value.or(Some(0)),
        Access::Alter(new) => value.and(Some(new)),
    }
}

impl Register {
    pub fn call(&mut self, now: Time, id: Id, access: Access) {
        self.waiting.insert(id, access);
        self.explore(now);
    }

    /// Fails with the values that were possible.
    pub fn answer(&mut self, now: Time, id: Id, answer: &Answer) -> Result<(), BTreeSet<Value>> {
        let access = self.waiting.remove(&id);
        let possible = self.states.iter().filter_map(|state| state.found.get(&id).copied()).collect();
        let abandoned = access.filter(|access| *answer == Answer::Unknown && *access != Access::Read);
        self.abandoned.extend(abandoned.map(|access| (id, access)));
        self.states.retain_mut(|state| match (state.found.remove(&id), answer) {
            (found, Answer::Unknown) => {
                state.spent.extend(found.and(abandoned).and(Some(id)));
                true
            }
            (found, Answer::NoEffect) => found.is_none(),
            (found, Answer::Found(value)) => found == Some(*value),
            (found, Answer::Existed) => found.flatten().is_some(),
            (found, _) => found.is_some(),
        });
        self.explore(now);
        if self.states.is_empty() { Err(possible) } else { Ok(()) }
    }

    /// An abandoned call can have no later effect.
    pub fn expire(&mut self, now: Time, id: Id) {
        self.abandoned.remove(&id);
        for state in &mut self.states {
            state.spent.remove(&id);
        }
        self.explore(now);
    }

    pub fn reset(&mut self, now: Time, values: BTreeSet<Value>) {
        // A call that still waits may have been answered before the reset.
        let found = BTreeSet::from_iter(self.states.drain(..).map(|state| state.found));
        for value in values {
            self.states.extend(found.iter().map(|found| State { value, found: found.clone(), ..State::default() }));
        }
        self.explore(now);
    }

    /// Returns the values that it may have had at some moment of the span.
    pub fn during(&self, span: Span) -> BTreeSet<Value> {
        let first = self.past.partition_point(|(since, _)| *since <= span.from).saturating_sub(1);
        let entries = self.past[first..].iter().take_while(|(since, _)| *since <= span.until);
        entries.flat_map(|(_, values)| values).copied().collect()
    }

    pub fn surely_exists(&self) -> bool {
        self.states.iter().all(|state| state.value.is_some())
    }

    /// Adds the states that further calls lead to, and omits those that another covers.
    fn explore(&mut self, now: Time) {
        let mut queue = VecDeque::from(std::mem::take(&mut self.states));
        // Only states of one group can cover each other, and a long outage leaves thousands.
        let mut groups: BTreeMap<_, Vec<State>> = BTreeMap::new();
        while let Some(state) = queue.pop_front() {
            let group = groups.entry((state.value, state.found.clone())).or_default();
            if group.iter().any(|known| known.covers(&state)) {
                continue;
            }
            for (id, access) in self.waiting.iter().filter(|(id, _)| !state.found.contains_key(id)) {
                let mut next = State { value: apply(*access, state.value), ..state.clone() };
                next.found.insert(*id, state.value);
                queue.push_back(next);
            }
            for (id, access) in self.abandoned.iter().filter(|(id, _)| !state.spent.contains(id)) {
                let mut next = State { value: apply(*access, state.value), ..state.clone() };
                next.spent.insert(*id);
                queue.push_back(next);
            }
            group.retain(|known| !state.covers(known));
            group.push(state);
        }
        self.states = groups.into_values().flatten().collect();
        let values = BTreeSet::from_iter(self.states.iter().map(|state| state.value));
        if self.past.last().is_none_or(|(_, last)| *last != values) {
            self.past.push((now, values));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::ZERO;

    fn read(register: &mut Register, value: Value) -> bool {
        register.call(NOW, 0, Access::Read);
        register.answer(NOW, 0, &Answer::Found(value)).is_ok()
    }

    fn write(register: &mut Register, id: Id, answer: Answer) {
        register.call(NOW, id, Access::Write(Some(id)));
        register.answer(NOW, id, &answer).unwrap();
    }

    #[test]
    fn a_read_cannot_go_back_while_a_write_waits() {
        let mut register = Register::default();
        register.call(NOW, 1, Access::Write(Some(1)));
        assert!(read(&mut register, None) && read(&mut register, Some(1)));
        assert!(!read(&mut register, None));
    }

    #[test]
    fn an_abandoned_write_may_come_late_but_only_once() {
        let mut register = Register::default();
        write(&mut register, 1, Answer::Unknown);
        write(&mut register, 2, Answer::Done);
        assert!(read(&mut register, Some(1)));
        write(&mut register, 3, Answer::Done);
        assert!(!read(&mut register, Some(1)));
    }

    #[test]
    fn neither_an_expired_nor_a_refused_write_comes_later() {
        for answer in [Answer::Unknown, Answer::NoEffect] {
            let mut register = Register::default();
            write(&mut register, 1, answer);
            register.expire(NOW, 1);
            assert!(read(&mut register, None) && !read(&mut register, Some(1)));
        }
    }
}
