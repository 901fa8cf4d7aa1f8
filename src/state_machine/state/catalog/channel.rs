//! Allocates pchannels to a collection's shards. Allocation runs in apply, so it always sees current usage counts.

use std::io;

use roost_machine::kv::{Read, Txn};

use crate::pb::store;
use crate::state::CommandContext;
use crate::state::data::segment;
use crate::state::engine::limits::{MAX_CHANNEL_PREFIX_BYTES, MAX_PCHANNELS};
use crate::state::engine::tables::{BROADCASTS, CHANNEL_ORDER, CHANNEL_USAGE, CHANNELS_BY_USAGE};
use crate::state::streaming::{orphan, pchannel, quarantine};

/// The default number of pchannels; a cluster may start with fewer or add more. Also the maximum shards per collection.
pub const PCHANNELS: u16 = 16;
/// How many of the least used pchannels are sorted by name. Few clusters have more; the rest are ordered by number.
const MAX_CANDIDATES: usize = 64;
/// The default prefix of physical channel names, followed by `_` and a number.
const DEFAULT_PREFIX: &str = "by-dev-rootcoord-dml";

/// Returns the name of a physical channel in a cluster with the default names.
pub fn pchannel_name(number: u16) -> String {
    ChannelNames::default().name(number)
}

/// The naming scheme of this cluster's physical channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelNames {
    prefix: String,
    /// Explicit names, indexed by pchannel number. Empty if the names are derived from the prefix.
    topics: Vec<String>,
}

impl Default for ChannelNames {
    fn default() -> Self {
        ChannelNames { prefix: DEFAULT_PREFIX.to_owned(), topics: Vec::new() }
    }
}

impl ChannelNames {
    pub(crate) fn read(read: &dyn Read) -> io::Result<Self> {
        let store::Streaming { channel_prefix, topics, .. } = pchannel::streaming_meta(read)?;
        let prefix = if channel_prefix.is_empty() { DEFAULT_PREFIX.to_owned() } else { channel_prefix };
        Ok(ChannelNames { prefix, topics })
    }

    /// Whether the name is valid for a pchannel. Milvus treats a name with a `v` after its last `_` as a vchannel.
    pub fn is_valid_topic(name: &str) -> bool {
        (1..=MAX_CHANNEL_PREFIX_BYTES).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_graphic())
            && name.rsplit_once('_').is_none_or(|(_, suffix)| !suffix.contains('v'))
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    pub fn name(&self, number: u16) -> String {
        self.topics.get(usize::from(number)).cloned().unwrap_or_else(|| format!("{}_{number}", self.prefix))
    }

    /// Returns the number in the name of a physical channel, or `None` if the name is invalid.
    pub(crate) fn number(&self, name: &str) -> Option<u16> {
        if !self.topics.is_empty() {
            return u16::try_from(self.topics.iter().position(|topic| topic == name)?).ok();
        }
        let number: u16 = name.strip_prefix(self.prefix.as_str())?.strip_prefix('_')?.parse().ok()?;
        (usize::from(number) < MAX_PCHANNELS && self.name(number) == name).then_some(number)
    }
}

/// Whether any collection was ever placed on physical channels, which fixes their names.
pub(crate) fn ever_allocated(read: &dyn Read) -> io::Result<bool> {
    Ok(!CHANNEL_USAGE.page(read, &(), None, 1)?.is_empty())
}

/// Whether the pchannels can no longer be renamed or reduced in number.
pub(crate) fn is_layout_fixed(read: &dyn Read) -> io::Result<bool> {
    Ok(pchannel::streaming_meta(read)?.pchannels > 0
        || ever_allocated(read)?
        || !BROADCASTS.page(read, &(), None, 1)?.is_empty())
}

impl store::Streaming {
    /// Returns the number of initial pchannels, which can be allocated even before their rows exist.
    pub fn initial_pchannel_count(&self) -> u16 {
        u16::try_from(self.initial_pchannels).ok().filter(|count| *count > 0).unwrap_or(PCHANNELS)
    }

    /// Returns the number of pchannels that can be allocated, including those added later.
    pub fn pchannel_count(&self) -> u16 {
        u16::try_from(self.pchannels).unwrap_or(u16::MAX).max(self.initial_pchannel_count())
    }
}

/// The channels of one collection, by shard.
pub(crate) struct Allocation {
    pub pchannels: Vec<String>,
    pub vchannels: Vec<String>,
}

/// Places each shard on its own pchannel, first on those with the fewest vchannels, then by name. `shards` is at most
/// the number of pchannels.
pub(crate) fn allocate(ctx: &mut CommandContext<'_, '_>, collection_id: i64, shards: u32) -> io::Result<Allocation> {
    let limit = usize::try_from(shards).unwrap_or(usize::MAX);
    let mut candidates = least_used(ctx.txn, limit.max(MAX_CANDIDATES))?;
    if ctx.rules.orders_pchannels_by_name() {
        candidates.sort_by_cached_key(|(vchannels, number)| (*vchannels, number.to_string()));
    }
    let names = ChannelNames::read(ctx.txn)?;
    let mut allocation = Allocation { pchannels: Vec::new(), vchannels: Vec::new() };
    for (shard, number) in (0..shards).zip(numbers(candidates)) {
        update_count(ctx.txn, number, |vchannels| vchannels.checked_add(1))?;
        let pchannel = names.name(number);
        allocation.vchannels.push(format!("{pchannel}_{collection_id}v{shard}"));
        allocation.pchannels.push(pchannel);
    }
    Ok(allocation)
}

/// Chooses new channels for an undrop (the recovery of a dropped collection), without updating the usage counts. The
/// vchannel suffixes continue after the old ones. The old pchannels are the last choice: a streaming node tracks a
/// collection there by id alone, so a late duplicate of the drop would remove it again, and inserts for an old vchannel
/// would be accepted. Pchannels with an orphan of the collection (a vchannel created after the restored backup) are
/// excluded, so the result may have too few channels.
pub(crate) fn choose_for_undrop(ctx: &mut CommandContext<'_, '_>, old: &store::Collection) -> io::Result<Allocation> {
    let first = undrop_first_suffix(ctx, old)?;
    let excluded = if ctx.rules.undrop_avoids_orphans() { orphan::pchannels(ctx.txn, old.id)? } else { Vec::new() };
    let txn = &mut *ctx.txn;
    let names = ChannelNames::read(txn)?;
    let mut candidates = numbers(least_used(txn, MAX_CANDIDATES)?);
    candidates.retain(|number| !excluded.contains(&names.name(*number)));
    candidates.sort_by_cached_key(|number| old.pchannels.contains(&names.name(*number)));
    let pchannels: Vec<String> = candidates.into_iter().take(old.vchannels.len()).map(|n| names.name(n)).collect();
    let vchannel = |(pchannel, shard)| format!("{pchannel}_{}v{shard}", old.id);
    let vchannels = pchannels.iter().zip(first..).map(vchannel).collect();
    Ok(Allocation { pchannels, vchannels })
}

/// Returns the first new vchannel suffix. After a restore the WALs may have unknown vchannels, so the time is used.
fn undrop_first_suffix(ctx: &CommandContext<'_, '_>, old: &store::Collection) -> io::Result<u64> {
    let next = u64::from(old.vchannels.last().and_then(|vchannel| segment::shard_of(vchannel)).unwrap_or(0)) + 1;
    if !quarantine::expects_replay(ctx.txn)? {
        return Ok(next);
    }
    // The suffix modulo the shard count must still equal the shard index.
    let now_s = (ctx.now_ms / 1000).min(i32::MAX.unsigned_abs().into());
    Ok(next.max(now_s.next_multiple_of(old.vchannels.len().max(1) as u64)))
}

fn numbers(entries: Vec<(u64, u16)>) -> Vec<u16> {
    entries.into_iter().map(|(_, number)| number).collect()
}

/// Returns the `limit` least used pchannels as (vchannel count, pchannel number), from the usage index. First adds any
/// missing pchannels to the index.
fn least_used(txn: &mut Txn<'_>, limit: usize) -> io::Result<Vec<(u64, u16)>> {
    let before = IndexBounds::read(txn)?;
    let total = pchannel::count(txn)?;
    let mut bounds = before;
    for number in before.channels..total {
        let entry = (usage(txn, number)?, number);
        CHANNELS_BY_USAGE.put(txn, &entry, &store::Present {});
        bounds = IndexBounds { channels: total, first: bounds.first.min(entry) };
    }
    let entries = CHANNELS_BY_USAGE.keys(txn, &bounds.first, &(u64::MAX, u16::MAX), limit)?;
    bounds.first = entries.first().copied().unwrap_or(bounds.first);
    if bounds != before {
        bounds.put(txn);
    }
    Ok(entries)
}

/// The stored bounds of the usage index, which save reads from searching for them.
#[derive(Clone, Copy, PartialEq, Eq)]
struct IndexBounds {
    /// How many pchannels the index contains, counted from number 0.
    channels: u16,
    /// The lowest entry. Every allocation deletes the lowest entry, so a scan from the start of the table would have to
    /// skip all of those tombstones.
    first: (u64, u16),
}

impl IndexBounds {
    fn read(read: &dyn Read) -> io::Result<Self> {
        let row = CHANNEL_ORDER.get_or_default(read, &())?;
        let narrow = |number: u32| {
            u16::try_from(number).map_err(|_| CHANNEL_ORDER.corrupt(&CHANNEL_ORDER.key(&()), "number out of range"))
        };
        Ok(IndexBounds { channels: narrow(row.channels)?, first: (row.first_vchannels, narrow(row.first_number)?) })
    }

    fn put(self, txn: &mut Txn<'_>) {
        let IndexBounds { channels, first: (first_vchannels, first_number) } = self;
        let row = store::ChannelOrder { channels: channels.into(), first_vchannels, first_number: first_number.into() };
        CHANNEL_ORDER.put(txn, &(), &row);
    }
}

/// Releases the channels of a dropped collection.
pub(crate) fn release(txn: &mut Txn<'_>, pchannels: &[String]) -> io::Result<()> {
    update_counts(txn, pchannels, |vchannels| vchannels.checked_sub(1))
}

/// Increments the usage counts of the pchannels from [`choose_for_undrop`].
pub(crate) fn acquire(txn: &mut Txn<'_>, pchannels: &[String]) -> io::Result<()> {
    update_counts(txn, pchannels, |vchannels| vchannels.checked_add(1))
}

fn update_counts(txn: &mut Txn<'_>, pchannels: &[String], change: fn(u64) -> Option<u64>) -> io::Result<()> {
    let names = ChannelNames::read(txn)?;
    for pchannel in pchannels {
        let number =
            names.number(pchannel).ok_or_else(|| CHANNEL_USAGE.corrupt(pchannel.as_bytes(), "unknown pchannel"))?;
        update_count(txn, number, change)?;
    }
    Ok(())
}

pub(crate) fn vchannel_count(read: &dyn Read, pchannel: &str) -> io::Result<u64> {
    match ChannelNames::read(read)?.number(pchannel) {
        Some(number) => usage(read, number),
        None => Ok(0),
    }
}

fn usage(read: &dyn Read, number: u16) -> io::Result<u64> {
    Ok(CHANNEL_USAGE.get_or_default(read, &number)?.vchannels)
}

fn update_count(txn: &mut Txn<'_>, number: u16, change: impl FnOnce(u64) -> Option<u64>) -> io::Result<()> {
    let before = usage(txn, number)?;
    let vchannels = change(before)
        .ok_or_else(|| CHANNEL_USAGE.corrupt(&CHANNEL_USAGE.key(&number), "the count would leave its range"))?;
    CHANNEL_USAGE.put(txn, &number, &store::ChannelUse { vchannels });
    let bounds = IndexBounds::read(txn)?;
    if number < bounds.channels {
        CHANNELS_BY_USAGE.delete(txn, &(before, number));
        CHANNELS_BY_USAGE.put(txn, &(vchannels, number), &store::Present {});
        if (vchannels, number) < bounds.first {
            IndexBounds { first: (vchannels, number), ..bounds }.put(txn);
        }
    }
    Ok(())
}
