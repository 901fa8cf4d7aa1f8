//! The loaded memory of the databases that have a ceiling for it. Loads are checked when they are requested, but loaded
//! collections also grow. An update reads only the segments of the collections that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_state_machine::state::serving::load::memory;
use roost_state_machine::state::{Ceiling, View};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LoadedMemory {
    databases: BTreeMap<i64, DatabaseMemory>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct DatabaseMemory {
    ceiling: u64,
    /// The bytes of each loaded collection.
    collections: BTreeMap<i64, u64>,
}

impl LoadedMemory {
    pub fn read_database(&mut self, view: &View<'_>, id: i64) -> io::Result<()> {
        self.databases.remove(&id);
        let Some(ceiling) = view.database_by_id(id)?.and_then(|row| row.ceiling(Ceiling::Memory)) else {
            return Ok(());
        };
        let mut collections = BTreeMap::new();
        for collection in view.collection_ids(id, None, usize::MAX)? {
            collections.extend(memory::collection_bytes(view.as_ref(), collection)?.map(|bytes| (collection, bytes)));
        }
        self.databases.insert(id, DatabaseMemory { ceiling, collections });
        Ok(())
    }

    /// The collections may have moved to another database, or be gone.
    pub fn read_collections(&mut self, view: &View<'_>, ids: &BTreeSet<i64>) -> io::Result<()> {
        if self.databases.is_empty() {
            return Ok(());
        }
        for database in self.databases.values_mut() {
            database.collections.retain(|id, _| !ids.contains(id));
        }
        for id in ids {
            let Some(row) = view.collection_by_id(*id)? else { continue };
            if let Some(database) = self.databases.get_mut(&row.database_id) {
                database.collections.extend(memory::collection_bytes(view.as_ref(), *id)?.map(|bytes| (*id, bytes)));
            }
        }
        Ok(())
    }

    /// Returns the loaded collections of each database that has reached its ceiling.
    pub fn full(&self) -> BTreeMap<i64, BTreeSet<i64>> {
        let full = self.databases.iter().filter(|(_, database)| {
            let bytes = database.collections.values().copied().fold(0, u64::saturating_add);
            bytes > 0 && bytes >= database.ceiling
        });
        full.map(|(id, database)| (*id, database.collections.keys().copied().collect())).collect()
    }
}
