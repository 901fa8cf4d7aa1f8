//! The linearizability model of a single etcd key: put, get, delete and compare-and-swap.

use std::collections::HashSet;

use super::linearizable::{Model, Verdict, check};
use crate::history::{Call, Checker, Violation};

/// Values are numbers. Each value is written by at most one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Get,
    Put(u64),
    Delete,
    /// Writes `new` if the value equals `expected`, which may be absent.
    Swap {
        expected: Option<u64>,
        new: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Got(Option<u64>),
    Done,
    /// The write succeeded and returned this previous value.
    Was(Option<u64>),
    /// `done` is whether the swap succeeded. `found` is the current value, which only a failed swap returns.
    Swapped {
        done: bool,
        found: Option<u64>,
    },
}

pub struct KeyModel;

impl Model for KeyModel {
    type Input = Input;
    type Output = Output;
    type State = Option<u64>;

    fn step(state: &Option<u64>, input: &Input, output: Option<&Output>) -> Option<Option<u64>> {
        let (next, is_valid) = match (input, output) {
            (Input::Get, Some(Output::Got(found))) => (*state, found == state),
            (Input::Get, None) => (*state, true),
            (Input::Put(new), Some(Output::Was(old))) => (Some(*new), old == state),
            (Input::Put(new), None | Some(Output::Done)) => (Some(*new), true),
            (Input::Delete, Some(Output::Was(old))) => (None, old == state),
            (Input::Delete, None | Some(Output::Done)) => (None, true),
            (Input::Swap { expected, new }, output) => {
                let matches = expected == state;
                let is_valid = match output {
                    None => true,
                    Some(Output::Swapped { done, found }) => *done == matches && (matches || found == state),
                    Some(_) => false,
                };
                (if matches { Some(*new) } else { *state }, is_valid)
            }
            _ => (*state, false),
        };
        is_valid.then_some(next)
    }
}

const SEARCH_STEPS_MAX: u64 = 3_000_000;
/// Number of calls that a violation lists, ending with the call that cannot be linearized.
const CALLS_SHOWN: usize = 25;

/// Checks one key. Also returns whether the search finished.
pub fn check_linearizable(key: &str, calls: &[Call<Input, Output>]) -> (Vec<Violation>, bool) {
    let mut calls = prune(calls);
    calls.sort_by_key(|call| call.called);
    match check::<KeyModel>(&calls, SEARCH_STEPS_MAX) {
        Verdict::Linearizable => (Vec::new(), true),
        Verdict::Undecided => (Vec::new(), false),
        Verdict::Violated(index) => {
            let lines: Vec<String> =
                calls.get(..=index).unwrap_or_default().iter().rev().take(CALLS_SHOWN).map(format_call).collect();
            let lines = lines.into_iter().rev().collect::<Vec<_>>().join("\n    ");
            (vec![Checker::Keys.violation(format!("key {key}: no order explains the last of\n    {lines}"))], true)
        }
    }
}

fn format_call(call: &Call<Input, Output>) -> String {
    let end = call.answer.as_ref().map_or("?".to_owned(), |(returned, _)| (returned / 1000).to_string());
    let output = call.output().map_or("unknown".to_owned(), |output| format!("{output:?}"));
    format!("[{}..{end} us] {} {:?} -> {output}", call.called / 1000, call.by, call.input)
}

/// Removes open (unanswered) reads, and open writes whose value was never observed. Every response that depends on the
/// state reveals the state, so removing such a write keeps any valid linearization valid.
fn prune(calls: &[Call<Input, Output>]) -> Vec<Call<Input, Output>> {
    let mut seen: HashSet<u64> = HashSet::new();
    for call in calls {
        match (&call.input, call.output()) {
            (_, Some(Output::Got(value) | Output::Was(value) | Output::Swapped { done: false, found: value })) => {
                seen.extend(value);
            }
            // An open swap may have been applied, in which case it observed its expected value.
            (Input::Swap { expected, .. }, None | Some(Output::Swapped { done: true, .. })) => seen.extend(expected),
            _ => {}
        }
    }
    let is_relevant = |call: &&Call<Input, Output>| match (&call.input, &call.answer) {
        (_, Some(_)) | (Input::Delete, None) => true,
        (Input::Get, None) => false,
        // If an open swap replaced its expected value, another response reveals that.
        (Input::Put(new) | Input::Swap { new, .. }, None) => seen.contains(new),
    };
    calls.iter().filter(is_relevant).cloned().collect()
}

/// Returns the values that the key may have once all open calls have ended. `last_read` is the result of a read that
/// followed all completed calls.
pub fn possible_final_values(calls: &[Call<Input, Output>], last_read: Option<u64>) -> HashSet<Option<u64>> {
    let open = calls.iter().filter(|call| call.answer.is_none());
    let late_writes = open.filter_map(|call| match &call.input {
        Input::Get => None,
        Input::Put(new) | Input::Swap { new, .. } => Some(Some(*new)),
        Input::Delete => Some(None),
    });
    late_writes.chain([last_read]).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn completed_call(at: u64, input: Input, output: Output) -> Call<Input, Output> {
        Call { called: at, answer: Some((at + 1, output)), input, by: "c".into() }
    }

    #[test]
    fn a_lost_acknowledged_write_is_reported_with_its_history() {
        let calls = [completed_call(0, Input::Put(7), Output::Done), completed_call(5, Input::Get, Output::Got(None))];
        let (found, decided) = check_linearizable("k", &calls);
        assert!(decided && found[0].checker == Checker::Keys);
        assert!(found[0].message.contains("Put(7)") && found[0].message.contains("Got(None)"), "{}", found[0].message);
    }

    #[test]
    fn a_write_that_reappears_is_reported() {
        // This happens if a retried call is executed twice.
        let calls = [
            completed_call(0, Input::Put(1), Output::Done),
            completed_call(2, Input::Put(2), Output::Was(Some(1))),
            completed_call(4, Input::Get, Output::Got(Some(1))),
        ];
        assert_eq!(check_linearizable("k", &calls).0.len(), 1);
    }

    #[test]
    fn open_calls_may_still_end() {
        let calls = [Call { called: 0, answer: None, input: Input::Put(3), by: String::new() }];
        assert_eq!(possible_final_values(&calls, Some(1)), HashSet::from([Some(1), Some(3)]));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        /// Removing irrelevant calls does not change the verdict.
        #[test]
        fn pruning_is_harmless(
            ops in proptest::collection::vec((0..4u8, any::<bool>(), 0..30u64, 1..9u64, 0..4usize), 1..7)
        ) {
            // Each value is written once, and the responses are picked from these values.
            let values: Vec<u64> = (1..=ops.len() as u64).collect();
            let calls: Vec<_> = ops.iter().zip(&values).map(|((kind, known, called, took, guess), new)| {
                let value = values.get(*guess).copied();
                let swapped = Output::Swapped { done: true, found: None };
                let (input, output) = match kind {
                    0 => (Input::Get, Output::Got(value)),
                    1 => (Input::Put(*new), Output::Was(value)),
                    2 => (Input::Delete, Output::Was(value)),
                    _ => (Input::Swap { expected: value, new: *new }, swapped),
                };
                Call { called: *called, answer: known.then_some((called + took, output)), input, by: String::new() }
            }).collect();
            let pruned = prune(&calls);
            let whole = check::<KeyModel>(&calls, SEARCH_STEPS_MAX) == Verdict::Linearizable;
            prop_assert_eq!(whole, check::<KeyModel>(&pruned, SEARCH_STEPS_MAX) == Verdict::Linearizable);
        }
    }
}
