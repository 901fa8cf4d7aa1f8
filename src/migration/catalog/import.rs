//! Imports the catalog. Finds the live databases and collections in the same way as Milvus' RootCoord at startup.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::etcd_meta::{CollectionInfo, CollectionState, DatabaseInfo};
use roost_state_machine::pb::migration::catalogue_record::Kind;
use roost_state_machine::pb::store;
use roost_state_machine::state::{DEFAULT_DATABASE, DEFAULT_DATABASE_ID, LOGICAL_BITS};

use super::{Catalog, Importer, NS_PER_MS, path};
use crate::{MetaKv, MigrationReport, RecordSink, Result};

pub(crate) fn import(meta: &MetaKv<'_>, records: &mut dyn RecordSink, report: &mut MigrationReport) -> Result<Catalog> {
    let mut importer = Importer { meta, records, report };
    let mut catalog = Catalog { databases: importer.import_databases()?, ..Catalog::default() };
    let mut names = BTreeSet::new();
    for (id, info) in importer.read_collections()? {
        let name = info.schema.as_ref().map(|schema| schema.name.clone()).unwrap_or_default();
        let database = catalog.databases.get(&info.db_id);
        let Some(database) = database.filter(|_| info.state() == CollectionState::CollectionCreated) else {
            importer.report.unfinished.add(format!("collection {name} (id {id}) {}", skip_reason(&info)));
            continue;
        };
        let label = format!("collection {}.{name}", database.name);
        if !names.insert((database.id, name)) {
            importer.refuse(&label, "two collections have this name: drop or rename one in Milvus");
        }
        catalog.collections.insert(id, importer.import_collection(&label, info)?);
    }
    importer.import_aliases(&catalog, &names)?;
    importer.count_orphans(&catalog)?;
    Ok(catalog)
}

fn skip_reason(info: &CollectionInfo) -> &'static str {
    match info.state() {
        CollectionState::CollectionCreated => "belongs to no database, so it counts as dropped, as in Milvus",
        CollectionState::CollectionCreating => "was never completed, so it counts as dropped, as in Milvus",
        CollectionState::CollectionDropping | CollectionState::CollectionDropped => {
            "is being dropped: Roost's garbage collection removes its segments and files"
        }
    }
}

impl Importer<'_> {
    /// Ignores the database state, because Milvus serves a database in any state.
    fn import_databases(&mut self) -> Result<BTreeMap<i64, store::Database>> {
        let mut databases = BTreeMap::new();
        let mut names = BTreeSet::new();
        for entry in self.meta.scan(path::DATABASES) {
            let entry = entry?;
            let DatabaseInfo { id, name, created_time, properties, .. } = entry.decode()?;
            if entry.ids::<1>()? != [id] {
                return Err(entry.damaged("the id in its value differs"));
            }
            let label = format!("database {name}");
            if !names.insert(name.clone()) {
                self.refuse(&label, "two databases have this name: drop one in Milvus");
            }
            let properties = self.convert_properties(&label, properties);
            let created_ts = (created_time / NS_PER_MS) << LOGICAL_BITS;
            let row = store::Database { id, name, properties, created_ts, ceilings: None };
            self.add(&label, Kind::Database(row.clone()))?;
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

    /// Returns the collections in all states. The database id is taken from the key, not from the value.
    fn read_collections(&mut self) -> Result<BTreeMap<i64, CollectionInfo>> {
        let mut stored = BTreeMap::new();
        for entry in self.meta.scan(path::COLLECTIONS) {
            let entry = entry?;
            let [db_id, id] = entry.ids()?;
            let info = CollectionInfo { db_id, ..entry.decode()? };
            if info.id != id || CollectionState::try_from(info.state).is_err() {
                return Err(entry.damaged("its value has a different id or an unknown state"));
            }
            if stored.insert(id, info).is_some() {
                return Err(entry.damaged("another database has the same collection"));
            }
        }
        for entry in self.meta.scan(path::OLD_COLLECTIONS) {
            let info = CollectionInfo { db_id: DEFAULT_DATABASE_ID, ..entry?.decode()? };
            if stored.contains_key(&info.id) {
                self.report.skip("older keys of collections that have a newer one");
            }
            stored.entry(info.id).or_insert(info);
        }
        Ok(stored)
    }

    /// Counts the child keys of collections that do not exist. Milvus leaks some after a drop or a failed creation.
    fn count_orphans(&mut self, catalog: &Catalog) -> Result<()> {
        for prefix in [path::FIELDS, path::STRUCT_FIELDS, path::FUNCTIONS, path::PARTITIONS, path::INDEXES] {
            for entry in self.meta.scan(prefix) {
                let [collection_id] = entry?.ids()?;
                if !catalog.collections.contains_key(&collection_id) {
                    self.report.skip("fields, functions, partitions and indexes of dropped collections");
                }
            }
        }
        Ok(())
    }
}
