//! Escapes control characters, so that untrusted text cannot manipulate the terminal. All output passes through here.

use std::borrow::Cow;

/// Matches control characters, Unicode line separators and bidirectional text controls.
fn is_unsafe_char(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Uses JSON's escape sequences, so that a JSON document keeps its meaning.
fn escape(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return Cow::Borrowed(text);
    }
    let escape_char = |c: char| match c {
        _ if !needs_escape(c) => c.to_string(),
        '\n' => r"\n".to_owned(),
        '\t' => r"\t".to_owned(),
        _ => format!("\\u{:04x}", u32::from(c)),
    };
    text.chars().map(escape_char).collect()
}

/// Escapes one value of a table or list, including newlines, so that the value stays on its line.
pub fn escape_cell(text: &str) -> Cow<'_, str> {
    escape(text, is_unsafe_char)
}

/// Escapes a whole output, but keeps newlines and tabs.
pub fn escape_output(text: &str) -> Cow<'_, str> {
    escape(text, |c| is_unsafe_char(c) && c != '\n' && c != '\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stays_on_its_line_and_json_keeps_its_meaning() {
        assert_eq!(escape_cell("a\x1b[31mb\nFORGED é"), r"a\u001b[31mb\nFORGED é");
        let text = "a\u{9b}2J\u{202e}\x7f\n";
        let document = serde_json::to_string_pretty(&[text]).unwrap();
        let escaped = escape_output(&document);
        assert!(escaped.is_ascii() && !escaped.contains('\x7f'), "{escaped}");
        assert_eq!(serde_json::from_str::<[String; 1]>(&escaped).unwrap(), [text]);
    }
}
