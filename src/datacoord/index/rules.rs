//! Validation rules for vector index parameters, with the error messages of knowhere (Milvus' index library). A data
//! node cannot tell these errors from transient ones, so a build with invalid parameters would be retried forever.

use std::collections::BTreeMap;
use std::num::IntErrorKind::{NegOverflow, PosOverflow};
use std::num::ParseIntError;
use std::str::FromStr;

use roost_state_machine::error::Rejection;
use roost_state_machine::state::catalog::param_key::METRIC_TYPE;

pub(crate) type ParamMap = BTreeMap<String, String>;

const BOOL_LITERALS: [&str; 6] = ["true", "True", "TRUE", "false", "False", "FALSE"];
/// The longest prefix of a value that is tried as a float.
const FLOAT_BYTES_MAX: usize = 128;

/// A parameter rule of an index type. Most variants start with the parameter's key, and pass if the key is absent.
pub(crate) enum Rule {
    /// An integer in an inclusive range.
    Integer(&'static str, i32, i32),
    /// Any 64-bit integer.
    Long(&'static str),
    /// A float in an inclusive range.
    Float(&'static str, f32, f32),
    /// A float in a range that excludes the upper bound.
    FloatBelow(&'static str, f32, f32),
    /// Parameters whose range does not matter for a build. Knowhere parses them anyway.
    Integers(&'static [&'static str]),
    Floats(&'static [&'static str]),
    Bools(&'static [&'static str]),
    Required(&'static str),
    /// One of the listed values, ignoring case. The last field is the parameter's name in the error message.
    OneOf(&'static str, &'static [&'static str], &'static str),
    Metrics(&'static [&'static str]),
    /// A function that takes the parameters and the dimension, and returns an error message if they are invalid.
    Custom(fn(&ParamMap, Option<i32>) -> Option<String>),
}

/// Validates in the same three passes as knowhere: number conversion, individual values, and further conditions. `dim`
/// is `None` for sparse vectors, or if the field is not known yet.
pub(crate) fn check(rules: &[&Rule], params: &ParamMap, dim: Option<i32>) -> Result<(), Rejection> {
    let error = (rules.iter().find_map(|rule| rule.conversion_error(params)))
        .or_else(|| rules.iter().find_map(|rule| rule.value_error(params)))
        .or_else(|| rules.iter().find_map(|rule| rule.condition_error(params, dim)));
    error.map_or(Ok(()), |error| Err(Rejection::invalid(error)))
}

pub(crate) fn invalid_params(reason: impl Into<String>) -> Rejection {
    Rejection::ParameterUnexpected {
        expected: "valid index params".to_owned(),
        actual: "invalid index params".to_owned(),
        detail: reason.into(),
    }
}

impl Rule {
    fn conversion_error(&self, params: &ParamMap) -> Option<String> {
        match *self {
            Rule::Integer(key, ..) => parse_int::<i32>(key, params.get(key)?).err(),
            Rule::Long(key) => parse_int::<i64>(key, params.get(key)?).err(),
            Rule::Float(key, ..) | Rule::FloatBelow(key, ..) => parse_float(key, params.get(key)?).err(),
            Rule::Integers(keys) => keys.iter().find_map(|key| parse_int::<i32>(key, params.get(*key)?).err()),
            Rule::Floats(keys) => keys.iter().find_map(|key| parse_float(key, params.get(*key)?).err()),
            _ => None,
        }
    }

    fn value_error(&self, params: &ParamMap) -> Option<String> {
        match *self {
            Rule::Integer(key, low, high) => {
                let number = parse_int(key, params.get(key)?).ok().filter(|number| !(low..=high).contains(number))?;
                Some(out_of_range(key, &number.to_string(), &format!("[{low}, {high}]")))
            }
            Rule::Float(key, low, high) => {
                let number = parse_float(key, params.get(key)?).ok().filter(|number| !(low..=high).contains(number))?;
                Some(float_out_of_range(key, number, &format!("[{low:.6}, {high:.6}]")))
            }
            Rule::FloatBelow(key, low, high) => {
                let number = parse_float(key, params.get(key)?).ok().filter(|number| !(low..high).contains(number))?;
                Some(float_out_of_range(key, number, &format!("[{low:.6}, {high:.6})")))
            }
            Rule::Bools(keys) => keys.iter().find_map(|key| bool_error(key, params.get(*key)?)),
            Rule::Required(key) => (!params.contains_key(key)).then(|| format!("param '{key}' not exist in json")),
            _ => None,
        }
    }

    fn condition_error(&self, params: &ParamMap, dim: Option<i32>) -> Option<String> {
        match *self {
            Rule::OneOf(key, choices, name) => {
                let value = params.get(key).filter(|value| !choices.contains(&value.to_lowercase().as_str()))?;
                Some(format!("invalid {name} : {value}, optional types are [{}]", choices.join(", ")))
            }
            Rule::Metrics(supported) => {
                let metric = params.get(METRIC_TYPE).filter(|metric| !supported.contains(&metric.as_str()))?;
                Some(format!("metric type {metric} not found or not supported, supported: [{}]", supported.join(" ")))
            }
            Rule::Custom(validate) => validate(params, dim),
            _ => None,
        }
    }
}

/// Returns an integer parameter that an earlier pass has validated, or `default`.
pub(crate) fn int_param(params: &ParamMap, key: &str, default: i32) -> i32 {
    params.get(key).and_then(|value| parse_int(key, value).ok()).unwrap_or(default)
}

fn parse_int<T: FromStr<Err = ParseIntError>>(key: &str, value: &str) -> Result<T, String> {
    let text = value.trim_start();
    let begins_as_number = text.strip_prefix(['-', '+']).unwrap_or(text).starts_with(|c: char| c.is_ascii_digit());
    let kind = if size_of::<T>() > size_of::<i32>() { "long integer" } else { "integer" };
    text.parse().map_err(|error: ParseIntError| {
        let reason = match error.kind() {
            PosOverflow | NegOverflow => format!("{kind} value out of range"),
            _ if begins_as_number => "wrong data type in json".to_owned(),
            _ => format!("invalid {kind} value"),
        };
        format!("{reason}, key: '{key}', value: '{value}'")
    })
}

/// Ignores trailing characters, as C does. Rejects hexadecimal input, which C would parse but this function cannot.
fn parse_float(key: &str, value: &str) -> Result<f32, String> {
    let text = value.trim_start();
    let mut prefixes = (1..=text.len().min(FLOAT_BYTES_MAX)).rev().filter_map(|end| text.get(..end));
    let is_decimal = !matches!(text.trim_start_matches(['-', '+']).get(..2), Some("0x" | "0X"));
    match prefixes.find_map(|digits| Some((digits, digits.parse::<f32>().ok()?))).filter(|_| is_decimal) {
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

fn float_out_of_range(key: &str, number: f32, range: &str) -> String {
    if number == f32::INFINITY {
        return format!("Arithmetic overflow: param '{key}' (null) should not bigger than {:.6}", f32::MAX);
    }
    out_of_range(key, &serde_json::Value::from(f64::from(number)).to_string(), range)
}

fn bool_error(key: &str, value: &str) -> Option<String> {
    let error = format!("Type conflict in json: param '{key}' ({value:?}) should be a boolean");
    (!BOOL_LITERALS.contains(&value)).then_some(error)
}

fn out_of_range(key: &str, value: &str, range: &str) -> String {
    format!("Out of range in json: param '{key}' ({value}) should be in range {range}")
}
