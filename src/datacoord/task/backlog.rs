//! Tracks the segments that may lack a text index or JSON statistics. Progress is not persisted, so each segment is
//! checked once per Raft term, and again only after a schema change or a task failure.

use std::collections::{HashMap, VecDeque};
use std::io;

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::View;
use roost_state_machine::state::data::task::missing_statistics;

pub(super) struct StatsBacklog {
    pub with_json: bool,
    /// The schema version of each collection that was added.
    versions: HashMap<i64, i32>,
    pending: HashMap<i64, Unchecked>,
    /// The keys of `pending`, in round-robin order.
    rotation: VecDeque<i64>,
}

/// The part of a collection that has not been checked yet.
#[derive(Default)]
struct Unchecked {
    /// The vchannels whose segments have not been listed yet.
    vchannels: Vec<String>,
    segments: VecDeque<i64>,
}

impl StatsBacklog {
    pub fn new(with_json: bool) -> Self {
        StatsBacklog { with_json, versions: HashMap::new(), pending: HashMap::new(), rotation: VecDeque::new() }
    }

    /// Adds all segments of a collection whose schema version is new. A collection whose schema changed goes first.
    pub fn add_collection(&mut self, view: &View<'_>, id: i64) -> io::Result<()> {
        let Some(collection) = view.collection_by_id(id)? else {
            self.versions.remove(&id);
            return Ok(());
        };
        let old_version = self.versions.insert(id, collection.schema_version);
        if old_version == Some(collection.schema_version)
            || self.missing_kinds(&collection.decoded_schema()?, &store::SegmentFiles::default()).is_empty()
        {
            return Ok(());
        }
        if self.pending.insert(id, Unchecked { vchannels: collection.vchannels, segments: VecDeque::new() }).is_some() {
            self.rotation.retain(|other| *other != id);
        }
        match old_version {
            Some(_) => self.rotation.push_front(id),
            None => self.rotation.push_back(id),
        }
        Ok(())
    }

    /// Adds the segments whose tasks have failed.
    pub fn add_failed(&mut self, view: &View<'_>) -> io::Result<()> {
        let failures = view.tasks().failures(0, usize::MAX)?;
        for failure in failures.iter().filter(|failure| matches!(failure.kind(), TaskKind::Text | TaskKind::Json)) {
            if !self.pending.contains_key(&failure.collection_id) {
                self.rotation.push_back(failure.collection_id);
            }
            self.pending.entry(failure.collection_id).or_default().segments.push_back(failure.segment_id);
        }
        Ok(())
    }

    /// Checks up to `budget` segments, round-robin across collections. Returns the segments that need a task.
    pub fn check(&mut self, view: &View<'_>, mut budget: usize) -> io::Result<Vec<i64>> {
        let mut candidates = Vec::new();
        for _ in 0..self.rotation.len() {
            let Some(id) = self.rotation.pop_front() else { break };
            let (Some(mut unchecked), Some(collection)) = (self.pending.remove(&id), view.collection_by_id(id)?) else {
                continue;
            };
            let schema = collection.decoded_schema()?;
            let segments = unchecked.take(view, budget)?;
            budget = budget.saturating_sub(segments.len().max(1));
            for segment_id in segments {
                let kinds = self.missing_kinds(&schema, &view.segments().files(segment_id)?);
                let has_task = kinds.into_iter().map(|kind| view.tasks().has_task(segment_id, kind));
                let has_task = has_task.collect::<io::Result<Vec<bool>>>()?;
                candidates.extend(has_task.contains(&false).then_some(segment_id));
                // Check the segment again later, because its current task may predate the schema change.
                unchecked.segments.extend(has_task.contains(&true).then_some(segment_id));
            }
            if !unchecked.vchannels.is_empty() || !unchecked.segments.is_empty() {
                self.pending.insert(id, unchecked);
                self.rotation.push_back(id);
            }
            if budget == 0 {
                break;
            }
        }
        Ok(candidates)
    }

    fn missing_kinds(&self, schema: &CollectionSchema, files: &store::SegmentFiles) -> Vec<TaskKind> {
        let mut kinds = missing_statistics(schema, files);
        kinds.retain(|kind| self.with_json || *kind != TaskKind::Json);
        kinds
    }
}

impl Unchecked {
    /// Pops up to `limit` segments. Unsorted segments are skipped, because they get their statistics after the sort.
    fn take(&mut self, view: &View<'_>, limit: usize) -> io::Result<Vec<i64>> {
        // Always list at least one vchannel, because segments that have a task stay queued for a long time.
        while let Some(vchannel) = self.vchannels.pop() {
            let rows = view.segments().by_channel_state(&vchannel, SegmentState::Flushed)?;
            let sorted = rows.iter().filter(|row| row.sorted && row.level() != SegmentLevel::L0);
            self.segments.extend(sorted.map(|row| row.id));
            if self.segments.len() >= limit {
                break;
            }
        }
        Ok(self.segments.drain(..limit.min(self.segments.len())).collect())
    }
}
