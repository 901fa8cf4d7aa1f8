//! Looks up databases and collections that must exist.

use crate::cluster::call_error::CallError;
use crate::cluster::replica;
use crate::error::Rejection;
use crate::limits;
use crate::pb::store;
use crate::state::{DEFAULT_DATABASE, View};

/// Returns the database, or an error if it does not exist.
pub fn existing(view: &View<'_>, database: &str) -> Result<store::Database, CallError> {
    match view.database(database)? {
        Some(found) => Ok(found),
        // The first log entry creates the default database, and the first leader is about to propose that entry.
        None if database == DEFAULT_DATABASE => {
            Err(CallError::Retry(replica::Error::NoQuorum("the cluster is being initialized".into())))
        }
        None => Err(Rejection::DatabaseNotFound { database: database.to_owned(), detail: String::new() }.into()),
    }
}

/// Returns every database, ordered by name.
pub fn all_databases(view: &View<'_>) -> Result<Vec<store::Database>, CallError> {
    let mut all: Vec<store::Database> = Vec::new();
    loop {
        let after = all.last().map(|database| database.name.clone());
        let page = view.databases(after.as_deref(), limits::LIST_PAGE)?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

/// Returns the collection with this name or alias, or an error if it does not exist. Like Milvus, searches for the id 0
/// if the name is empty.
pub fn named_collection(view: &View<'_>, database: &str, collection: &str) -> Result<store::Collection, CallError> {
    if collection.is_empty() {
        return Err(Rejection::CollectionIdNotFound { id: 0 }.into());
    }
    let named = existing(view, database)?;
    let missing = || Rejection::CollectionNotFound { database: named.name.clone(), collection: collection.to_owned() };
    Ok(view.collection(named.id, collection)?.ok_or_else(missing)?)
}
