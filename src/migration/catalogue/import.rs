//! Finds the databases and the collections that exist, as Milvus' RootCoord does at its start.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::pb::etcd_meta::{CollectionInfo, CollectionState, DatabaseInfo};
use roost_core::pb::migration::catalogue_record::Kind;
use roost_core::pb::store;
use roost_core::state::{DEFAULT_DATABASE, DEFAULT_DATABASE_ID, LOGICAL_BITS};

use super::{Catalogue, Importer, NS_PER_MS, path};
use crate::{Meta, Records, Report, Result};

pub(crate) fn import(meta: &Meta<'_>, records: &mut dyn Records, report: &mut Report) -> Result<Catalogue> {
    let mut importer = Importer { meta, records, report };
    let mut catalogue = Catalogue { databases: importer.databases()?, ..Catalogue::default() };
    let mut names = BTreeSet::new();
    for (id, info) in importer.stored_collections()? {
        let name = info.schema.as_ref().map(|schema| schema.name.clone()).unwrap_or_default();
        let database = catalogue.databases.get(&info.db_id);
        let Some(database) = database.filter(|_| info.state() == CollectionState::CollectionCreated) else {
            importer.report.unfinished.add(format!("collection {name} (id {id}) {}", fate(&info)));
            continue;
        };
        let title = format!("collection {}.{name}", database.name);
        if !names.insert((database.id, name)) {
            importer.refuse(&title, "two collections have this name: drop or rename one in Milvus");
        }
        catalogue.collections.insert(id, importer.collection(&title, info)?);
    }
    importer.aliases(&catalogue, &names)?;
    importer.count_orphans(&catalogue)?;
    Ok(catalogue)
}

/// Says why a collection gets no row.
fn fate(info: &CollectionInfo) -> &'static str {
    match info.state() {
        CollectionState::CollectionCreated => "belongs to no database, so it counts as dropped, as in Milvus",
        CollectionState::CollectionCreating => "was never completed, so it counts as dropped, as in Milvus",
        CollectionState::CollectionDropping | CollectionState::CollectionDropped => {
            "is being dropped: Roost's garbage collection removes its segments and files"
        }
    }
}

impl Importer<'_> {
    /// Milvus serves a database whatever its state is.
    fn databases(&mut self) -> Result<BTreeMap<i64, store::Database>> {
        let mut databases = BTreeMap::new();
        let mut names = BTreeSet::new();
        for entry in self.meta.scan(path::DATABASES) {
            let entry = entry?;
            let DatabaseInfo { id, name, created_time, properties, .. } = entry.decode()?;
            if entry.ids::<1>()? != [id] {
                return Err(entry.damaged("its value has another id"));
            }
            let title = format!("database {name}");
            if !names.insert(name.clone()) {
                self.refuse(&title, "two databases have this name: drop one in Milvus");
            }
            let properties = self.properties(&title, properties);
            let row = store::Database { id, name, properties, created_ts: (created_time / NS_PER_MS) << LOGICAL_BITS };
            self.add(&title, Kind::Database(row.clone()))?;
            self.report.count("databases");
            databases.insert(id, row);
        }
        databases.entry(DEFAULT_DATABASE_ID).or_insert_with(|| store::Database {
            id: DEFAULT_DATABASE_ID,
            name: DEFAULT_DATABASE.to_owned(),
            ..store::Database::default()
        });
        Ok(databases)
    }

    /// Returns the collections in all states, each with the database that its key names.
    fn stored_collections(&mut self) -> Result<BTreeMap<i64, CollectionInfo>> {
        let mut stored = BTreeMap::new();
        for entry in self.meta.scan(path::COLLECTIONS) {
            let entry = entry?;
            let [db_id, id] = entry.ids()?;
            let info = CollectionInfo { db_id, ..entry.decode()? };
            if info.id != id || CollectionState::try_from(info.state).is_err() {
                return Err(entry.damaged("its value has another id or an unknown state"));
            }
            if stored.insert(id, info).is_some() {
                return Err(entry.damaged("another database has the same collection"));
            }
        }
        for entry in self.meta.scan(path::OLD_COLLECTIONS) {
            let info = CollectionInfo { db_id: DEFAULT_DATABASE_ID, ..entry?.decode()? };
            if stored.contains_key(&info.id) {
                self.report.leave("older keys of collections that have a newer one");
            }
            stored.entry(info.id).or_insert(info);
        }
        Ok(stored)
    }

    /// Counts the parts of dropped collections. Milvus leaves some for ever, and those of a creation that failed.
    fn count_orphans(&mut self, catalogue: &Catalogue) -> Result<()> {
        for prefix in [path::FIELDS, path::STRUCT_FIELDS, path::FUNCTIONS, path::PARTITIONS, path::INDEXES] {
            for entry in self.meta.scan(prefix) {
                let [collection_id] = entry?.ids()?;
                if !catalogue.collections.contains_key(&collection_id) {
                    self.report.leave("fields, functions, partitions and indexes of dropped collections");
                }
            }
        }
        Ok(())
    }
}
