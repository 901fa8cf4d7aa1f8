//! Example tests of filters, and property tests against a model.

use std::collections::BTreeMap;
use std::convert::Infallible;

use proptest::prelude::*;
use roost_state_machine::pb::schema::LongArray;
use serde_json::{Value, json};

use super::Filter;
use super::grammar::DEPTH_MAX;
use crate::proxy::rows::template_list::Items;
use crate::proxy::rows::template_value::Kind;
use crate::proxy::rows::{TemplateList, TemplateValue};

fn parse(text: &str) -> Result<Filter, String> {
    let list = TemplateList { items: Some(Items::Integers(LongArray { data: vec![4, 2] })) };
    let templates = [("even", Kind::List(list)), ("seven", Kind::Integer(7))];
    let templates = templates.map(|(name, kind)| (name.to_owned(), TemplateValue { kind: Some(kind) }));
    Filter::parse(text, &BTreeMap::from(templates))
}

fn truth(text: &str, row: &Value) -> Option<bool> {
    let filter = parse(text).unwrap_or_else(|error| panic!("{error}"));
    filter.evaluate(&|field| Ok::<_, Infallible>(row[field].clone())).unwrap()
}

/// Checks which of these values of `x` pass each filter.
fn check(values: Value, cases: &[(&str, Value)]) {
    for (text, expected) in cases {
        let mut passing = values.as_array().unwrap().clone();
        passing.retain(|value| truth(text, &json!({ "x": value })) == Some(true));
        assert_eq!(&Value::Array(passing), expected, "{text}");
    }
}

#[test]
fn numbers_are_compared() {
    let cases = [
        (" ", json!([1, 2, 2.5, 4, 7])),
        ("x in [1, 4.0,5,]", json!([1, 4])),
        ("x not in [1, 2.5]", json!([2, 4, 7])),
        ("x in []", json!([])),
        ("x>=2 AND x<4", json!([2, 2.5])),
        ("1 < x <= 4", json!([2, 2.5, 4])),
        ("4 >= x > 2.", json!([2.5, 4])),
        ("25e-1 == x", json!([2.5])),
        ("-.5 < x && 2 != x && 4 > x", json!([1, 2.5])),
        ("x == 1 or x > 2 and x < 4", json!([1, 2.5])),
        ("(x == 1 || x > 2) and x > 4", json!([7])),
        ("not (x == 1) and !(x > 2)", json!([2])),
        ("x in {even} or x == {seven}", json!([2, 4, 7])),
    ];
    check(json!([1, 2, 2.5, 4, 7]), &cases);
    check(json!([i64::MAX - 1, i64::MAX]), &[("x < 9223372036854775807", json!([i64::MAX - 1]))]);
    check(json!([i64::MIN, i64::MIN + 1]), &[("x in [-9223372036854775808]", json!([i64::MIN]))]);
}

#[test]
fn texts_are_compared_and_matched() {
    let cases = [
        (r#"x in ['', "it's", '\u00e9']"#, json!(["", "it's", "é"])),
        (r"x == 'it\'s' or x == 'a or b'", json!(["a or b", "it's"])),
        ("'b' <= x < 'j'", json!(["it's"])),
        ("x like 'a%'", json!(["a or b", "aba"])),
        ("x LIKE '%o%b'", json!(["a or b"])),
        ("x like 'ab%ba'", json!([])),
        ("x like '_'", json!(["é"])),
        (r"x like '%\\%'", json!(["5%"])),
        ("not x like '_%'", json!([""])),
    ];
    check(json!(["", "5%", "a or b", "aba", "it's", "é"]), &cases);
}

#[test]
fn nulls_and_other_types_pass_neither_a_test_nor_its_negation() {
    let cases = [
        ("x != 1", json!([2])),
        ("not (x == 1)", json!([2])),
        ("x not in [1]", json!([2])),
        ("x in [1, 'a']", json!([1, "a"])),
        ("x not in [1, 'a']", json!([])),
        ("x != false", json!([true])),
        ("not x like 'b'", json!(["a"])),
        ("x is null or x == 1", json!([null, 1])),
        ("x IS NOT NULL", json!([1, 2, "a", true, []])),
    ];
    check(json!([null, 1, 2, "a", true, []]), &cases);
}

#[test]
fn paths_lead_into_objects_and_arrays() {
    let row = json!({ "x": { "a": { "b c": [1, "two"] }, "none": [] } });
    for (text, expected) in [
        (r#"x["a"]['b c'][0] == 1"#, Some(true)),
        ("x['a']['b c'][2] != 1", None),
        ("x['b'] != 1", None),
        ("x['b'] is null and x['none'] is null and x['a'] is not null", Some(true)),
        ("array_contains(x['a']['b c'], 'two')", Some(true)),
        ("JSON_CONTAINS_ALL(x['a']['b c'], [1.0, 3])", Some(false)),
        ("array_contains_any(x['a']['b c'], [1.0, 3])", Some(true)),
        ("not json_contains(x['a'], 1)", None),
        ("array_length(x['none']) == 0", Some(true)),
        ("array_length(x['b']) == 0", None),
    ] {
        assert_eq!(truth(text, &row), expected, "{text}");
    }
}

#[test]
fn invalid_syntax_is_rejected() {
    let lists = ["x in [1", "x in 1", "x in [1 2]", "x in [,]", "x in [[1]]", "x in {seven}", "x == {even}"];
    let constants = ["x == 99999999999999999999", "x == 1e999", "x == 010", "x == -", "x == {other}", "x == null"];
    let texts = ["x == 'a", "x == 'a\"", r"x == '\q'", "x like 1", "x == 1 é"];
    let forms = ["x", "and == 1", "x == 1 and", "(x == 1", "x == 1)", "1 < x > 2", "1 == 1", "x == y", "x + 1 == 2"];
    for text in [&lists[..], &constants, &texts, &forms].concat() {
        assert!(parse(text).is_err(), "{text}");
    }
    assert_eq!(parse("é").unwrap_err().split(" it ").next(), Some("the filter `é`: at character 1"));
    assert!(parse("not x == 1").unwrap_err().contains("parentheses around"));
}

#[test]
fn deep_nesting_is_refused_and_long_chains_are_not() {
    let checks = || {
        let row = json!({ "x": 1 });
        for (open, close) in [("(", ")"), ("not ", ""), ("(x == 2 or x == 1 and ", ")")] {
            let nested = |depth: usize| format!("{}x is not null{}", open.repeat(depth), close.repeat(depth));
            assert_eq!(truth(&nested(DEPTH_MAX), &row), Some(true));
            for depth in [DEPTH_MAX + 1, 100_000] {
                assert!(parse(&nested(depth)).unwrap_err().contains("less nesting"));
            }
        }
        assert_eq!(truth(&format!("{}x == 1", "x == 2 or ".repeat(10_000)), &row), Some(true));
    };
    // Half of the stack that the program's threads have.
    std::thread::Builder::new().stack_size(1 << 20).spawn(checks).unwrap().join().unwrap();
}

#[test]
fn keys_that_are_listed_need_no_search() {
    let keys = |text: &str| json!(parse(text).unwrap().keys("id"));
    assert_eq!(keys("id in [3,1,2,1]"), json!([1, 2, 3]));
    assert_eq!(keys("id in [3,1,2] and id < 3"), json!([1, 2]));
    assert_eq!(keys("id == 'a'"), json!(["a"]));
    for text in ["id > 7", "id not in [1]", "id == 1 or id > 7", "id in [1] and n == 1", "n in [1]"] {
        assert_eq!(keys(text), Value::Null, "{text}");
    }
}

/// The values of `x` for random filters. The last one is null.
const VALUES: [Option<i64>; 4] = [Some(0), Some(1), Some(2), None];

/// Generates a filter and its result for each value: 0 is false, 1 unknown and 2 true, so `and` is the minimum.
fn filter_with_model() -> impl Strategy<Value = (String, [u8; 4])> {
    let test = (0..5_usize, 0..3_i64).prop_map(|(form, n)| {
        let texts = [format!("x == {n}"), format!("{n} < x"), format!("x not in [{n}, 0]"), format!("0 < x <= {n}")];
        let holds = |x: i64| [x == n, n < x, x != n && x != 0, 0 < x && x <= n][form];
        match texts.get(form) {
            Some(text) => (text.clone(), VALUES.map(|x| x.map_or(1, |x| 2 * u8::from(holds(x))))),
            None => ("x is null".to_owned(), [0, 0, 0, 2]),
        }
    });
    test.prop_recursive(5, 40, 3, |inner| {
        (0..4, [inner.clone(), inner.clone(), inner]).prop_map(|(form, [(a, p), (b, q), (c, r)])| match form {
            0 => (format!("not ({a})"), p.map(|truth| 2 - truth)),
            1 => (format!("{a} && {b}"), std::array::from_fn(|i| p[i].min(q[i]))),
            2 => (format!("({a} || {b})"), std::array::from_fn(|i| p[i].max(q[i]))),
            _ => (format!("({a} or {b} and {c})"), std::array::from_fn(|i| p[i].max(q[i].min(r[i])))),
        })
    })
}

fn is_like(text: &[u8], pattern: &[u8]) -> bool {
    match pattern {
        [] => text.is_empty(),
        [b'%', rest @ ..] => (0..=text.len()).any(|skipped| is_like(&text[skipped..], rest)),
        [expected, rest @ ..] => {
            text.first().is_some_and(|actual| [b'_', *actual].contains(expected) && is_like(&text[1..], rest))
        }
    }
}

proptest! {
    #[test]
    fn random_filters_agree_with_a_model((text, expected) in filter_with_model()) {
        let actual = VALUES.map(|x| truth(&text, &json!({ "x": x })).map_or(1, |truth| 2 * u8::from(truth)));
        prop_assert_eq!(actual, expected);
    }

    #[test]
    fn random_patterns_agree_with_a_model(text in "[ab]{0,5}", pattern in "[ab%%_]{0,5}") {
        let actual = truth(&format!("x like '{pattern}'"), &json!({ "x": text }));
        prop_assert_eq!(actual, Some(is_like(text.as_bytes(), pattern.as_bytes())));
    }

    #[test]
    fn a_damaged_filter_causes_no_panic(
        (text, _) in filter_with_model(), at: prop::sample::Index, damage in "[ -~é]{0,3}"
    ) {
        let (before, after) = text.split_at(at.index(text.len()));
        let _ = parse(&format!("{before}{damage}{}", &after[1..]));
    }
}
