//! Filters of queries, searches and deletes, and what they mean. As in Milvus 2.6.20, a test of a null, of a missing
//! JSON key or of a JSON value of another type is unknown. So is its negation, and only rows with a true filter pass.

mod grammar;
mod templates;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use serde_json::{Number, Value};

/// A condition on a row. Chains of `and` and `or` are flat, so that only the limited nesting needs stack.
#[derive(Clone, Debug, PartialEq)]
pub enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    Test(FieldPath, ValueCheck),
}

/// What a test reads in a row.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldPath {
    pub field: String,
    /// The keys and indexes that lead into a JSON value or an array.
    pub steps: Vec<String>,
    /// Whether the test reads the length of the array there.
    pub is_length: bool,
}

/// What a test asks of a value. The constants are booleans, numbers and texts.
#[derive(Clone, Debug, PartialEq)]
pub enum ValueCheck {
    /// The list is sorted.
    In(Vec<Value>),
    /// The orders that a value may have relative to the constant.
    Compared(&'static [Ordering], Value),
    /// The parts of a pattern between its `%`. `None` stands for any letter.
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
    pub fn truth<E>(&self, read: &impl Fn(&str) -> Result<Value, E>) -> Result<Option<bool>, E> {
        let (parts, decisive) = match self {
            Filter::All(parts) => (parts, false),
            Filter::Any(parts) => (parts, true),
            Filter::Not(inner) => return Ok(inner.truth(read)?.map(|truth| !truth)),
            Filter::Test(path, check) => return Ok(check.truth(&path.follow(read(&path.field)?), path)),
        };
        let mut truth = Some(!decisive);
        for part in parts {
            match part.truth(read)? {
                Some(known) if known == decisive => return Ok(Some(decisive)),
                Some(_) => {}
                None => truth = None,
            }
        }
        Ok(truth)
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
        for key in self.list_of(primary)? {
            let read = |field: &str| if field == primary { Ok(key.clone()) } else { Err(()) };
            if self.truth(&read).ok()? == Some(true) {
                passing.push(key);
            }
        }
        Some(passing)
    }

    /// Returns a list that has this field's value for each row that passes.
    fn list_of(&self, field: &str) -> Option<&[Value]> {
        match self {
            Filter::Test(path, ValueCheck::In(list)) if path.field == field => Some(list),
            Filter::All(parts) => parts.iter().find_map(|part| part.list_of(field)),
            _ => None,
        }
    }
}

impl FieldPath {
    /// Returns the part of a field's value that the path names; null if there is none.
    fn follow(&self, mut value: Value) -> Value {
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
        list.sort_by(list_order);
        list.dedup_by(|one, other| list_order(one, other).is_eq());
        ValueCheck::In(list)
    }

    pub fn constants_mut(&mut self) -> &mut [Value] {
        match self {
            ValueCheck::In(list) | ValueCheck::ContainsAll(list) | ValueCheck::ContainsAny(list) => list,
            ValueCheck::Compared(_, constant) => std::slice::from_mut(constant),
            ValueCheck::Like(_) | ValueCheck::Null => &mut [],
        }
    }

    fn truth(&self, value: &Value, path: &FieldPath) -> Option<bool> {
        let has = |items: &[Value], wanted| items.iter().any(|item| order(item, wanted) == Some(Ordering::Equal));
        match self {
            ValueCheck::Null if path.steps.is_empty() => Some(value.is_null()),
            ValueCheck::Null => Some(is_hollow(value)),
            _ if value.is_null() => None,
            ValueCheck::In(list) if list.binary_search_by(|item| list_order(item, value)).is_ok() => Some(true),
            // The list is sorted by type first, so its ends show whether all of it has the value's type.
            ValueCheck::In(list) => {
                list.first().into_iter().chain(list.last()).all(|end| order(end, value).is_some()).then_some(false)
            }
            ValueCheck::Compared(orders, constant) => order(value, constant).map(|order| orders.contains(&order)),
            ValueCheck::Like(parts) => value.as_str().map(|text| is_like(text, parts)),
            ValueCheck::ContainsAll(list) => value.as_array().map(|items| list.iter().all(|one| has(items, one))),
            ValueCheck::ContainsAny(list) => value.as_array().map(|items| list.iter().any(|one| has(items, one))),
        }
    }
}

/// Milvus takes a JSON key for missing if it holds nothing but nulls and empty containers.
fn is_hollow(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(is_hollow),
        Value::Object(members) => members.values().all(is_hollow),
        other => other.is_null(),
    }
}

/// Compares two booleans, numbers or texts; `None` for any other pair.
fn order(one: &Value, other: &Value) -> Option<Ordering> {
    // Large integers that are the same float still differ.
    let exact = |number: &Number| number.as_f64().map(|float| (float, number.as_i128().unwrap_or(float as i128)));
    match (one, other) {
        (Value::Bool(one), Value::Bool(other)) => Some(one.cmp(other)),
        (Value::Number(one), Value::Number(other)) => exact(one).partial_cmp(&exact(other)),
        (Value::String(one), Value::String(other)) => Some(one.cmp(other)),
        _ => None,
    }
}

/// Orders the constants of a list, which may have different types.
fn list_order(one: &Value, other: &Value) -> Ordering {
    let kind = |value: &Value| (value.is_boolean(), value.is_number(), value.is_string());
    order(one, other).unwrap_or_else(|| kind(one).cmp(&kind(other)))
}

fn is_like(text: &str, parts: &[Vec<Option<char>>]) -> bool {
    let letters: Vec<char> = text.chars().collect();
    let fits = |part: &[Option<char>], at: usize| {
        let there = letters.get(at..at + part.len());
        there.is_some_and(|there| part.iter().zip(there).all(|(wanted, is)| wanted.is_none_or(|wanted| wanted == *is)))
    };
    let [first, middle @ .., last] = parts else {
        return parts.iter().all(|only| only.len() == letters.len() && fits(only, 0));
    };
    // The earliest place of each part leaves the most room for the others.
    let past = |from: usize, part: &Vec<_>| Some((from..=letters.len()).find(|at| fits(part, *at))? + part.len());
    let end = middle.iter().try_fold(first.len(), past);
    fits(first, 0) && end.is_some_and(|end| end + last.len() <= letters.len() && fits(last, letters.len() - last.len()))
}
