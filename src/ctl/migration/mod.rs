//! `roostctl import milvus` and `roostctl export milvus`. The crate `roost-migration` translates the metadata, and this
//! module carries it: `source` and `batches` into Roost, `target` into an etcd.

mod batches;
mod calls;
mod differences;
mod etcd_args;
pub mod export;
pub mod import;
mod meter;
mod preflight;
mod source;
mod status;
mod summary;
mod target;

use std::io;

use super::exit::{Failure, one_line};

pub const HELP: &str = "\
--timeout limits each wait for a server, not the whole command. Temporary files without names are kept in TMPDIR.
JSON: {\"etcd\", \"root_path\", \"outcome\": \"checked\", \"refused\", \"done\" or \"done_before\", \"resumed\": bool,
       \"digest\": of an import, or null, \"keys\", \"bytes\", \"sessions\": [name], \"moved\": {kind: count},
       \"left\": {kind: count}, \"unfinished\", \"changed\", \"unknown\", \"refusals\": each {\"lines\", \"omitted\"},
       \"kept_settings\": [key], \"roost_checked\": false if a dry run has reached no Roost, \"rows\": {fate: count},
       \"files\": {\"store\", \"checked\", \"missing\": [name]} or null without an answer, \"warnings\": [text]}";

impl From<roost_migration::Error> for Failure {
    fn from(error: roost_migration::Error) -> Self {
        Failure::Failed(one_line(&error.to_string()))
    }
}

/// Converts an error of a temporary file, which names its folder.
fn of_file(error: io::Error) -> Failure {
    roost_migration::Error::from(error).into()
}

/// Returns the prefixes of a cluster's keys in order. None begins with another.
fn prefixes(root_path: &str) -> Vec<String> {
    let mut prefixes = roost_migration::prefixes(root_path);
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    prefixes
}
