//! What a translation has found, and what becomes of it.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::objects::sample::Sample;
use serde::Serialize;

/// Lines that a report keeps of one kind. A cluster may have a million keys that Roost does not know.
const MAX_LINES: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// How many things of each kind are moved, such as "collections".
    pub moved: BTreeMap<&'static str, u64>,
    /// How many things are not needed on the other side, by kind and reason.
    pub left: BTreeMap<&'static str, u64>,
    /// The rows that the records of an import promise, by their fate. Deleted ones count.
    pub rows: BTreeMap<&'static str, u64>,
    /// Work that had begun, and what becomes of it.
    pub unfinished: Notes,
    /// What the other side cannot hold, or holds in another way.
    pub changed: Notes,
    /// Keys that Roost does not know.
    pub unknown: Notes,
    /// Why the metadata cannot be moved as it is, and what to do.
    pub refusals: Notes,
    #[serde(skip)]
    pub needs: Needs,
}

/// What an imported cluster needs outside its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    pub pchannels: BTreeSet<String>,
    /// The kinds of their logs, as `mq.type` names them.
    pub wals: BTreeSet<String>,
    pub files: Sample,
    /// Whether its version writes the rows of a local store below the root path twice.
    pub doubles_local_root: bool,
}

impl Report {
    pub fn count(&mut self, kind: &'static str) {
        *self.moved.entry(kind).or_default() += 1;
    }

    pub fn leave(&mut self, kind_and_reason: &'static str) {
        *self.left.entry(kind_and_reason).or_default() += 1;
    }
}

/// Sentences for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Notes {
    pub lines: Vec<String>,
    /// The number of further ones.
    pub omitted: u64,
}

impl Notes {
    pub fn add(&mut self, line: String) {
        if self.lines.len() < MAX_LINES {
            self.lines.push(line);
        } else {
            self.omitted += 1;
        }
    }

    /// Adds lines that the limit must not leave out.
    pub fn add_first(&mut self, lines: impl Iterator<Item = String>) {
        self.lines.splice(..0, lines);
    }

    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }
}
