//! Explains to operators why a segment is not being compacted, from the summary and the rules that the planner uses.

use std::io;

use roost_config::Config;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::milvus::ManualCompactionRequest;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;

use super::policy::due::{Due, why_due};
use super::policy::manual::ManualRequest;
use super::read::{self, RewriteGoal, auto_compaction_property};

const AUTOMATIC_OFF: &str = "the setting `compaction.automatic` (dataCoord.compaction.enableAutoCompaction) is false";

/// Explains a live segment that has no compaction task.
pub(crate) fn why_not_compacted(
    view: &View<'_>,
    row: &store::Segment,
    collection: &store::Collection,
    config: &Config,
) -> io::Result<String> {
    let is_protected = SnapshotView::new(view.as_ref()).protection(collection.id)?.covers(row.id)?;
    let reason = match row.level() {
        _ if row.state() != SegmentState::Flushed => "only flushed segments are merged",
        _ if !config.compaction.enabled => "the setting `compaction.enabled` (dataCoord.enableCompaction) is false",
        _ if row.importing => "its bulk import or restore has not finished",
        _ if view.segments().is_truncating(&row.vchannel)? => "the truncation of its collection has not ended",
        SegmentLevel::L0 if !config.compaction.automatic => {
            &format!("{AUTOMATIC_OFF}; use `roostctl compaction run --deletes`")
        }
        SegmentLevel::L0 => "its deletes will be written into the files of other segments when there are enough",
        _ if !row.sorted => "only sorted segments are merged",
        _ if is_protected => "a snapshot protects it from compactions",
        _ => &by_policy(view, row.id, collection, config)?,
    };
    Ok(reason.to_owned())
}

fn by_policy(view: &View<'_>, id: i64, row: &store::Collection, config: &Config) -> io::Result<String> {
    let settings = &config.compaction;
    let collection = read::collection(view, row.id, settings, RewriteGoal::read(view, config)?)?.unwrap_or_default();
    let Some(segment) = collection.groups().flat_map(|group| &group.segments).find(|segment| segment.id == id) else {
        return Ok("it has no rows that a compaction could read yet".to_owned());
    };
    let now_ms = view.clock_ms()?;
    let reason = match why_due(segment, settings, now_ms) {
        Some(Due::Backfill) => return Ok("it lacks the output of a function, and waits for its turn".to_owned()),
        _ if !collection.auto_compaction && auto_compaction_property(row).is_none() => AUTOMATIC_OFF,
        _ if !collection.auto_compaction => "its collection has `collection.autocompaction.enabled=false`",
        _ if !segment.indexed || (settings.only_indexed && !collection.indexed) => {
            return Ok("only indexed segments are merged".to_owned());
        }
        Some(Due::Expiry) => "many of its rows have expired, and it waits for its turn",
        Some(Due::Deletes) => "it has many deletes, and waits for its turn",
        Some(Due::StaleIndex) => "an index has another version than the settings ask for, and it waits for its turn",
        None if segment.clustered => "it is clustered, and too few of its rows are deleted or expired",
        None => "it is large, or too few of a similar size are ready",
    };
    let request = ManualRequest { now_ms, ..ManualRequest::from_proto(&ManualCompactionRequest::default()) };
    if request.takes(&collection, segment, settings) {
        return Ok(format!("{reason}; `roostctl compaction run` rewrites it now"));
    }
    Ok(if segment.clustered {
        format!("{reason}; `roostctl compaction run --cluster` rewrites it now")
    } else {
        reason.to_owned()
    })
}
