//! The values of options and variables, as people type them: words in any case, times with units, lists with blanks.

use std::convert::Infallible;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue};

use roost_core::config::value;

/// The variables with roostctl's prefix.
const VARIABLES: [&str; 6] = [
    "ROOSTCTL_ENDPOINTS",
    "ROOSTCTL_CACERT",
    "ROOSTCTL_CERT",
    "ROOSTCTL_KEY",
    "ROOSTCTL_SERVER_NAME",
    "ROOSTCTL_ETCD_PASSWORD",
];

/// Accepts one of these words in lower case. With `ignore_case`, it accepts any case, and returns the lower one.
pub fn word(words: &'static [&'static str]) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(words.iter().copied()).map(|word: String| word.to_ascii_lowercase())
}

/// Takes a name from a list such as `a, b`.
pub fn trimmed(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().to_owned())
}

/// Parses a time with a unit, or a number of `bare` units.
pub fn duration(text: &str, bare: Duration) -> Result<Duration, String> {
    let text = text.trim();
    // Unlike a setting, an option may have a fraction of a millisecond.
    let units = [("", bare), ("ms", Duration::from_millis(1)), ("s", Duration::from_secs(1))];
    let seconds = units.into_iter().find_map(|(suffix, unit)| {
        let amount: f64 = text.strip_suffix(suffix)?.trim_end().parse().ok()?;
        Some(amount * unit.as_secs_f64())
    });
    let time = match seconds {
        Some(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        None => value::duration_ms(text).ok().map(Duration::from_millis),
    };
    time.ok_or_else(|| "not a time such as 500ms, 10s, 5m or 2h".to_owned())
}

/// Returns a warning for each variable that has roostctl's prefix and no effect.
pub fn unknown_variables(names: impl Iterator<Item = String>) -> Vec<String> {
    let unknown = names.filter(|name| name.starts_with("ROOSTCTL_") && !VARIABLES.contains(&name.as_str()));
    let known = format!("{} and ROOST_CLUSTER_SECRET", VARIABLES.join(", "));
    unknown.map(|name| format!("the variable {name} has no effect; roostctl reads {known}")).collect()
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
            assert_eq!(duration(text, minute), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "s", "-1", "NaN", "inf", "1e30", "5 apples"] {
            assert!(duration(text, minute).is_err(), "{text}");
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
