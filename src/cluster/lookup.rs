//! Lookups of databases and collections that return Milvus' not-found errors for missing ones.

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store;
use roost_state_machine::state::{DEFAULT_DATABASE, View};

use crate::call_error::CallError;
use crate::raft_node::RaftNodeError;

pub fn require_database(view: &View<'_>, database: &str) -> Result<store::Database, CallError> {
    match view.database(database)? {
        Some(db) => Ok(db),
        // The first Raft log entry creates the default database, and the first leader is about to propose it.
        None if database == DEFAULT_DATABASE => {
            Err(CallError::Retry(RaftNodeError::NoQuorum("the cluster is being initialized".into())))
        }
        None => Err(Rejection::DatabaseNotFound { database: database.to_owned(), detail: String::new() }.into()),
    }
}

/// Returns every database, ordered by name.
pub fn all_databases(view: &View<'_>) -> Result<Vec<store::Database>, CallError> {
    Ok(view.databases(None, usize::MAX)?)
}

/// Returns the collection with this name or alias, or an error if it does not exist. As in Milvus, an empty name is
/// reported as a missing collection with id 0.
pub fn require_collection(view: &View<'_>, database: &str, collection: &str) -> Result<store::Collection, CallError> {
    if collection.is_empty() {
        return Err(Rejection::CollectionIdNotFound { id: 0 }.into());
    }
    let db = require_database(view, database)?;
    let missing = || Rejection::CollectionNotFound { database: db.name.clone(), collection: collection.to_owned() };
    Ok(view.collection(db.id, collection)?.ok_or_else(missing)?)
}
