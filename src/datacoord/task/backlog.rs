//! The segments that may lack a text index or JSON statistics. No record says what a previous leader has checked, so
//! each segment is checked once in a term, and again only after its schema has changed or its task has failed.

use std::collections::{HashMap, VecDeque};
use std::io;

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::schema::CollectionSchema;
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::View;
use roost_core::state::task::missing_statistics;

pub(super) struct Backlog {
    pub with_json: bool,
    /// The schema version of each collection that was added.
    versions: HashMap<i64, i32>,
    open: HashMap<i64, Unchecked>,
    /// The keys of `open`, in the order of their turns.
    turns: VecDeque<i64>,
}

/// What is left of a collection.
#[derive(Default)]
struct Unchecked {
    /// Their segments are not listed yet.
    vchannels: Vec<String>,
    segments: VecDeque<i64>,
}

impl Backlog {
    pub fn new(with_json: bool) -> Self {
        Backlog { with_json, versions: HashMap::new(), open: HashMap::new(), turns: VecDeque::new() }
    }

    /// Adds all segments of a collection if its schema is new. A changed schema has the next turn.
    pub fn add_collection(&mut self, view: &View<'_>, id: i64) -> io::Result<()> {
        let Some(collection) = view.collection_by_id(id)? else {
            self.versions.remove(&id);
            return Ok(());
        };
        let before = self.versions.insert(id, collection.schema_version);
        if before == Some(collection.schema_version)
            || self.missing(&collection.decoded_schema()?, &store::SegmentFiles::default()).is_empty()
        {
            return Ok(());
        }
        if self.open.insert(id, Unchecked { vchannels: collection.vchannels, segments: VecDeque::new() }).is_some() {
            self.turns.retain(|other| *other != id);
        }
        match before {
            Some(_) => self.turns.push_front(id),
            None => self.turns.push_back(id),
        }
        Ok(())
    }

    /// Adds the segments whose tasks have failed.
    pub fn add_failed(&mut self, view: &View<'_>) -> io::Result<()> {
        let failures = view.tasks().failures(0, usize::MAX)?;
        for failure in failures.iter().filter(|failure| matches!(failure.kind(), TaskKind::Text | TaskKind::Json)) {
            if !self.open.contains_key(&failure.collection_id) {
                self.turns.push_back(failure.collection_id);
            }
            self.open.entry(failure.collection_id).or_default().segments.push_back(failure.segment_id);
        }
        Ok(())
    }

    /// Checks up to `most` segments, and returns those that need a task. Collections take turns.
    pub fn check(&mut self, view: &View<'_>, mut most: usize) -> io::Result<Vec<i64>> {
        let mut lacking = Vec::new();
        for _ in 0..self.turns.len() {
            let Some(id) = self.turns.pop_front() else { break };
            let (Some(mut unchecked), Some(collection)) = (self.open.remove(&id), view.collection_by_id(id)?) else {
                continue;
            };
            let schema = collection.decoded_schema()?;
            let segments = unchecked.take(view, most)?;
            most = most.saturating_sub(segments.len().max(1));
            for segment_id in segments {
                let kinds = self.missing(&schema, &view.segments().files(segment_id)?);
                let has_task = kinds.into_iter().map(|kind| view.tasks().has_task(segment_id, kind));
                let has_task = has_task.collect::<io::Result<Vec<bool>>>()?;
                lacking.extend(has_task.contains(&false).then_some(segment_id));
                // Its task may be older than the schema.
                unchecked.segments.extend(has_task.contains(&true).then_some(segment_id));
            }
            if !unchecked.vchannels.is_empty() || !unchecked.segments.is_empty() {
                self.open.insert(id, unchecked);
                self.turns.push_back(id);
            }
            if most == 0 {
                break;
            }
        }
        Ok(lacking)
    }

    fn missing(&self, schema: &CollectionSchema, files: &store::SegmentFiles) -> Vec<TaskKind> {
        let mut kinds = missing_statistics(schema, files);
        kinds.retain(|kind| self.with_json || *kind != TaskKind::Json);
        kinds
    }
}

impl Unchecked {
    /// Removes up to `most` segments. Unsorted ones are not listed, because they get their statistics after the sort.
    fn take(&mut self, view: &View<'_>, most: usize) -> io::Result<Vec<i64>> {
        // One vchannel is listed in any case, because segments with a task stay for long.
        while let Some(vchannel) = self.vchannels.pop() {
            let rows = view.segments().of_channel_in(&vchannel, SegmentState::Flushed)?;
            let sorted = rows.iter().filter(|row| row.sorted && row.level() != SegmentLevel::L0);
            self.segments.extend(sorted.map(|row| row.id));
            if self.segments.len() >= most {
                break;
            }
        }
        Ok(self.segments.drain(..most.min(self.segments.len())).collect())
    }
}
