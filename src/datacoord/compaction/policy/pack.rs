//! Bin packing of segments into merges; `full` is the configured maximum segment size. To bound write amplification, an
//! automatic merge includes a small segment only if the output is full or at least twice as large as that segment.

use std::collections::VecDeque;

use roost_config::CompactionConfig;

use crate::compaction::summary::Segment;

/// Maximum number of inputs. By default, data nodes sort the result of a larger merge again.
const INPUTS_MAX: usize = 30;

/// The input segments of one merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pack {
    segments: Vec<Segment>,
    pub bytes: u64,
}

pub(super) fn scale(full: u64, ratio: f64) -> u64 {
    (full as f64 * ratio) as u64
}

/// Returns the raised size limit for a merge that absorbs leftovers: small segments that fit in no other merge.
pub(super) fn expanded_size(full: u64, settings: &CompactionConfig) -> u64 {
    scale(full, settings.expansion_ratio).max(full)
}

impl Pack {
    pub(super) fn into_ids(self) -> Vec<i64> {
        self.segments.into_iter().map(|segment| segment.id).collect()
    }

    /// Returns the size limit of the output segment. A pack with leftovers may exceed the full size, so that the merge
    /// does not produce a new leftover.
    pub(super) fn max_bytes(&self, full: u64, settings: &CompactionConfig) -> u64 {
        if self.segments.len() > 1 && self.bytes > full { expanded_size(full, settings) } else { full }
    }

    pub(super) fn new(segment: Segment) -> Self {
        Pack { bytes: segment.bytes, segments: vec![segment] }
    }

    pub(super) fn has_several(&self) -> bool {
        self.segments.len() > 1
    }

    fn fits(&self, segment: &Segment, limit: u64) -> bool {
        self.fits_within(segment, limit, INPUTS_MAX)
    }

    fn fits_within(&self, segment: &Segment, limit: u64, inputs_max: usize) -> bool {
        self.segments.len() < inputs_max && self.bytes.saturating_add(segment.bytes) <= limit
    }

    fn add(&mut self, segment: Segment) {
        self.bytes = self.bytes.saturating_add(segment.bytes);
        self.segments.push(segment);
    }

    /// Fills the pack from a queue sorted by descending size: large segments first, then small ones to fill the gap.
    fn fill(&mut self, queue: &mut VecDeque<Segment>, limit: u64, inputs_max: usize) {
        while queue.front().is_some_and(|next| self.fits_within(next, limit, inputs_max))
            && let Some(next) = queue.pop_front()
        {
            self.add(next);
        }
        while queue.back().is_some_and(|next| self.fits_within(next, limit, inputs_max))
            && let Some(next) = queue.pop_back()
        {
            self.add(next);
        }
    }

    /// Whether the output would be at least twice as large as `segment`, which justifies rewriting it.
    fn would_double(&self, segment: &Segment) -> bool {
        segment.bytes <= self.bytes
    }

    fn is_worth_merging(&self, full: u64, settings: &CompactionConfig) -> bool {
        let largest = self.segments.first().map_or(0, |segment| segment.bytes);
        let is_doubled = self.segments.len() >= settings.min_segments.clamp(2, INPUTS_MAX) && largest <= self.bytes / 2;
        is_doubled || (self.has_several() && self.bytes >= scale(full, settings.full_ratio))
    }
}

fn sort_descending(mut segments: Vec<Segment>) -> VecDeque<Segment> {
    segments.sort_unstable_by_key(|segment| (std::cmp::Reverse(segment.bytes), segment.id));
    segments.into()
}

/// Packs segments that must all be rewritten, and fills the gaps with small ones. Returns the remaining small ones too.
pub(super) fn pack_rewrites(segments: Vec<Segment>, small: Vec<Segment>, full: u64) -> (Vec<Pack>, Vec<Segment>) {
    let mut queue = sort_descending(segments);
    let mut small = sort_descending(small);
    let mut packs = Vec::new();
    while let Some(largest) = queue.pop_front() {
        let mut pack = Pack::new(largest);
        pack.fill(&mut queue, full, INPUTS_MAX);
        while small.back().is_some_and(|next| pack.would_double(next) && pack.fits(next, full))
            && let Some(next) = small.pop_back()
        {
            pack.add(next);
        }
        packs.push(pack);
    }
    (packs, small.into())
}

/// Packs small segments. Skips those that cannot fill a segment, unless there are several of similar size.
pub(super) fn pack_small(small: Vec<Segment>, full: u64, settings: &CompactionConfig) -> Vec<Pack> {
    let mut queue = sort_descending(small);
    let mut packs = Vec::new();
    let mut leftovers = Vec::new();
    while let Some(largest) = queue.pop_front() {
        let mut pack = Pack::new(largest);
        pack.fill(&mut queue, full, INPUTS_MAX);
        while !pack.is_worth_merging(full, settings)
            && queue.back().is_some_and(|next| pack.fits(next, expanded_size(full, settings)))
            && let Some(next) = queue.pop_back()
        {
            pack.add(next);
        }
        if pack.is_worth_merging(full, settings) {
            packs.push(pack);
            continue;
        }
        // The others may still fit together without the largest one.
        let mut segments = pack.segments.into_iter();
        leftovers.extend(segments.next());
        for segment in segments.rev() {
            queue.insert(queue.partition_point(|other| other.bytes > segment.bytes), segment);
        }
    }
    add_leftovers(&mut packs, leftovers, expanded_size(full, settings));
    packs
}

/// Packs all segments into as few packs as possible, each limited to `bytes` and `inputs_max`.
pub(super) fn pack_all(segments: Vec<Segment>, bytes: u64, inputs_max: usize) -> Vec<Pack> {
    let mut queue = sort_descending(segments);
    let mut packs = Vec::new();
    while let Some(largest) = queue.pop_front() {
        let mut pack = Pack::new(largest);
        pack.fill(&mut queue, bytes, inputs_max);
        packs.push(pack);
    }
    packs
}

/// Adds at most one leftover to each merge, the smallest ones to the smallest merges.
fn add_leftovers(packs: &mut [Pack], mut leftovers: Vec<Segment>, limit: u64) {
    packs.sort_unstable_by_key(|pack| pack.bytes);
    leftovers.sort_unstable_by_key(|segment| segment.bytes);
    for (pack, segment) in packs.iter_mut().zip(leftovers) {
        if pack.would_double(&segment) && pack.fits(&segment, limit) {
            pack.add(segment);
        }
    }
}
