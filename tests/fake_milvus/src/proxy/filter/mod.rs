//! Evaluates the filters of queries, searches and deletes in three-valued logic. As in Milvus 2.6.20, a test on a null,
//! a missing JSON key or a JSON value of another type is unknown, as is its negation. A row matches only if its filter
//! is true.

mod grammar;
mod templates;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use serde_json::{Number, Value};

/// A condition on a row. `and` and `or` chains are flat, so recursion depth is bounded by the nesting limit.
#[derive(Clone, Debug, PartialEq)]
pub enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    Test(FieldPath, ValueCheck),
}

/// The field, or part of a field, that a [`Filter::Test`] reads.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldPath {
    pub field: String,
    /// The keys and indexes that lead into a JSON value or an array.
    pub steps: Vec<String>,
    /// Whether the test reads the length of the array instead of its value.
    pub is_length: bool,
}

/// The condition that a [`Filter::Test`] applies to a value. Constants are booleans, numbers and strings.
#[derive(Clone, Debug, PartialEq)]
pub enum ValueCheck {
    /// The list is sorted.
    In(Vec<Value>),
    /// A comparison, given as the allowed orderings of the value relative to the constant.
    Compared(&'static [Ordering], Value),
    /// A LIKE pattern, split at each `%`. `None` matches any character.
    Like(Vec<Vec<Option<char>>>),
    Null,
    ContainsAll(Vec<Value>),
    ContainsAny(Vec<Value>),
}

impl Filter {
    pub fn is_empty(&self) -> bool {
        matches!(self, Filter::All(parts) if parts.is_empty())
    }

    /// Returns whether a row passes, or `None` if that is unknown. `read` returns the whole value of a field.
    pub fn evaluate<E>(&self, read: &impl Fn(&str) -> Result<Value, E>) -> Result<Option<bool>, E> {
        let (parts, short_circuit) = match self {
            Filter::All(parts) => (parts, false),
            Filter::Any(parts) => (parts, true),
            Filter::Not(inner) => return Ok(inner.evaluate(read)?.map(|result| !result)),
            Filter::Test(path, check) => return Ok(check.evaluate(&path.extract(read(&path.field)?), path)),
        };
        let mut result = Some(!short_circuit);
        for part in parts {
            match part.evaluate(read)? {
                Some(value) if value == short_circuit => return Ok(Some(short_circuit)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }

    pub fn tests_mut(&mut self) -> Vec<(&mut FieldPath, &mut ValueCheck)> {
        match self {
            Filter::All(parts) | Filter::Any(parts) => parts.iter_mut().flat_map(Filter::tests_mut).collect(),
            Filter::Not(inner) => inner.tests_mut(),
            Filter::Test(path, check) => vec![(path, check)],
        }
    }

    /// Returns the keys that pass, if the filter lists them and needs no other field.
    pub fn keys(&self, primary: &str) -> Option<Vec<&Value>> {
        let mut passing = Vec::new();
        for key in self.candidates(primary)? {
            let read = |field: &str| if field == primary { Ok(key.clone()) } else { Err(()) };
            if self.evaluate(&read).ok()? == Some(true) {
                passing.push(key);
            }
        }
        Some(passing)
    }

    /// Returns an `in` list that contains this field's value for every matching row.
    fn candidates(&self, field: &str) -> Option<&[Value]> {
        match self {
            Filter::Test(path, ValueCheck::In(list)) if path.field == field => Some(list),
            Filter::All(parts) => parts.iter().find_map(|part| part.candidates(field)),
            _ => None,
        }
    }
}

impl FieldPath {
    /// Returns the part of a field's value that the path names; null if there is none.
    fn extract(&self, mut value: Value) -> Value {
        for step in &self.steps {
            let inner = match &mut value {
                Value::Array(items) => step.parse().ok().and_then(|index: usize| items.get_mut(index)),
                other => other.get_mut(step),
            };
            value = inner.map(Value::take).unwrap_or_default();
        }
        if self.is_length { value.as_array().map(Vec::len).into() } else { value }
    }
}

impl ValueCheck {
    fn one_of(mut list: Vec<Value>) -> Self {
        list.sort_by(total_order);
        list.dedup_by(|left, right| total_order(left, right).is_eq());
        ValueCheck::In(list)
    }

    pub fn constants_mut(&mut self) -> &mut [Value] {
        match self {
            ValueCheck::In(list) | ValueCheck::ContainsAll(list) | ValueCheck::ContainsAny(list) => list,
            ValueCheck::Compared(_, constant) => std::slice::from_mut(constant),
            ValueCheck::Like(_) | ValueCheck::Null => &mut [],
        }
    }

    fn evaluate(&self, value: &Value, path: &FieldPath) -> Option<bool> {
        let has = |items: &[Value], expected| items.iter().any(|item| compare(item, expected) == Some(Ordering::Equal));
        match self {
            ValueCheck::Null if path.steps.is_empty() => Some(value.is_null()),
            ValueCheck::Null => Some(is_missing(value)),
            _ if value.is_null() => None,
            ValueCheck::In(list) if list.binary_search_by(|item| total_order(item, value)).is_ok() => Some(true),
            // The list is sorted by type first, so its first and last items show whether all have the value's type.
            ValueCheck::In(list) => {
                list.first().into_iter().chain(list.last()).all(|end| compare(end, value).is_some()).then_some(false)
            }
            ValueCheck::Compared(orderings, constant) => {
                compare(value, constant).map(|order| orderings.contains(&order))
            }
            ValueCheck::Like(parts) => value.as_str().map(|text| is_like(text, parts)),
            ValueCheck::ContainsAll(list) => value.as_array().map(|items| list.iter().all(|item| has(items, item))),
            ValueCheck::ContainsAny(list) => value.as_array().map(|items| list.iter().any(|item| has(items, item))),
        }
    }
}

/// Milvus treats a JSON key as missing if it holds only nulls and empty containers.
fn is_missing(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(is_missing),
        Value::Object(members) => members.values().all(is_missing),
        other => other.is_null(),
    }
}

/// Compares two booleans, numbers or strings; `None` for any other pair.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    // Distinguish large integers that round to the same float.
    let exact = |number: &Number| number.as_f64().map(|float| (float, number.as_i128().unwrap_or(float as i128)));
    match (left, right) {
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => exact(left).partial_cmp(&exact(right)),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        _ => None,
    }
}

/// Orders the constants of a list, which may have different types.
fn total_order(left: &Value, right: &Value) -> Ordering {
    let kind = |value: &Value| (value.is_boolean(), value.is_number(), value.is_string());
    compare(left, right).unwrap_or_else(|| kind(left).cmp(&kind(right)))
}

fn is_like(text: &str, parts: &[Vec<Option<char>>]) -> bool {
    let chars: Vec<char> = text.chars().collect();
    let matches_at = |part: &[Option<char>], at: usize| {
        let window = chars.get(at..at + part.len());
        window.is_some_and(|window| {
            part.iter().zip(window).all(|(expected, actual)| expected.is_none_or(|expected| expected == *actual))
        })
    };
    let [first, middle @ .., last] = parts else {
        return parts.iter().all(|only| only.len() == chars.len() && matches_at(only, 0));
    };
    // Matching each part as early as possible leaves the most text for the later parts.
    let skip_past =
        |from: usize, part: &Vec<_>| Some((from..=chars.len()).find(|at| matches_at(part, *at))? + part.len());
    let end = middle.iter().try_fold(first.len(), skip_past);
    matches_at(first, 0)
        && end.is_some_and(|end| end + last.len() <= chars.len() && matches_at(last, chars.len() - last.len()))
}
