//! Lenient parsers for options and environment variables: case-insensitive choices, durations, and lists with spaces.

use std::convert::Infallible;
use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use roost_config::value;

/// The known environment variables with the `ROOSTCTL_` prefix.
const ENV_VARS: [&str; 6] = [
    "ROOSTCTL_ENDPOINTS",
    "ROOSTCTL_CACERT",
    "ROOSTCTL_CERT",
    "ROOSTCTL_KEY",
    "ROOSTCTL_SERVER_NAME",
    "ROOSTCTL_ETCD_PASSWORD",
];

/// Accepts one of the lower-case `choices`. With `ignore_case`, accepts any case and converts it to lower case.
pub fn one_of(choices: &'static [&'static str]) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(choices.iter().copied()).map(|word: String| word.to_ascii_lowercase())
}

/// Trims one item of a list such as `a, b`.
pub fn trim(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().to_owned())
}

/// Parses a duration. A number without a unit is multiplied by `default_unit`.
pub fn parse_duration(text: &str, default_unit: Duration) -> Result<Duration, String> {
    let text = text.trim();
    // Unlike a setting, an option may have a fraction of a millisecond.
    let units = [("", default_unit), ("ms", Duration::from_millis(1)), ("s", Duration::from_secs(1))];
    let seconds = units.into_iter().find_map(|(suffix, unit)| {
        let amount: f64 = text.strip_suffix(suffix)?.trim_end().parse().ok()?;
        Some(amount * unit.as_secs_f64())
    });
    let time = match seconds {
        Some(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        None => value::parse_duration_ms(text).ok().map(Duration::from_millis),
    };
    time.ok_or_else(|| "not a time such as 500ms, 10s, 5m or 2h".to_owned())
}

/// Returns a warning for each unknown environment variable with the `ROOSTCTL_` prefix.
pub fn unknown_variables(names: impl Iterator<Item = String>) -> Vec<String> {
    let unknown = names.filter(|name| name.starts_with("ROOSTCTL_") && !ENV_VARS.contains(&name.as_str()));
    let known = format!("{} and ROOST_CLUSTER_SECRET", ENV_VARS.join(", "));
    unknown.map(|name| format!("the variable {name} has no effect; roostctl reads {known}")).collect()
}

/// Returns whether a command line chooses JSON. clap cannot tell for a wrong one, because it stops at the mistake.
pub fn has_json(args: &[OsString]) -> bool {
    let words: Vec<String> = args.iter().map(|arg| arg.to_string_lossy().to_ascii_lowercase()).collect();
    let options = words.split(|word| word == "--").next().unwrap_or_default();
    let is_whole = |word: &String| ["--json", "-ojson", "-o=json", "--output=json"].contains(&word.as_str());
    options.iter().any(is_whole)
        || options.windows(2).any(|pair| pair == ["-o", "json"] || pair == ["--output", "json"])
}

/// Hides `user:password@` in the value that an error quotes.
pub fn hide_credentials(error: &mut clap::Error) {
    if let Some(ContextValue::String(text)) = error.get(ContextKind::InvalidValue)
        && let Some((_, address)) = text.rsplit_once('@')
    {
        let hidden = format!("***@{address}");
        error.insert(ContextKind::InvalidValue, ContextValue::String(hidden));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_number_has_the_unit_of_its_option() {
        let minute = Duration::from_secs(60);
        for (text, seconds) in [("5", 300), (" 1.5 ", 90), ("90s", 90), ("2000 ms", 2), ("5m", 300), ("2h", 7200)] {
            assert_eq!(parse_duration(text, minute), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "s", "-1", "NaN", "inf", "1e30", "5 apples"] {
            assert!(parse_duration(text, minute).is_err(), "{text}");
        }
    }

    #[test]
    fn a_misspelt_variable_is_named() {
        let names = ["ROOSTCTL_ENDPOINT", "ROOSTCTL_ENDPOINTS", "ROOST_NODE_ID", "PATH"].map(str::to_owned);
        let warnings = unknown_variables(names.into_iter());
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("the variable ROOSTCTL_ENDPOINT has no effect"), "{warnings:?}");
    }
}
