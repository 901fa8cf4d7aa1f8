//! Minimal XML scanning of store responses, for what `object_store` does not handle. XML text never contains a raw `<`.

use bytes::Bytes;
use object_store::path::Path;

/// The opening tag, closing tag and key element of a listed object: first for S3 and GCS, then for Azure.
const OBJECT_TAGS: [(&str, &str, &str); 2] = [("<Contents>", "</Contents>", "Key"), ("<Blob>", "</Blob>", "Name")];
/// Like `OBJECT_TAGS`, for a common prefix.
const PREFIX_TAGS: [(&str, &str, &str); 2] =
    [("<CommonPrefixes>", "</CommonPrefixes>", "Prefix"), ("<BlobPrefix>", "</BlobPrefix>", "Name")];

/// Returns the text of the first element with this name, still escaped.
pub(super) fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    let (_, rest) = xml.split_once(&format!("<{name}"))?;
    let (_, content) = rest.split_once('>')?;
    content.split('<').next()
}

/// Removes the entries with invalid keys from a listing page, and returns those keys.
pub(super) fn take_invalid_keys(page: &mut Bytes) -> Vec<String> {
    let mut invalid = take_entries(page, OBJECT_TAGS, is_invalid_key);
    invalid.extend(take_entries(page, PREFIX_TAGS, |prefix| is_invalid_key(&format!("{prefix}file"))));
    invalid
}

fn take_entries(page: &mut Bytes, tags: [(&str, &str, &str); 2], is_invalid_key: fn(&str) -> bool) -> Vec<String> {
    let text = String::from_utf8_lossy(page);
    let Some((begin, end, name)) = tags.into_iter().find(|(begin, ..)| text.contains(begin)) else {
        return Vec::new();
    };
    let mut filtered = String::new();
    let mut invalid = Vec::new();
    for piece in text.split_inclusive(end) {
        let (before, entry) = piece.split_once(begin).unwrap_or((piece, ""));
        match element(entry, name).filter(|key| is_invalid_key(key)) {
            Some(key) => {
                invalid.push(key.to_owned());
                filtered.push_str(before);
            }
            None => filtered.push_str(piece),
        }
    }
    if !invalid.is_empty() {
        *page = filtered.into();
    }
    invalid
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
        for (begin, end, name) in OBJECT_TAGS {
            let page = |keys: &[&str]| {
                let entry = |key| format!("{begin}<Size>1</Size><{name}>{key}</{name}>{end}");
                let entries: String = keys.iter().map(entry).collect();
                format!("<All><KeyCount>9</KeyCount>{entries}<Next>a//b</Next></All>")
            };
            let mut mixed = Bytes::from(page(&[&invalid[..3], &valid, &invalid[3..]].concat()));
            assert_eq!(take_invalid_keys(&mut mixed), invalid);
            assert_eq!(mixed, page(&valid));
        }
    }
}
