//! Rules for the parameters of vector indexes, with the errors of knowhere (Milvus' index library). A data node cannot
//! tell such an error from a passing one, so an index with invalid parameters would be tried for ever.

use std::num::IntErrorKind::{NegOverflow, PosOverflow};
use std::num::ParseIntError;
use std::str::FromStr;

use roost_core::error::Rejection;
use roost_core::state::param_key::METRIC_TYPE;

use super::params::Map;

const SWITCHES: [&str; 6] = ["true", "True", "TRUE", "false", "False", "FALSE"];
/// Bounds the search for the number at the start of a value.
const FRACTION_BYTES_MAX: usize = 128;

/// A rule of an index type. Most begin with the key of a parameter, and hold if it is missing.
pub(crate) enum Rule {
    /// Both ends are included.
    Integer(&'static str, i32, i32),
    /// Any integer of 64 bits.
    Long(&'static str),
    /// Both ends are included.
    Fraction(&'static str, f32, f32),
    /// The upper end is excluded.
    Below(&'static str, f32, f32),
    /// Parameters whose range does not matter for a build. The library converts them anyway.
    Integers(&'static [&'static str]),
    Fractions(&'static [&'static str]),
    Switches(&'static [&'static str]),
    Required(&'static str),
    /// One of these words in any case. The last part is the parameter's name in the error.
    Word(&'static str, &'static [&'static str], &'static str),
    Metrics(&'static [&'static str]),
    /// Any other condition. It gets the parameters and the dimension, and returns the fault.
    Other(fn(&Map, Option<i32>) -> Option<String>),
}

/// Checks in the library's three steps: it converts all numbers, then tests each value, and then their conditions.
/// `dim` is `None` for sparse vectors, and if the field is not known yet.
pub(crate) fn check(rules: &[&Rule], params: &Map, dim: Option<i32>) -> Result<(), Rejection> {
    let fault = (rules.iter().find_map(|rule| rule.conversion_fault(params)))
        .or_else(|| rules.iter().find_map(|rule| rule.value_fault(params)))
        .or_else(|| rules.iter().find_map(|rule| rule.condition_fault(params, dim)));
    fault.map_or(Ok(()), |fault| Err(Rejection::invalid(fault)))
}

impl Rule {
    fn conversion_fault(&self, params: &Map) -> Option<String> {
        match *self {
            Rule::Integer(key, ..) => integer::<i32>(key, params.get(key)?).err(),
            Rule::Long(key) => integer::<i64>(key, params.get(key)?).err(),
            Rule::Fraction(key, ..) | Rule::Below(key, ..) => fraction(key, params.get(key)?).err(),
            Rule::Integers(keys) => keys.iter().find_map(|key| integer::<i32>(key, params.get(*key)?).err()),
            Rule::Fractions(keys) => keys.iter().find_map(|key| fraction(key, params.get(*key)?).err()),
            _ => None,
        }
    }

    fn value_fault(&self, params: &Map) -> Option<String> {
        match *self {
            Rule::Integer(key, low, high) => {
                let number = integer(key, params.get(key)?).ok().filter(|number| !(low..=high).contains(number))?;
                Some(out_of_range(key, &number.to_string(), &format!("[{low}, {high}]")))
            }
            Rule::Fraction(key, low, high) => {
                let number = fraction(key, params.get(key)?).ok().filter(|number| !(low..=high).contains(number))?;
                Some(fraction_out_of_range(key, number, &format!("[{low:.6}, {high:.6}]")))
            }
            Rule::Below(key, low, high) => {
                let number = fraction(key, params.get(key)?).ok().filter(|number| !(low..high).contains(number))?;
                Some(fraction_out_of_range(key, number, &format!("[{low:.6}, {high:.6})")))
            }
            Rule::Switches(keys) => keys.iter().find_map(|key| switch_fault(key, params.get(*key)?)),
            Rule::Required(key) => (!params.contains_key(key)).then(|| format!("param '{key}' not exist in json")),
            _ => None,
        }
    }

    fn condition_fault(&self, params: &Map, dim: Option<i32>) -> Option<String> {
        match *self {
            Rule::Word(key, words, name) => {
                let value = params.get(key).filter(|value| !words.contains(&value.to_lowercase().as_str()))?;
                Some(format!("invalid {name} : {value}, optional types are [{}]", words.join(", ")))
            }
            Rule::Metrics(known) => {
                let metric = params.get(METRIC_TYPE).filter(|metric| !known.contains(&metric.as_str()))?;
                Some(format!("metric type {metric} not found or not supported, supported: [{}]", known.join(" ")))
            }
            Rule::Other(fault) => fault(params, dim),
            _ => None,
        }
    }
}

/// Returns a parameter that an earlier step has checked, or its default.
pub(crate) fn number(params: &Map, key: &str, default: i32) -> i32 {
    params.get(key).and_then(|value| integer(key, value).ok()).unwrap_or(default)
}

fn integer<T: FromStr<Err = ParseIntError>>(key: &str, value: &str) -> Result<T, String> {
    let text = value.trim_start();
    let begins_as_number = text.strip_prefix(['-', '+']).unwrap_or(text).starts_with(|c: char| c.is_ascii_digit());
    let kind = if size_of::<T>() > size_of::<i32>() { "long integer" } else { "integer" };
    text.parse().map_err(|error: ParseIntError| {
        let what = match error.kind() {
            PosOverflow | NegOverflow => format!("{kind} value out of range"),
            _ if begins_as_number => "wrong data type in json".to_owned(),
            _ => format!("invalid {kind} value"),
        };
        format!("{what}, key: '{key}', value: '{value}'")
    })
}

/// As in C, whatever follows the number is ignored. C would read hexadecimal digits too, so these are refused.
fn fraction(key: &str, value: &str) -> Result<f32, String> {
    let text = value.trim_start();
    let mut beginnings = (1..=text.len().min(FRACTION_BYTES_MAX)).rev().filter_map(|end| text.get(..end));
    let is_decimal = !matches!(text.trim_start_matches(['-', '+']).get(..2), Some("0x" | "0X"));
    match beginnings.find_map(|digits| Some((digits, digits.parse::<f32>().ok()?))).filter(|_| is_decimal) {
        Some((digits, number)) if is_beyond_f32(digits, number) => {
            Err(format!("float value out of range, key: '{key}', value: '{value}'"))
        }
        Some((_, number)) => Ok(number),
        None => Err(format!("invalid float value, key: '{key}', value: '{value}'")),
    }
}

/// Whether the digits name a number that is too large or too small to be represented.
fn is_beyond_f32(digits: &str, number: f32) -> bool {
    let mantissa = digits.split(['e', 'E']).next().unwrap_or_default();
    mantissa.contains(|digit| matches!(digit, '1'..='9')) && !number.is_normal()
}

fn fraction_out_of_range(key: &str, number: f32, range: &str) -> String {
    if number == f32::INFINITY {
        return format!("Arithmetic overflow: param '{key}' (null) should not bigger than {:.6}", f32::MAX);
    }
    out_of_range(key, &serde_json::Value::from(f64::from(number)).to_string(), range)
}

fn switch_fault(key: &str, value: &str) -> Option<String> {
    let fault = format!("Type conflict in json: param '{key}' ({value:?}) should be a boolean");
    (!SWITCHES.contains(&value)).then_some(fault)
}

fn out_of_range(key: &str, value: &str, range: &str) -> String {
    format!("Out of range in json: param '{key}' ({value}) should be in range {range}")
}
