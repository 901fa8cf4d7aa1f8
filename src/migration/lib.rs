//! Translates between the keys that Milvus' coordinators keep in etcd and Roost's state, in both directions.
//!
//! [`import`] makes records of the keys, which `roost_core::state::migration` applies. [`export`] makes keys of a
//! state. Both are pure: the same input gives the same output, so an interrupted command can go on where it stopped.
//! Each subject has a module with both directions and the list of its keys.

mod access;
mod catalogue;
mod cluster;
mod data;
mod error;
pub mod keys;
mod kinds;
mod milvus3;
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

use roost_core::pb::migration::record::Subject;
use roost_core::state::View;

pub use cluster::{prefixes, sessions};
pub use error::{Error, Result};
pub use keys::{Keys, Meta, Target};
pub use report::{Needs, Notes, Report};

/// Receives the records of an import, in the order in which they must be applied.
pub trait Records {
    fn add(&mut self, record: Subject) -> Result<()>;
}

/// Makes Roost's records of the keys below Milvus' `root_path`. They must not be used if the report has refusals.
pub fn import(keys: &dyn Keys, root_path: &str, records: &mut dyn Records) -> Result<Report> {
    let report = &mut Report::default();
    let found = Meta::new(keys, root_path);
    cluster::check_version(&found)?;
    let logs = &cluster::Logs::find(&found)?;
    survey::run(&found, logs, report)?;
    let settled = unfinished::settle(&found, report)?;
    let meta = &Meta::new(&settled.keys, root_path);
    cluster::import(meta, logs, records, report)?;
    let pchannels = streaming::import(meta, records, report)?;
    milvus3::import_resources(meta, records, report)?;
    let catalogue = &catalogue::import(meta, records, report)?;
    pchannels.check(catalogue, report);
    milvus3::import(meta, catalogue, logs, records, report)?;
    access::import(meta, records, report)?;
    data::import(meta, catalogue, records, report)?;
    serving::import(meta, catalogue, records, report)?;
    unfinished::import(&settled, records)?;
    Ok(std::mem::take(report))
}

/// Makes Milvus' keys of a state. They must not be used if the report has refusals.
pub fn export(view: &View<'_>, target: &mut Target<'_>) -> Result<Report> {
    let report = &mut Report::default();
    cluster::export(view, target, report)?;
    streaming::export(view, target, report)?;
    milvus3::export_resources(view, target, report)?;
    catalogue::export(view, target, report)?;
    access::export(view, target, report)?;
    data::export(view, target, report)?;
    serving::export(view, target, report)?;
    unfinished::export(view, target, report)?;
    Ok(std::mem::take(report))
}
