//! Read-only queries about the past of collections.

use std::io;

use chrono::{DateTime, SecondsFormat};
use roost_machine::kv::Read;

use super::{HISTORIES, Moment, PastCollection, TIMELINE, VERSIONS, segments};
use crate::error::Rejection;
use crate::pb::store::{self, CollectionState, DroppedState};
use crate::state::catalog::collection::undrop::{DROPPED, UndropView};
use crate::state::catalog::database::{self, Ceiling};
use crate::state::engine::tables::{COLLECTION_SEGMENTS, COLLECTIONS, DATABASES};
use crate::state::{ApplyError, View};

#[derive(Clone, Copy)]
pub struct HistoryView<'a> {
    read: &'a dyn Read,
}

impl<'a> HistoryView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        HistoryView { read }
    }

    /// Returns `None` before apply version 13.
    pub fn timeline(&self) -> io::Result<Option<store::Timeline>> {
        TIMELINE.get(self.read, &())
    }

    pub fn collection(&self, id: i64) -> io::Result<Option<PastCollection>> {
        PastCollection::read(self.read, id)
    }

    /// Whether the collection is live, or still has the rows of a dropped one.
    pub(crate) fn is_known(&self, id: i64) -> io::Result<bool> {
        Ok(View::new(self.read).collection_by_id(id)?.is_some() || DROPPED.get(self.read, &id)?.is_some())
    }

    /// Returns for how long the collection's dropped segments and old definitions are kept.
    pub fn window_ms(&self, collection_id: i64, default_ms: u64) -> io::Result<u64> {
        let ceiling = |row: Option<store::Database>| row?.ceiling(Ceiling::History);
        let live = COLLECTIONS.get(self.read, &collection_id)?.filter(|row| row.state() == CollectionState::Created);
        let own_ms = match live {
            Some(row) => ceiling(DATABASES.get(self.read, &row.database_id)?),
            None => match DROPPED.get(self.read, &collection_id)? {
                Some(row) => ceiling(database::lookup(self.read, &row.database)?).or(row.window_ms),
                None => None,
            },
        };
        Ok(own_ms.unwrap_or(default_ms))
    }

    /// Returns the shortest window of any database.
    pub fn shortest_window_ms(&self, default_ms: u64) -> io::Result<u64> {
        let mut shortest_ms = default_ms;
        let shorten = |_, row: store::Database| {
            shortest_ms = shortest_ms.min(row.ceiling(Ceiling::History).unwrap_or(default_ms));
        };
        DATABASES.for_each(self.read, &(), shorten)?;
        Ok(shortest_ms)
    }

    /// Returns the first moment of which the collection still has everything, whatever its window is now.
    pub fn kept_since_ms(&self, collection_id: i64) -> io::Result<u64> {
        let since_ms = self.timeline()?.map_or(u64::MAX, |timeline| timeline.since_ms);
        Ok(since_ms.max(HISTORIES.get_or_default(self.read, &collection_id)?.earliest_ms))
    }

    /// Returns the first moment that can be restored.
    pub fn earliest_ms(&self, past: &PastCollection, default_ms: u64, now_ms: u64) -> io::Result<u64> {
        let store::Collection { id, created_ts, .. } = past.collection;
        let created_ms = self.timeline()?.unwrap_or_default().time_of(created_ts);
        let window_start_ms = now_ms.saturating_sub(self.window_ms(id, default_ms)?);
        Ok(self.kept_since_ms(id)?.max(created_ms).max(window_start_ms))
    }

    /// Returns the collection that had this name at the moment.
    pub fn find(&self, database: &str, name: &str, moment: Moment) -> io::Result<Option<i64>> {
        let mut candidates = Vec::from_iter(self.latest_named(database, name)?);
        candidates.extend(UndropView::new(self.read).find_by_name(database, name)?.iter().map(|row| row.id));
        HISTORIES.for_each(self.read, &(), |id, history| candidates.extend(history.was_renamed.then_some(id)))?;
        // A collection has the timestamp of its request, which may precede the drop of its namesake.
        candidates.sort_unstable();
        for id in candidates {
            let Some(past) = self.collection(id)? else { continue };
            if past.row_at(moment).is_some_and(|(then, row)| then == database && row.name == name) {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// Returns the collection with this name or alias, or else the last one that was dropped under it.
    pub fn latest_named(&self, database: &str, name: &str) -> io::Result<Option<i64>> {
        let view = View::new(self.read);
        if let Some(row) = view.database(database)?.map(|row| view.collection(row.id, name)).transpose()?.flatten() {
            return Ok(Some(row.id));
        }
        let dropped = UndropView::new(self.read).find_by_name(database, name)?.into_iter();
        let kept = dropped.filter(|row| !matches!(row.state(), DroppedState::Expired | DroppedState::Returned));
        Ok(kept.max_by_key(|row| row.dropped_ms).map(|row| row.id))
    }

    /// Returns the moment with the collection's definition, or says why it cannot be restored exactly.
    pub fn check(
        &self,
        past: &PastCollection,
        at_ms: u64,
        default_ms: u64,
        now_ms: u64,
    ) -> Result<(Moment, store::SnapshotDefinition), ApplyError> {
        let name = format!("{}.{}", past.database, past.collection.name);
        let refuse = |why: String| Rejection::invalid(format!("cannot restore {name} at {}: {why}", format_ms(at_ms)));
        let timeline =
            self.timeline()?.ok_or_else(|| refuse("history begins when the upgrade has ended".to_owned()))?;
        if at_ms > now_ms {
            return Err(refuse(format!("that is in the future; the leader's clock shows {}", format_ms(now_ms))).into());
        }
        let earliest_ms = self.earliest_ms(past, default_ms, now_ms)?;
        if at_ms < earliest_ms {
            return Err(refuse(format!("the earliest moment is {}", format_ms(earliest_ms))).into());
        }
        let moment = timeline.moment(at_ms);
        let definition = past.definition_at(self.read, moment)?;
        let Some(definition) = definition.filter(|_| past.lost_after_ts(moment).is_none()) else {
            let why =
                if past.row_at(moment).is_some() { "a drop has not saved its last writes" } else { "it was dropped" };
            let last_ms = past.last_exact_ms(&timeline, at_ms).filter(|ms| *ms >= earliest_ms);
            let advice = last_ms.map(|ms| format!("; the last moment before is {}", format_ms(ms)));
            return Err(refuse(format!("{why}{}", advice.unwrap_or_default())).into());
        };
        Ok((moment, definition))
    }

    /// Returns a segment with the files that it had at the moment, or `None` if its collection did not have it then.
    pub fn segment_at(&self, row: store::Segment, moment: Moment) -> io::Result<Option<store::SnapshotSegment>> {
        segments::at(self.read, row, moment)
    }

    /// Without a segment, not even a growing or dropped one, a partition has no rows that its drop could lose.
    pub fn has_segments(&self, partition: &store::Partition) -> io::Result<bool> {
        Ok(!COLLECTION_SEGMENTS.page(self.read, &(partition.collection_id, partition.id), None, 1)?.is_empty())
    }

    /// Returns the collections that have a version outside their window.
    pub fn outdated(&self, default_ms: u64, now_ms: u64) -> io::Result<Vec<i64>> {
        let mut outdated = Vec::new();
        for (id, history) in HISTORIES.page(self.read, &(), None, usize::MAX)? {
            let Some(oldest) = VERSIONS.get(self.read, &(id, history.first))? else { continue };
            if oldest.until_ms <= now_ms.saturating_sub(self.window_ms(id, default_ms)?) {
                outdated.push(id);
            }
        }
        Ok(outdated)
    }
}

/// Formats a moment as RFC 3339.
pub(crate) fn format_ms(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| format!("{ms} ms"), |time| time.to_rfc3339_opts(SecondsFormat::Millis, true))
}
