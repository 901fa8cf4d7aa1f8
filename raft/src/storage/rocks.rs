//! The engine on RocksDB: one column family for each space, and one write-ahead log.
//!
//! Recovery is point-in-time: a torn tail of the log is cut, and everything before it is kept. `wal.rs` refuses a disk
//! on which this cut removed acknowledged data. Writes are never reordered, because every durability argument of this
//! crate rests on the order of that one log. Writes reach the log's file when it is synced, or when there are many of
//! them. Unsynced writes may therefore be lost with the process, not only with the machine.

mod spaces;

use std::io;
use std::mem::ManuallyDrop;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::{
    BoundColumnFamily, Cache, DBRawIteratorWithThreadMode, DBRecoveryMode, DBWithThreadMode, FlushOptions,
    LruCacheOptions, MultiThreaded, Options, ReadOptions, SnapshotWithThreadMode, WriteBatch, WriteBufferManager,
    WriteOptions,
};

use super::damage::{self, FirstDamage};
use super::engine::Engine;
use crate::kv::{Batch, KeyRange, Read, Space, Visit};

type Db = DBWithThreadMode<MultiThreaded>;

/// A quarter of these jobs flush, the others merge.
const BACKGROUND_JOBS_MIN: usize = 4;
/// The index or filter of one table can take megabytes, which would fill one of RocksDB's usual 64 shards.
const CACHE_SHARD_BITS: i32 = 3;
/// Enough for the header of a write batch, and for that of each of its rows.
const OP_BYTES: usize = 12;
/// The log consists of several files. Without these options, recovery goes on behind one that is lost or cut.
const TRACK_LOGS: &str = "track_and_verify_wals=true;track_and_verify_wals_in_manifest=true";

/// Memory that the whole process gives to RocksDB, in bytes. Indexes and filters of open tables may exceed it.
#[derive(Clone, Copy, Debug)]
pub struct RocksBudget {
    pub block_cache_bytes: usize,
    pub write_buffer_bytes: usize,
}

impl Default for RocksBudget {
    fn default() -> Self {
        RocksBudget { block_cache_bytes: 256 << 20, write_buffer_bytes: 128 << 20 }
    }
}

/// A RocksDB database that holds every [`Space`].
#[derive(Clone)]
pub struct RocksEngine {
    db: Arc<Db>,
    /// Created once, because creating them costs as much as finding a row in memory.
    reading: Arc<ReadOptions>,
    /// Readers share it until the next write. A new one takes RocksDB's central lock, and so does its release.
    last_view: Arc<Mutex<Option<Arc<PinnedView>>>>,
    damage: FirstDamage,
}

/// RocksDB is built for these instructions (`.cargo/config.toml`). Without them, the process would crash at the first
/// one.
#[cfg(target_arch = "x86_64")]
fn check_processor() -> io::Result<()> {
    if std::is_x86_feature_detected!("sse4.2") && std::is_x86_feature_detected!("pclmulqdq") {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::Unsupported, "this processor lacks SSE 4.2 or PCLMUL, which Roost requires"))
}

#[cfg(not(target_arch = "x86_64"))]
fn check_processor() -> io::Result<()> {
    Ok(())
}

fn storage(error: rocksdb::Error) -> io::Error {
    damage::of_rocksdb(error.as_ref())
}

/// Without the file `CURRENT`, RocksDB would begin a new database, and delete the tables of the old one.
fn check_current(dir: &Path) -> io::Result<()> {
    if dir.try_exists()? && !dir.join("CURRENT").try_exists()? && has_file(dir, &["sst", "log"])? {
        return Err(damage::damaged("RocksDB: Corruption: the file CURRENT is missing".to_owned()));
    }
    Ok(())
}

fn has_file(dir: &Path, extensions: &[&str]) -> io::Result<bool> {
    let paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    Ok(paths.iter().filter_map(|path| path.extension()?.to_str()).any(|found| extensions.contains(&found)))
}

impl RocksEngine {
    /// Opens or creates the database in `dir`. Fails if RocksDB detects corruption.
    pub fn open(dir: &Path, budget: RocksBudget) -> io::Result<Self> {
        check_processor()?;
        let mut caching = LruCacheOptions::default();
        caching.set_capacity(budget.block_cache_bytes);
        caching.set_num_shard_bits(CACHE_SHARD_BITS);
        let cache = Cache::new_lru_cache_opts(&caching);
        let buffers = WriteBufferManager::new_write_buffer_manager(budget.write_buffer_bytes, false);
        check_current(dir)?;
        // RocksDB would refuse a database whose creation a crash has interrupted. `synced.mark` shows any real loss.
        let is_unfinished = dir.join("CURRENT").try_exists()? && !has_file(dir, &["log"])?;
        let tracking = if is_unfinished { "" } else { TRACK_LOGS };
        let mut options = Options::default().get_options_from_string(tracking).map_err(storage)?;
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        options.set_write_buffer_manager(&buffers);
        // The sync writes the log. Rows are not durable before it anyway, and Raft's thread makes no system call.
        options.set_manual_wal_flush(true);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        options.set_max_background_jobs(i32::try_from(cores.max(BACKGROUND_JOBS_MIN)).unwrap_or(i32::MAX));
        options.set_max_open_files(512);
        // Otherwise a rarely written space would keep every log since its last flush. Beyond this size it is flushed.
        options.set_max_total_wal_size(2 * budget.write_buffer_bytes as u64);
        options.set_keep_log_file_num(4);
        options.set_stats_dump_period_sec(0);
        // Smooths write-back, so that one sync does not wait for megabytes of table files.
        options.set_bytes_per_sync(1 << 20);
        let spaces = Space::ALL.into_iter().map(|space| spaces::describe(space, &cache, budget));
        let spaces = spaces.collect::<Result<Vec<_>, _>>().map_err(storage)?;
        let db = Db::open_cf_descriptors(&options, dir, spaces).map_err(storage)?;
        Ok(RocksEngine {
            db: Arc::new(db),
            reading: Arc::default(),
            last_view: Arc::default(),
            damage: FirstDamage::default(),
        })
    }

    fn last_key(&self, space: Space) -> io::Result<Option<Vec<u8>>> {
        let mut rows = self.db.raw_iterator_cf(&self.family(space)?);
        rows.seek_to_last();
        rows.status().map_err(|error| self.damage.record(&error))?;
        Ok(rows.key().map(<[u8]>::to_vec))
    }

    fn family(&self, space: Space) -> io::Result<Arc<BoundColumnFamily<'_>>> {
        family(&self.db, space)
    }
}

fn family(db: &Db, space: Space) -> io::Result<Arc<BoundColumnFamily<'_>>> {
    db.cf_handle(space.name()).ok_or_else(|| io::Error::other(format!("no column family {}", space.name())))
}

/// Returns the first key after this one.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns read options that are bounded to `range`, so that an iterator never reads tombstones beyond it.
fn bounded(range: KeyRange<'_>) -> ReadOptions {
    let mut options = ReadOptions::default();
    match range.from {
        Bound::Included(key) => options.set_iterate_lower_bound(key),
        Bound::Excluded(key) => options.set_iterate_lower_bound(after(key)),
        Bound::Unbounded => {}
    }
    match range.to {
        Bound::Included(key) => options.set_iterate_upper_bound(after(key)),
        Bound::Excluded(key) => options.set_iterate_upper_bound(key),
        Bound::Unbounded => {}
    }
    options
}

fn walk(
    mut rows: DBRawIteratorWithThreadMode<'_, Db>,
    reverse: bool,
    visit: &mut Visit<'_>,
    damage: &FirstDamage,
) -> io::Result<()> {
    if reverse {
        rows.seek_to_last()
    } else {
        rows.seek_to_first()
    }
    while let Some((key, value)) = rows.item() {
        if let ControlFlow::Break(()) = visit(key, value)? {
            return Ok(());
        }
        if reverse { rows.prev() } else { rows.next() }
    }
    rows.status().map_err(|error| damage.record(&error))
}

impl Read for RocksEngine {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let row = self.db.get_pinned_cf_opt(&self.family(space)?, key, &self.reading);
        let row = row.map_err(|error| self.damage.record(&error))?;
        Ok(row.map(|row| row.to_vec()))
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        walk(self.db.raw_iterator_cf_opt(&self.family(space)?, bounded(range)), reverse, visit, &self.damage)
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: Batch) -> io::Result<()> {
        let bytes = batch.ops.iter().map(|(_, key, value)| OP_BYTES + key.len() + value.as_ref().map_or(0, Vec::len));
        let mut rows = WriteBatch::with_capacity_bytes(OP_BYTES + bytes.sum::<usize>());
        for (space, from, to) in &batch.cleared {
            let family = self.family(*space)?;
            match to {
                Some(to) => rows.delete_range_cf(&family, from, to),
                // RocksDB needs an end for the deletion, and no key is above all others.
                None => match self.last_key(*space)? {
                    Some(last) if last >= *from => rows.delete_range_cf(&family, from, &after(&last)),
                    _ => {}
                },
            }
        }
        for ops in batch.ops.chunk_by(|(one, ..), (next, ..)| one == next) {
            let [(space, ..), ..] = ops else { continue };
            let family = self.family(*space)?;
            for (_, key, value) in ops {
                match value {
                    Some(value) => rows.put_cf(&family, key, value),
                    None => rows.delete_cf(&family, key),
                }
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(false);
        // Damage that a compaction has met fails all later writes.
        self.db.write_opt(rows, &options).map_err(|error| self.damage.record(&error))
    }

    fn sync(&self) -> io::Result<()> {
        self.db.flush_wal(true).map_err(storage)
    }

    fn pin(&self) -> Arc<dyn Read> {
        let sequence = self.db.latest_sequence_number();
        if let Some(view) = self.last_view.lock().as_ref().filter(|view| view.sequence >= sequence) {
            return view.clone();
        }
        let view = Arc::new(PinnedView::new(self.db.clone(), self.damage.clone()));
        // It is released after the lock.
        let _outdated = self.last_view.lock().replace(view.clone());
        view
    }

    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.sync()?;
        // Only deletes whole files, including a file whose last key is `to`.
        self.db.delete_file_in_range_cf(&self.family(space)?, from, to).map_err(storage)
    }

    fn flush(&self, space: Space) -> io::Result<()> {
        let mut options = FlushOptions::default();
        options.set_wait(false);
        self.db.flush_cf_opt(&self.family(space)?, &options).map_err(storage)
    }

    fn size(&self, space: Space) -> u64 {
        let Ok(family) = self.family(space) else { return 0 };
        let bytes = |name: &str| self.db.property_int_value_cf(&family, name).ok().flatten().unwrap_or(0);
        bytes("rocksdb.live-sst-files-size") + bytes("rocksdb.cur-size-all-mem-tables")
    }

    fn damage(&self) -> Option<String> {
        self.damage.get()
    }

    fn stalled(&self) -> bool {
        let value = |name: &str| self.db.property_int_value(name).ok().flatten().unwrap_or(0);
        value("rocksdb.is-write-stopped") > 0 || value("rocksdb.actual-delayed-write-rate") > 0
    }
}

/// Owns a RocksDB snapshot together with the database that it points into. The only place where a lifetime is extended.
struct PinnedView {
    // Dropped manually, before `db`.
    snapshot: ManuallyDrop<SnapshotWithThreadMode<'static, Db>>,
    db: Arc<Db>,
    /// The snapshot has at least the writes up to this number.
    sequence: u64,
    /// Refers to the snapshot.
    reading: ReadOptions,
    damage: FirstDamage,
}

#[allow(unsafe_code, reason = "RocksDB's snapshot borrows its database; here they live and die together")]
impl PinnedView {
    fn new(db: Arc<Db>, damage: FirstDamage) -> Self {
        let sequence = db.latest_sequence_number();
        let snapshot = db.snapshot();
        // SAFETY: the snapshot borrows the heap allocation behind `db`, which this value keeps alive and never moves;
        // `Drop` releases the snapshot first, and no reference with the extended lifetime leaves this type.
        let snapshot = unsafe {
            std::mem::transmute::<SnapshotWithThreadMode<'_, Db>, SnapshotWithThreadMode<'static, Db>>(snapshot)
        };
        let mut reading = ReadOptions::default();
        reading.set_snapshot(&snapshot);
        PinnedView { snapshot: ManuallyDrop::new(snapshot), db, sequence, reading, damage }
    }
}

#[allow(unsafe_code, reason = "the snapshot must go before the database that it borrows")]
impl Drop for PinnedView {
    fn drop(&mut self) {
        // SAFETY: dropped exactly once, here, while `db` is still alive.
        unsafe { ManuallyDrop::drop(&mut self.snapshot) }
    }
}

impl Read for PinnedView {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.db.get_cf_opt(&family(&self.db, space)?, key, &self.reading).map_err(|error| self.damage.record(&error))
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        walk(self.snapshot.raw_iterator_cf_opt(&family(&self.db, space)?, bounded(range)), reverse, visit, &self.damage)
    }

    fn scan_uncached(&self, space: Space, range: KeyRange<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        let mut options = bounded(range);
        options.fill_cache(false);
        walk(self.snapshot.raw_iterator_cf_opt(&family(&self.db, space)?, options), false, visit, &self.damage)
    }
}
