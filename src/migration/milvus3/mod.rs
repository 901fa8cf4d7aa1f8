//! Migrates the metadata that is new in Milvus 3.0. All other keys are the same as in 2.6.
//!
//! - `resources`: the import and export of file resources; `snapshots`: the import of collection snapshots;
//! - `features`: features that Roost supports, but whose use blocks a rollback to 2.6;
//! - `unsupported`: features that Roost does not support.

mod features;
mod resources;
mod snapshots;
#[cfg(test)]
mod tests;
mod unsupported;

use crate::catalog::Catalog;
use crate::kinds::{Action, KeyKind};
use crate::{MetaKv, MigrationReport, RecordSink, Result, cluster};

pub(crate) use resources::{export as export_resources, import as import_resources};

/// Followed by `<job>`. Milvus restores a snapshot with a copy-segment job.
const RESTORES: &str = "datacoord-meta/copy-segment-job/";
const SKIP_REFRESH: Action = Action::Skip("refreshes of external collections");

pub(crate) const KINDS: &[KeyKind] = &[
    KeyKind { prefix: resources::PREFIX, action: Action::Decode("milvus.proto.internal.FileResourceInfo") },
    KeyKind {
        prefix: resources::VERSION,
        action: Action::Skip("the version of the file resources, which nodes learn anew"),
    },
    KeyKind { prefix: snapshots::PREFIX, action: Action::Read },
    KeyKind { prefix: "datacoord-meta/export-snapshot-job/", action: Action::Skip("exports of snapshots") },
    KeyKind { prefix: RESTORES, action: Action::Read },
    KeyKind { prefix: "datacoord-meta/copy-segment-task/", action: Action::Skip("tasks of restores of snapshots") },
    KeyKind { prefix: "datacoord-meta/external-collection-refresh-job/", action: SKIP_REFRESH },
    KeyKind { prefix: "datacoord-meta/external-collection-refresh-task/", action: SKIP_REFRESH },
];

/// Reports the features that block the import, and records those that block a rollback to 2.6.
pub(crate) fn import(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    wals: &cluster::Wals,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    snapshots::import(meta, catalog, records, report)?;
    if !cluster::has_milvus3_version(meta)? {
        return Ok(());
    }
    unsupported::check(meta, catalog, report)?;
    features::import(meta, catalog, wals, records, report)
}
