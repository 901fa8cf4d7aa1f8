//! Orders text indexes and JSON statistics for segments that lack them: those that are older than a field, and those
//! whose task has failed. A new segment gets them without this.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::schema::CollectionSchema;
use roost_core::pb::store::{self, WorkKind};
use roost_core::state::build::{STATISTICS_AT_ONCE, missing_statistics};
use roost_core::state::{BuildCommand, View};
use tokio::time::Instant;

use super::drive::Shared;
use crate::compaction::changes::Changes;

/// The pause between two looks, and its least length as a multiple of the time that the last look took.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const REST_FACTOR: u32 = 10;
/// Time between two checks of all segments, which repeat failed tasks (Milvus: dataCoord.gc.interval).
const ROUND_INTERVAL: Duration = Duration::from_secs(3600);

/// Runs until the node stops.
pub(super) async fn run(shared: &Shared) {
    let changes = Changes::default();
    let inspector = Inspector { shared, checked: HashMap::new(), open: BTreeSet::new() };
    tokio::select! {
        () = changes.listen(shared.replica.events()) => {}
        () = inspector.run(&changes) => {}
    }
}

struct Inspector<'s> {
    shared: &'s Shared,
    checked: HashMap<i64, Checked>,
    /// The collections to look at.
    open: BTreeSet<i64>,
}

/// The last check of a collection.
#[derive(Clone)]
struct Checked {
    schema_version: i32,
    /// Segments to check again. The task that they had may be older than the schema.
    busy: Vec<i64>,
}

impl Inspector<'_> {
    async fn run(mut self, changes: &Changes) {
        let mut round_after = Instant::now();
        let mut wants_all = true;
        loop {
            let started = Instant::now();
            let changed = changes.take();
            self.open.extend(changed.collections);
            wants_all |= changed.everything;
            if started >= round_after {
                round_after = started + ROUND_INTERVAL;
                self.checked.clear();
                wants_all = true;
            }
            match self.look(wants_all).await {
                Ok(()) => wants_all = false,
                Err(error) => tracing::debug!(%error, "could not order the statistics of segments; retrying"),
            }
            tokio::time::sleep(LOOK_INTERVAL.max(started.elapsed().saturating_mul(REST_FACTOR))).await;
        }
    }

    async fn look(&mut self, wants_all: bool) -> Result<(), CallError> {
        if wants_all {
            let totals = self.shared.read(|view| view.segments().all_totals()).await?;
            self.open.extend(totals.into_iter().map(|((collection_id, _), _)| collection_id));
        }
        for id in self.open.clone() {
            let before = self.checked.get(&id).cloned();
            let with_json = self.shared.settings.json_shredding;
            let (checked, lacking) = self.shared.read(move |view| check(view, id, before, with_json)).await?;
            for segments in lacking.chunks(STATISTICS_AT_ONCE) {
                self.shared.propose(BuildCommand::Statistics { segments: segments.to_vec() }).await?;
            }
            if checked.as_ref().is_none_or(|checked| checked.busy.is_empty()) {
                self.open.remove(&id);
            }
            match checked {
                Some(checked) => self.checked.insert(id, checked),
                None => self.checked.remove(&id),
            };
        }
        Ok(())
    }
}

/// Checks a collection, unless it is gone. Also returns the segments that need a task.
fn check(
    view: &View<'_>,
    id: i64,
    before: Option<Checked>,
    with_json: bool,
) -> io::Result<(Option<Checked>, Vec<i64>)> {
    let Some(collection) = view.collection_by_id(id)? else { return Ok((None, Vec::new())) };
    let schema = collection.decoded_schema()?;
    let segments = match before {
        Some(before) if before.schema_version == collection.schema_version => before.busy,
        _ if missing(&schema, &store::SegmentFiles::default(), with_json).is_empty() => Vec::new(),
        _ => flushed(view, &collection)?,
    };
    let mut checked = Checked { schema_version: collection.schema_version, busy: Vec::new() };
    let mut lacking = Vec::new();
    for id in segments {
        let mut is_busy = false;
        let mut is_lacking = false;
        for kind in missing(&schema, &view.segments().files(id)?, with_json) {
            let has_work = view.builds().has_work(id, kind)?;
            is_busy |= has_work;
            is_lacking |= !has_work;
        }
        checked.busy.extend(is_busy.then_some(id));
        lacking.extend(is_lacking.then_some(id));
    }
    Ok((Some(checked), lacking))
}

fn missing(schema: &CollectionSchema, files: &store::SegmentFiles, with_json: bool) -> Vec<WorkKind> {
    let mut kinds = missing_statistics(schema, files);
    kinds.retain(|kind| with_json || *kind != WorkKind::Json);
    kinds
}

/// Returns the sorted segments with rows. The others get their statistics when they are sorted.
fn flushed(view: &View<'_>, collection: &store::Collection) -> io::Result<Vec<i64>> {
    let mut found = Vec::new();
    for vchannel in &collection.vchannels {
        let rows = view.segments().of_channel_in(vchannel, SegmentState::Flushed)?;
        found.extend(rows.iter().filter(|row| row.sorted && row.level() != SegmentLevel::L0).map(|row| row.id));
    }
    Ok(found)
}
