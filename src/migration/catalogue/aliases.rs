//! Makes the records of aliases, from the three layouts that Milvus reads.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::pb::etcd_meta::{AliasInfo, CollectionInfo};
use roost_core::pb::migration::Alias;
use roost_core::pb::migration::catalogue_record::Kind;
use roost_core::state::DEFAULT_DATABASE_ID;
use roost_core::state::limits::{MAX_ALIASES, MAX_ALIASES_OF_DATABASE};

use super::{Catalogue, Importer, path};
use crate::Result;

/// A database's id, and a name in it.
type Name = (i64, String);

impl Importer<'_> {
    /// `taken` has the names of the collections.
    pub(super) fn aliases(&mut self, catalogue: &Catalogue, taken: &BTreeSet<Name>) -> Result<()> {
        let mut of_collections = BTreeMap::new();
        let mut of_databases = BTreeMap::new();
        for (key, collection_id) in self.stored_aliases()? {
            let is_taken = taken.contains(&key);
            let (database_id, name) = key;
            let target = catalogue.collections.get(&collection_id).filter(|known| known.row.database_id == database_id);
            let Some((target, database)) = target.zip(catalogue.databases.get(&database_id)) else {
                let fate = format!("is left out, because database {database_id} has no collection {collection_id}");
                self.report.changed.add(format!("alias {name} {fate}"));
                continue;
            };
            let title = format!("alias {}.{name}", database.name);
            if is_taken {
                self.refuse(&title, "a collection has the same name: drop the alias in Milvus");
            }
            if exceeds(&mut of_collections, collection_id, MAX_ALIASES.into()) {
                let collection = format!("collection {}.{}", database.name, target.row.name);
                self.refuse(&collection, &format!("drop all but {MAX_ALIASES} of its aliases in Milvus"));
            }
            if exceeds(&mut of_databases, database_id, MAX_ALIASES_OF_DATABASE) {
                let reason = format!("drop all but {MAX_ALIASES_OF_DATABASE} of its aliases in Milvus");
                self.refuse(&format!("database {}", database.name), &reason);
            }
            self.add(&title, Kind::Alias(Alias { name, collection_id }))?;
            self.report.count("aliases");
        }
        Ok(())
    }

    /// Returns the collection of each alias. As in Milvus, the state does not count, and the key read last does.
    fn stored_aliases(&mut self) -> Result<BTreeMap<Name, i64>> {
        let mut found = Vec::new();
        for entry in self.meta.scan(path::OLDEST_ALIASES) {
            let info: CollectionInfo = entry?.decode()?;
            found.push(((DEFAULT_DATABASE_ID, info.schema.unwrap_or_default().name), info.id));
        }
        for entry in self.meta.scan(path::ALIASES) {
            let entry = entry?;
            let [database_id] = entry.ids()?;
            let info: AliasInfo = entry.decode()?;
            found.push(((database_id, info.alias_name), info.collection_id));
        }
        for entry in self.meta.scan(path::OLD_ALIASES) {
            let info: AliasInfo = entry?.decode()?;
            found.push(((DEFAULT_DATABASE_ID, info.alias_name), info.collection_id));
        }
        let mut aliases = BTreeMap::new();
        for (name, collection_id) in found {
            if aliases.insert(name, collection_id).is_some() {
                self.report.leave("further keys of the same alias");
            }
        }
        Ok(aliases)
    }
}

/// Counts one more, and returns whether it is the first one beyond the limit.
fn exceeds(counts: &mut BTreeMap<i64, u64>, id: i64, limit: u64) -> bool {
    let count = counts.entry(id).or_default();
    *count += 1;
    *count == limit + 1
}
