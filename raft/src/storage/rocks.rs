//! The engine on RocksDB, with one column family for each space.
//!
//! All families are flushed atomically, so the unlogged rows that survive a crash are those of one moment. Recovery of
//! the WAL is point-in-time: a torn tail is truncated, and everything before it is kept. `synced.mark` reveals if that
//! removed acknowledged data. A process crash loses unsynced writes just as a power loss does.

mod reads;
mod small_tables;
mod spaces;

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::{
    Cache, ColumnFamily, DBRecoveryMode, DBWithThreadMode, FlushOptions, LruCacheOptions, Options, ReadOptions,
    SingleThreaded, WriteBatch, WriteBufferManager, WriteOptions,
};

use super::damage::{self, FirstErrors};
use super::engine::Engine;
use crate::kv::{Batch, KeyRange, Read, Space, Visitor};
use reads::PinnedView;
use small_tables::{SmallTables, TableId};

/// The mode only restricts creating and dropping column families, and spares each read a lock.
type Db = DBWithThreadMode<SingleThreaded>;

/// A quarter of these jobs run flushes, and the rest run compactions. Atomic flushes do not merge the memtables that
/// wait, so a single job would fall behind by its syncs.
const BACKGROUND_JOBS_MIN: usize = 8;
/// Few cache shards, because one SST's index or filter can take megabytes and would fill one of the default 64.
const CACHE_SHARD_BITS: i32 = 3;
/// The first read of an old segment of the Raft log verifies all of it. A small budget makes segments smaller.
const SEGMENT_BYTES_MAX: usize = 8 << 20;
const SEGMENTS_PER_BUDGET: usize = 16;
/// An upper bound for the header of a write batch, and for the overhead of each of its rows.
const OP_BYTES: usize = 12;
/// The WAL consists of several files. Without these options, recovery continues past a missing or truncated file.
const TRACK_WALS: &str = "track_and_verify_wals=true;track_and_verify_wals_in_manifest=true";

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
    database: Arc<Database>,
    /// Readers share this view until the next write, because creating or releasing a snapshot takes the DB mutex.
    last_view: Arc<Mutex<Option<Arc<PinnedView>>>>,
    budget: RocksBudget,
}

/// What the engine shares with its views.
struct Database {
    db: Db,
    /// Created once, because creating them costs as much as finding a row in memory.
    read_options: ReadOptions,
    small_tables: SmallTables,
    errors: FirstErrors,
}

/// RocksDB is compiled to use SSE 4.2 and PCLMUL (`.cargo/config.toml`), and would crash on a CPU without them.
#[cfg(target_arch = "x86_64")]
fn check_cpu() -> io::Result<()> {
    if std::is_x86_feature_detected!("sse4.2") && std::is_x86_feature_detected!("pclmulqdq") {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::Unsupported, "this processor lacks SSE 4.2 or PCLMUL, which Roost requires"))
}

#[cfg(not(target_arch = "x86_64"))]
fn check_cpu() -> io::Result<()> {
    Ok(())
}

fn to_io_error(error: rocksdb::Error) -> io::Error {
    damage::from_rocksdb(error.as_ref())
}

/// Without the file `CURRENT`, RocksDB would begin a new database, and delete the tables of the old one.
fn check_current_file(dir: &Path) -> io::Result<()> {
    if dir.try_exists()? && !dir.join("CURRENT").try_exists()? && has_file(dir, &["sst", "log"])? {
        return Err(damage::damage_error("RocksDB: Corruption: the file CURRENT is missing".to_owned()));
    }
    Ok(())
}

fn has_file(dir: &Path, extensions: &[&str]) -> io::Result<bool> {
    let paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    Ok(paths.iter().filter_map(|path| path.extension()?.to_str()).any(|ext| extensions.contains(&ext)))
}

impl RocksEngine {
    /// Opens or creates the database in `dir`. Fails if RocksDB detects corruption.
    pub fn open(dir: &Path, budget: RocksBudget) -> io::Result<Self> {
        check_cpu()?;
        let mut cache_options = LruCacheOptions::default();
        cache_options.set_capacity(budget.block_cache_bytes);
        cache_options.set_num_shard_bits(CACHE_SHARD_BITS);
        let cache = Cache::new_lru_cache_opts(&cache_options);
        let buffers = WriteBufferManager::new_write_buffer_manager(budget.write_buffer_bytes, false);
        check_current_file(dir)?;
        // WAL tracking would refuse a database that crashed during creation. `wal.rs` still detects real data loss.
        let is_unfinished = dir.join("CURRENT").try_exists()? && !has_file(dir, &["log"])?;
        let tracking = if is_unfinished { "" } else { TRACK_WALS };
        let mut options = Options::default().get_options_from_string(tracking).map_err(to_io_error)?;
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        options.set_atomic_flush(true);
        options.set_write_buffer_manager(&buffers);
        // Write the WAL only on sync. Rows are not durable earlier anyway, and the Raft thread saves a system call.
        options.set_manual_wal_flush(true);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        options.set_max_background_jobs(i32::try_from(cores.max(BACKGROUND_JOBS_MIN)).unwrap_or(i32::MAX));
        options.set_max_open_files(512);
        // Force a flush beyond this size, or a rarely written space would retain every WAL file since its last flush.
        options.set_max_total_wal_size(2 * budget.write_buffer_bytes as u64);
        options.set_keep_log_file_num(4);
        options.set_stats_dump_period_sec(0);
        // Smooths write-back, so that one sync does not wait for megabytes of table files.
        options.set_bytes_per_sync(1 << 20);
        let spaces = Space::ALL.into_iter().map(|space| spaces::descriptor(space, &cache, budget));
        let spaces = spaces.collect::<Result<Vec<_>, _>>().map_err(to_io_error)?;
        let db = Db::open_cf_descriptors(&options, dir, spaces).map_err(to_io_error)?;
        let database = Database {
            db,
            read_options: ReadOptions::default(),
            small_tables: SmallTables::default(),
            errors: FirstErrors::default(),
        };
        Ok(RocksEngine { database: Arc::new(database), last_view: Arc::default(), budget })
    }
}

impl Database {
    fn write_with(&self, batch: &Batch, options: &WriteOptions) -> io::Result<()> {
        let bytes = batch.ops.iter().map(|(_, key, value)| OP_BYTES + key.len() + value.as_ref().map_or(0, Vec::len));
        let mut rows = WriteBatch::with_capacity_bytes(OP_BYTES + bytes.sum::<usize>());
        for (space, from, to) in &batch.range_deletes {
            let family = self.family(*space)?;
            match to {
                Some(to) => rows.delete_range_cf(family, from, to),
                // A range deletion needs an end key, and there is no maximum key, so end after the last stored one.
                None => match self.last_key(*space)? {
                    Some(last) if last >= *from => rows.delete_range_cf(family, from, &next_key(&last)),
                    _ => {}
                },
            }
        }
        for ops in batch.ops.chunk_by(|(prev, ..), (next, ..)| prev == next) {
            let [(space, ..), ..] = ops else { continue };
            let family = self.family(*space)?;
            for (_, key, value) in ops {
                match value {
                    Some(value) => rows.put_cf(family, key, value),
                    None => rows.delete_cf(family, key),
                }
            }
        }
        let tables = TableId::of_batch(batch);
        self.small_tables.begin_write(&tables);
        let written = self.db.write_opt(rows, options);
        self.small_tables.end_write(&tables, self.db.latest_sequence_number());
        // Once a compaction has hit corruption, all later writes fail with that error.
        written.map_err(|error| self.errors.record(&error))
    }

    fn last_key(&self, space: Space) -> io::Result<Option<Vec<u8>>> {
        let mut rows = self.db.raw_iterator_cf(self.family(space)?);
        rows.seek_to_last();
        rows.status().map_err(|error| self.errors.record_read(&error))?;
        Ok(rows.key().map(<[u8]>::to_vec))
    }

    fn family(&self, space: Space) -> io::Result<&ColumnFamily> {
        self.db.cf_handle(space.name()).ok_or_else(|| io::Error::other(format!("no column family {}", space.name())))
    }
}

/// Returns the first key after this one.
fn next_key(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl Read for RocksEngine {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.database.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.database.scan(space, range, reverse, visit)
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: Batch) -> io::Result<()> {
        self.database.write_with(&batch, &WriteOptions::default())
    }

    fn write_unlogged(&self, batch: Batch) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.database.write_with(&batch, &options)
    }

    fn sync(&self) -> io::Result<()> {
        self.database.db.flush_wal(true).map_err(to_io_error)
    }

    fn pin(&self) -> Arc<dyn Read> {
        let sequence = self.database.db.latest_sequence_number();
        if let Some(view) = self.last_view.lock().as_ref().filter(|view| view.sequence >= sequence) {
            return view.clone();
        }
        let view = Arc::new(PinnedView::new(self.database.clone()));
        // Keep the old view in a variable, so that it is dropped after the lock is released.
        let _outdated = self.last_view.lock().replace(view.clone());
        view
    }

    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.sync()?;
        // Only deletes whole files, including a file whose last key is `to`.
        self.database.db.delete_file_in_range_cf(self.database.family(space)?, from, to).map_err(to_io_error)
    }

    fn flush(&self) -> io::Result<()> {
        // A flush of some families would be atomic only among these.
        let families = Space::ALL.into_iter().map(|space| self.database.family(space));
        let families = families.collect::<io::Result<Vec<_>>>()?;
        let flushed = self.database.db.flush_cfs_opt(&families, &FlushOptions::default());
        flushed.map_err(|error| self.database.errors.record(&error))
    }

    fn log_segment_bytes(&self) -> u64 {
        (self.budget.write_buffer_bytes / SEGMENTS_PER_BUDGET).min(SEGMENT_BYTES_MAX) as u64
    }

    fn size(&self, space: Space) -> u64 {
        let Ok(family) = self.database.family(space) else { return 0 };
        let bytes = |name: &str| self.database.db.property_int_value_cf(family, name).ok().flatten().unwrap_or(0);
        bytes("rocksdb.live-sst-files-size") + bytes("rocksdb.cur-size-all-mem-tables")
    }

    fn damage(&self) -> Option<String> {
        self.database.errors.damage.get().cloned()
    }

    fn failed_read(&self) -> Option<String> {
        self.database.errors.failed_read.get().cloned()
    }

    fn is_stalled(&self) -> bool {
        let value = |name: &str| self.database.db.property_int_value(name).ok().flatten().unwrap_or(0);
        value("rocksdb.is-write-stopped") > 0 || value("rocksdb.actual-delayed-write-rate") > 0
    }
}
