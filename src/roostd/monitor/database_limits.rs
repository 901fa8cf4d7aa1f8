//! Finds the databases that have reached a limit. Each is a problem of its own users, and fails no health check.

use std::io;

use roost_config::Config;
use roost_milvus::quota::ceilings;
use roost_milvus::quota::disk::ExhaustedScopes;
use roost_state_machine::state::{Ceiling, View};

/// Twice as many as `roostctl problems` shows.
const FINDINGS_MAX: usize = 100;

#[derive(Clone, Debug)]
pub(super) struct ReachedLimit {
    pub database: String,
    pub limit: LimitKind,
}

#[derive(Clone, Debug)]
pub(super) enum LimitKind {
    Disk,
    /// The disk quota of this collection, or of one of its partitions.
    CollectionDisk(String),
    Memory,
    Collections,
}

pub(super) fn find(view: &View<'_>, config: &Config, full: &ExhaustedScopes) -> io::Result<Vec<ReachedLimit>> {
    let mut found = Vec::new();
    for row in view.databases(None, usize::MAX)? {
        let mut add = |limit| found.push(ReachedLimit { database: row.name.clone(), limit });
        if full.databases.contains(&row.id) {
            add(LimitKind::Disk);
        }
        if full.memory.contains_key(&row.id) {
            add(LimitKind::Memory);
        }
        // A database that has no collection is not held back by its limit, which may be 0 on purpose.
        if row.ceiling(Ceiling::Collections).is_some() {
            let limit = ceilings::limit(view, config, &row, Ceiling::Collections)?;
            if limit.used.zip(limit.effective).is_some_and(|(used, most)| used > 0 && used as f64 >= most) {
                add(LimitKind::Collections);
            }
        }
    }
    for id in full.collections.iter().chain(full.partitions.keys()).take(FINDINGS_MAX) {
        let Some(collection) = view.collection_by_id(*id)? else { continue };
        let Some(database) = view.database_by_id(collection.database_id)? else { continue };
        found.push(ReachedLimit { database: database.name, limit: LimitKind::CollectionDisk(collection.name) });
    }
    found.truncate(FINDINGS_MAX);
    Ok(found)
}
