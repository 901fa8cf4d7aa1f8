//! Explains why a segment is not indexed, merged, visible or deleted. Each cause is one sentence for operators.

use std::io;

use roost_cluster::client::data::Cause;
use roost_config::Config;
use roost_raft::kv::Read;
use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::vector::vector_fields;
use roost_state_machine::state::data::task::is_compaction;
use roost_state_machine::state::engine::limits::MIN_INDEXED_ROWS;
use roost_state_machine::state::engine::tables::PARTITIONS;

use super::garbage;
use super::tasks::{self, DataNodeList};
use crate::compaction::why_not_compacted;
use crate::recovery::searched_ids;

/// The states that a segment may not have reached; the values of `Cause::lacks`.
const INDEXED: &str = "indexed";
const MERGED: &str = "merged";
const VISIBLE: &str = "visible";
pub(super) const DELETED: &str = "deleted";

/// Explains segment states from one consistent view.
pub(super) struct Explainer<'a> {
    read: &'a dyn Read,
    view: View<'a>,
    nodes: DataNodeList,
}

impl<'a> Explainer<'a> {
    pub(super) fn new(read: &'a dyn Read) -> io::Result<Self> {
        let view = View::new(read);
        Ok(Explainer { nodes: DataNodeList::read(&view)?, read, view })
    }

    pub(super) fn causes(&self, segment: &store::Segment, config: &Config) -> io::Result<Vec<Cause>> {
        let collection = self.view.collection_by_id(segment.collection_id)?;
        let mut causes = Vec::new();
        let mut add = |lacks: &str, reasons: Vec<String>| {
            causes.extend(reasons.into_iter().map(|text| Cause { lacks: lacks.to_owned(), text }));
        };
        if segment.state() == SegmentState::Dropped {
            add(VISIBLE, vec![self.why_dropped(segment, collection.as_ref())?]);
            add(DELETED, garbage::why_retained(self.read, &config.object_storage, segment)?);
            return Ok(causes);
        }
        if let Some(collection) = &collection {
            add(INDEXED, self.why_not_indexed(segment, collection)?);
            add(MERGED, vec![self.why_not_merged(segment, collection, config)?]);
        }
        add(VISIBLE, self.why_invisible(segment, collection.as_ref())?);
        let reason = if collection.is_some() { "it is in use" } else { "it is about to be dropped" };
        add(DELETED, vec![reason.to_owned()]);
        Ok(causes)
    }

    /// Explains why a segment cannot be indexed yet. Returns `None` if it can.
    pub(super) fn why_not_indexable(&self, segment: &store::Segment) -> io::Result<Option<String>> {
        Ok(match segment.state() {
            _ if segment.level() == SegmentLevel::L0 => {
                Some("it contains only deletes, which need no index".to_owned())
            }
            SegmentState::Flushed if segment.rows == 0 => Some("it has no rows".to_owned()),
            SegmentState::Flushed if segment.sorted => None,
            SegmentState::Flushed => Some(format!("it must be sorted first: {}", self.sort_status(segment)?)),
            _ => Some("it is still being written; flush the collection to have it indexed".to_owned()),
        })
    }

    /// Explains why a sorted segment lacks one index. Returns `None` if it has the index.
    pub(super) fn why_index_missing(
        &self,
        segment: &store::Segment,
        index: &store::Index,
    ) -> io::Result<Option<String>> {
        let Some(row) = self.view.tasks().index(segment.id, index.id)? else {
            return Ok(Some("it is older than the index and will be checked soon".to_owned()));
        };
        Ok(match row.state() {
            IndexState::Finished => None,
            IndexState::Failed if index.replaces().is_some() => {
                Some(format!("the build failed, so cancel the replacement: {}", row.fail_reason))
            }
            IndexState::Failed => {
                Some(format!("the build failed, so drop the index and create it again: {}", row.fail_reason))
            }
            _ => Some(match self.view.tasks().task(row.build_id)? {
                Some(task) => self.nodes.wait_reason(&self.view, &task)?,
                None => "its task has just ended".to_owned(),
            }),
        })
    }

    fn why_not_indexed(&self, segment: &store::Segment, collection: &store::Collection) -> io::Result<Vec<String>> {
        if let Some(reason) = self.why_not_indexable(segment)? {
            return Ok(vec![reason]);
        }
        let indexes = self.view.indexes_with_successors(collection.id)?;
        let schema = collection.decoded_schema()?;
        let mut reasons = Vec::new();
        for field in vector_fields(&schema) {
            if !indexes.iter().any(|index| index.field_id == field.field_id) {
                reasons.push(format!("the vector field {} has no index, so create one", field.name));
            }
        }
        let min_rows = self.view.tasks().rules()?.min_indexed_rows;
        for index in &indexes {
            let build = self.view.tasks().index(segment.id, index.id)?;
            let has_no_files = build.is_some_and(|build| build.files.is_empty());
            match self.why_index_missing(segment, index)? {
                Some(reason) => reasons.push(format!("index {}: {reason}", index.name)),
                None if has_no_files && segment.rows >= MIN_INDEXED_ROWS && segment.rows < min_rows => {
                    let setting = "the setting `index.min_segment_rows`";
                    reasons
                        .push(format!("index {}: not built below {min_rows} rows, because of {setting}", index.name));
                }
                None if has_no_files => {
                    reasons.push(format!("index {}: not needed, because a search of all rows is as fast", index.name));
                }
                None => {}
            }
        }
        let failures = self.view.tasks().segment_failures(segment)?;
        let stats_failures =
            failures.iter().filter(|failure| matches!(failure.kind(), TaskKind::Text | TaskKind::Json));
        reasons.extend(stats_failures.map(|failure| format!("its {} {failure}", tasks::task_name(failure))));
        Ok(reasons)
    }

    fn why_not_merged(
        &self,
        segment: &store::Segment,
        collection: &store::Collection,
        config: &Config,
    ) -> io::Result<String> {
        if let Some(task) = tasks::by_segment(self.read, segment.id)?.iter().find(|task| !task.inputs.is_empty()) {
            return Ok(format!(
                "compaction {} will replace it: {}",
                task.id,
                self.nodes.wait_reason(&self.view, task)?
            ));
        }
        let failures = self.view.tasks().segment_failures(segment)?;
        let compaction_failures = failures.iter().filter(|failure| is_compaction(failure.kind()));
        if let Some(failure) = compaction_failures.max_by_key(|failure| failure.at_ms) {
            return Ok(format!("its {} {failure}", tasks::task_name(failure)));
        }
        why_not_compacted(&self.view, segment, collection, config)
    }

    /// Explains why queries still read a segment that lacks the output of a function.
    pub(super) fn why_not_backfilled(
        &self,
        id: i64,
        collection: &store::Collection,
        config: &Config,
    ) -> io::Result<String> {
        let segment = self.view.segments().get(id)?.unwrap_or_default();
        if segment.state() == SegmentState::Dropped {
            return Ok("searches read it until the segments that replace it are indexed".to_owned());
        }
        self.why_not_indexable(&segment)?.map_or_else(|| self.why_not_merged(&segment, collection, config), Ok)
    }

    fn why_invisible(
        &self,
        segment: &store::Segment,
        collection: Option<&store::Collection>,
    ) -> io::Result<Vec<String>> {
        let Some(collection) = collection else { return Ok(vec!["its collection is being dropped".to_owned()]) };
        let mut reasons = Vec::new();
        if segment.importing {
            reasons.push("a bulk import has not finished (see `roostctl import-job list`)".to_owned());
        } else if segment.state() != SegmentState::Flushed {
            reasons.push("it is still being written, so searches read its rows from the WAL".to_owned());
        } else if segment.invisible && segment.created_by_compaction {
            reasons.push("the compaction that writes it has not finished".to_owned());
        } else if segment.invisible {
            let sort = self.sort_status(segment)?;
            reasons.push(format!("searches read its rows from the WAL until it is sorted: {sort}"));
        } else if self.is_served_by_inputs(segment)? {
            reasons.push("searches read the segments that it was made from until its indexes are built".to_owned());
        }
        match self.view.load(collection.id)? {
            None => reasons.push("its collection is not loaded".to_owned()),
            Some(load) if segment.partition_id >= 0 && !load.includes(segment.partition_id) => {
                reasons.push("its partition is not loaded".to_owned());
            }
            Some(_) if self.is_loading(collection.id)? => {
                let hint = "see `roostctl node list --role querynode`";
                reasons.push(format!("query nodes have not loaded its collection yet ({hint})"));
            }
            Some(_) => {}
        }
        Ok(reasons)
    }

    fn is_loading(&self, collection_id: i64) -> io::Result<bool> {
        Ok(self.view.streaming()?.ever_enabled && self.view.serving(collection_id)?.target_version == 0)
    }

    /// Whether query nodes still search the segment's compaction inputs, because the segment itself is not indexed yet.
    fn is_served_by_inputs(&self, segment: &store::Segment) -> io::Result<bool> {
        if segment.compaction_from.is_empty() {
            return Ok(false);
        }
        let segments = self.view.segments().summaries(&segment.vchannel)?;
        Ok(!searched_ids(&self.view, segment.collection_id, &segments)?.contains(&segment.id))
    }

    fn sort_status(&self, segment: &store::Segment) -> io::Result<String> {
        let tasks = tasks::by_segment(self.read, segment.id)?;
        Ok(match tasks.iter().find(|task| task.kind() == TaskKind::Sort) {
            Some(task) => self.nodes.wait_reason(&self.view, task)?,
            None => "its task has not been queued yet".to_owned(),
        })
    }

    fn why_dropped(&self, segment: &store::Segment, collection: Option<&store::Collection>) -> io::Result<String> {
        if segment.compacted {
            let outputs = segment.compacted_to.iter().map(i64::to_string).collect::<Vec<_>>().join(", ");
            return Ok(if !outputs.is_empty() {
                format!("it was dropped, because its rows are now in: {outputs}")
            } else if segment.level() == SegmentLevel::L0 {
                "it was dropped, because its deletes are now in the files of other segments".to_owned()
            } else {
                "it was dropped, because all of its rows were deleted".to_owned()
            });
        }
        let partition = (segment.collection_id, segment.partition_id);
        Ok(match collection {
            None => "it was dropped with its collection",
            Some(_) if segment.partition_id >= 0 && PARTITIONS.get(self.read, &partition)?.is_none() => {
                "it was dropped with its partition"
            }
            Some(_) if segment.rows == 0 => "it was dropped, because it has no rows",
            Some(_) => "it was dropped by a truncation of its collection, or by a Milvus node",
        }
        .to_owned())
    }
}
