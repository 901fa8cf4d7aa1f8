//! Makes callers' values fit for the log: without secrets, short, and on one line.

use std::collections::BTreeSet;

use roost_core::config::secrecy::{HIDDEN, is_secret, without_logins};
use serde_json::Value;

/// A shorter secret is not looked for in other texts, where it would match ordinary words.
const REPEATED_BYTES_MIN: usize = 4;
/// Each secret costs one pass through a text. A text that would cost more is hidden as a whole.
const SEARCHED_BYTES_MAX: usize = 1 << 20;

/// Removes the secrets of one call, and remembers them: the call's error may repeat one.
#[derive(Clone, Default)]
pub struct Secrets {
    found: BTreeSet<String>,
}

impl Secrets {
    /// Hides the secrets in `value`, and shortens its texts to `text_bytes`.
    pub fn clean(&mut self, value: &mut Value, text_bytes: usize) {
        match value {
            Value::String(text) if is_json_with_secret(text) => self.hide(value),
            Value::String(text) => *text = printable(&without_logins(text), text_bytes),
            Value::Array(items) => items.iter_mut().for_each(|item| self.clean(item, text_bytes)),
            Value::Object(fields) => {
                // An option is a pair of `key` and `value`.
                let key = fields.get("key").and_then(Value::as_str);
                let is_secret_option = key.is_some_and(is_secret);
                for (name, field) in fields {
                    match is_secret(name) || is_secret_option && name != "key" {
                        true => self.hide(field),
                        false => self.clean(field, text_bytes),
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
        if let Value::String(text) = std::mem::replace(value, HIDDEN.into())
            && text.len() >= REPEATED_BYTES_MIN
        {
            self.found.insert(text);
        }
    }

    /// Returns the first `bytes` of the text, printable, and without the secrets that were hidden.
    pub fn scrub(&self, text: &str, bytes: usize) -> String {
        if self.found.len().saturating_mul(text.len()) > SEARCHED_BYTES_MAX {
            return HIDDEN.to_owned();
        }
        printable(&without_logins(&self.replaced(text)), bytes)
    }

    /// Searches only the original text. The caller chooses the secrets, so they may be parts of [`HIDDEN`].
    fn replaced(&self, text: &str) -> String {
        let mut is_hidden = vec![false; text.len()];
        for (start, secret) in self.found.iter().flat_map(|secret| text.match_indices(secret.as_str())) {
            is_hidden.iter_mut().skip(start).take(secret.len()).for_each(|byte| *byte = true);
        }
        let mut shown = String::new();
        let mut was_hidden = false;
        for (place, letter) in text.char_indices() {
            let hides = is_hidden.get(place) == Some(&true);
            match (hides, was_hidden) {
                (false, _) => shown.push(letter),
                (true, false) => shown.push_str(HIDDEN),
                (true, true) => {}
            }
            was_hidden = hides;
        }
        shown
    }
}

/// Options such as `params` hold further options as JSON.
fn is_json_with_secret(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && text.split('"').any(is_secret)
}

/// Returns the first `bytes` of the text, without characters that end a line or steer a terminal.
pub fn printable(text: &str, bytes: usize) -> String {
    let is_steering = |one: char| one.is_control() || matches!(one, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let kept = (0..=bytes.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    let end = if kept.len() < text.len() { "..." } else { "" };
    kept.chars().map(|one| if is_steering(one) { '?' } else { one }).chain(end.chars()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn knowing(secrets: impl IntoIterator<Item = String>) -> Secrets {
        Secrets { found: secrets.into_iter().collect() }
    }

    #[test]
    fn secrets_that_overlap_are_hidden_together() {
        let secrets = knowing(["abcd", "abcdef", "efgé"].map(String::from));
        assert_eq!(secrets.scrub("x abcdefgé, abcd", 100), "x (secret), (secret)");
    }

    #[test]
    fn a_text_that_takes_too_long_to_search_is_hidden() {
        let secrets = knowing((1000..2000).map(|number| number.to_string()));
        assert_eq!(secrets.scrub(&"a".repeat(2000), 100), HIDDEN);
    }

    proptest! {
        #[test]
        fn a_text_grows_by_a_small_factor_at_most(
            secrets in prop::collection::vec("\\(sec|ret\\)|secr|[ab]{4}", 0..60),
            text in "[ab ]{0,200}",
        ) {
            let secrets = knowing(secrets);
            let shown = secrets.scrub(&text, usize::MAX);
            prop_assert!(shown.len() <= 2 * text.len());
            prop_assert!(!secrets.found.iter().any(|secret| !HIDDEN.contains(secret) && shown.contains(secret)));
        }
    }
}
