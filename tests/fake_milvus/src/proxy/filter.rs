//! Parses filters of queries and searches. It supports comparisons of integer fields with numbers, `in` and `and`.

use std::collections::BTreeSet;

/// The maximum number of opening parentheses in a filter.
const DEPTH_MAX: usize = 100;

/// A row passes the filter if it passes all tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub tests: Vec<Test>,
}

/// One comparison of a field with numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Test {
    pub field: String,
    allows: Allows,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Allows {
    In(BTreeSet<i64>),
    Not(i64),
    /// Both bounds are included.
    Between(i64, i64),
}

impl Test {
    /// `None` is null, which passes no test.
    pub fn passes(&self, value: Option<i64>) -> bool {
        value.is_some_and(|value| match &self.allows {
            Allows::In(list) => list.contains(&value),
            Allows::Not(other) => value != *other,
            Allows::Between(least, most) => (*least..=*most).contains(&value),
        })
    }
}

impl Filter {
    /// Returns `None` for an unsupported filter.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = words(text)?;
        let depth = words.iter().filter(|word| **word == Word::Sign("(")).count();
        (depth <= DEPTH_MAX).then_some(())?;
        // Reversed, so that `pop` returns the next word.
        words.reverse();
        let mut tests = Vec::new();
        if !words.is_empty() {
            all(&mut words, &mut tests)?;
        }
        words.is_empty().then_some(Filter { tests })
    }

    /// Returns the keys that pass, if the filter lists them and tests only the primary key.
    pub fn keys(&self, primary: &str) -> Option<Vec<i64>> {
        let list = self.tests.iter().find_map(|test| match &test.allows {
            Allows::In(list) => Some(list),
            Allows::Not(_) | Allows::Between(..) => None,
        })?;
        let only_keys = self.tests.iter().all(|test| test.field == primary);
        let fits = |key: &&i64| self.tests.iter().all(|test| test.passes(Some(**key)));
        only_keys.then(|| list.iter().filter(fits).copied().collect())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Word {
    Name(String),
    Number(i64),
    Sign(&'static str),
}

/// Longer signs come first, because `<` is the beginning of `<=`.
const SIGNS: [&str; 12] = ["&&", "==", "!=", "<=", ">=", "<", ">", "(", ")", "[", "]", ","];

fn words(text: &str) -> Option<Vec<Word>> {
    let (mut words, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let mut length = 1;
        if let Some(sign) = SIGNS.iter().find(|sign| rest.starts_with(**sign)) {
            length = sign.len();
            words.push(Word::Sign(sign));
        } else if first.is_ascii_digit() || first == '-' {
            length += rest.get(1..)?.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len() - 1);
            words.push(Word::Number(rest.get(..length)?.parse().ok()?));
        } else if first.is_ascii_alphabetic() || first == '_' {
            length = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
            words.push(Word::Name(rest.get(..length)?.to_owned()));
        } else {
            return None;
        }
        rest = rest.get(length..)?.trim_start();
    }
    Some(words)
}

/// Removes the next word if it is this one.
fn takes(words: &mut Vec<Word>, wanted: &str) -> bool {
    let there = match words.last() {
        Some(Word::Sign(sign)) => *sign == wanted,
        Some(Word::Name(name)) => name.eq_ignore_ascii_case(wanted),
        _ => false,
    };
    if there {
        words.pop();
    }
    there
}

fn all(words: &mut Vec<Word>, tests: &mut Vec<Test>) -> Option<()> {
    loop {
        if takes(words, "(") {
            all(words, tests)?;
            takes(words, ")").then_some(())?;
        } else {
            test(words, tests)?;
        }
        if !takes(words, "and") && !takes(words, "&&") {
            return Some(());
        }
    }
}

/// Parses `field in [1, 2]`, `field < 5`, `5 > field` or `1 < field <= 5`.
fn test(words: &mut Vec<Word>, tests: &mut Vec<Test>) -> Option<()> {
    let before = match words.last() {
        Some(Word::Number(number)) => {
            let number = *number;
            words.pop();
            Some((number, comparison(words)?))
        }
        _ => None,
    };
    let Some(Word::Name(field)) = words.pop() else { return None };
    if let Some((number, sign)) = before {
        tests.push(Test { field: field.clone(), allows: compared(mirrored(sign), number) });
        // The second comparison of a range must have the same direction.
        let goes_on = matches!(words.last(), Some(Word::Sign("<" | "<=" | ">" | ">=")));
        if !goes_on {
            return Some(());
        }
        let next = comparison(words)?;
        (next.starts_with('<') == sign.starts_with('<') && sign != "==" && sign != "!=").then_some(())?;
        let Some(Word::Number(number)) = words.pop() else { return None };
        tests.push(Test { field, allows: compared(next, number) });
        return Some(());
    }
    let allows = if takes(words, "in") {
        Allows::In(list(words)?)
    } else {
        let sign = comparison(words)?;
        let Some(Word::Number(number)) = words.pop() else { return None };
        compared(sign, number)
    };
    tests.push(Test { field, allows });
    Some(())
}

fn comparison(words: &mut Vec<Word>) -> Option<&'static str> {
    match words.pop() {
        Some(Word::Sign(sign @ ("==" | "!=" | "<" | "<=" | ">" | ">="))) => Some(sign),
        _ => None,
    }
}

/// Returns the sign for exchanged sides.
fn mirrored(sign: &'static str) -> &'static str {
    match sign {
        "<" => ">",
        "<=" => ">=",
        ">" => "<",
        ">=" => "<=",
        same => same,
    }
}

fn compared(sign: &str, number: i64) -> Allows {
    // No number is below the minimum or above the maximum.
    let none = || Allows::In(BTreeSet::new());
    match sign {
        "==" => Allows::In([number].into()),
        "!=" => Allows::Not(number),
        "<" => number.checked_sub(1).map_or_else(none, |most| Allows::Between(i64::MIN, most)),
        "<=" => Allows::Between(i64::MIN, number),
        ">" => number.checked_add(1).map_or_else(none, |least| Allows::Between(least, i64::MAX)),
        _ => Allows::Between(number, i64::MAX),
    }
}

fn list(words: &mut Vec<Word>) -> Option<BTreeSet<i64>> {
    let mut list = BTreeSet::new();
    takes(words, "[").then_some(())?;
    while !takes(words, "]") {
        let Some(Word::Number(number)) = words.pop() else { return None };
        list.insert(number);
        (takes(words, ",") || words.last() == Some(&Word::Sign("]"))).then_some(())?;
    }
    Some(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values from 0 to 9 that pass.
    fn passing(text: &str) -> Vec<i64> {
        let filter = Filter::parse(text).unwrap_or_else(|| panic!("{text}"));
        assert!(filter.tests.iter().all(|test| test.field == "id"));
        (0..10).filter(|value| filter.tests.iter().all(|test| test.passes(Some(*value)))).collect()
    }

    #[test]
    fn integers_are_compared() {
        assert_eq!(passing("id in [1, 3,5,]"), [1, 3, 5]);
        assert_eq!(passing("id > 6"), [7, 8, 9]);
        assert_eq!(passing("id>=6 AND id<8"), [6, 7]);
        assert_eq!(passing("(id != 1 && (id <= 2))"), [0, 2]);
        assert_eq!(passing("1 < id <= 4"), [2, 3, 4]);
        assert_eq!(passing("4 >= id > 2"), [3, 4]);
        assert_eq!(passing("5 == id"), [5]);
        assert_eq!(passing("id > 9223372036854775807"), [0; 0]);
        assert_eq!(passing("id < -9223372036854775808"), [0; 0]);
        assert_eq!(passing("id >= -3 and id <= 0"), [0]);
        assert_eq!(passing("").len(), 10);
        assert!(!Filter::parse("id != 1").unwrap().tests[0].passes(None), "null is not unlike 1");
    }

    #[test]
    fn what_is_not_understood_is_no_filter() {
        for text in [
            "id == 1 or id == 2",
            "not id == 1",
            "id in [1",
            "id in 1",
            "id in [1 2]",
            "id == 1.5",
            "id == 99999999999999999999",
            "id == -",
            "title == 'a'",
            "title like \"a%\"",
            "id + 1 == 2",
            "id not == 1",
            "id not in [1]",
            "1 < id > 2",
            "(id == 1",
            "id == 1)",
            "id",
            "and",
            "id == 1 and",
            "meta[\"a\"] == 1",
            "id == 1 é",
        ] {
            assert_eq!(Filter::parse(text), None, "{text}");
        }
    }

    #[test]
    fn keys_that_are_named_need_no_search() {
        let keys = |text: &str| Filter::parse(text).unwrap().keys("id");
        assert_eq!(keys("id in [3,1,2]"), Some(vec![1, 2, 3]));
        assert_eq!(keys("id in [3,1,2] and id < 3"), Some(vec![1, 2]));
        assert_eq!(keys("id == 7"), Some(vec![7]));
        assert_eq!(keys("id > 7"), None);
        assert_eq!(keys("id in [1] and n == 1"), None);
        assert_eq!(keys("n in [1]"), None);
    }
}
