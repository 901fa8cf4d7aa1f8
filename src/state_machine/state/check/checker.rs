//! The kinds of checks. All of them stream their tables, and keep only the sums of groups in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_raft::kv::{Read, Space, Txn};

use super::{Finding, Report, SHOWN_FINDINGS};
use crate::pb::store::Present;
use crate::state::table::{Key, Table};

/// Maximum length of a key or a problem in a finding.
const SHOWN_CHARS: usize = 300;

/// A stored message.
pub(super) trait Value: Message + Default + PartialEq + Debug {}
impl<V: Message + Default + PartialEq + Debug> Value for V {}

/// Collects the findings.
pub(super) struct Checker<'a> {
    /// Never written. It tells the errors of the storage from rows that do not decode.
    read: Txn<'a>,
    must_stop: &'a dyn Fn() -> bool,
    report: Report,
}

/// The problems of one row.
pub(super) struct Row<'a> {
    pub read: &'a dyn Read,
    problems: Vec<String>,
}

impl Row<'_> {
    pub fn require(&mut self, holds: bool, otherwise: &str) {
        if !holds {
            self.problems.push(otherwise.to_owned());
        }
    }

    /// Returns a row that must exist.
    pub fn refers<K: Key + Debug, V: Value>(&mut self, table: &Table<K, V>, key: &K) -> io::Result<Option<V>> {
        let row = table.get(self.read, key)?;
        if row.is_none() {
            self.problems.push(format!("table {} has no row {key:?}", table.name()));
        }
        Ok(row)
    }

    /// Like [`Row::refers`], without decoding the row's fields.
    pub fn needs<K: Key + Debug, V: Value>(&mut self, table: &Table<K, V>, key: &K) -> io::Result<()> {
        self.refers(&table.read_as::<Present>(), key).map(drop)
    }

    /// Compares a stored count with the true one.
    pub fn counts(&mut self, what: &str, stored: impl Into<u64>, found: u64) {
        let stored = stored.into();
        if stored != found {
            self.problems.push(format!("it counts {stored} {what}, but there are {found}"));
        }
    }
}

impl<'a> Checker<'a> {
    pub fn new(read: &'a dyn Read, must_stop: &'a dyn Fn() -> bool) -> Self {
        Checker { read: Txn::new(read), must_stop, report: Report { is_complete: true, ..Report::default() } }
    }

    pub fn finish(self) -> io::Result<Report> {
        self.read.check_storage().map(|()| self.report)
    }

    /// Checks each row of a table, and returns their number.
    pub fn each<K: Key + Debug, V: Value>(
        &mut self,
        table: &Table<K, V>,
        mut check: impl FnMut(&mut Row<'_>, &K, V) -> io::Result<()>,
    ) -> u64 {
        let shown = |key: &[u8]| table.decode_key(key).map_or_else(|_| format!("{key:02x?}"), |key| format!("{key:?}"));
        self.scan(table.name(), (Space::STATE, &[table.tag()]), &shown, &mut |row, key, value| {
            check(row, &table.decode_key(key)?, table.decode(key, value)?)
        })
    }

    /// Checks that each row of a table decodes, and returns their number.
    pub fn count<K: Key + Debug, V: Value>(&mut self, table: &Table<K, V>) -> u64 {
        self.each(table, |_, _, _| Ok(()))
    }

    /// Checks each row of a space that has no tables.
    pub fn each_of(&mut self, space: Space, mut check: impl FnMut(&mut Row<'_>, &[u8], &[u8]) -> io::Result<()>) {
        self.scan(space.name(), (space, &[]), &|key| key.escape_ascii().to_string(), &mut check);
    }

    /// Checks a table of one row. A missing row counts as the default one.
    pub fn only<V: Value>(&mut self, table: &Table<(), V>, check: impl FnOnce(&mut Row<'_>, V) -> io::Result<()>) {
        let mut row = Row { read: &self.read, problems: Vec::new() };
        let checked = table.get_or_default(&self.read, &()).and_then(|value| check(&mut row, value));
        let problems = row.problems.into_iter().chain(checked.err().map(|error| error.to_string()));
        problems.for_each(|problem| self.report.add(table.name(), "", &problem));
    }

    /// Checks that a secondary index has exactly the entries that `entries` derives from the rows of a table. `owner`
    /// returns the key of the row that an entry comes from.
    pub fn index<
        K: Key + Debug + PartialEq,
        V: Value,
        I: Key + Debug + PartialEq,
        E: Value,
        All: IntoIterator<Item = (I, E)>,
    >(
        &mut self,
        (table, index): (&Table<K, V>, &Table<I, E>),
        entries: impl Fn(&K, V) -> All,
        owner: impl Fn(&I, &E) -> K,
    ) {
        let mut explained = 0;
        self.each(table, |row, source, value| {
            let mut own = BTreeSet::new();
            for (key, entry) in entries(source, value) {
                let Some(found) = row.refers(index, &key)? else { continue };
                if found != entry {
                    row.problems.push(format!("table {} has another value under {key:?}", index.name()));
                } else if owner(&key, &found) == *source {
                    own.insert(index.key(&key));
                }
            }
            explained += own.len() as u64;
            Ok(())
        });
        // No entry was counted twice. So only an index with more entries needs a look at the row of each.
        if self.count(&index.read_as::<Present>()) == explained {
            return;
        }
        self.each(index, |row, key, entry| {
            let owner = owner(key, &entry);
            let Some(value) = row.refers(table, &owner)? else { return Ok(()) };
            if entries(&owner, value).into_iter().all(|(derived, _)| derived != *key) {
                row.problems.push(format!("it does not belong to row {owner:?} of table {}", table.name()));
            }
            Ok(())
        });
    }

    /// Compares a table of sums with the true ones. A missing row counts as the default one.
    pub fn sums<K: Key + Debug + Ord, V: Value>(&mut self, table: &Table<K, V>, mut sums: BTreeMap<K, V>) {
        self.each(table, |row, key, stored| {
            let sum = sums.remove(key).unwrap_or_default();
            if stored != sum {
                row.problems.push(format!("it is {stored:?}, but the rows add up to {sum:?}"));
            }
            Ok(())
        });
        for (key, sum) in sums.into_iter().filter(|(_, sum)| *sum != V::default()) {
            self.report.add(table.name(), &format!("{key:?}"), &format!("it is missing; the rows add up to {sum:?}"));
        }
    }

    fn scan(
        &mut self,
        table: &'static str,
        (space, prefix): (Space, &[u8]),
        shown: &dyn Fn(&[u8]) -> String,
        check: &mut CheckRow<'_>,
    ) -> u64 {
        let (Checker { read, must_stop, report }, mut rows) = (self, 0);
        // The transaction keeps an error of the storage for `finish`.
        let _ = read.scan_prefix(space, prefix, &mut |key, value| {
            read.check_storage()?;
            report.is_complete = report.is_complete && !must_stop();
            if !report.is_complete {
                return Ok(ControlFlow::Break(()));
            }
            rows += 1;
            let mut row = Row { read, problems: Vec::new() };
            let checked = check(&mut row, key, value);
            let problems = row.problems.into_iter().chain(checked.err().map(|error| error.to_string()));
            problems.for_each(|problem| report.add(table, &shown(key), &problem));
            Ok(ControlFlow::Continue(()))
        });
        rows
    }
}

type CheckRow<'c> = dyn FnMut(&mut Row<'_>, &[u8], &[u8]) -> io::Result<()> + 'c;

impl Report {
    fn add(&mut self, table: &'static str, key: &str, problem: &str) {
        let clipped = |text: &str| text.chars().take(SHOWN_CHARS).collect();
        let finding = Finding { table, key: clipped(key), problem: clipped(problem) };
        // After a stop the sums lack rows. A row that does not decode is met by each check of its table.
        if !self.is_complete || self.findings.contains(&finding) {
            return;
        }
        match self.findings.len() {
            ..SHOWN_FINDINGS => self.findings.push(finding),
            _ => self.omitted += 1,
        }
    }
}

/// Returns the entry of an index whose keys contain all information.
pub(super) fn listed<I>(key: I) -> (I, Present) {
    (key, Present {})
}

/// Returns the number of rows with this prefix.
pub(super) fn rows_of<K: Key, V: Value>(read: &dyn Read, table: &Table<K, V>, prefix: &impl Key) -> io::Result<u64> {
    let mut rows = 0;
    table.read_as::<Present>().for_each(read, prefix, |_, _| rows += 1)?;
    Ok(rows)
}

/// Returns the value of an enum as it is encoded in keys.
pub(super) fn in_key(value: i32) -> u8 {
    u8::try_from(value).unwrap_or(u8::MAX)
}
