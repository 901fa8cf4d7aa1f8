//! Reads configuration text as editors and shells produce it: files in UTF-8 or with a byte order mark, and variables
//! that still have their quotes. Also names the pasted characters for which a YAML parser gives no useful error.

use std::io;
use std::path::Path;

/// Removes one pair of quotes around the value of a variable. `docker run --env-file` does not remove them.
pub fn unquote(value: &str) -> &str {
    let pair = ['"', '\''].into_iter().find_map(|quote| Some((quote, value.strip_prefix(quote)?.strip_suffix(quote)?)));
    match pair {
        // The quotes at the ends of `"a": "b"` are not a pair.
        Some((quote, inner)) if !inner.contains(quote) || inner.starts_with(['[', '{']) => inner,
        _ => value,
    }
}

/// Reads a hand-written text file. A byte order mark selects the encoding; the default is UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))
}

pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a byte order mark is well-formed UTF-8, and would give a password with a zero after each letter.
    if is_malformed || text.contains('\0') {
        let sound_lines = text.lines().take_while(|line| !line.contains(['\0', char::REPLACEMENT_CHARACTER])).count();
        return Err(format!("line {} is not text in UTF-8; save the file as UTF-8", sound_lines + 1));
    }
    Ok(text.into_owned())
}

/// Finds the first copy-and-paste artifact, such as a no-break space, that breaks YAML which looks valid.
pub(super) fn find_paste_error(text: &str) -> Option<String> {
    // Whitespace alone on a line has no effect.
    let mut lines = text.lines().enumerate().filter(|(_, content)| !content.trim().is_empty());
    lines.find_map(|(line, content)| {
        let (column, cause) =
            find_code_fence(content).or_else(|| find_bad_indent(content)).or_else(|| find_bad_separator(content))?;
        Some(format!("line {}, column {}: {cause}", line + 1, column + 1))
    })
}

fn find_code_fence(line: &str) -> Option<(usize, String)> {
    let column = line.chars().take_while(|ch| *ch == ' ').count();
    let is_fence = ["```", "~~~"].iter().any(|fence| line.trim_start().starts_with(fence));
    is_fence.then(|| (column, "a fence of Markdown; remove this line and the closing one".to_owned()))
}

fn find_bad_indent(line: &str) -> Option<(usize, String)> {
    let (column, first) = line.chars().enumerate().find(|(_, ch)| *ch != ' ')?;
    Some((column, format!("{} in the indentation; use spaces", describe_invisible(first)?)))
}

fn find_bad_separator(line: &str) -> Option<(usize, String)> {
    let before_comment = line.split('#').next()?;
    let mut pairs = before_comment.chars().zip(before_comment.chars().enumerate().skip(1));
    // YAML allows a tab after a colon.
    pairs.find_map(|(prev, (column, ch))| {
        let name = describe_invisible(ch).filter(|_| prev == ':' && ch != '\t')?;
        Some((column, format!("{name} after a colon; use a plain space")))
    })
}

/// Names a character that only looks like a space.
fn describe_invisible(ch: char) -> Option<String> {
    match ch {
        ' ' | '\r' => None,
        '\t' => Some("a tab".to_owned()),
        '\u{a0}' => Some("a no-break space".to_owned()),
        other if other.is_whitespace() || other == '\u{feff}' || other == '\u{200b}' => {
            Some(format!("the invisible character U+{:04X}", u32::from(other)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pair_of_quotes_is_removed() {
        for (value, expected) in [
            ("\"/data\"", "/data"),
            ("'/data'", "/data"),
            ("/data", "/data"),
            ("\"'/data'\"", "'/data'"),
            ("\"/data'", "\"/data'"),
            ("\"", "\""),
            ("\"\"", ""),
            ("", ""),
            ("\"a\": \"b\"", "\"a\": \"b\""),
            ("'[\"a\", \"b\"]'", "[\"a\", \"b\"]"),
            ("\"{\"a\": \"b\"}\"", "{\"a\": \"b\"}"),
        ] {
            assert_eq!(unquote(value), expected, "{value}");
        }
    }

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let text = "log: { level: größe 🦀 }\n";
        let utf16 = |bom: [u8; 2], to_bytes: fn(u16) -> [u8; 2]| {
            bom.into_iter().chain(text.encode_utf16().flat_map(to_bytes)).collect::<Vec<u8>>()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            utf16([0xff, 0xfe], u16::to_le_bytes),
            utf16([0xfe, 0xff], u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        let refusals: [(&str, &[u8], usize); 4] = [
            ("Windows-1252", b"a: 1\nb: gr\xf6\xdfe\n", 2),
            ("UTF-16 that ends in half a character", b"\xff\xfea\0\n\0b", 2),
            ("UTF-16 without a byte order mark", b"a\0\n\0", 1),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0", 1),
        ];
        for (encoding, bytes, line) in refusals {
            let expected = format!("line {line} is not text in UTF-8; save the file as UTF-8");
            assert_eq!(decode(bytes), Err(expected), "{encoding}");
        }
    }

    #[test]
    fn invisible_characters_are_named() {
        let cause = |text: &str| find_paste_error(text).unwrap_or_default();
        assert!(cause("node:\n\tid: 1\n").starts_with("line 2, column 1: a tab"));
        assert!(cause("node:\n  \u{a0}id: 1\n").starts_with("line 2, column 3: a no-break space"));
        assert!(cause("node:\n \u{3000}id: 1\n").starts_with("line 2, column 2: the invisible character U+3000"));
        assert!(cause("node:\n  id:\u{a0}1\n").starts_with("line 2, column 6: a no-break space after a colon"));
        assert!(cause("```yaml\nnode:\n```\n").starts_with("line 1, column 1: a fence of Markdown"));
        assert_eq!(cause("node:\t{} # see:\u{a0}below\n"), "");
        assert_eq!(cause("node:\r\n  id: 1\r\n\t\r\n\r\n"), "");
    }
}
