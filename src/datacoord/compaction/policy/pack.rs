//! Chooses which segments of a group are merged together. The leader takes a small segment only into a result that is
//! full, or at least twice as large. So a row is rewritten a few times, however small the flushes are.

use std::collections::VecDeque;

use roost_core::config::Compaction;

use crate::compaction::picture::Segment;

/// Maximum number of inputs. By default, data nodes sort the result of a larger merge again.
const INPUTS_MAX: usize = 30;

/// Segments that are merged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pack {
    segments: Vec<Segment>,
    pub bytes: u64,
}

/// Returns a part of a full segment's size.
pub(super) fn part(full: u64, ratio: f64) -> u64 {
    (full as f64 * ratio) as u64
}

/// Returns the size that a segment may get when it takes leftovers.
pub(super) fn expanded(full: u64, settings: &Compaction) -> u64 {
    part(full, settings.expansion_ratio).max(full)
}

impl Pack {
    pub(super) fn ids(self) -> Vec<i64> {
        self.segments.into_iter().map(|segment| segment.id).collect()
    }

    /// Returns the size of the new segment. If it takes leftovers, it is larger than a full one, so that nothing is
    /// left over again.
    pub(super) fn max_bytes(&self, full: u64, settings: &Compaction) -> u64 {
        if self.segments.len() > 1 && self.bytes > full { expanded(full, settings) } else { full }
    }

    pub(super) fn with(segment: Segment) -> Self {
        Pack { bytes: segment.bytes, segments: vec![segment] }
    }

    pub(super) fn has_several(&self) -> bool {
        self.segments.len() > 1
    }

    fn fits(&self, segment: &Segment, limit: u64) -> bool {
        self.fits_among(segment, limit, INPUTS_MAX)
    }

    fn fits_among(&self, segment: &Segment, limit: u64, inputs: usize) -> bool {
        self.segments.len() < inputs && self.bytes.saturating_add(segment.bytes) <= limit
    }

    fn add(&mut self, segment: Segment) {
        self.bytes = self.bytes.saturating_add(segment.bytes);
        self.segments.push(segment);
    }

    /// Adds segments of a queue, which is in descending order: first large ones, then small ones for the gap.
    fn fill(&mut self, queue: &mut VecDeque<Segment>, limit: u64, inputs: usize) {
        while queue.front().is_some_and(|next| self.fits_among(next, limit, inputs)) {
            queue.pop_front().into_iter().for_each(|next| self.add(next));
        }
        while queue.back().is_some_and(|next| self.fits_among(next, limit, inputs)) {
            queue.pop_back().into_iter().for_each(|next| self.add(next));
        }
    }

    /// Whether a segment is worth rewriting with these.
    fn doubles(&self, segment: &Segment) -> bool {
        segment.bytes <= self.bytes
    }

    fn is_enough(&self, full: u64, settings: &Compaction) -> bool {
        let largest = self.segments.first().map_or(0, |segment| segment.bytes);
        let is_doubled = self.segments.len() >= settings.min_segments.clamp(2, INPUTS_MAX) && largest <= self.bytes / 2;
        is_doubled || (self.has_several() && self.bytes >= part(full, settings.full_ratio))
    }
}

fn descending(mut segments: Vec<Segment>) -> VecDeque<Segment> {
    segments.sort_unstable_by_key(|segment| (std::cmp::Reverse(segment.bytes), segment.id));
    segments.into()
}

/// Packs segments that must all be rewritten, and fills the gaps with small ones. Returns the remaining small ones too.
pub(super) fn rewrites(segments: Vec<Segment>, small: Vec<Segment>, full: u64) -> (Vec<Pack>, Vec<Segment>) {
    let (mut queue, mut small) = (descending(segments), descending(small));
    let mut packs = Vec::new();
    while let Some(largest) = queue.pop_front() {
        let mut pack = Pack::with(largest);
        pack.fill(&mut queue, full, INPUTS_MAX);
        while small.back().is_some_and(|next| pack.doubles(next) && pack.fits(next, full)) {
            small.pop_back().into_iter().for_each(|next| pack.add(next));
        }
        packs.push(pack);
    }
    (packs, small.into())
}

/// Packs small segments. Leaves those that cannot fill a segment, unless there are several of similar sizes.
pub(super) fn merges(small: Vec<Segment>, full: u64, settings: &Compaction) -> Vec<Pack> {
    let mut queue = descending(small);
    let (mut packs, mut left) = (Vec::new(), Vec::new());
    while let Some(largest) = queue.pop_front() {
        let mut pack = Pack::with(largest);
        pack.fill(&mut queue, full, INPUTS_MAX);
        while !pack.is_enough(full, settings)
            && queue.back().is_some_and(|next| pack.fits(next, expanded(full, settings)))
        {
            queue.pop_back().into_iter().for_each(|next| pack.add(next));
        }
        if pack.is_enough(full, settings) {
            packs.push(pack);
            continue;
        }
        // The others may still fit together without the largest one.
        let mut segments = pack.segments.into_iter();
        left.extend(segments.next());
        for segment in segments.rev() {
            queue.insert(queue.partition_point(|other| other.bytes > segment.bytes), segment);
        }
    }
    take_leftovers(&mut packs, left, expanded(full, settings));
    packs
}

/// Packs all segments into as few as possible of a given size, each of at most so many inputs.
pub(super) fn all(segments: Vec<Segment>, bytes: u64, inputs: usize) -> Vec<Pack> {
    let mut queue = descending(segments);
    let mut packs = Vec::new();
    while let Some(largest) = queue.pop_front() {
        let mut pack = Pack::with(largest);
        pack.fill(&mut queue, bytes, inputs);
        packs.push(pack);
    }
    packs
}

/// Adds at most one leftover to each merge, the smallest ones to the smallest merges.
fn take_leftovers(packs: &mut [Pack], mut left: Vec<Segment>, limit: u64) {
    packs.sort_unstable_by_key(|pack| pack.bytes);
    left.sort_unstable_by_key(|segment| segment.bytes);
    for (pack, segment) in packs.iter_mut().zip(left) {
        if pack.doubles(&segment) && pack.fits(&segment, limit) {
            pack.add(segment);
        }
    }
}
