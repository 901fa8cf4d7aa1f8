//! Databases, collections, partitions, aliases, and the definitions of indexes.

mod aliases;
mod collection;
mod export;
mod import;
mod indexes;
pub(crate) mod path;
mod properties;
mod schema;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use roost_core::pb::migration::CatalogueRecord;
use roost_core::pb::migration::catalogue_record::Kind;
use roost_core::pb::migration::record::Subject;
use roost_core::pb::store;

use crate::{Meta, Records, Report, Result};

pub(crate) use export::{export, export_dropped};
pub(crate) use import::import;
pub(crate) use path::KINDS;

const NS_PER_MS: u64 = 1_000_000;

/// What exists after an import. Everything else that the keys mention was dropped.
#[derive(Default)]
pub(crate) struct Catalogue {
    pub databases: BTreeMap<i64, store::Database>,
    pub collections: BTreeMap<i64, Known>,
}

pub(crate) struct Known {
    pub row: store::Collection,
    pub partitions: BTreeSet<i64>,
    pub indexes: BTreeMap<i64, store::Index>,
}

/// Where an import reads, and where its results go.
struct Importer<'a> {
    meta: &'a Meta<'a>,
    records: &'a mut dyn Records,
    report: &'a mut Report,
}

impl Importer<'_> {
    /// Adds a record about the thing that `title` names, unless Roost would reject it.
    fn add(&mut self, title: &str, kind: Kind) -> Result<()> {
        let record = CatalogueRecord { kind: Some(kind) };
        if let Err(rejection) = record.check() {
            self.refuse(title, &format!("Roost cannot hold it: {rejection}"));
            return Ok(());
        }
        self.records.add(Subject::Catalogue(record))
    }

    fn refuse(&mut self, title: &str, reason: &str) {
        self.report.refusals.add(format!("{title}: {reason}"));
    }
}
