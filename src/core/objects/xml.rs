//! Looks into the XML of a store's answers where the library does not. A text there never contains `<`.

use bytes::Bytes;
use object_store::path::Path;

/// How an entry of a listing begins and ends, and the element with its key: at S3 and Google, and at Azure.
const ENTRIES: [(&str, &str, &str); 2] = [("<Contents>", "</Contents>", "Key"), ("<Blob>", "</Blob>", "Name")];
/// The same for a subfolder.
const SUBFOLDERS: [(&str, &str, &str); 2] =
    [("<CommonPrefixes>", "</CommonPrefixes>", "Prefix"), ("<BlobPrefix>", "</BlobPrefix>", "Name")];

/// Returns the text of the first element with this name, still escaped.
pub(super) fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    let (_, rest) = xml.split_once(&format!("<{name}"))?;
    let (_, content) = rest.split_once('>')?;
    content.split('<').next()
}

/// Removes the entries with odd keys from a page of a listing, and returns those keys.
pub(super) fn take_odd_keys(page: &mut Bytes) -> Vec<String> {
    let mut odd = take_entries(page, ENTRIES, is_odd);
    odd.extend(take_entries(page, SUBFOLDERS, |folder| is_odd(&format!("{folder}file"))));
    odd
}

fn take_entries(page: &mut Bytes, forms: [(&str, &str, &str); 2], is_odd: fn(&str) -> bool) -> Vec<String> {
    let text = String::from_utf8_lossy(page);
    let Some((begin, end, name)) = forms.into_iter().find(|(begin, ..)| text.contains(begin)) else {
        return Vec::new();
    };
    let (mut kept, mut odd) = (String::new(), Vec::new());
    for piece in text.split_inclusive(end) {
        let (before, entry) = piece.split_once(begin).unwrap_or((piece, ""));
        match element(entry, name).filter(|key| is_odd(key)) {
            Some(key) => {
                odd.push(key.to_owned());
                kept.push_str(before);
            }
            None => kept.push_str(piece),
        }
    }
    if !odd.is_empty() {
        *page = kept.into();
    }
    odd
}

/// Whether the library would refuse the key, or take it for another one. Milvus writes no such key.
fn is_odd(escaped: &str) -> bool {
    let Ok(key) = quick_xml::escape::unescape(escaped) else { return true };
    !Path::parse(&key).is_ok_and(|path| path.as_ref() == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_odd_keys_are_taken_from_a_page() {
        let odd = ["a//b", "a/folder/", "/a", "a/../b", "a/./b", "a/&#x1;", "a/&#0;", "a/b\n"];
        let usual = ["a/1", "a/b &amp; c", "a/%2F", "a/ä", "a/&lt;Key&gt;"];
        for (begin, end, name) in ENTRIES {
            let page = |keys: &[&str]| {
                let entry = |key| format!("{begin}<Size>1</Size><{name}>{key}</{name}>{end}");
                let entries: String = keys.iter().map(entry).collect();
                format!("<All><KeyCount>9</KeyCount>{entries}<Next>a//b</Next></All>")
            };
            let mut mixed = Bytes::from(page(&[&odd[..3], &usual, &odd[3..]].concat()));
            assert_eq!(take_odd_keys(&mut mixed), odd);
            assert_eq!(mixed, page(&usual));
        }
    }
}
