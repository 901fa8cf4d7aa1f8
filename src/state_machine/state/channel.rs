//! Chooses the physical channels for a collection's shards. Apply makes the choice, so it always matches the counts.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::context::CommandContext;
use super::limits::{MAX_CHANNEL_PREFIX_BYTES, MAX_PCHANNELS};
use super::tables::{BROADCASTS, CHANNEL_ORDER, CHANNEL_USE, CHANNELS_BY_USE};
use super::{orphan, pchannel, quarantine, segment};
use crate::pb::store;

/// Number of physical channels of a cluster, unless it began with fewer or has added some. Also the maximum
/// number of shards of a collection.
pub const PCHANNELS: u16 = 16;
/// The first apply version that keeps pchannels sorted by use. Before it, all counts were read.
const ORDERED_SINCE: u32 = 7;
/// The first apply version in which names decide between equally used pchannels, as in Milvus: 10 precedes 2.
const BY_NAME_SINCE: u32 = 9;
/// Number of pchannels among which names decide. Clusters with more are rare, and their numbers decide between the
/// others.
const COMPARED_BY_NAME: usize = 64;
/// The default prefix of physical channel names, followed by `_` and a number.
const USUAL_PREFIX: &str = "by-dev-rootcoord-dml";

/// Returns the name of a physical channel in a cluster with the default names.
pub fn pchannel_name(number: u16) -> String {
    ChannelNames::default().of(number)
}

/// The naming scheme of this cluster's physical channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelNames {
    prefix: String,
    /// The names by number, if they do not follow from the prefix.
    topics: Vec<String>,
}

impl Default for ChannelNames {
    fn default() -> Self {
        ChannelNames { prefix: USUAL_PREFIX.to_owned(), topics: Vec::new() }
    }
}

impl ChannelNames {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let store::Streaming { channel_prefix, topics, .. } = pchannel::streaming(read)?;
        let prefix = if channel_prefix.is_empty() { USUAL_PREFIX.to_owned() } else { channel_prefix };
        Ok(ChannelNames { prefix, topics })
    }

    /// Whether a pchannel may have this name. Milvus takes one with a `v` after its last `_` for a vchannel.
    pub fn is_topic(name: &str) -> bool {
        (1..=MAX_CHANNEL_PREFIX_BYTES).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_graphic())
            && name.rsplit_once('_').is_none_or(|(_, end)| !end.contains('v'))
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    pub fn of(&self, number: u16) -> String {
        self.topics.get(usize::from(number)).cloned().unwrap_or_else(|| format!("{}_{number}", self.prefix))
    }

    /// Returns the number in the name of a physical channel, or `None` if the name is invalid.
    pub(super) fn number(&self, name: &str) -> Option<u16> {
        if !self.topics.is_empty() {
            return u16::try_from(self.topics.iter().position(|topic| topic == name)?).ok();
        }
        let number: u16 = name.strip_prefix(self.prefix.as_str())?.strip_prefix('_')?.parse().ok()?;
        (usize::from(number) < MAX_PCHANNELS && self.of(number) == name).then_some(number)
    }
}

/// Whether any collection was ever placed on physical channels, which fixes their names.
pub(super) fn were_used(read: &dyn Read) -> io::Result<bool> {
    Ok(!CHANNEL_USE.page(read, &(), None, 1)?.is_empty())
}

/// Whether the number of pchannels can no longer fall, and their names can no longer change.
pub(super) fn are_fixed(read: &dyn Read) -> io::Result<bool> {
    Ok(pchannel::streaming(read)?.pchannels > 0 || were_used(read)? || !BROADCASTS.page(read, &(), None, 1)?.is_empty())
}

impl store::Streaming {
    /// Returns the number of pchannels that carry collections even before their rows exist.
    pub fn first_pchannels(&self) -> u16 {
        u16::try_from(self.initial_pchannels).ok().filter(|count| *count > 0).unwrap_or(PCHANNELS)
    }

    /// Returns the number of pchannels that carry collections: the initial and the added ones.
    pub fn carrying_pchannels(&self) -> u16 {
        u16::try_from(self.pchannels).unwrap_or(u16::MAX).max(self.first_pchannels())
    }
}

/// The channels of one collection, by shard.
pub(super) struct Placed {
    pub pchannels: Vec<String>,
    pub vchannels: Vec<String>,
}

/// Places each shard on its own pchannel, first on those with the fewest vchannels, then by name. `shards` is at most
/// the number of pchannels.
pub(super) fn place(ctx: &mut CommandContext<'_, '_>, collection_id: i64, shards: u32) -> io::Result<Placed> {
    let limit = usize::try_from(shards).unwrap_or(usize::MAX);
    let candidates = match ctx.apply_version {
        ..ORDERED_SINCE => counted(ctx.txn)?,
        ORDERED_SINCE..BY_NAME_SINCE => numbers(ordered(ctx.txn, limit)?),
        _ => {
            let mut first = ordered(ctx.txn, limit.max(COMPARED_BY_NAME))?;
            first.sort_by_cached_key(|(vchannels, number)| (*vchannels, number.to_string()));
            numbers(first)
        }
    };
    let names = ChannelNames::read(ctx.txn)?;
    let mut placed = Placed { pchannels: Vec::new(), vchannels: Vec::new() };
    for (shard, number) in (0..shards).zip(candidates) {
        count(ctx.txn, number, |vchannels| vchannels.checked_add(1))?;
        let pchannel = names.of(number);
        placed.vchannels.push(format!("{pchannel}_{collection_id}v{shard}"));
        placed.pchannels.push(pchannel);
    }
    Ok(placed)
}

/// Chooses new channels for a dropped collection that returns, without counting them. The numbers of its vchannels
/// continue after the old ones. Its old pchannels come last: a streaming node knows a collection there by its id alone,
/// so a late copy of the drop would remove it again, and rows for an old vchannel would be accepted.
/// Those with an orphan of it are left out, so it may get too few.
pub(super) fn choose_again(ctx: &mut CommandContext<'_, '_>, old: &store::Collection) -> io::Result<Placed> {
    let first = first_shard_again(ctx, old)?;
    let taken = if ctx.apply_version >= orphan::SINCE { orphan::pchannels(ctx.txn, old.id)? } else { Vec::new() };
    let txn = &mut *ctx.txn;
    let names = ChannelNames::read(txn)?;
    let mut candidates = numbers(ordered(txn, COMPARED_BY_NAME)?);
    candidates.retain(|number| !taken.contains(&names.of(*number)));
    candidates.sort_by_cached_key(|number| old.pchannels.contains(&names.of(*number)));
    let pchannels: Vec<String> = candidates.into_iter().take(old.vchannels.len()).map(|n| names.of(n)).collect();
    let vchannel = |(pchannel, shard)| format!("{pchannel}_{}v{shard}", old.id);
    let vchannels = pchannels.iter().zip(first..).map(vchannel).collect();
    Ok(Placed { pchannels, vchannels })
}

/// The logs of a restored cluster may have vchannels that its tables do not know, so it goes on from the time.
fn first_shard_again(ctx: &CommandContext<'_, '_>, old: &store::Collection) -> io::Result<u64> {
    let next = u64::from(old.vchannels.last().and_then(|vchannel| segment::shard_of(vchannel)).unwrap_or(0)) + 1;
    if !quarantine::allows_for_replay(ctx.txn)? {
        return Ok(next);
    }
    // A vchannel's number modulo their count stays its shard.
    let now_s = (ctx.now_ms / 1000).min(i32::MAX.unsigned_abs().into());
    Ok(next.max(now_s.next_multiple_of(old.vchannels.len().max(1) as u64)))
}

/// Returns all pchannels, those with the fewest vchannels first.
fn counted(read: &dyn Read) -> io::Result<Vec<u16>> {
    let mut channels = Vec::new();
    for number in 0..pchannel::count(read)? {
        channels.push((vchannels_of(read, number)?, number));
    }
    channels.sort_unstable();
    Ok(numbers(channels))
}

fn numbers(ordered: Vec<(u64, u16)>) -> Vec<u16> {
    ordered.into_iter().map(|(_, number)| number).collect()
}

/// Returns the first `limit` pchannels in the same order, with their numbers of vchannels, read from the index. Adds
/// missing pchannels to the index.
fn ordered(txn: &mut Txn<'_>, limit: usize) -> io::Result<Vec<(u64, u16)>> {
    let (before, all) = (Order::read(txn)?, pchannel::count(txn)?);
    let mut order = before;
    for number in before.channels..all {
        let place = (vchannels_of(txn, number)?, number);
        CHANNELS_BY_USE.put(txn, &place, &store::Present {});
        order = Order { channels: all, first: order.first.min(place) };
    }
    let first = CHANNELS_BY_USE.keys(txn, &order.first, &(u64::MAX, u16::MAX), limit)?;
    order.first = first.first().copied().unwrap_or(order.first);
    if order != before {
        order.put(txn);
    }
    Ok(first)
}

/// The bounds of the index of pchannels by use, so that reads need not search it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Order {
    /// How many pchannels the index contains, counted from number 0.
    channels: u16,
    /// The lowest entry. A scan from the very beginning would pass all deleted rows before it, because each creation
    /// deletes the lowest entry.
    first: (u64, u16),
}

impl Order {
    fn read(read: &dyn Read) -> io::Result<Self> {
        let row = CHANNEL_ORDER.get_or_default(read, &())?;
        let narrow = |number: u32| {
            u16::try_from(number).map_err(|_| CHANNEL_ORDER.corrupt(&CHANNEL_ORDER.key(&()), "number out of range"))
        };
        Ok(Order { channels: narrow(row.channels)?, first: (row.first_vchannels, narrow(row.first_number)?) })
    }

    fn put(self, txn: &mut Txn<'_>) {
        let Order { channels, first: (first_vchannels, first_number) } = self;
        let row = store::ChannelOrder { channels: channels.into(), first_vchannels, first_number: first_number.into() };
        CHANNEL_ORDER.put(txn, &(), &row);
    }
}

/// Releases the channels of a dropped collection.
pub(super) fn release(txn: &mut Txn<'_>, pchannels: &[String]) -> io::Result<()> {
    count_each(txn, pchannels, |vchannels| vchannels.checked_sub(1))
}

/// Counts the channels that [`choose_again`] has chosen.
pub(super) fn occupy(txn: &mut Txn<'_>, pchannels: &[String]) -> io::Result<()> {
    count_each(txn, pchannels, |vchannels| vchannels.checked_add(1))
}

fn count_each(txn: &mut Txn<'_>, pchannels: &[String], change: fn(u64) -> Option<u64>) -> io::Result<()> {
    let names = ChannelNames::read(txn)?;
    for pchannel in pchannels {
        let number =
            names.number(pchannel).ok_or_else(|| CHANNEL_USE.corrupt(pchannel.as_bytes(), "unknown pchannel"))?;
        count(txn, number, change)?;
    }
    Ok(())
}

/// Returns the number of vchannels on a pchannel.
pub(super) fn vchannels(read: &dyn Read, pchannel: &str) -> io::Result<u64> {
    match ChannelNames::read(read)?.number(pchannel) {
        Some(number) => vchannels_of(read, number),
        None => Ok(0),
    }
}

fn vchannels_of(read: &dyn Read, number: u16) -> io::Result<u64> {
    Ok(CHANNEL_USE.get_or_default(read, &number)?.vchannels)
}

fn count(txn: &mut Txn<'_>, number: u16, change: impl FnOnce(u64) -> Option<u64>) -> io::Result<()> {
    let before = vchannels_of(txn, number)?;
    let vchannels = change(before)
        .ok_or_else(|| CHANNEL_USE.corrupt(&CHANNEL_USE.key(&number), "the count would leave its range"))?;
    CHANNEL_USE.put(txn, &number, &store::ChannelUse { vchannels });
    let order = Order::read(txn)?;
    if number < order.channels {
        CHANNELS_BY_USE.delete(txn, &(before, number));
        CHANNELS_BY_USE.put(txn, &(vchannels, number), &store::Present {});
        if (vchannels, number) < order.first {
            Order { first: (vchannels, number), ..order }.put(txn);
        }
    }
    Ok(())
}
