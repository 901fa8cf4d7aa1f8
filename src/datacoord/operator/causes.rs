//! Explains why a segment is not indexed, merged, visible or deleted. Each cause is one sentence for operators.

use std::io;

use roost_core::client::data::Cause;
use roost_core::config::{Compaction, Config};
use roost_core::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::View;
use roost_core::state::limits::MIN_INDEXED_ROWS;
use roost_core::state::tables::PARTITIONS;
use roost_core::state::task::is_compaction;
use roost_core::state::vector::vector_fields;
use roost_raft::kv::Read;

use super::garbage;
use super::tasks::{self, DataNodes};
use crate::compaction::merges_automatically;

/// The missing states.
const INDEXED: &str = "indexed";
const MERGED: &str = "merged";
const VISIBLE: &str = "visible";
pub(super) const DELETED: &str = "deleted";

const NOT_AUTOMATIC: &str = "the setting `compaction.automatic` (dataCoord.compaction.enableAutoCompaction) is false; \
                             use `roostctl compaction run`";

/// Explains the state of segments, from one view.
pub(super) struct Explainer<'a> {
    read: &'a dyn Read,
    view: View<'a>,
    nodes: DataNodes,
}

impl<'a> Explainer<'a> {
    pub(super) fn new(read: &'a dyn Read) -> io::Result<Self> {
        let view = View::new(read);
        Ok(Explainer { nodes: DataNodes::read(&view)?, read, view })
    }

    /// Returns all causes for one segment.
    pub(super) fn causes(&self, segment: &store::Segment, config: &Config) -> io::Result<Vec<Cause>> {
        let collection = self.view.collection_by_id(segment.collection_id)?;
        let mut found = Vec::new();
        let mut add = |lacks: &str, texts: Vec<String>| {
            found.extend(texts.into_iter().map(|text| Cause { lacks: lacks.to_owned(), text }));
        };
        if segment.state() == SegmentState::Dropped {
            add(VISIBLE, vec![self.why_dropped(segment, collection.as_ref())?]);
            add(DELETED, garbage::why_kept(self.read, &config.object_storage, segment)?);
            return Ok(found);
        }
        if let Some(collection) = &collection {
            add(INDEXED, self.unindexed(segment, collection)?);
            add(MERGED, vec![self.unmerged(segment, collection, &config.compaction)?]);
        }
        add(VISIBLE, self.invisible(segment, collection.as_ref())?);
        let owner = if collection.is_some() { "it is in use" } else { "it is about to be dropped" };
        add(DELETED, vec![owner.to_owned()]);
        Ok(found)
    }

    /// Explains why a segment cannot be indexed yet. Returns `None` if it can.
    pub(super) fn not_ready(&self, segment: &store::Segment) -> io::Result<Option<String>> {
        Ok(match segment.state() {
            _ if segment.level() == SegmentLevel::L0 => {
                Some("it contains only deletes, which need no index".to_owned())
            }
            SegmentState::Flushed if segment.rows == 0 => Some("it has no rows".to_owned()),
            SegmentState::Flushed if segment.sorted => None,
            SegmentState::Flushed => Some(format!("it must be sorted first: {}", self.sort(segment)?)),
            _ => Some("it is still being written; flush the collection to have it indexed".to_owned()),
        })
    }

    /// Explains why a sorted segment lacks one index. Returns `None` if it has the index.
    pub(super) fn lacks(&self, segment: &store::Segment, index: &store::Index) -> io::Result<Option<String>> {
        let Some(row) = self.view.tasks().index(segment.id, index.id)? else {
            return Ok(Some("it is older than the index and will be checked soon".to_owned()));
        };
        Ok(match row.state() {
            IndexState::Finished => None,
            IndexState::Failed => {
                Some(format!("the build failed, so drop the index and create it again: {}", row.fail_reason))
            }
            _ => Some(match self.view.tasks().task(row.build_id)? {
                Some(task) => self.nodes.waits_for(&self.view, &task)?,
                None => "its task has just ended".to_owned(),
            }),
        })
    }

    fn unindexed(&self, segment: &store::Segment, collection: &store::Collection) -> io::Result<Vec<String>> {
        if let Some(reason) = self.not_ready(segment)? {
            return Ok(vec![reason]);
        }
        let indexes = self.view.indexes(collection.id)?;
        let schema = collection.decoded_schema()?;
        let mut texts = Vec::new();
        for field in vector_fields(&schema) {
            if !indexes.iter().any(|index| index.field_id == field.field_id) {
                texts.push(format!("the vector field {} has no index, so create one", field.name));
            }
        }
        let min_rows = self.view.tasks().rules()?.min_indexed_rows;
        for index in &indexes {
            let built = self.view.tasks().index(segment.id, index.id)?;
            let has_no_files = built.is_some_and(|built| built.files.is_empty());
            match self.lacks(segment, index)? {
                Some(reason) => texts.push(format!("index {}: {reason}", index.name)),
                None if has_no_files && segment.rows >= MIN_INDEXED_ROWS && segment.rows < min_rows => {
                    let setting = "the setting `index.min_segment_rows`";
                    texts.push(format!("index {}: not built below {min_rows} rows, because of {setting}", index.name));
                }
                None if has_no_files => {
                    texts.push(format!("index {}: not needed, because a search of all rows is as fast", index.name));
                }
                None => {}
            }
        }
        let failures = self.view.tasks().failures_of_segment(segment)?;
        let of_statistics = failures.iter().filter(|failure| matches!(failure.kind(), TaskKind::Text | TaskKind::Json));
        texts.extend(of_statistics.map(|failure| format!("its {} {failure}", tasks::name(failure))));
        Ok(texts)
    }

    fn unmerged(
        &self,
        segment: &store::Segment,
        collection: &store::Collection,
        settings: &Compaction,
    ) -> io::Result<String> {
        if let Some(task) = tasks::of_segment(self.read, segment.id)?.iter().find(|task| !task.inputs.is_empty()) {
            return Ok(format!("compaction {} will replace it: {}", task.id, self.nodes.waits_for(&self.view, task)?));
        }
        let failures = self.view.tasks().failures_of_segment(segment)?;
        let of_compactions = failures.iter().filter(|failure| is_compaction(failure.kind()));
        if let Some(failure) = of_compactions.max_by_key(|failure| failure.at_ms) {
            return Ok(format!("its {} {failure}", tasks::name(failure)));
        }
        let property = merges_automatically(collection);
        Ok(match segment.level() {
            _ if segment.state() != SegmentState::Flushed => "only flushed segments are merged",
            _ if segment.is_v3() => "its files have the storage format V3, which Roost does not compact",
            _ if !settings.enabled => "the setting `compaction.enabled` (dataCoord.enableCompaction) is false",
            SegmentLevel::L0 if !settings.automatic => NOT_AUTOMATIC,
            SegmentLevel::L0 => "its deletes will be written into the files of other segments when there are enough",
            _ if property.is_none() && !settings.automatic => NOT_AUTOMATIC,
            _ if property == Some(false) => {
                "its collection has `collection.autocompaction.enabled=false`; use `roostctl compaction run`"
            }
            _ if !segment.sorted => "only sorted segments are merged",
            _ if settings.only_indexed && !self.view.tasks().covered(collection.id)?.has(segment)? => {
                "only indexed segments are merged"
            }
            _ => "it is large, or no others of a similar size are ready; `roostctl compaction run` rewrites it anyway",
        }
        .to_owned())
    }

    fn invisible(&self, segment: &store::Segment, collection: Option<&store::Collection>) -> io::Result<Vec<String>> {
        let Some(collection) = collection else { return Ok(vec!["its collection is being dropped".to_owned()]) };
        let mut texts = Vec::new();
        if segment.importing {
            texts.push("a bulk import has not finished (see `roostctl import-job list`)".to_owned());
        } else if segment.state() != SegmentState::Flushed {
            texts.push("it is still being written, so searches read its rows from the log".to_owned());
        } else if segment.invisible && segment.created_by_compaction {
            texts.push("the compaction that writes it has not finished".to_owned());
        } else if segment.invisible {
            let sort = self.sort(segment)?;
            texts.push(format!("searches read its rows from the log until it is sorted: {sort}"));
        } else if self.is_replaced_by_inputs(segment)? {
            texts.push("searches read the segments that it was made from until its indexes are built".to_owned());
        }
        match self.view.load(collection.id)? {
            None => texts.push("its collection is not loaded".to_owned()),
            Some(load) if segment.partition_id >= 0 && !load.holds(segment.partition_id) => {
                texts.push("its partition is not loaded".to_owned());
            }
            Some(_) if self.is_unserved(collection.id)? => {
                let nodes = "see `roostctl node list --role querynode`";
                texts.push(format!("query nodes have not loaded its collection yet ({nodes})"));
            }
            Some(_) => {}
        }
        Ok(texts)
    }

    fn is_unserved(&self, collection_id: i64) -> io::Result<bool> {
        Ok(self.view.streaming()?.ever_enabled && self.view.serving(collection_id)?.target_version == 0)
    }

    /// Whether query nodes still use the inputs of a rewritten segment, which are faster to search.
    fn is_replaced_by_inputs(&self, segment: &store::Segment) -> io::Result<bool> {
        for id in &segment.compaction_from {
            if self.view.segments().get(*id)?.is_none_or(|input| input.invisible) {
                return Ok(false);
            }
        }
        let covered = self.view.tasks().covered(segment.collection_id)?;
        Ok(!segment.compaction_from.is_empty() && !covered.has(segment)?)
    }

    fn sort(&self, segment: &store::Segment) -> io::Result<String> {
        let tasks = tasks::of_segment(self.read, segment.id)?;
        Ok(match tasks.iter().find(|task| task.kind() == TaskKind::Sort) {
            Some(task) => self.nodes.waits_for(&self.view, task)?,
            None => "its task has not been queued yet".to_owned(),
        })
    }

    fn why_dropped(&self, segment: &store::Segment, collection: Option<&store::Collection>) -> io::Result<String> {
        if segment.compacted {
            let heirs = segment.compacted_to.iter().map(i64::to_string).collect::<Vec<_>>().join(", ");
            return Ok(match heirs.is_empty() {
                false => format!("it was dropped, because its rows are now in: {heirs}"),
                true if segment.level() == SegmentLevel::L0 => {
                    "it was dropped, because its deletes are now in the files of other segments".to_owned()
                }
                true => "it was dropped, because all of its rows were deleted".to_owned(),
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
