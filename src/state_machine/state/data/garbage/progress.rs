//! What a garbage collection run has done, with bounded lists of errors and examples.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::store;

/// Limits on the errors and example files stored per run, and on the length of each.
const MAX_ERRORS: usize = 10;
pub(super) const MAX_EXAMPLES: usize = 100;
const MAX_TEXT_BYTES: usize = 500;

/// What a run has done since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcProgress {
    pub files: u64,
    pub bytes: u64,
    pub failed_files: u64,
    pub segments: u64,
    pub indexes: u64,
    pub errors: Vec<String>,
    pub examples: Vec<String>,
}

impl GcProgress {
    pub fn add_error(&mut self, error: impl fmt::Display) {
        push_bounded(&mut self.errors, MAX_ERRORS, &error.to_string());
    }

    /// Records the name of a file that a dry run would delete, up to `MAX_EXAMPLES`.
    pub fn add_example(&mut self, file: &str) {
        push_bounded(&mut self.examples, MAX_EXAMPLES, file);
    }

    pub(super) fn add_to(&self, run: &mut store::GarbageRun) {
        run.files = run.files.saturating_add(self.files);
        run.bytes = run.bytes.saturating_add(self.bytes);
        run.failed_files = run.failed_files.saturating_add(self.failed_files);
        run.segments = run.segments.saturating_add(self.segments);
        run.indexes = run.indexes.saturating_add(self.indexes);
        for error in &self.errors {
            push_bounded(&mut run.errors, MAX_ERRORS, error);
        }
        for file in &self.examples {
            push_bounded(&mut run.examples, MAX_EXAMPLES, file);
        }
    }
}

impl fmt::Display for GcProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GcProgress { files, failed_files, segments, indexes, .. } = self;
        write!(f, "files={files} failed={failed_files} segments={segments} indexes={indexes}")
    }
}

pub(super) fn push_bounded(texts: &mut Vec<String>, limit: usize, text: &str) {
    let text = truncate(text);
    if texts.len() < limit && !texts.contains(&text) {
        texts.push(text);
    }
}

pub(super) fn truncate(text: &str) -> String {
    let end = (0..=MAX_TEXT_BYTES.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    text.get(..end.unwrap_or(0)).unwrap_or_default().to_owned()
}
