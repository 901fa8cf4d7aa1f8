//! Pagination and filters for list RPCs. A call scans a bounded number of rows, even if the filter skips most of them,
//! and returns a cursor from which to continue.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::client::data::Filter;
use roost_cluster::lookup::require_collection;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::name::truncate;

const DEFAULT_PAGE_SIZE: u32 = 100;
const MAX_PAGE_SIZE: u32 = 1000;
/// Maximum number of rows that one call reads.
const SCAN_LIMIT: usize = 10_000;
const KEY_BATCH_SIZE: usize = 1000;

/// The position of a row in a list: its group (such as a partition) and its id.
pub(super) type Cursor = (i64, i64);

/// One page of rows. `last` is the cursor of the last scanned row if more may follow.
pub(super) struct Page<T> {
    pub rows: Vec<T>,
    last: Option<Cursor>,
}

impl<T> Page<T> {
    /// Returns the token for the next page, or an empty string at the end of the list.
    pub(super) fn next_token(&self) -> String {
        self.last.map_or_else(String::new, |(group, id)| format!("{group}.{id}"))
    }
}

/// Reads one page. `keys(after, limit)` returns the next cursors in order. `load` returns the row at a cursor, or
/// `None` if the filter skips it.
pub(super) fn read<T>(
    filter: &Filter,
    keys: impl Fn(Option<Cursor>, usize) -> io::Result<Vec<Cursor>>,
    mut load: impl FnMut(Cursor) -> io::Result<Option<T>>,
) -> Result<Page<T>, CallError> {
    let limit = if filter.limit == 0 { DEFAULT_PAGE_SIZE } else { filter.limit.min(MAX_PAGE_SIZE) } as usize;
    let mut last = parse_cursor(&filter.after)?;
    let mut rows = Vec::new();
    let mut budget = SCAN_LIMIT;
    while budget > 0 {
        let batch_size = budget.min(KEY_BATCH_SIZE);
        let batch = keys(last, batch_size)?;
        let is_end = batch.len() < batch_size;
        for key in batch {
            rows.extend(load(key)?);
            last = Some(key);
            budget = budget.saturating_sub(1);
            if rows.len() == limit {
                return Ok(Page { rows, last });
            }
        }
        if is_end {
            return Ok(Page { rows, last: None });
        }
    }
    Ok(Page { rows, last })
}

fn parse_cursor(after: &str) -> Result<Option<Cursor>, Rejection> {
    if after.is_empty() {
        return Ok(None);
    }
    let cursor = after.split_once('.').and_then(|(group, id)| Some((group.parse().ok()?, id.parse().ok()?)));
    let invalid = || Rejection::invalid(format!("invalid cursor: {}", truncate(after).escape_debug()));
    cursor.map(Some).ok_or_else(invalid)
}

/// Resolves a collection name, alias or id; a number is always an id, as names cannot begin with a digit. Ids are not
/// looked up, because the data of a dropped collection may still exist.
pub(super) fn collection_id(view: &View<'_>, database: &str, collection: &str) -> Result<i64, CallError> {
    match collection.parse() {
        Ok(id) => Ok(id),
        Err(_) => Ok(require_collection(view, database, collection)?.id),
    }
}

/// Resolves a partition name or id. Names go first, as they may be numeric. Id 0 is rejected: it means all partitions.
pub(super) fn partition_id(view: &View<'_>, collection_id: i64, partition: &str) -> Result<i64, CallError> {
    if let Some(row) = view.partition(collection_id, partition)? {
        return Ok(row.id);
    }
    let not_found = || Rejection::PartitionNotFound { partition: truncate(partition).to_owned() };
    Ok(partition.parse::<i64>().ok().filter(|id| *id != 0).ok_or_else(not_found)?)
}

/// Returns the collection and the partition to which a filter restricts a list.
pub(super) fn scope(view: &View<'_>, filter: &Filter) -> Result<(Option<i64>, Option<i64>), CallError> {
    match (filter.collection.as_str(), filter.partition.as_str()) {
        ("", "") => Ok((None, None)),
        ("", _) => Err(Rejection::invalid("a partition needs the name of its collection").into()),
        (name, partition) => {
            let collection = collection_id(view, &filter.db_name, name)?;
            let partition = match partition {
                "" => None,
                name => Some(partition_id(view, collection, name)?),
            };
            Ok((Some(collection), partition))
        }
    }
}

/// Validates a filter's state; an empty state matches everything. `subject` starts the error message.
pub(super) fn check_state(state: &str, valid: &[&str], subject: &str) -> Result<(), Rejection> {
    if state.is_empty() || valid.contains(&state) {
        return Ok(());
    }
    let name = truncate(state).escape_debug();
    Err(Rejection::invalid(format!("{subject} is {}, not {name}", valid.join(", "))))
}
