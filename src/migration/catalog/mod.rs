//! Migrates the catalog: databases, collections, partitions, aliases and index definitions.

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

use roost_state_machine::pb::migration::CatalogueRecord;
use roost_state_machine::pb::migration::catalogue_record::Kind;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::store;

use crate::{MetaKv, MigrationReport, RecordSink, Result};

pub(crate) use export::{export, export_dropped};
pub(crate) use import::import;
pub(crate) use path::KINDS;

const NS_PER_MS: u64 = 1_000_000;

/// The imported databases and collections. A database or collection that is missing here is treated as dropped.
#[derive(Default)]
pub(crate) struct Catalog {
    pub databases: BTreeMap<i64, store::Database>,
    pub collections: BTreeMap<i64, LiveCollection>,
}

pub(crate) struct LiveCollection {
    pub row: store::Collection,
    pub partitions: BTreeSet<i64>,
    pub indexes: BTreeMap<i64, store::Index>,
}

struct Importer<'a> {
    meta: &'a MetaKv<'a>,
    records: &'a mut dyn RecordSink,
    report: &'a mut MigrationReport,
}

impl Importer<'_> {
    /// Adds an import record. An invalid record is reported under `label` as a refusal, which blocks the migration.
    fn add(&mut self, label: &str, kind: Kind) -> Result<()> {
        let record = CatalogueRecord { kind: Some(kind) };
        if let Err(rejection) = record.validate() {
            self.refuse(label, &format!("Roost cannot hold it: {rejection}"));
            return Ok(());
        }
        self.records.add(Subject::Catalogue(record))
    }

    fn refuse(&mut self, label: &str, reason: &str) {
        self.report.refusals.add(format!("{label}: {reason}"));
    }
}
