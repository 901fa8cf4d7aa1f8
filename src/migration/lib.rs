//! Translates between the keys that Milvus' coordinators keep in etcd and Roost's state, in both directions.
//!
//! [`import`] converts the keys into records, which the state machine's module `migration` applies. [`export`] converts
//! the state into keys. Both are deterministic, so an interrupted command can resume where it stopped. Each kind of
//! metadata has a module with its import, its export and its key layout.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod access;
mod catalog;
mod cluster;
mod data;
mod error;
pub mod fence;
pub mod keys;
mod kinds;
pub mod live;
mod milvus3;
mod records;
mod report;
mod serving;
pub mod source;
mod streaming;
mod survey;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod unfinished;

use roost_state_machine::state::View;

pub use cluster::{prefixes, sessions};
pub use error::{MigrationError, Result};
pub use keys::{KvSink, KvSource, MetaKv};
pub use records::RecordSink;
pub use report::{ImportRequirements, MigrationReport, ReportLines};
pub use survey::is_coordinator_key;

/// Converts the keys under Milvus' `root_path` into import records. They must not be used if the report has refusals.
pub fn import(keys: &dyn KvSource, root_path: &str, records: &mut dyn RecordSink) -> Result<MigrationReport> {
    let report = &mut MigrationReport::default();
    let original = MetaKv::new(keys, root_path);
    cluster::check_version(&original)?;
    let wals = &cluster::Wals::detect(&original)?;
    survey::run(&original, wals, report)?;
    let replay = unfinished::replay(&original, report)?;
    let meta = &MetaKv::new(&replay.keys, root_path);
    cluster::import(meta, wals, records, report)?;
    let pchannels = streaming::import(meta, records, report)?;
    milvus3::import_resources(meta, records, report)?;
    let catalog = &catalog::import(meta, records, report)?;
    pchannels.check(catalog, report);
    milvus3::import(meta, catalog, wals, records, report)?;
    access::import(meta, records, report)?;
    data::import(meta, catalog, records, report)?;
    serving::import(meta, catalog, records, report)?;
    unfinished::import(&replay, records)?;
    Ok(std::mem::take(report))
}

/// Converts Roost's state into Milvus' keys. They must not be used if the report has refusals.
pub fn export(view: &View<'_>, sink: &mut KvSink<'_>) -> Result<MigrationReport> {
    let report = &mut MigrationReport::default();
    cluster::export(view, sink, report)?;
    streaming::export(view, sink, report)?;
    milvus3::export_resources(view, sink, report)?;
    catalog::export(view, sink, report)?;
    access::export(view, sink, report)?;
    data::export(view, sink, report)?;
    serving::export(view, sink, report)?;
    unfinished::export(view, sink, report)?;
    Ok(std::mem::take(report))
}
