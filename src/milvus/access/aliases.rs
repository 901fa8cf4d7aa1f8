//! An in-memory cache of collection aliases. Grants refer to collection names, but a request may use an alias.

use std::collections::HashMap;
use std::io;

use roost_state_machine::limits;
use roost_state_machine::state::{Event, View};

/// Maps each database and alias to the collection name.
#[derive(Debug, Default)]
pub struct AliasCache {
    by_database: HashMap<Box<str>, HashMap<Box<str>, Box<str>>>,
}

impl AliasCache {
    pub fn load(view: &View<'_>) -> io::Result<Self> {
        let mut cache = AliasCache::default();
        let mut after: Option<String> = None;
        loop {
            let page = view.databases(after.as_deref(), limits::LIST_PAGE_SIZE)?;
            let Some(last) = page.last() else { return Ok(cache) };
            after = Some(last.name.clone());
            for database in page {
                cache.load_database(view, database.id, &database.name)?;
            }
        }
    }

    fn load_database(&mut self, view: &View<'_>, id: i64, name: &str) -> io::Result<()> {
        let mut after: Option<String> = None;
        loop {
            let page = view.aliases(id, after.as_deref(), limits::LIST_PAGE_SIZE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(last.clone());
            for (alias, collection) in page {
                if let Some(row) = view.collection_by_id(collection)? {
                    self.set(name, &alias, &row.name);
                }
            }
        }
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
