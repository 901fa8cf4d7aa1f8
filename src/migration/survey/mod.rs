//! Looks at every key once, and reports the keys and the fields that no subject reads.

mod fields;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::keys::TOMBSTONE;
use crate::kinds::{Fate, Kinds};
use crate::{Meta, Report, Result, cluster};
use fields::Layouts;

/// The keys with one finding.
struct Sample {
    first: String,
    count: u64,
}

/// Findings by their texts.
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

pub(crate) fn run(meta: &Meta<'_>, logs: &cluster::Logs, report: &mut Report) -> Result<()> {
    let kinds = Kinds::all();
    let mut layouts = Layouts::new()?;
    let is_of_cluster = cluster::reads(meta.root_path, logs);
    let folder = meta.key("");
    let mut fields = Findings::default();
    let mut refusals = Findings::default();
    for pair in meta.keys.scan(format!("{}/", meta.root_path).as_bytes()) {
        let (key, value) = pair?;
        match key.strip_prefix(folder.as_bytes()).and_then(|path| kinds.fate(path)) {
            None if is_of_cluster(&key) => {}
            None => report.unknown.add(key.escape_ascii().to_string()),
            Some(Fate::Left(kind_and_reason)) => report.leave(kind_and_reason),
            Some(_) if value == TOMBSTONE => report.leave("marks of deleted keys"),
            Some(Fate::Read) => {}
            Some(Fate::Refused(reason)) => refusals.add(reason.to_owned(), &key),
            Some(Fate::Message(name)) => {
                layouts.unknown_fields(name, &value)?.into_iter().for_each(|field| fields.add(field, &key));
            }
        }
    }
    // Fields come first, because the list has a limit and they are few.
    report.unknown.add_first(fields.lines());
    refusals.lines().for_each(|line| report.refusals.add(line));
    Ok(())
}
