//! Writes reports as JSON. Milvus' ids and timestamps have 18 digits, and `jq` and JavaScript round numbers beyond
//! 2^53. So they are strings, chosen here by their key and their type, and never by their value.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, PrettyFormatter, Serializer};

/// Keys other than `id` and `*_id` that have one id of Milvus.
const ID_KEYS: [&str; 7] = ["example", "job", "lease", "replica", "request", "segment", "waits_for"];
/// Keys other than `*_ids` that have a list of them. Outside a list, `segments` is a count.
const ID_LIST_KEYS: [&str; 4] = ["compaction_from", "segments", "sources", "targets"];
/// The lists of fields, functions, worker nodes and runs of garbage collection. Their `id` counts from 1 or 100.
const COUNTED_LISTS: [&str; 6] = ["fields", "functions", "loads", "nodes", "proxies", "runs"];
/// The default value of a field is the user's own JSON.
const VERBATIM_KEY: &str = "default";

/// Returns an indented document. `list` is the key under which lists have this value, or empty.
pub fn to_document(value: &impl Serialize, list: &str) -> io::Result<String> {
    render(value, list, PrettyFormatter::new())
}

/// Like [`to_document`], on one line.
pub fn to_line(value: &impl Serialize, list: &str) -> io::Result<String> {
    render(value, list, CompactFormatter)
}

fn render(value: &impl Serialize, list: &str, layout: impl Formatter) -> io::Result<String> {
    let mut bytes = Vec::new();
    let formatter = IdFormatter { layout, path: vec![Member::new(list)], is_in_key: false };
    value.serialize(&mut Serializer::with_formatter(&mut bytes, formatter))?;
    String::from_utf8(bytes).map_err(io::Error::other)
}

/// A member of an object that is being written.
struct Member {
    key: String,
    is_list: bool,
}

impl Member {
    fn new(key: &str) -> Self {
        Member { key: key.to_owned(), is_list: false }
    }
}

/// Quotes ids and timestamps. Unlike a detour through `serde_json::Value`, it keeps the order of the keys and the type
/// of each integer: Milvus' ids are signed, and the numbers of Roost's members and events are not.
struct IdFormatter<F> {
    layout: F,
    /// The members around the current value, outermost first.
    path: Vec<Member>,
    is_in_key: bool,
}

impl<F> IdFormatter<F> {
    /// Returns the key of the enclosing object, and the member that the current number belongs to.
    fn position(&self) -> Option<(&str, &Member)> {
        let [.., outer, member] = self.path.as_slice() else { return None };
        let is_verbatim = self.path.iter().any(|member| member.key == VERBATIM_KEY);
        (!self.is_in_key && !is_verbatim).then_some((outer.key.as_str(), member))
    }

    fn is_at_id(&self) -> bool {
        self.position().is_some_and(|(outer, member)| match member.key.as_str() {
            key if member.is_list => key.ends_with("_ids") || ID_LIST_KEYS.contains(&key),
            "id" => !COUNTED_LISTS.contains(&outer),
            "field_id" => false,
            key => key.ends_with("_id") || ID_KEYS.contains(&key),
        })
    }

    fn is_at_timestamp(&self) -> bool {
        let is_timestamp = |key: &str| key.ends_with("timestamp") || key.ends_with("_ts") || key == "time_tick";
        self.position().is_some_and(|(_, member)| is_timestamp(&member.key))
    }
}

impl<F: Formatter> Formatter for IdFormatter<F> {
    fn write_i64<W: ?Sized + Write>(&mut self, out: &mut W, value: i64) -> io::Result<()> {
        if self.is_at_id() { write!(out, "\"{value}\"") } else { self.layout.write_i64(out, value) }
    }

    fn write_u64<W: ?Sized + Write>(&mut self, out: &mut W, value: u64) -> io::Result<()> {
        if self.is_at_timestamp() { write!(out, "\"{value}\"") } else { self.layout.write_u64(out, value) }
    }

    fn write_string_fragment<W: ?Sized + Write>(&mut self, out: &mut W, fragment: &str) -> io::Result<()> {
        if let Some(member) = self.path.last_mut().filter(|_| self.is_in_key) {
            member.key.push_str(fragment);
        }
        self.layout.write_string_fragment(out, fragment)
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, is_first: bool) -> io::Result<()> {
        self.path.push(Member::new(""));
        self.is_in_key = true;
        self.layout.begin_object_key(out, is_first)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.is_in_key = false;
        self.layout.begin_object_value(out)
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.path.pop();
        self.layout.end_object_value(out)
    }

    fn begin_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        if let Some(member) = self.path.last_mut() {
            member.is_list = true;
        }
        self.layout.begin_array(out)
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, is_first: bool) -> io::Result<()> {
        self.layout.begin_array_value(out, is_first)
    }

    fn end_array_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.end_array_value(out)
    }

    fn end_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.end_array(out)
    }

    fn begin_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.begin_object(out)
    }

    fn end_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.layout.end_object(out)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    const LARGE: i64 = 471_627_987_194_675_780;

    fn line<T: Serialize>(key: &str, value: T) -> String {
        to_line(&BTreeMap::from([(key, value)]), "").unwrap()
    }

    #[test]
    fn an_id_or_a_timestamp_is_a_string_whatever_its_value() {
        assert_eq!(line("id", LARGE), r#"{"id":"471627987194675780"}"#);
        assert_eq!(line("database_id", 1_i64), r#"{"database_id":"1"}"#);
        assert_eq!(line("job", None::<i64>), r#"{"job":null}"#);
        assert_eq!(line("segments", [7_i64, 8]), r#"{"segments":["7","8"]}"#);
        assert_eq!(line("created_timestamp", 0_u64), r#"{"created_timestamp":"0"}"#);
        assert_eq!(line("jobs", [BTreeMap::from([("id", 7_i64)])]), r#"{"jobs":[{"id":"7"}]}"#);
    }

    #[test]
    fn counts_and_small_ids_are_numbers() {
        assert_eq!(line("segments", 7_i64), r#"{"segments":7}"#);
        assert_eq!(line("node_id", 3_u64), r#"{"node_id":3}"#);
        assert_eq!(line("field_id", 100_i64), r#"{"field_id":100}"#);
        let worker = BTreeMap::from([("id", 7_i64), ("lease", 8)]);
        assert_eq!(line("nodes", [&worker]), r#"{"nodes":[{"id":7,"lease":"8"}]}"#);
        assert_eq!(to_line(&worker, "nodes").unwrap(), r#"{"id":7,"lease":"8"}"#);
    }

    #[test]
    fn everything_else_is_as_serde_writes_it() {
        let value = json!({"a\"id": [[], {}, [1.5, -2]], "default": {"id": -1, "timestamp": 2}, "z": "id"});
        assert_eq!(to_document(&value, "").unwrap(), serde_json::to_string_pretty(&value).unwrap());
        assert_eq!(line("id", BTreeMap::from([(1_i64, 2_i64)])), r#"{"id":{"1":2}}"#);
    }
}
