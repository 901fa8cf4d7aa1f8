//! Fills the cache when a node starts: several threads read the tables until the cache is full.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;

use super::{CachedCollection, MetadataCache};

/// Number of collections read from one view.
const PAGE_SIZE: usize = 64;

/// The scan position, shared by the warm-up threads.
pub(super) struct Cursor(Mutex<CursorState>);

struct CursorState {
    /// Databases that are not finished yet; the last one is next.
    databases: Vec<store::Database>,
    after: Option<String>,
    /// Tracked here because the cache accounts for new entries lazily, so each thread would otherwise overshoot the
    /// capacity by one entry.
    free_bytes: u64,
    scanned: u64,
}

/// Fills the cache while the node serves calls, which read missing entries from the tables. If the future is dropped,
/// the threads stop after their current pages.
pub(super) async fn run(cache: &Arc<MetadataCache>) {
    let started = Instant::now();
    let cursor = match Cursor::new(cache) {
        Ok(cursor) => Arc::new(cursor),
        Err(error) => return tracing::warn!(%error, "cannot fill the cache"),
    };
    scopeguard::defer! { cursor.stop(); }
    let threads = (0..cache.settings.warm_up_threads).map(|_| {
        let cache = cache.clone();
        let cursor = cursor.clone();
        tokio::task::spawn_blocking(move || run_worker(&cache, &cursor))
    });
    for thread in futures::future::join_all(threads).await {
        match thread {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cache only partly filled"),
            Err(error) => tracing::warn!(%error, "cache only partly filled"),
        }
    }
    let elapsed = started.elapsed();
    cache.metrics.warm_up_ms.inc_by(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
    // Collections that changed during the read are not cached.
    let cached = cache.metrics.warmed.get();
    let scanned = cursor.0.lock().scanned;
    tracing::info!(cached, scanned, ?elapsed, "cache filled");
}

impl Cursor {
    pub(super) fn new(cache: &MetadataCache) -> io::Result<Self> {
        cache.collections.run_pending_tasks();
        let free_bytes = cache.settings.capacity_bytes.saturating_sub(cache.collections.weighted_size());
        let databases = cache.raft.view()?.databases(None, usize::MAX)?;
        Ok(Cursor(Mutex::new(CursorState { databases, after: None, free_bytes, scanned: 0 })))
    }

    /// Stops the threads after their current pages.
    pub(super) fn stop(&self) {
        self.0.lock().databases.clear();
    }

    fn next_page(&self, view: &View<'_>) -> io::Result<Option<(store::Database, Vec<store::Collection>)>> {
        let mut state = self.0.lock();
        while let Some(database) = state.databases.last().cloned() {
            let rows = view.collections(database.id, state.after.as_deref(), PAGE_SIZE)?;
            if let Some(last) = rows.last() {
                state.after = Some(last.name.clone());
                state.scanned += rows.len() as u64;
                return Ok(Some((database, rows)));
            }
            state.databases.pop();
            state.after = None;
        }
        Ok(None)
    }

    /// Reserves capacity for an entry. Returns false if the cache is full.
    fn try_reserve(&self, bytes: u64) -> bool {
        let mut state = self.0.lock();
        let remaining = state.free_bytes.checked_sub(bytes);
        state.free_bytes = remaining.unwrap_or(state.free_bytes);
        remaining.is_some()
    }

    fn release(&self, bytes: u64) {
        self.0.lock().free_bytes += bytes;
    }
}

/// Caches pages of collections until the scan ends or the cache is full.
pub(super) fn run_worker(cache: &MetadataCache, cursor: &Cursor) -> io::Result<()> {
    loop {
        let token = cache.begin_read();
        let view = cache.raft.view()?;
        let Some((database, rows)) = cursor.next_page(&view)? else { return Ok(()) };
        for row in rows {
            let name = row.name.clone();
            let entry = Arc::new(CachedCollection::read(&view, row, &database)?);
            let bytes = entry.bytes().into();
            if !cursor.try_reserve(bytes) {
                return Ok(());
            }
            if cache.insert(&token, &name, &entry) {
                _ = cache.metrics.warmed.inc();
            } else {
                cursor.release(bytes)
            }
        }
    }
}
