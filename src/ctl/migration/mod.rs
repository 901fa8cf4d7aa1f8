//! `roostctl import milvus` and `roostctl export milvus`. The `roost-migration` crate converts the metadata, and this
//! module transfers it: `source` and `batches` prepare an import into Roost, and `target` writes an export to etcd.
//! `fence` lets Milvus start again on the etcd that an import has left behind. `live` is `roostctl migrate`.

mod api;
mod batches;
mod counter;
mod diff;
mod etcd_args;
pub mod export;
mod fence;
pub mod import;
pub mod live;
mod meter;
mod move_status;
mod preflight;
mod source;
mod status;
mod summary;
mod target;

use std::io;

use super::exit::{CtlError, one_line};

pub const HELP: &str = "\
--timeout limits each wait for a server, not the whole command. Temporary files without names are kept in TMPDIR.
JSON: {\"etcd\", \"root_path\", \"outcome\": \"checked\", \"refused\", \"done\" or \"done_before\", \"resumed\": bool,
       \"digest\": of an import, or null, \"keys\", \"bytes\", \"sessions\": [name], \"moved\": {kind: count},
       \"left\": {kind: count}, \"unfinished\", \"changed\", \"unknown\", \"refusals\": each {\"lines\", \"omitted\"},
       \"kept_settings\": [key], \"roost_checked\": false if a dry run has reached no Roost, \"rows\": {fate: count},
       \"files\": {\"store\", \"checked\", \"missing\": [name]} or null without an answer, \"warnings\": [text]}";

impl From<roost_migration::MigrationError> for CtlError {
    fn from(error: roost_migration::MigrationError) -> Self {
        CtlError::Failed(one_line(&error.to_string()))
    }
}

/// Converts an I/O error on a temporary file. The message names the temporary directory.
fn file_error(error: io::Error) -> CtlError {
    roost_migration::MigrationError::from(error).into()
}

/// Returns the sorted key prefixes of a cluster. The prefixes do not overlap.
fn prefixes(root_path: &str) -> Vec<String> {
    let mut prefixes = roost_migration::prefixes(root_path);
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    prefixes
}
