//! Sanitizes caller-supplied values for the audit log: redacts secrets, truncates, and replaces control characters.

use std::collections::BTreeSet;

use roost_config::redact::{REDACTED, is_secret, redact_urls};
use serde_json::Value;

/// Shorter secrets are not searched for in other strings, where they would match ordinary words.
const SECRET_BYTES_MIN: usize = 4;
/// Limit on string length times number of secrets. A string that exceeds it is redacted entirely.
const SEARCHED_BYTES_MAX: usize = 1 << 20;

/// Redacts the secrets of one call and remembers them, because the call's error message may echo one.
#[derive(Clone, Default)]
pub struct AuditRedactor {
    secrets: BTreeSet<String>,
}

impl AuditRedactor {
    /// Redacts the secrets in `value` and truncates its strings to `text_bytes`.
    pub fn redact_json(&mut self, value: &mut Value, text_bytes: usize) {
        match value {
            Value::String(text) if is_json_with_secret(text) => self.hide(value),
            Value::String(text) => *text = printable(&redact_urls(text), text_bytes),
            Value::Array(items) => {
                for item in items {
                    self.redact_json(item, text_bytes);
                }
            }
            Value::Object(fields) => {
                // An option is a pair of `key` and `value`.
                let key = fields.get("key").and_then(Value::as_str);
                let is_secret_option = key.is_some_and(is_secret);
                for (name, field) in fields {
                    if is_secret(name) || is_secret_option && name != "key" {
                        self.hide(field)
                    } else {
                        self.redact_json(field, text_bytes)
                    }
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn hide(&mut self, value: &mut Value) {
        if value.is_boolean() {
            return;
        }
        if let Value::String(text) = std::mem::replace(value, REDACTED.into())
            && text.len() >= SECRET_BYTES_MIN
        {
            self.secrets.insert(text);
        }
    }

    /// Masks the remembered secrets in `text`, makes it printable and truncates it to `bytes_max`.
    pub fn scrub(&self, text: &str, bytes_max: usize) -> String {
        if self.secrets.len().saturating_mul(text.len()) > SEARCHED_BYTES_MAX {
            return REDACTED.to_owned();
        }
        printable(&redact_urls(&self.mask_secrets(text)), bytes_max)
    }

    /// Masks in one pass, because a caller could choose secrets that match inside the [`REDACTED`] placeholder.
    fn mask_secrets(&self, text: &str) -> String {
        let mut is_hidden = vec![false; text.len()];
        for (start, secret) in self.secrets.iter().flat_map(|secret| text.match_indices(secret.as_str())) {
            is_hidden[start..start + secret.len()].fill(true);
        }
        let mut output = String::new();
        let mut was_hidden = false;
        for (index, ch) in text.char_indices() {
            let is_masked = is_hidden.get(index) == Some(&true);
            if !is_masked {
                output.push(ch);
            } else if !was_hidden {
                output.push_str(REDACTED);
            }
            was_hidden = is_masked;
        }
        output
    }
}

/// Options such as `params` hold further options as JSON.
fn is_json_with_secret(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && text.split('"').any(is_secret)
}

/// Truncates `text` to `bytes_max`, and replaces line breaks and terminal control characters.
pub fn printable(text: &str, bytes_max: usize) -> String {
    let is_control = |ch: char| ch.is_control() || matches!(ch, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let prefix = (0..=bytes_max.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    let end = if prefix.len() < text.len() { "..." } else { "" };
    prefix.chars().map(|ch| if is_control(ch) { '?' } else { ch }).chain(end.chars()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn redactor_with(secrets: impl IntoIterator<Item = String>) -> AuditRedactor {
        AuditRedactor { secrets: secrets.into_iter().collect() }
    }

    #[test]
    fn secrets_that_overlap_are_hidden_together() {
        let secrets = redactor_with(["abcd", "abcdef", "efgé"].map(String::from));
        assert_eq!(secrets.scrub("x abcdefgé, abcd", 100), "x (secret), (secret)");
    }

    #[test]
    fn a_text_that_takes_too_long_to_search_is_hidden() {
        let secrets = redactor_with((1000..2000).map(|number| number.to_string()));
        assert_eq!(secrets.scrub(&"a".repeat(2000), 100), REDACTED);
    }

    proptest! {
        #[test]
        fn a_text_grows_by_a_small_factor_at_most(
            secrets in prop::collection::vec("\\(sec|ret\\)|secr|[ab]{4}", 0..60),
            text in "[ab ]{0,200}",
        ) {
            let secrets = redactor_with(secrets);
            let output = secrets.scrub(&text, usize::MAX);
            prop_assert!(output.len() <= 2 * text.len());
            prop_assert!(!secrets.secrets.iter().any(|secret| !REDACTED.contains(secret) && output.contains(secret)));
        }
    }
}
