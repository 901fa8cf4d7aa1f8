//! Filters, sorts and pages the collections for `roostctl storage list`.

use std::cmp::Ordering;
use std::io;

use roost_core::cluster::call_error::CallError;
use roost_core::config::ObjectStorage;
use roost_core::error::Rejection;
use roost_core::pb::inventory::{CollectionStorage, ListStorageRequest, ListStorageResponse, Order, StorageTotal};
use roost_core::state::View;
use roost_core::state::name::shown;
use roost_datacoord::usage::Keepers;
use roost_querycoord::collection_percent;

use super::ledger::{Entry, Ledger};

/// Number of rows in a page if the caller sets no limit, and the maximum.
const LISTED: u32 = 100;
const LISTED_MAX: u32 = 1000;

struct Line<'l> {
    /// What the order is by, the greatest first.
    weight: u64,
    id: i64,
    entry: &'l Entry,
}

fn compare(one: &Line<'_>, other: &Line<'_>) -> Ordering {
    other.weight.cmp(&one.weight).then_with(|| one.entry.folded.cmp(&other.entry.folded)).then(one.id.cmp(&other.id))
}

pub(super) fn page(
    view: &View<'_>,
    ledger: &Ledger,
    settings: &ObjectStorage,
    asked: &ListStorageRequest,
) -> Result<ListStorageResponse, CallError> {
    let (mut lines, total) = matching(ledger, asked);
    let matched = lines.len() as u64;
    // The files of a dropped database are still listed.
    if lines.is_empty() && !asked.db_name.is_empty() && view.database(&asked.db_name)?.is_none() {
        let database = shown(&asked.db_name).to_owned();
        return Err(Rejection::DatabaseNotFound { database, detail: String::new() }.into());
    }
    let limit = if asked.limit == 0 { LISTED } else { asked.limit.min(LISTED_MAX) };
    let keepers = Keepers::read(view, settings)?;
    let page = sorted_part(&mut lines, asked.offset as usize, limit as usize);
    let collections = page.iter().map(|line| row(view, settings, &keepers, line)).collect::<io::Result<_>>()?;
    Ok(ListStorageResponse { counted_ms: ledger.counted_ms(), matched, total: Some(total), collections })
}

fn matching<'l>(ledger: &'l Ledger, asked: &ListStorageRequest) -> (Vec<Line<'l>>, StorageTotal) {
    let (text, order) = (asked.text.to_lowercase(), asked.order());
    let (mut lines, mut total) = (Vec::new(), StorageTotal::default());
    for (id, entry) in &ledger.entries {
        let is_meant = (asked.db_name.is_empty() || entry.database == asked.db_name) && entry.folded.contains(&text);
        if !is_meant || !entry.is_listed() {
            continue;
        }
        let (live, index_bytes, garbage_bytes) = (entry.live, entry.counts.index_bytes, entry.garbage().bytes);
        total.collections += u64::from(entry.definition.is_some());
        total.rows = total.rows.saturating_add(live.rows);
        total.segments = total.segments.saturating_add(live.segments);
        total.data_bytes = total.data_bytes.saturating_add(live.bytes);
        total.index_bytes = total.index_bytes.saturating_add(index_bytes);
        total.garbage_bytes = total.garbage_bytes.saturating_add(garbage_bytes);
        total.snapshot_bytes = total.snapshot_bytes.saturating_add(entry.counts.snapshot_bytes);
        let weight = match order {
            Order::Bytes => [index_bytes, garbage_bytes, entry.counts.snapshot_bytes]
                .into_iter()
                .fold(live.bytes, u64::saturating_add),
            Order::Rows => live.rows,
            Order::Name => 0,
        };
        lines.push(Line { weight, id: *id, entry });
    }
    (lines, total)
}

/// Sorts only the lines of the page.
fn sorted_part<'p, 'l>(lines: &'p mut [Line<'l>], offset: usize, limit: usize) -> &'p [Line<'l>] {
    if offset >= lines.len() {
        return &[];
    }
    lines.select_nth_unstable_by(offset, compare);
    let (_, rest) = lines.split_at_mut(offset);
    let length = limit.min(rest.len());
    if length < rest.len() {
        rest.select_nth_unstable_by(length, compare);
    }
    let (page, _) = rest.split_at_mut(length);
    page.sort_unstable_by(compare);
    page
}

fn row(view: &View<'_>, settings: &ObjectStorage, keepers: &Keepers, line: &Line<'_>) -> io::Result<CollectionStorage> {
    let (id, entry, garbage) = (line.id, line.entry, line.entry.garbage());
    Ok(CollectionStorage {
        database: entry.database.clone(),
        collection: entry.name.clone(),
        id,
        dropped: entry.definition.is_none(),
        load_percent: collection_percent(view, id)?.filter(|_| entry.definition.is_some()),
        rows: entry.live.rows,
        segments: entry.live.segments,
        data_bytes: entry.live.bytes,
        index_bytes: entry.counts.index_bytes,
        garbage_bytes: garbage.bytes,
        garbage_due_ms: garbage.due_ms(settings),
        garbage_waits_for: keepers.of(id, &garbage),
        snapshot_bytes: entry.counts.snapshot_bytes,
    })
}
