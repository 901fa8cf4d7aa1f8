//! Building blocks for consistency checks. They stream their tables, and keep only aggregates in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::{Read, Space, Txn};

use super::report::{CheckFinding, CheckReport, MAX_FINDINGS};
use crate::pb::store::Present;
use crate::state::engine::table::{Key, Table};

/// Maximum length of a key or a problem in a finding.
const MAX_FINDING_CHARS: usize = 300;

/// A protobuf message stored as a table value.
pub(super) trait Value: Message + Default + PartialEq + Debug {}
impl<V: Message + Default + PartialEq + Debug> Value for V {}

/// Runs checks over tables and collects the findings.
pub(super) struct Checker<'a> {
    /// Used only for reads. The transaction distinguishes storage errors from undecodable rows.
    read: Txn<'a>,
    should_stop: &'a dyn Fn() -> bool,
    report: CheckReport,
}

/// Collects the problems found in one row.
pub(super) struct RowCheck<'a> {
    pub read: &'a dyn Read,
    problems: Vec<String>,
}

impl RowCheck<'_> {
    pub fn require(&mut self, condition: bool, problem: &str) {
        if !condition {
            self.problems.push(problem.to_owned());
        }
    }

    /// Reads a referenced row, and records a problem if it is missing.
    pub fn require_get<K: Key + Debug, V: Value>(&mut self, table: &Table<K, V>, key: &K) -> io::Result<Option<V>> {
        let row = table.get(self.read, key)?;
        if row.is_none() {
            self.problems.push(format!("table {} has no row {key:?}", table.name()));
        }
        Ok(row)
    }

    /// Like [`RowCheck::require_get`], without decoding the row's fields.
    pub fn require_key<K: Key + Debug, V: Value>(&mut self, table: &Table<K, V>, key: &K) -> io::Result<()> {
        self.require_get(&table.read_as::<Present>(), key).map(drop)
    }

    /// Records a problem if a stored count differs from the actual count.
    pub fn require_count(&mut self, label: &str, stored: impl Into<u64>, actual: u64) {
        let stored = stored.into();
        if stored != actual {
            self.problems.push(format!("it counts {stored} {label}, but there are {actual}"));
        }
    }
}

impl<'a> Checker<'a> {
    pub fn new(read: &'a dyn Read, should_stop: &'a dyn Fn() -> bool) -> Self {
        Checker {
            read: Txn::new(read),
            should_stop,
            report: CheckReport { is_complete: true, ..CheckReport::default() },
        }
    }

    pub fn finish(self) -> io::Result<CheckReport> {
        self.read.check_storage().map(|()| self.report)
    }

    /// Runs `check` on each row of a table, and returns the row count.
    pub fn for_each<K: Key + Debug, V: Value>(
        &mut self,
        table: &Table<K, V>,
        mut check: impl FnMut(&mut RowCheck<'_>, &K, V) -> io::Result<()>,
    ) -> u64 {
        let format_key =
            |key: &[u8]| table.decode_key(key).map_or_else(|_| format!("{key:02x?}"), |key| format!("{key:?}"));
        self.scan(table.name(), (Space::STATE, &[table.tag()]), &format_key, &mut |row, key, value| {
            check(row, &table.decode_key(key)?, table.decode(key, value)?)
        })
    }

    /// Checks that each row of a table decodes, and returns the row count.
    pub fn count<K: Key + Debug, V: Value>(&mut self, table: &Table<K, V>) -> u64 {
        self.for_each(table, |_, _, _| Ok(()))
    }

    /// Runs `check` on each raw key and value of a key space that has no tables.
    pub fn for_each_raw(
        &mut self,
        space: Space,
        mut check: impl FnMut(&mut RowCheck<'_>, &[u8], &[u8]) -> io::Result<()>,
    ) {
        self.scan(space.name(), (space, &[]), &|key| key.escape_ascii().to_string(), &mut check);
    }

    /// Checks a single-row table. A missing row is treated as the default value.
    pub fn singleton<V: Value>(
        &mut self,
        table: &Table<(), V>,
        check: impl FnOnce(&mut RowCheck<'_>, V) -> io::Result<()>,
    ) {
        let mut row = RowCheck { read: &self.read, problems: Vec::new() };
        let result = table.get_or_default(&self.read, &()).and_then(|value| check(&mut row, value));
        let problems = row.problems.into_iter().chain(result.err().map(|error| error.to_string()));
        for problem in problems {
            self.report.add(table.name(), "", &problem);
        }
    }

    /// Checks that a secondary index has exactly the entries that `entries` derives from the rows of a table. `owner`
    /// returns the key of the row that an entry comes from.
    pub fn check_index<
        K: Key + Debug + PartialEq,
        V: Value,
        I: Key + Debug + PartialEq,
        E: Value,
        Entries: IntoIterator<Item = (I, E)>,
    >(
        &mut self,
        (table, index): (&Table<K, V>, &Table<I, E>),
        entries: impl Fn(&K, V) -> Entries,
        owner: impl Fn(&I, &E) -> K,
    ) {
        let mut matched = 0;
        self.for_each(table, |row, source, value| {
            let mut matched_keys = BTreeSet::new();
            for (key, entry) in entries(source, value) {
                let Some(actual) = row.require_get(index, &key)? else { continue };
                if actual != entry {
                    row.problems.push(format!("table {} has another value under {key:?}", index.name()));
                } else if owner(&key, &actual) == *source {
                    matched_keys.insert(index.key(&key));
                }
            }
            matched += matched_keys.len() as u64;
            Ok(())
        });
        // No entry was matched twice, so equal counts prove that the index has no stray entries.
        if self.count(&index.read_as::<Present>()) == matched {
            return;
        }
        self.for_each(index, |row, key, entry| {
            let owner = owner(key, &entry);
            let Some(value) = row.require_get(table, &owner)? else { return Ok(()) };
            if entries(&owner, value).into_iter().all(|(derived, _)| derived != *key) {
                row.problems.push(format!("it does not belong to row {owner:?} of table {}", table.name()));
            }
            Ok(())
        });
    }

    /// Compares a table of totals with the recomputed values. A missing row is treated as the default value.
    pub fn compare_totals<K: Key + Debug + Ord, V: Value>(
        &mut self,
        table: &Table<K, V>,
        mut expected: BTreeMap<K, V>,
    ) {
        self.for_each(table, |row, key, stored| {
            let sum = expected.remove(key).unwrap_or_default();
            if stored != sum {
                row.problems.push(format!("it is {stored:?}, but the rows add up to {sum:?}"));
            }
            Ok(())
        });
        for (key, sum) in expected.into_iter().filter(|(_, sum)| *sum != V::default()) {
            self.report.add(table.name(), &format!("{key:?}"), &format!("it is missing; the rows add up to {sum:?}"));
        }
    }

    fn scan(
        &mut self,
        table: &'static str,
        (space, prefix): (Space, &[u8]),
        format_key: &dyn Fn(&[u8]) -> String,
        check: &mut CheckFn<'_>,
    ) -> u64 {
        let Checker { read, should_stop, report } = self;
        let mut rows = 0;
        // The transaction remembers any storage error, and `finish` returns it.
        let _ = read.scan_prefix(space, prefix, &mut |key, value| {
            read.check_storage()?;
            report.is_complete = report.is_complete && !should_stop();
            if !report.is_complete {
                return Ok(ControlFlow::Break(()));
            }
            rows += 1;
            let mut row = RowCheck { read, problems: Vec::new() };
            let result = check(&mut row, key, value);
            let problems = row.problems.into_iter().chain(result.err().map(|error| error.to_string()));
            for problem in problems {
                report.add(table, &format_key(key), &problem);
            }
            Ok(ControlFlow::Continue(()))
        });
        rows
    }
}

type CheckFn<'c> = dyn FnMut(&mut RowCheck<'_>, &[u8], &[u8]) -> io::Result<()> + 'c;

impl CheckReport {
    fn add(&mut self, table: &'static str, key: &str, problem: &str) {
        let truncate = |text: &str| text.chars().take(MAX_FINDING_CHARS).collect();
        let finding = CheckFinding { table, key: truncate(key), problem: truncate(problem) };
        // After an early stop the totals are incomplete. Skip duplicates too: every check reports an undecodable row.
        if !self.is_complete || self.findings.contains(&finding) {
            return;
        }
        match self.findings.len() {
            ..MAX_FINDINGS => self.findings.push(finding),
            _ => self.omitted += 1,
        }
    }
}

/// Builds an entry for a key-only index.
pub(super) fn index_entry<I>(key: I) -> (I, Present) {
    (key, Present {})
}

pub(super) fn count_rows<K: Key, V: Value>(read: &dyn Read, table: &Table<K, V>, prefix: &impl Key) -> io::Result<u64> {
    let mut rows = 0;
    table.read_as::<Present>().for_each(read, prefix, |_, _| rows += 1)?;
    Ok(rows)
}

/// Returns the value of an enum as it is encoded in keys.
pub(super) fn enum_key(value: i32) -> u8 {
    u8::try_from(value).unwrap_or(u8::MAX)
}
