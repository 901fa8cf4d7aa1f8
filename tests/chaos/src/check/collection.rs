//! The linearizability model of one collection name: whether the collection exists, and one of its properties. As in
//! Milvus, creating an existing collection and dropping a missing one both succeed.

use super::linearizable::{Model, Verdict, check};
use crate::history::{Call, Checker, Violation};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Create,
    Drop,
    /// Sets the property.
    Alter(u64),
    /// Describes the collection.
    Look,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Done,
    /// A different collection with this name exists.
    Differs,
    /// No collection with this name exists.
    Missing,
    /// The collection exists, with this property.
    There(Option<u64>),
}

/// The state is `None` if the collection does not exist, and otherwise holds its optional property.
pub struct CollectionModel;

impl Model for CollectionModel {
    type Input = Input;
    type Output = Output;
    type State = Option<Option<u64>>;

    fn step(state: &Self::State, input: &Input, output: Option<&Output>) -> Option<Self::State> {
        match (input, output, state) {
            (Input::Create, None | Some(Output::Done), None) => Some(Some(None)),
            // An existing collection counts as identical only if it has the same schema and the property is unset. An
            // open create of an existing collection has no effect.
            (Input::Create, None | Some(Output::Done), Some(None)) => Some(*state),
            (Input::Create, None | Some(Output::Differs), Some(Some(_))) => Some(*state),
            (Input::Drop, None | Some(Output::Done), _) => Some(None),
            (Input::Alter(new), None | Some(Output::Done), Some(_)) => Some(Some(Some(*new))),
            (Input::Alter(_), None | Some(Output::Missing), None) => Some(None),
            (Input::Look, None, _) => Some(*state),
            (Input::Look, Some(Output::Missing), None) => Some(None),
            (Input::Look, Some(Output::There(property)), Some(current)) => (property == current).then_some(*state),
            _ => None,
        }
    }
}

const SEARCH_STEPS_MAX: u64 = 2_000_000;
/// Number of calls that a violation lists.
const CALLS_SHOWN: usize = 20;

/// Checks one name. Also returns whether the search finished.
pub fn check_linearizable(name: &str, calls: &[Call<Input, Output>]) -> (Vec<Violation>, bool) {
    let seen = |value: u64| calls.iter().any(|call| call.output() == Some(&Output::There(Some(value))));
    // Only a describe, or a create that fails with `Differs`, can reveal whether an open alter was applied.
    let differs = calls.iter().any(|call| call.output() == Some(&Output::Differs));
    let is_relevant = |call: &&Call<Input, Output>| match (&call.input, &call.answer) {
        (_, Some(_)) | (Input::Create | Input::Drop, None) => true,
        (Input::Look, None) => false,
        (Input::Alter(value), None) => differs || seen(*value),
    };
    let mut calls: Vec<_> = calls.iter().filter(is_relevant).cloned().collect();
    calls.sort_by_key(|call| call.called);
    match check::<CollectionModel>(&calls, SEARCH_STEPS_MAX) {
        Verdict::Linearizable => (Vec::new(), true),
        Verdict::Undecided => (Vec::new(), false),
        Verdict::Violated(index) => {
            let prefix = calls.get(..=index).unwrap_or_default();
            let lines: Vec<String> =
                prefix.iter().skip(prefix.len().saturating_sub(CALLS_SHOWN)).map(|call| format!("{call:?}")).collect();
            let message = format!("collection {name}: no order explains the last of\n    {}", lines.join("\n    "));
            (vec![Checker::Collections.violation(message)], true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed_call(at: u64, input: Input, output: Output) -> Call<Input, Output> {
        Call { called: at, answer: Some((at + 1, output)), input, by: String::new() }
    }

    fn violation_count(calls: &[Call<Input, Output>]) -> usize {
        check_linearizable("n", calls).0.len()
    }

    #[test]
    fn a_lost_or_reappearing_name_is_reported() {
        let created = completed_call(0, Input::Create, Output::Done);
        let dropped = completed_call(2, Input::Drop, Output::Done);
        let look = |output| completed_call(4, Input::Look, output);
        assert_eq!(violation_count(&[created.clone(), look(Output::There(None))]), 0);
        assert_eq!(violation_count(&[created.clone(), look(Output::Missing)]), 1);
        assert_eq!(violation_count(&[created.clone(), dropped.clone(), look(Output::Missing)]), 0);
        assert_eq!(violation_count(&[created, dropped, look(Output::There(None))]), 1);
    }

    #[test]
    fn a_lost_or_unexpected_property_is_reported() {
        let created = completed_call(0, Input::Create, Output::Done);
        let altered = completed_call(2, Input::Alter(7), Output::Done);
        let there = |property| completed_call(4, Input::Look, Output::There(property));
        assert_eq!(violation_count(&[created.clone(), altered.clone(), there(Some(7))]), 0);
        assert_eq!(violation_count(&[created.clone(), altered.clone(), there(None)]), 1);
        assert_eq!(violation_count(&[created.clone(), there(Some(7))]), 1);
        let unknown = Call { answer: None, ..altered.clone() };
        assert_eq!(violation_count(&[created.clone(), unknown.clone(), there(Some(7))]), 0);
        assert_eq!(violation_count(&[created.clone(), unknown.clone(), there(None)]), 0);
        // An alter with an unknown outcome may explain why a create fails with `Differs`.
        let again = completed_call(4, Input::Create, Output::Differs);
        assert_eq!(violation_count(&[created.clone(), unknown, again.clone()]), 0);
        assert_eq!(violation_count(&[created.clone(), again]), 1);
        assert_eq!(violation_count(&[completed_call(0, Input::Alter(7), Output::Done)]), 1, "it does not exist");
        assert_eq!(violation_count(&[created, completed_call(2, Input::Alter(7), Output::Missing)]), 1, "it exists");
    }
}
