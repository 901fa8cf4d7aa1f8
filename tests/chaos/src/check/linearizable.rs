//! Checks the linearizability of one object, using the Wing and Gong algorithm with Lowe's improvements. It searches
//! for an order of the calls that respects real time and the object's model, and caches every visited pair of
//! linearized calls and state. It backtracks when a completed call cannot be linearized.
//!
//! An open (unanswered) call may take effect any time after its start. Only completed calls must be linearized.

use std::collections::HashSet;
use std::hash::Hash;

use crate::history::Call;

/// The sequential behaviour of one object.
pub trait Model {
    type Input;
    type Output;
    type State: Clone + Eq + Hash + Default;

    /// Returns the state after this call, or `None` if this output is impossible in this state. Without an output,
    /// returns the state after any possible execution.
    fn step(state: &Self::State, input: &Self::Input, output: Option<&Self::Output>) -> Option<Self::State>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// The history index of the call that cannot be linearized.
    Violated(usize),
    /// The maximum number of steps was reached.
    Undecided,
}

/// Marks a missing entry and the two ends of the list.
const NONE: usize = usize::MAX;

/// A linked list of call and return events in time order. Linearized calls are unlinked, and relinked on backtracking.
struct Events {
    /// The index of the call, and whether this entry is its return.
    entries: Vec<(usize, bool)>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The position of each call's return; open calls have none.
    returns: Vec<usize>,
    first: usize,
}

impl Events {
    fn new<I, O>(calls: &[Call<I, O>]) -> Self {
        let mut times = Vec::with_capacity(calls.len() * 2);
        for (index, call) in calls.iter().enumerate() {
            times.push((call.called, false, index));
            if call.answer.is_some() {
                times.push((call.returned(), true, index));
            }
        }
        // On equal timestamps calls sort before returns, so adjacent calls count as concurrent.
        times.sort_unstable();
        let count = times.len();
        let mut returns = vec![NONE; calls.len()];
        for (pos, (_, is_return, index)) in times.iter().enumerate() {
            if *is_return && let Some(slot) = returns.get_mut(*index) {
                *slot = pos;
            }
        }
        let entries = times.into_iter().map(|(_, is_return, index)| (index, is_return)).collect();
        let next = (1..=count).map(|pos| if pos == count { NONE } else { pos }).collect();
        let previous = (0..count).map(|pos| pos.checked_sub(1).unwrap_or(NONE)).collect();
        Events { entries, next, previous, returns, first: if count == 0 { NONE } else { 0 } }
    }

    fn unlink(&mut self, pos: usize) {
        let previous = self.previous[pos];
        let next = self.next[pos];
        match previous {
            NONE => self.first = next,
            _ => self.next[previous] = next,
        }
        if next != NONE {
            self.previous[next] = previous;
        }
    }

    fn relink(&mut self, pos: usize) {
        let previous = self.previous[pos];
        let next = self.next[pos];
        match previous {
            NONE => self.first = pos,
            _ => self.next[previous] = pos,
        }
        if next != NONE {
            self.previous[next] = pos;
        }
    }

    /// Removes a call and its return.
    fn lift(&mut self, pos: usize, call: usize) {
        self.unlink(pos);
        if self.returns[call] != NONE {
            self.unlink(self.returns[call]);
        }
    }

    /// Undoes `lift`, in reverse order.
    fn unlift(&mut self, pos: usize, call: usize) {
        if self.returns[call] != NONE {
            self.relink(self.returns[call]);
        }
        self.relink(pos);
    }
}

/// Searches for a linearization of the calls, all of one object, in at most `budget` steps.
pub fn check<M: Model>(calls: &[Call<M::Input, M::Output>], budget: u64) -> Verdict {
    let mut events = Events::new(calls);
    let mut remaining = calls.iter().filter(|call| call.answer.is_some()).count();
    let mut state = M::State::default();
    let mut linearized: Vec<u64> = vec![0; calls.len().div_ceil(64)];
    let mut visited: HashSet<(Vec<u64>, M::State)> = HashSet::new();
    let mut stack: Vec<(usize, M::State)> = Vec::new();
    // One plus the index of the latest-returning call that blocked the search, which is the best one to report.
    let mut furthest = 0;
    let mut pos = events.first;
    let mut steps = 0;
    while remaining > 0 {
        steps += 1;
        if steps > budget {
            return Verdict::Undecided;
        }
        // Only open calls remain at the end of the list. They cannot affect the completed calls, which come earlier.
        let entry = if pos == NONE { None } else { Some(events.entries[pos]) };
        match entry {
            Some((index, false)) => {
                let call = &calls[index];
                let next_state = M::step(&state, &call.input, call.output());
                let mut advanced = false;
                if let Some(after) = next_state {
                    linearized[index / 64] |= 1 << (index % 64);
                    if visited.insert((linearized.clone(), after.clone())) {
                        stack.push((pos, std::mem::replace(&mut state, after)));
                        events.lift(pos, index);
                        remaining -= usize::from(call.answer.is_some());
                        pos = events.first;
                        advanced = true;
                    } else {
                        linearized[index / 64] &= !(1 << (index % 64));
                    }
                }
                if !advanced {
                    pos = events.next[pos];
                }
            }
            // Reached the return of a call that is not linearized yet, so backtrack.
            blocker => {
                if let Some((index, _)) = blocker
                    && (furthest == 0 || calls[index].returned() > calls[furthest - 1].returned())
                {
                    furthest = index + 1;
                }
                let Some((chosen, before)) = stack.pop() else {
                    return Verdict::Violated(furthest.saturating_sub(1));
                };
                let index = events.entries[chosen].0;
                state = before;
                linearized[index / 64] &= !(1 << (index % 64));
                events.unlift(chosen, index);
                remaining += usize::from(calls[index].answer.is_some());
                pos = events.next[chosen];
            }
        }
    }
    Verdict::Linearizable
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::check::key::{Input, KeyModel, Output};

    fn call(called: u64, returned: u64, input: Input, output: Output) -> Call<Input, Output> {
        Call { called, answer: Some((returned, output)), input, by: String::new() }
    }

    fn open(called: u64, input: Input) -> Call<Input, Output> {
        Call { called, answer: None, input, by: String::new() }
    }

    fn verdict(calls: &[Call<Input, Output>]) -> Verdict {
        check::<KeyModel>(calls, 1_000_000)
    }

    #[test]
    fn a_stale_read_is_detected() {
        let put = call(0, 10, Input::Put(1), Output::Done);
        assert_eq!(verdict(&[put.clone(), call(11, 12, Input::Get, Output::Got(Some(1)))]), Verdict::Linearizable);
        assert_eq!(verdict(&[put.clone(), call(11, 12, Input::Get, Output::Got(None))]), Verdict::Violated(1));
        // While the put is in flight, both results are correct.
        assert_eq!(verdict(&[put, call(9, 12, Input::Get, Output::Got(None))]), Verdict::Linearizable);
    }

    #[test]
    fn an_unknown_write_may_happen_late_or_never_but_not_twice() {
        let unknown = open(0, Input::Put(1));
        let seen = Output::Got(Some(1));
        let gone = Output::Got(None);
        let late = [unknown.clone(), call(5, 6, Input::Get, gone.clone()), call(50, 51, Input::Get, seen.clone())];
        assert_eq!(verdict(&late), Verdict::Linearizable);
        assert_eq!(verdict(&[unknown.clone(), call(5, 6, Input::Get, gone)]), Verdict::Linearizable);
        let twice = [
            unknown,
            call(5, 6, Input::Get, seen.clone()),
            call(7, 8, Input::Put(2), Output::Done),
            call(9, 10, Input::Get, seen),
        ];
        assert_eq!(verdict(&twice), Verdict::Violated(3));
    }

    #[test]
    fn a_lost_update_is_detected() {
        let taken = |blocker| Output::Swapped { done: true, found: blocker };
        let swaps = [
            call(0, 1, Input::Put(1), Output::Done),
            call(2, 9, Input::Swap { expected: Some(1), new: 2 }, taken(None)),
            call(3, 8, Input::Swap { expected: Some(1), new: 3 }, taken(None)),
        ];
        assert!(matches!(verdict(&swaps), Verdict::Violated(_)));
    }

    #[test]
    fn a_search_without_a_result_ends() {
        let mut calls: Vec<_> = (0..40).map(|n| open(0, Input::Put(n))).collect();
        calls.push(call(1, 2, Input::Get, Output::Got(Some(99))));
        assert_eq!(check::<KeyModel>(&calls, 10_000), Verdict::Undecided);
    }

    /// Tries every order.
    fn by_brute_force(calls: &[Call<Input, Output>], done: &mut Vec<usize>, state: Option<u64>) -> bool {
        let left = |index: &usize| !done.contains(index);
        if (0..calls.len()).filter(left).all(|index| calls[index].answer.is_none()) {
            return true;
        }
        let candidates: Vec<usize> = (0..calls.len()).filter(left).collect();
        for index in &candidates {
            let first = candidates.iter().all(|other| calls[*other].returned() >= calls[*index].called);
            if first && let Some(after) = KeyModel::step(&state, &calls[*index].input, calls[*index].output()) {
                done.push(*index);
                if by_brute_force(calls, done, after) {
                    return true;
                }
                done.pop();
            }
        }
        false
    }

    fn arb_call() -> impl Strategy<Value = Call<Input, Output>> {
        let value = || 1..4u64;
        let maybe = || proptest::option::of(1..4u64);
        let kinds = prop_oneof![
            maybe().prop_map(|blocker| (Input::Get, Output::Got(blocker))),
            (value(), maybe()).prop_map(|(new, old)| (Input::Put(new), Output::Was(old))),
            maybe().prop_map(|old| (Input::Delete, Output::Was(old))),
            (maybe(), value(), any::<bool>(), maybe()).prop_map(|(expected, new, done, blocker)| (
                Input::Swap { expected, new },
                Output::Swapped { done, found: blocker }
            )),
        ];
        (0..20u64, 1..8u64, kinds, proptest::bool::weighted(0.8)).prop_map(|(called, took, (input, output), known)| {
            let response = known.then_some((called + took, output));
            Call { called, answer: response, input, by: String::new() }
        })
    }

    /// A history that is correct by construction: calls take effect in sequence, each within its own interval.
    fn correct_history() -> impl Strategy<Value = Vec<Call<Input, Output>>> {
        let one = (0..4u8, 1..6u64, 0..5u64, 0..5u64, proptest::bool::weighted(0.9), proptest::option::of(1..6u64));
        proptest::collection::vec(one, 1..60).prop_map(|made| {
            let mut state: Option<u64> = None;
            let mut calls = Vec::new();
            for (index, (kind, new, before, after, known, expected)) in made.into_iter().enumerate() {
                let moment = index as u64 * 2 + 10;
                let blocker = state;
                let (input, output) = match kind {
                    0 => (Input::Get, Output::Got(blocker)),
                    1 => {
                        state = Some(new);
                        (Input::Put(new), Output::Was(blocker))
                    }
                    2 => {
                        state = None;
                        (Input::Delete, Output::Was(blocker))
                    }
                    _ => {
                        let done = blocker == expected;
                        state = if done { Some(new) } else { blocker };
                        (
                            Input::Swap { expected, new },
                            Output::Swapped { done, found: if done { None } else { blocker } },
                        )
                    }
                };
                let response = known.then_some((moment + after, output));
                calls.push(Call { called: moment - before, answer: response, input, by: String::new() });
            }
            calls
        })
    }

    proptest! {
        #[test]
        fn correct_histories_are_accepted(calls in correct_history()) {
            prop_assert_eq!(verdict(&calls), Verdict::Linearizable);
        }

        #[test]
        fn small_histories_get_the_verdict_of_brute_force(calls in proptest::collection::vec(arb_call(), 1..6)) {
            let expected = by_brute_force(&calls, &mut Vec::new(), None);
            prop_assert_eq!(verdict(&calls) == Verdict::Linearizable, expected);
        }
    }
}
