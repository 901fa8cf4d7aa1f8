//! Rules for the parameters of vector indexes, with the errors of knowhere (Milvus' index library). A data node cannot
//! tell such an error from a passing one, so an index with invalid parameters would be tried for ever.

use std::num::IntErrorKind::{NegOverflow, PosOverflow};

use roost_core::error::Rejection;
use roost_core::state::param_key::METRIC_TYPE;

use super::params::Map;

const SWITCHES: [&str; 6] = ["true", "True", "TRUE", "false", "False", "FALSE"];

/// A rule of an index type. Most begin with the key of a parameter, and hold if it is missing.
pub(crate) enum Rule {
    /// Both ends are included.
    Integer(&'static str, i32, i32),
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

impl Rule {
    /// `dim` is `None` for sparse vectors, and if the field is not known yet.
    pub(crate) fn check(&self, params: &Map, dim: Option<i32>) -> Result<(), Rejection> {
        self.fault(params, dim).map_or(Ok(()), |fault| Err(Rejection::invalid(fault)))
    }

    fn fault(&self, params: &Map, dim: Option<i32>) -> Option<String> {
        match *self {
            Rule::Integer(key, low, high) => match integer(key, params.get(key)?) {
                Ok(number) if (low..=high).contains(&number) => None,
                Ok(number) => Some(out_of_range(key, &number.to_string(), &format!("[{low}, {high}]"))),
                Err(fault) => Some(fault),
            },
            Rule::Fraction(key, low, high) | Rule::Below(key, low, high) => {
                let is_open = matches!(self, Rule::Below(..));
                let end = if is_open { ')' } else { ']' };
                match fraction(key, params.get(key)?) {
                    Ok(number) if (low..high).contains(&number) || (!is_open && number == high) => None,
                    Ok(number) => {
                        Some(out_of_range(key, &format!("{number:.6}"), &format!("[{low:.6}, {high:.6}{end}")))
                    }
                    Err(fault) => Some(fault),
                }
            }
            Rule::Integers(keys) => keys.iter().find_map(|key| integer(key, params.get(*key)?).err()),
            Rule::Fractions(keys) => keys.iter().find_map(|key| fraction(key, params.get(*key)?).err()),
            Rule::Switches(keys) => keys.iter().find_map(|key| switch_fault(key, params.get(*key)?)),
            Rule::Required(key) => (!params.contains_key(key)).then(|| format!("param '{key}' not exist in json")),
            Rule::Word(key, words, name) => {
                let value = params.get(key).filter(|value| !words.contains(&value.to_lowercase().as_str()))?;
                Some(format!("invalid {name} : {value}, optional types are [{}]", words.join(", ")))
            }
            Rule::Metrics(known) => {
                let metric = params.get(METRIC_TYPE).filter(|metric| !known.contains(&metric.as_str()))?;
                Some(format!("metric type {metric} not found or not supported, supported: [{}]", known.join(" ")))
            }
            Rule::Other(fault) => fault(params, dim),
        }
    }
}

/// Returns a parameter that an earlier rule has checked, or its default.
pub(crate) fn number(params: &Map, key: &str, default: i32) -> i32 {
    params.get(key).and_then(|value| integer(key, value).ok()).unwrap_or(default)
}

fn integer(key: &str, value: &str) -> Result<i32, String> {
    let text = value.trim_start();
    let begins_as_number = text.strip_prefix(['-', '+']).unwrap_or(text).starts_with(|c: char| c.is_ascii_digit());
    text.parse().map_err(|error: std::num::ParseIntError| {
        let what = match error.kind() {
            PosOverflow | NegOverflow => "integer value out of range",
            _ if begins_as_number => "wrong data type in json",
            _ => "invalid integer value",
        };
        format!("{what}, key: '{key}', value: '{value}'")
    })
}

fn fraction(key: &str, value: &str) -> Result<f32, String> {
    match value.trim().parse::<f32>() {
        Ok(number) if number.is_finite() => Ok(number),
        Ok(_) => Err(format!("float value out of range, key: '{key}', value: '{value}'")),
        Err(_) => Err(format!("invalid float value, key: '{key}', value: '{value}'")),
    }
}

fn switch_fault(key: &str, value: &str) -> Option<String> {
    let fault = format!("Type conflict in json: param '{key}' ({value:?}) should be a boolean");
    (!SWITCHES.contains(&value)).then_some(fault)
}

fn out_of_range(key: &str, value: &str, range: &str) -> String {
    format!("Out of range in json: param '{key}' ({value}) should be in range {range}")
}
