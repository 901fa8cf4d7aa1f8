//! RocksDB options for the column family of each key space ([`Space`]).

use rocksdb::{
    BlockBasedOptions, BlockBasedTablePinningTier, Cache, ColumnFamilyDescriptor, DBCompressionType, Options,
};

use super::RocksBudget;
use crate::kv::Space;

/// The numbers of level-0 files in a space at which RocksDB slows down and stops all writers. A bulk load quickly
/// reaches the defaults of 20 and 36, which would also delay Raft log appends.
const L0_SLOWDOWN_TRIGGER: i32 = 128;
const L0_STOP_TRIGGER: i32 = 256;
/// The number of memtables that share the write buffer budget.
const WRITE_BUFFERS: usize = 8;
/// The number of a space's memtables that may wait for their flush before writers stall, and Raft with them.
const UNFLUSHED_MEMTABLES_MAX: i32 = 16;
/// Clients' keys may be scattered over all files. Merging twice as many memtables at once rewrites those half as often.
const KEYS_L0_COMPACTION_TRIGGER: i32 = 8;
/// RocksDB rewrites each bottommost file once, to drop data kept for pinned views. Append-only rows reach that level
/// immediately, and would all be written twice. Most are deleted within this delay, in seconds.
const BOTTOMMOST_DELAY: &str = "bottommost_file_compaction_delay=600";

pub(super) fn descriptor(
    space: Space,
    cache: &Cache,
    budget: RocksBudget,
) -> Result<ColumnFamilyDescriptor, rocksdb::Error> {
    let append_only = [Space::LOG, Space::REVISIONS].contains(&space);
    let mut family = Options::default().get_options_from_string(if append_only { BOTTOMMOST_DELAY } else { "" })?;
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    // Pin index and filter blocks: after an eviction, a whole index would be decompressed to find one row.
    table.set_unpartitioned_pinning_tier(BlockBasedTablePinningTier::All);
    // Bloom filters would not help append-only spaces, whose files do not overlap, or versions, which are only scanned.
    if !append_only && space != Space::VERSIONS {
        add_filters(&mut family, &mut table);
    }
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_write_buffer_size(budget.write_buffer_bytes / WRITE_BUFFERS);
    family.set_max_write_buffer_number(UNFLUSHED_MEMTABLES_MAX);
    family.set_level_zero_slowdown_writes_trigger(L0_SLOWDOWN_TRIGGER);
    family.set_level_zero_stop_writes_trigger(L0_STOP_TRIGGER);
    if space == Space::KEYS {
        family.set_level_zero_file_num_compaction_trigger(KEYS_L0_COMPACTION_TRIGGER);
    }
    if [Space::STATE, Space::REVISIONS].contains(&space) {
        shrink_upper_levels(&mut family);
    }
    Ok(ColumnFamilyDescriptor::new(space.name(), family))
}

/// Most rows that apply looks up do not exist yet. Bloom filters avoid searching memtables and SST files for them.
fn add_filters(family: &mut Options, table: &mut BlockBasedOptions) {
    table.set_bloom_filter(10.0, false);
    family.set_memtable_prefix_bloom_ratio(0.05);
    family.set_memtable_whole_key_filtering(true);
}

/// Every flushed memtable spans the whole key range, so it is compacted with the whole first level. By default that
/// level holds up to 256 MiB, which would be rewritten for every few megabytes. Files grow from level to level, so that
/// a large state needs few of them. The history's memtables also span it, while its oldest rows are being deleted.
fn shrink_upper_levels(family: &mut Options) {
    family.set_max_bytes_for_level_base(16 << 20);
    family.set_target_file_size_base(4 << 20);
    family.set_target_file_size_multiplier(4);
}
