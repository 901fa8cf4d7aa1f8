//! Converts aliases into import records, from all three key layouts that Milvus reads.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::etcd_meta::{AliasInfo, CollectionInfo};
use roost_state_machine::pb::migration::Alias;
use roost_state_machine::pb::migration::catalogue_record::Kind;
use roost_state_machine::state::DEFAULT_DATABASE_ID;
use roost_state_machine::state::engine::limits::{MAX_ALIASES, MAX_DATABASE_ALIASES};

use super::{Catalog, Importer, path};
use crate::Result;

/// A database id and a name within that database.
type ScopedName = (i64, String);

impl Importer<'_> {
    pub(super) fn import_aliases(&mut self, catalog: &Catalog, collection_names: &BTreeSet<ScopedName>) -> Result<()> {
        let mut per_collection = BTreeMap::new();
        let mut per_database = BTreeMap::new();
        for (key, collection_id) in self.read_aliases()? {
            let is_taken = collection_names.contains(&key);
            let (database_id, name) = key;
            let target = catalog.collections.get(&collection_id).filter(|entry| entry.row.database_id == database_id);
            let Some((target, database)) = target.zip(catalog.databases.get(&database_id)) else {
                let outcome = format!("is left out, because database {database_id} has no collection {collection_id}");
                self.report.changed.add(format!("alias {name} {outcome}"));
                continue;
            };
            let label = format!("alias {}.{name}", database.name);
            if is_taken {
                self.refuse(&label, "a collection has the same name: drop the alias in Milvus");
            }
            if count_against_limit(&mut per_collection, collection_id, MAX_ALIASES.into()) {
                let collection = format!("collection {}.{}", database.name, target.row.name);
                self.refuse(&collection, &format!("drop all but {MAX_ALIASES} of its aliases in Milvus"));
            }
            if count_against_limit(&mut per_database, database_id, MAX_DATABASE_ALIASES) {
                let reason = format!("drop all but {MAX_DATABASE_ALIASES} of its aliases in Milvus");
                self.refuse(&format!("database {}", database.name), &reason);
            }
            self.add(&label, Kind::Alias(Alias { name, collection_id }))?;
            self.report.count("aliases");
        }
        Ok(())
    }

    /// Returns each alias' collection id. As in Milvus, the alias state is ignored and the last key read wins.
    fn read_aliases(&mut self) -> Result<BTreeMap<ScopedName, i64>> {
        let mut entries = Vec::new();
        for entry in self.meta.scan(path::OLDEST_ALIASES) {
            let info: CollectionInfo = entry?.decode()?;
            entries.push(((DEFAULT_DATABASE_ID, info.schema.unwrap_or_default().name), info.id));
        }
        for entry in self.meta.scan(path::ALIASES) {
            let entry = entry?;
            let [database_id] = entry.ids()?;
            let info: AliasInfo = entry.decode()?;
            entries.push(((database_id, info.alias_name), info.collection_id));
        }
        for entry in self.meta.scan(path::OLD_ALIASES) {
            let info: AliasInfo = entry?.decode()?;
            entries.push(((DEFAULT_DATABASE_ID, info.alias_name), info.collection_id));
        }
        let mut aliases = BTreeMap::new();
        for (name, collection_id) in entries {
            if aliases.insert(name, collection_id).is_some() {
                self.report.skip("further keys of the same alias");
            }
        }
        Ok(aliases)
    }
}

/// Increments the count for `id`. Returns true only when it first exceeds `limit`.
fn count_against_limit(counts: &mut BTreeMap<i64, u64>, id: i64, limit: u64) -> bool {
    let count = counts.entry(id).or_default();
    *count += 1;
    *count == limit + 1
}
