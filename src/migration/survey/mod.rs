//! Scans every key once before an import, and reports the keys and protobuf fields that no module reads.

mod fields;
mod kinds;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::keys::TOMBSTONE;
use crate::kinds::Action;
use crate::{MetaKv, MigrationReport, Result, cluster};
use fields::Layouts;
use kinds::KeyKinds;

/// The first key with a given finding, and the number of such keys.
struct Sample {
    first: String,
    count: u64,
}

/// Findings, keyed by their message.
#[derive(Default)]
struct Findings(BTreeMap<String, Sample>);

impl Findings {
    fn add(&mut self, text: String, key: &[u8]) {
        self.0.entry(text).or_insert_with(|| Sample { first: key.escape_ascii().to_string(), count: 0 }).count += 1;
    }

    fn lines(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(text, Sample { first, count })| match count {
            1 => format!("{text} (key {first})"),
            _ => format!("{text} ({count} keys, such as {first})"),
        })
    }
}

pub(crate) fn run(meta: &MetaKv<'_>, wals: &cluster::Wals, report: &mut MigrationReport) -> Result<()> {
    let kinds = KeyKinds::all();
    let mut layouts = Layouts::new()?;
    let is_cluster_key = cluster::key_filter(meta.root_path, wals);
    let prefix = meta.key("");
    let mut fields = Findings::default();
    let mut refusals = Findings::default();
    for pair in meta.keys.scan(format!("{}/", meta.root_path).as_bytes()) {
        let (key, value) = pair?;
        match key.strip_prefix(prefix.as_bytes()).and_then(|path| kinds.action(path)) {
            None if is_cluster_key(&key) => {}
            None => report.unknown.add(key.escape_ascii().to_string()),
            Some(Action::Skip(kind_and_reason)) => report.skip(kind_and_reason),
            Some(_) if value == TOMBSTONE => report.skip("marks of deleted keys"),
            Some(Action::Read) => {}
            Some(Action::Refuse(reason)) => refusals.add(reason.to_owned(), &key),
            Some(Action::Decode(name)) => {
                for field in layouts.unknown_fields(name, &value)? {
                    fields.add(field, &key);
                }
            }
        }
    }
    // Unknown fields are few, so put them first, where the line limit cannot drop them.
    report.unknown.prepend(fields.lines());
    for line in refusals.lines() {
        report.refusals.add(line);
    }
    Ok(())
}

/// Whether only Milvus' coordinator writes this key, and Roost has its content in tables of its own.
pub fn is_coordinator_key(root_path: &str, key: &[u8]) -> bool {
    let is_counter = cluster::counter_keys(root_path).iter().any(|counter| counter.as_bytes() == key);
    let path = key.strip_prefix(format!("{root_path}/meta/").as_bytes());
    let action = path.filter(|path| !path.starts_with(b"session/")).and_then(|path| KeyKinds::all().action(path));
    is_counter || action.is_some()
}
