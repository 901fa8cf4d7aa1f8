//! Parses filters of queries and searches. It supports comparisons of fields with integers and texts, `in` and `and`.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::columns::Scalar;

/// The maximum number of opening parentheses in a filter.
const DEPTH_MAX: usize = 100;

/// A row passes the filter if it passes all tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub tests: Vec<Test>,
}

/// One comparison of a field with constants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Test {
    pub field: String,
    allows: Allows,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Allows {
    In(BTreeSet<Scalar>),
    /// The orders that a value may have relative to the constant.
    Compared(&'static [Ordering], Scalar),
}

impl Test {
    /// `None` is null, which passes no test. Neither does a value of another type than the constant.
    pub fn passes(&self, value: Option<&Scalar>) -> bool {
        value.is_some_and(|value| match &self.allows {
            Allows::In(list) => list.contains(value),
            Allows::Compared(orders, constant) => {
                value.is_text() == constant.is_text() && orders.contains(&value.cmp(constant))
            }
        })
    }

    pub fn constants(&self) -> Vec<&Scalar> {
        match &self.allows {
            Allows::In(list) => list.iter().collect(),
            Allows::Compared(_, constant) => vec![constant],
        }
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
            Allows::Compared(..) => None,
        })?;
        let only_keys = self.tests.iter().all(|test| test.field == primary);
        let passing = list.iter().filter(|key| self.tests.iter().all(|test| test.passes(Some(key))));
        if only_keys { passing.map(Scalar::integer).collect() } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Word {
    Name(String),
    Constant(Scalar),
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
            words.push(Word::Constant(Scalar::Integer(rest.get(..length)?.parse().ok()?)));
        } else if matches!(first, '\'' | '"') {
            // Escapes are not supported.
            let (text, _) = rest.get(1..)?.split_once(first).filter(|(text, _)| !text.contains('\\'))?;
            length += text.len() + 1;
            words.push(Word::Constant(Scalar::Text(text.to_owned())));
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

/// Parses `field in [1, 2]`, `field == 'a'`, `5 > field` or `1 < field <= 5`.
fn test(words: &mut Vec<Word>, tests: &mut Vec<Test>) -> Option<()> {
    let field = match words.pop()? {
        Word::Name(field) => field,
        Word::Constant(first) => return range(first, words, tests),
        Word::Sign(_) => return None,
    };
    let allows =
        if takes(words, "in") { Allows::In(list(words)?) } else { compared(comparison(words)?, constant(words)?) };
    tests.push(Test { field, allows });
    Some(())
}

/// Parses the rest of a test that begins with a constant.
fn range(first: Scalar, words: &mut Vec<Word>, tests: &mut Vec<Test>) -> Option<()> {
    let sign = comparison(words)?;
    let Some(Word::Name(field)) = words.pop() else { return None };
    tests.push(Test { field: field.clone(), allows: compared(mirrored(sign), first) });
    if !matches!(words.last(), Some(Word::Sign("<" | "<=" | ">" | ">="))) {
        return Some(());
    }
    // The second comparison of a range must have the same direction.
    let next = comparison(words)?;
    (next.starts_with('<') == sign.starts_with('<') && sign != "==" && sign != "!=").then_some(())?;
    tests.push(Test { field, allows: compared(next, constant(words)?) });
    Some(())
}

fn constant(words: &mut Vec<Word>) -> Option<Scalar> {
    match words.pop() {
        Some(Word::Constant(constant)) => Some(constant),
        _ => None,
    }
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

fn compared(sign: &str, constant: Scalar) -> Allows {
    use Ordering::{Equal, Greater, Less};
    match sign {
        "==" => Allows::In([constant].into()),
        "!=" => Allows::Compared(&[Less, Greater], constant),
        "<" => Allows::Compared(&[Less], constant),
        "<=" => Allows::Compared(&[Less, Equal], constant),
        ">" => Allows::Compared(&[Greater], constant),
        _ => Allows::Compared(&[Equal, Greater], constant),
    }
}

fn list(words: &mut Vec<Word>) -> Option<BTreeSet<Scalar>> {
    let mut list = BTreeSet::new();
    takes(words, "[").then_some(())?;
    while !takes(words, "]") {
        list.insert(constant(words)?);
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
        (0..10).filter(|value| filter.tests.iter().all(|test| test.passes(Some(&Scalar::Integer(*value))))).collect()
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
    fn texts_are_compared() {
        let passing = |text: &str| -> Vec<&str> {
            let tests = Filter::parse(text).unwrap().tests;
            let mut values = vec!["", "a and b", "biology", "it's", "é"];
            values.retain(|value| tests.iter().all(|test| test.passes(Some(&Scalar::Text(value.to_string())))));
            values
        };
        assert_eq!(passing("subject == 'biology'"), ["biology"]);
        assert_eq!(passing("subject in ['', \"it's\", 'é']"), ["", "it's", "é"]);
        assert_eq!(passing("subject == 'a and b' and subject != ''"), ["a and b"]);
        assert_eq!(passing("'b' <= subject < 'j'"), ["biology", "it's"]);
        assert_eq!(passing("subject != 1"), [""; 0], "a text is not unlike a number");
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
            "title == 'a",
            "title == 'a\"",
            "title == 'a\\'b'",
            "'a' == 'a'",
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
        assert_eq!(keys("id in [1, '2']"), None);
        assert_eq!(keys("id in [1] and n == 1"), None);
        assert_eq!(keys("n in [1]"), None);
    }
}
