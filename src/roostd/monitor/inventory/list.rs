//! Filters, sorts and pages the collections for `roostctl storage list`.

use std::cmp::Ordering;
use std::io;

use roost_cluster::call_error::CallError;
use roost_config::ObjectStoreConfig;
use roost_datacoord::usage::GcBlockers;
use roost_querycoord::collection_percent;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::inventory::{
    CollectionStorage, KeptCollection, ListStorageRequest, ListStorageResponse, Order, StorageTotal,
};
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::name::truncate;
use roost_state_machine::state::undrop::UndropView;

use super::tracker::{CollectionStats, InventoryTracker};

/// The default and maximum page sizes.
const PAGE_SIZE_DEFAULT: u32 = 100;
const PAGE_SIZE_MAX: u32 = 1000;

struct Item<'l> {
    /// The sort key, in descending order.
    sort_key: u64,
    id: i64,
    entry: &'l CollectionStats,
}

fn compare(a: &Item<'_>, b: &Item<'_>) -> Ordering {
    b.sort_key.cmp(&a.sort_key).then_with(|| a.entry.search_key.cmp(&b.entry.search_key)).then(a.id.cmp(&b.id))
}

pub(super) fn page(
    view: &View<'_>,
    tracker: &InventoryTracker,
    settings: &ObjectStoreConfig,
    request: &ListStorageRequest,
) -> Result<ListStorageResponse, CallError> {
    let (mut items, total) = filter_items(tracker, request);
    let matched = items.len() as u64;
    // The files of a dropped database are still listed.
    if items.is_empty() && !request.db_name.is_empty() && view.database(&request.db_name)?.is_none() {
        let database = truncate(&request.db_name).to_owned();
        return Err(Rejection::DatabaseNotFound { database, detail: String::new() }.into());
    }
    let limit = if request.limit == 0 { PAGE_SIZE_DEFAULT } else { request.limit.min(PAGE_SIZE_MAX) };
    let blockers = GcBlockers::read(view, settings)?;
    let page = sorted_page(&mut items, request.offset as usize, limit as usize);
    let collections = page.iter().map(|item| to_proto(view, settings, &blockers, item)).collect::<io::Result<_>>()?;
    Ok(ListStorageResponse { counted_ms: tracker.counted_ms(), matched, total: Some(total), collections })
}

fn filter_items<'l>(tracker: &'l InventoryTracker, request: &ListStorageRequest) -> (Vec<Item<'l>>, StorageTotal) {
    let text = request.text.to_lowercase();
    let order = request.order();
    let mut items = Vec::new();
    let mut total = StorageTotal::default();
    for (id, entry) in &tracker.entries {
        let matches =
            (request.db_name.is_empty() || entry.database == request.db_name) && entry.search_key.contains(&text);
        if !matches || !entry.is_listed() {
            continue;
        }
        let live = entry.live;
        let index_bytes = entry.counts.index_bytes;
        let garbage = entry.garbage();
        total.collections += u64::from(entry.catalog.is_some());
        total.rows = total.rows.saturating_add(live.rows);
        total.segments = total.segments.saturating_add(live.segments);
        total.data_bytes = total.data_bytes.saturating_add(live.bytes);
        total.index_bytes = total.index_bytes.saturating_add(index_bytes);
        total.garbage_bytes = total.garbage_bytes.saturating_add(garbage.bytes);
        total.history_bytes = total.history_bytes.saturating_add(garbage.history_bytes);
        total.snapshot_bytes = total.snapshot_bytes.saturating_add(entry.counts.snapshot_bytes);
        let sort_key = match order {
            Order::Bytes => [index_bytes, garbage.bytes, entry.counts.snapshot_bytes]
                .into_iter()
                .fold(live.bytes, u64::saturating_add),
            Order::Rows => live.rows,
            Order::Name => 0,
        };
        items.push(Item { sort_key, id: *id, entry });
    }
    (items, total)
}

/// Returns one page in sorted order, without sorting the other items.
fn sorted_page<'p, 'l>(items: &'p mut [Item<'l>], offset: usize, limit: usize) -> &'p [Item<'l>] {
    if offset >= items.len() {
        return &[];
    }
    items.select_nth_unstable_by(offset, compare);
    let (_, rest) = items.split_at_mut(offset);
    let length = limit.min(rest.len());
    if length < rest.len() {
        rest.select_nth_unstable_by(length, compare);
    }
    let (page, _) = rest.split_at_mut(length);
    page.sort_unstable_by(compare);
    page
}

fn to_proto(
    view: &View<'_>,
    settings: &ObjectStoreConfig,
    blockers: &GcBlockers,
    item: &Item<'_>,
) -> io::Result<CollectionStorage> {
    let id = item.id;
    let entry = item.entry;
    let garbage = item.entry.garbage();
    let partitions = entry.catalog.map_or(0, |catalog| u32::try_from(catalog.partitions).unwrap_or(u32::MAX));
    let loaded_partitions = view.load(id)?.map_or(partitions, |load| load.loaded_count(partitions));
    let dropped = UndropView::new(view.as_ref()).get(id)?.filter(|_| entry.catalog.is_none());
    let window_ms = view.history().window_ms(id, settings.gc_drop_tolerance_ms)?;
    Ok(CollectionStorage {
        database: entry.database.clone(),
        collection: entry.name.clone(),
        id,
        dropped: entry.catalog.is_none(),
        load_percent: collection_percent(view, id)?.filter(|_| entry.catalog.is_some()),
        rows: entry.live.rows,
        segments: entry.live.segments,
        data_bytes: entry.live.bytes,
        index_bytes: entry.counts.index_bytes,
        garbage_bytes: garbage.bytes,
        garbage_due_ms: garbage.due_ms(window_ms),
        garbage_waits_for: blockers.blocker_for(id, &garbage),
        snapshot_bytes: entry.counts.snapshot_bytes,
        aliases: entry.aliases.clone(),
        unloaded_partitions: partitions.saturating_sub(loaded_partitions),
        idle: view.serving(id)?.is_idle(),
        kept: dropped.map(|row| KeptCollection { dropped_ms: row.dropped_ms, rows: row.rows, segments: row.segments }),
        history_bytes: garbage.history_bytes,
        window_ms,
    })
}
