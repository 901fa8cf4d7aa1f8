//! Keeps texts from elsewhere from steering the operator's terminal. All output passes through here.

use std::borrow::Cow;

/// Controls, and the marks that separate lines or reverse their direction.
fn is_steering(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The escapes are JSON's, so a document keeps its meaning.
fn escaped(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return Cow::Borrowed(text);
    }
    let shown = |letter: char| match letter {
        _ if !is_escaped(letter) => letter.to_string(),
        '\n' => r"\n".to_owned(),
        '\t' => r"\t".to_owned(),
        _ => format!("\\u{:04x}", u32::from(letter)),
    };
    text.chars().map(shown).collect()
}

/// Returns one value of a table or a list, which must not begin a line of its own.
pub fn cell(text: &str) -> Cow<'_, str> {
    escaped(text, is_steering)
}

/// Returns a whole output, which keeps its lines.
pub fn page(text: &str) -> Cow<'_, str> {
    escaped(text, |letter| is_steering(letter) && letter != '\n' && letter != '\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stays_on_its_line_and_json_keeps_its_meaning() {
        assert_eq!(cell("a\x1b[31mb\nFORGED é"), r"a\u001b[31mb\nFORGED é");
        let text = "a\u{9b}2J\u{202e}\x7f\n";
        let document = serde_json::to_string_pretty(&[text]).unwrap();
        let shown = page(&document);
        assert!(shown.is_ascii() && !shown.contains('\x7f'), "{shown}");
        assert_eq!(serde_json::from_str::<[String; 1]>(&shown).unwrap(), [text]);
    }
}
