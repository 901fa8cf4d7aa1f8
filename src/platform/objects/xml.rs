//! Reads the parts of a store's XML responses that `object_store` does not handle.

use std::borrow::Cow;

use bytes::Bytes;
use object_store::path::Path;
use quick_xml::Reader;
use quick_xml::events::Event;
use quick_xml::name::QName;

/// Returns the content of the first element with this name, still escaped.
pub(super) fn element<'x>(xml: &'x str, name: &str) -> Option<Cow<'x, str>> {
    let mut reader = Reader::from_str(xml);
    let name = QName(name);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if tag.name() == name => return Some(reader.read_text(name).ok()?.into_inner()),
            Event::Empty(tag) if tag.name() == name => return Some(Cow::Borrowed("")),
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// Removes the entries with invalid keys from a listing page, and returns those keys. Malformed XML stays in the page,
/// for `object_store` to report.
pub(super) fn take_invalid_keys(page: &mut Bytes) -> Vec<String> {
    let text = String::from_utf8_lossy(page);
    // Azure sends a byte order mark, which the reader's positions do not count.
    let text = text.trim_start_matches('\u{feff}');
    let mut reader = Reader::from_str(text);
    let mut invalid = Vec::new();
    let mut filtered = String::new();
    let mut kept_from = 0;
    loop {
        let start = reader.buffer_position() as usize;
        let key = match reader.read_event() {
            Ok(Event::Start(tag)) => read_invalid_key(&mut reader, tag.name()),
            Ok(Event::Eof) | Err(_) => break,
            Ok(_) => None,
        };
        if let Some(key) = key {
            invalid.push(key);
            filtered.push_str(&text[kept_from..start]);
            kept_from = reader.buffer_position() as usize;
        }
    }
    if !invalid.is_empty() {
        filtered.push_str(&text[kept_from..]);
        *page = filtered.into();
    }
    invalid
}

/// If `tag` has opened the entry of an object or a prefix, reads to its end and returns its key if that is invalid.
fn read_invalid_key(reader: &mut Reader<&[u8]>, tag: QName<'_>) -> Option<String> {
    // A prefix is valid if a file below it is. The names with `Blob` are Azure's.
    let (key_element, suffix) = match tag.into_inner() {
        "Contents" => ("Key", ""),
        "Blob" => ("Name", ""),
        "CommonPrefixes" => ("Prefix", "file"),
        "BlobPrefix" => ("Name", "file"),
        _ => return None,
    };
    let entry = reader.read_text(tag).ok()?.into_inner();
    let key = element(&entry, key_element)?.into_owned();
    is_invalid_key(&format!("{key}{suffix}")).then_some(key)
}

/// Whether `object_store` would reject the key or normalize it to a different one. Milvus never writes such keys.
fn is_invalid_key(escaped: &str) -> bool {
    let Ok(key) = quick_xml::escape::unescape(escaped) else { return true };
    !Path::parse(&key).is_ok_and(|path| path.as_ref() == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_odd_keys_are_taken_from_a_page() {
        let invalid = ["a//b", "a/folder/", "/a", "a/../b", "a/./b", "a/&#x1;", "a/&#0;", "a/b\n"];
        let valid = ["a/1", "a/b &amp; c", "a/%2F", "a/ä", "a/&lt;Key&gt;"];
        for (tag, name) in [("Contents", "Key"), ("Blob", "Name")] {
            let page = |keys: &[&str]| {
                let entry = |key| format!("<{tag}><Size>1</Size><{name}>{key}</{name}></{tag}>");
                let entries: String = keys.iter().map(entry).collect();
                format!("<All><KeyCount>9</KeyCount>{entries}<Next>a//b</Next></All>")
            };
            let mut mixed = Bytes::from(page(&[&invalid[..3], &valid, &invalid[3..]].concat()));
            assert_eq!(take_invalid_keys(&mut mixed), invalid);
            assert_eq!(mixed, page(&valid));
        }
    }

    #[test]
    fn odd_prefixes_are_taken_from_a_page_with_a_byte_order_mark_and_line_ends() {
        for (tag, name) in [("CommonPrefixes", "Prefix"), ("BlobPrefix", "Name")] {
            let entry = |prefix: &str| format!("<{tag}><{name}>{prefix}</{name}></{tag}>");
            let page = |odd: &str| format!("<?xml version=\"1.0\"?>\n<All>\n{odd}\n{}\n</All>", entry("a/b/"));
            let mut mixed = Bytes::from(format!("\u{feff}{}", page(&entry("a//"))));
            assert_eq!(take_invalid_keys(&mut mixed), ["a//"]);
            assert_eq!(mixed, page(""));
        }
    }
}
