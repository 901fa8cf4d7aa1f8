//! An in-memory cache of collection aliases. Grants refer to collection names, but a request may use an alias.

use std::collections::HashMap;
use std::io;

use roost_state_machine::state::{Event, View};

/// Maps each database and alias to the collection name.
#[derive(Debug, Default)]
pub struct AliasCache {
    by_database: HashMap<Box<str>, HashMap<Box<str>, Box<str>>>,
}

impl AliasCache {
    pub fn load(view: &View<'_>) -> io::Result<Self> {
        let mut cache = AliasCache::default();
        for database in view.databases(None, usize::MAX)? {
            for (alias, collection) in view.aliases(database.id, None, usize::MAX)? {
                if let Some(row) = view.collection_by_id(collection)? {
                    cache.set(&database.name, &alias, &row.name);
                }
            }
        }
        Ok(cache)
    }

    /// Applies an event. Its database or collection may already be deleted; a later event then removes the alias.
    pub fn apply(&mut self, view: &View<'_>, event: &Event) -> io::Result<()> {
        match event {
            Event::AliasSet { database_id, collection_id, name } => {
                let target = view.collection_by_id(*collection_id)?;
                if let (Some(database), Some(row)) = (view.database_by_id(*database_id)?, target) {
                    self.set(&database.name, name, &row.name);
                }
            }
            Event::AliasDropped { database_id, name, .. } => {
                if let Some(database) = view.database_by_id(*database_id)?
                    && let Some(aliases) = self.by_database.get_mut(database.name.as_str())
                {
                    aliases.remove(name.as_str());
                }
            }
            Event::CollectionRenamed { database_id, collection_id, .. } => {
                let target = view.collection_by_id(*collection_id)?;
                if let (Some(database), Some(row)) = (view.database_by_id(*database_id)?, target) {
                    for alias in view.aliases_of(&row)? {
                        self.set(&database.name, &alias, &row.name);
                    }
                }
            }
            Event::DatabaseDropped { name, .. } => _ = self.by_database.remove(name.as_str()),
            _ => {}
        }
        Ok(())
    }

    pub fn is_affected_by(event: &Event) -> bool {
        matches!(
            event,
            Event::AliasSet { .. }
                | Event::AliasDropped { .. }
                | Event::CollectionRenamed { .. }
                | Event::DatabaseDropped { .. }
        )
    }

    /// Returns the collection that an alias stands for, or `None` if the name is not an alias.
    pub fn resolve(&self, database: &str, name: &str) -> Option<&str> {
        self.by_database.get(database)?.get(name).map(AsRef::as_ref)
    }

    fn set(&mut self, database: &str, alias: &str, collection: &str) {
        self.by_database.entry(database.into()).or_default().insert(alias.into(), collection.into());
    }
}
