//! Lists what has happened to a collection, so that an operator can find the moment before a mistake. Nothing is stored
//! for it: the events follow from the old definitions and from the records of segments.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

use roost_cluster::client::data::HistoryEvent;
use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store::catalog_version::Part;
use roost_state_machine::pb::store::{self, Timeline};
use roost_state_machine::state::View;
use roost_state_machine::state::data::history::PastCollection;

/// How many bursts are listed, and how many other events.
const EVENTS_MAX: usize = 100;
/// One call's deletes reach the shards within this time.
const BURST_MS: u64 = 1000;

/// Returns the events that end at `earliest_ms` or later, the newest first.
pub(super) fn since(
    view: &View<'_>,
    past: &PastCollection,
    timeline: &Timeline,
    earliest_ms: u64,
) -> io::Result<Vec<HistoryEvent>> {
    let segments = view.segments().by_collection(past.collection.id, None)?;
    let mut bursts = bursts(view, &segments, timeline)?;
    bursts.retain(|event| event.until_ms >= earliest_ms);
    bursts.sort_by_key(|event| Reverse(event.rows));
    bursts.truncate(EVENTS_MAX);
    let mut events = changes(past)?;
    events.push(event("created", timeline.time_of(past.collection.created_ts), String::new()));
    events.extend(imports(&segments));
    events.retain(|event| event.until_ms >= earliest_ms);
    events.sort_by_key(|event| Reverse(event.from_ms));
    events.truncate(EVENTS_MAX);
    events.append(&mut bursts);
    events.sort_by_key(|event| Reverse(event.from_ms));
    for event in &mut events {
        let before_ms = past.last_exact_ms(timeline, event.from_ms.saturating_sub(1));
        event.before_ms = before_ms.filter(|ms| *ms >= earliest_ms).unwrap_or(0);
    }
    Ok(events)
}

fn event(kind: &str, at_ms: u64, detail: String) -> HistoryEvent {
    HistoryEvent { kind: kind.to_owned(), from_ms: at_ms, until_ms: at_ms, detail, ..HistoryEvent::default() }
}

/// A burst is what the shards have buffered from about the same time on.
fn bursts(view: &View<'_>, segments: &[store::Segment], timeline: &Timeline) -> io::Result<Vec<HistoryEvent>> {
    let mut buffers = Vec::new();
    for row in segments.iter().filter(|row| row.level() == SegmentLevel::L0 && row.created_by_streaming) {
        for log in view.segments().files(row.id)?.deltalogs.into_iter().flat_map(|group| group.binlogs) {
            let has_times = log.timestamp_from > 0;
            let first_ts = if has_times { log.timestamp_from } else { row.begin_ts() };
            let last_ts = if has_times { log.timestamp_to } else { row.end_ts().unwrap_or(first_ts) };
            buffers.push((timeline.time_of(first_ts), timeline.time_of(last_ts), log.entries_num));
        }
    }
    buffers.sort_unstable();
    let mut bursts: Vec<HistoryEvent> = Vec::new();
    for (from_ms, until_ms, deletes) in buffers {
        if bursts.last().is_none_or(|burst| from_ms - burst.from_ms > BURST_MS) {
            bursts.push(event("deleted", from_ms, String::new()));
        }
        if let Some(burst) = bursts.last_mut() {
            burst.until_ms = burst.until_ms.max(until_ms);
            burst.rows = burst.rows.saturating_add_signed(deletes);
        }
    }
    Ok(bursts)
}

/// An import's segments join at once, and later than the segments from which they were sorted have left.
fn imports(segments: &[store::Segment]) -> impl Iterator<Item = HistoryEvent> {
    let by_id: BTreeMap<i64, &store::Segment> = segments.iter().map(|row| (row.id, row)).collect();
    let mut rows_by_time = BTreeMap::<u64, u64>::new();
    for row in segments.iter().filter(|row| row.since_ms != 0 && !row.importing && !row.created_by_compaction) {
        let was_live = row.dropped_at_ms == 0 || row.dropped_at_ms > row.since_ms;
        let was_hidden = |id: &i64| by_id.get(id).is_some_and(|input| input.since_ms == row.since_ms);
        if was_live && row.compaction_from.iter().all(was_hidden) {
            let rows = rows_by_time.entry(row.since_ms).or_default();
            *rows = rows.saturating_add_signed(row.rows);
        }
    }
    rows_by_time.into_iter().map(|(at_ms, rows)| HistoryEvent { rows, ..event("imported", at_ms, String::new()) })
}

/// Compares each old row with the one that has replaced it.
fn changes(past: &PastCollection) -> io::Result<Vec<HistoryEvent>> {
    let mut events = Vec::new();
    let mut new = &past.collection;
    // Older ones would be cut off anyway.
    for version in past.versions.iter().rev().take(2 * EVENTS_MAX) {
        let at_ms = version.until_ms;
        match &version.part {
            Some(Part::Collection(old)) => {
                events.extend(compare(old, new)?.map(|(kind, detail)| event(kind, at_ms, detail)));
                new = old;
            }
            Some(Part::Partition(old)) => events.push(event("partition dropped", at_ms, old.name.clone())),
            Some(Part::Index(old)) if old.replaces().is_none() => {
                events.push(event("index changed", at_ms, old.name.clone()));
            }
            Some(Part::DroppedMs(dropped_ms)) => {
                events.push(event("dropped", *dropped_ms, String::new()));
                events.extend((at_ms != u64::MAX).then(|| event("undropped", at_ms, String::new())));
            }
            Some(Part::Index(_)) | None => {}
        }
    }
    Ok(events)
}

fn compare(old: &store::Collection, new: &store::Collection) -> io::Result<Option<(&'static str, String)>> {
    if (old.database_id, &old.name) != (new.database_id, &new.name) {
        return Ok(Some(("renamed", old.name.clone())));
    }
    if old.truncated_ts != new.truncated_ts {
        return Ok(Some(("truncated", String::new())));
    }
    let kept = field_names(&new.decoded_schema()?);
    let mut dropped = field_names(&old.decoded_schema()?);
    dropped.retain(|id, _| !kept.contains_key(id));
    if !dropped.is_empty() {
        return Ok(Some(("field dropped", Vec::from_iter(dropped.into_values()).join(", "))));
    }
    let is_same = (&old.schema, &old.properties, old.consistency) == (&new.schema, &new.properties, new.consistency);
    Ok((!is_same).then(|| ("altered", String::new())))
}

fn field_names(schema: &CollectionSchema) -> BTreeMap<i64, String> {
    let fields = schema.fields.iter().map(|field| (field.field_id, field.name.clone()));
    fields.chain(schema.struct_array_fields.iter().map(|parent| (parent.field_id, parent.name.clone()))).collect()
}
