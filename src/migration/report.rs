//! The report of an import or export: what was migrated, skipped, changed or refused.

use std::collections::{BTreeMap, BTreeSet};

use roost_platform::objects::sample::FileSample;
use serde::Serialize;

/// The maximum number of lines per report section. A cluster may have a million unknown keys.
const MAX_LINES: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MigrationReport {
    /// The number of migrated objects by kind, such as "collections".
    pub moved: BTreeMap<&'static str, u64>,
    /// The number of objects skipped because the destination does not need them, by kind and reason.
    pub left: BTreeMap<&'static str, u64>,
    /// The number of data rows in the imported segments, by outcome. Includes deleted rows.
    pub rows: BTreeMap<&'static str, u64>,
    /// Operations that were in progress, and their outcomes.
    pub unfinished: ReportLines,
    /// Metadata that the destination cannot store, or stores differently.
    pub changed: ReportLines,
    /// Keys that Roost does not know.
    pub unknown: ReportLines,
    /// Problems that block the migration, and how to fix them.
    pub refusals: ReportLines,
    /// The lines of `changed` about rows that an export gives up. They need the operator's consent.
    #[serde(skip)]
    pub discarded: ReportLines,
    #[serde(skip)]
    pub needs: ImportRequirements,
}

/// What the imported cluster needs besides its metadata: its WALs and its files in storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportRequirements {
    pub pchannels: BTreeSet<String>,
    /// The WAL types of the pchannels, as values of `mq.type`.
    pub wals: BTreeSet<String>,
    pub files: FileSample,
    /// Whether this Milvus version prepends the root path twice when it writes data to local storage.
    pub doubles_local_root: bool,
    /// Whether Roost must keep its own password of root, because Milvus has the published one.
    pub keeps_root_password: bool,
}

impl MigrationReport {
    pub fn count(&mut self, kind: &'static str) {
        *self.moved.entry(kind).or_default() += 1;
    }

    pub fn discard(&mut self, line: String) {
        self.changed.add(line.clone());
        self.discarded.add(line);
    }

    pub fn skip(&mut self, kind_and_reason: &'static str) {
        *self.left.entry(kind_and_reason).or_default() += 1;
    }
}

/// One section of the report, as sentences for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ReportLines {
    pub lines: Vec<String>,
    /// The number of lines dropped because of the line limit.
    pub omitted: u64,
}

impl ReportLines {
    pub fn add(&mut self, line: String) {
        if self.lines.len() < MAX_LINES {
            self.lines.push(line);
        } else {
            self.omitted += 1;
        }
    }

    /// Inserts lines at the front, bypassing the line limit.
    pub fn prepend(&mut self, lines: impl Iterator<Item = String>) {
        self.lines.splice(..0, lines);
    }

    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }
}
