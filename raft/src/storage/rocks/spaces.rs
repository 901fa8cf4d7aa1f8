//! The options of each space's column family.

use rocksdb::{
    BlockBasedOptions, BlockBasedTablePinningTier, Cache, ColumnFamilyDescriptor, DBCompressionType, Options,
};

use super::RocksBudget;
use crate::kv::Space;

/// Number of unmerged tables of a space at which RocksDB slows all writers down, and at which it stops them. A bulk
/// load soon reaches RocksDB's defaults of 20 and 36, which would also delay the log's appends.
const WAITING_TABLES_SLOW: i32 = 128;
const WAITING_TABLES_STOP: i32 = 256;
/// Parts of the memory for written rows. A space may fill all of them before its writers wait for the disk.
const WRITE_BUFFERS: usize = 16;
/// RocksDB rewrites each file of the last level once, to drop what pinned views have needed. Rows in the order of their
/// writing reach that level at once, and would all be written twice. Most are deleted before this many seconds.
const REWRITE_LATER: &str = "bottommost_file_compaction_delay=600";

pub(super) fn describe(
    space: Space,
    cache: &Cache,
    budget: RocksBudget,
) -> Result<ColumnFamilyDescriptor, rocksdb::Error> {
    let is_appended = [Space::LOG, Space::REVISIONS].contains(&space);
    let mut family = Options::default().get_options_from_string(if is_appended { REWRITE_LATER } else { "" })?;
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    // Every read needs them. Once evicted, a whole index would be decompressed to find one row.
    table.set_unpartitioned_pinning_tier(BlockBasedTablePinningTier::All);
    // Appended rows are in files that do not overlap, and versions are only scanned.
    if !is_appended && space != Space::VERSIONS {
        add_filters(&mut family, &mut table);
    }
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_write_buffer_size(budget.write_buffer_bytes / WRITE_BUFFERS);
    family.set_max_write_buffer_number(WRITE_BUFFERS as i32);
    family.set_level_zero_slowdown_writes_trigger(WAITING_TABLES_SLOW);
    family.set_level_zero_stop_writes_trigger(WAITING_TABLES_STOP);
    if space == Space::STATE {
        shrink_upper_levels(&mut family);
    }
    Ok(ColumnFamilyDescriptor::new(space.name(), family))
}

/// Most rows that apply looks up are new. With filters, neither buffers nor tables are searched for them.
fn add_filters(family: &mut Options, table: &mut BlockBasedOptions) {
    table.set_bloom_filter(10.0, false);
    family.set_memtable_prefix_bloom_ratio(0.05);
    family.set_memtable_whole_key_filtering(true);
}

/// The keys of every flushed buffer span the whole space, so it is merged with the whole first level. By default that
/// level has up to 256 MiB, which would be rewritten for every few megabytes. Files grow from level to level, so that a
/// large state has few.
fn shrink_upper_levels(family: &mut Options) {
    family.set_max_bytes_for_level_base(16 << 20);
    family.set_target_file_size_base(4 << 20);
    family.set_target_file_size_multiplier(4);
}
