//! Applies a batch. Its records go to their subjects, except the counters and the keys of the etcd API.

use prost::Message;
use serde::{Deserialize, Serialize};

use super::begin::OWN_KEYS;
use super::{Digest, access, catalogue, data, serving, streaming};
use crate::error::Rejection;
use crate::pb::migration::record::Subject;
use crate::pb::migration::{Batch, Counters, Import, Key, Phase};
use crate::pb::store::{IdCounter, KeyRow};
use crate::state::context::{CommandContext, Refusal};
use crate::state::keyspace::{self, QueryError};
use crate::state::limits::{MAX_ENTRY_BYTES, MAX_NAME_BYTES, MAX_TSO_BOUND_MS};
use crate::state::tables::{ID_COUNTER, MIGRATION};
use crate::state::worker::Feature;
use crate::state::{Event, file_resource, id, settings, worker};

/// Maximum size of an encoded batch. The rest of its log entry names the caller.
pub const MAX_BATCH_BYTES: usize = MAX_ENTRY_BYTES - (64 << 10);
/// Counters beyond half of their range are damaged, and would leave the cluster no room.
const MAX_NEXT_ID: i64 = i64::MAX / 2;
const MAX_BOUND_MS: u64 = MAX_TSO_BOUND_MS / 2;
/// Maximum number of kept settings that the import names.
const MAX_NAMED_SETTINGS: usize = 100;
/// The setting that names the kind of Milvus' log. A leader writes it, and the old cluster's log decides.
const WAL_KIND: &str = "mqtype";

/// Applies a batch if it is the next one. Otherwise nothing changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Add {
    pub digest: Digest,
    pub number: u64,
    /// An encoded `Batch`.
    #[serde(with = "serde_bytes")]
    pub batch: Vec<u8>,
}

impl Add {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), Refusal> {
        let mut import = super::named(ctx.txn, self.digest)?;
        if self.number >= import.batches {
            let detail = format!("the import has {} batches, and none with the number {}", import.batches, self.number);
            return Err(Rejection::invalid(detail).into());
        }
        if self.number != import.applied || import.phase() != Phase::Receiving {
            return Ok(());
        }
        let damaged = |error| Rejection::invalid(format!("batch {} does not decode: {error}", self.number));
        let batch = Batch::decode(self.batch.as_slice()).map_err(damaged)?;
        let kept = Kept::of(&import);
        let mut settings = Vec::new();
        let before = ctx.events.len();
        for (place, record) in batch.records.into_iter().enumerate() {
            put(ctx, &mut import, &kept, record.subject).map_err(|refusal| self.located(place, refusal))?;
            settings.extend(ctx.events.drain(before..).filter(is_of_setting));
            import.records = import.records.saturating_add(1);
        }
        ctx.events.extend(settings);
        import.applied += 1;
        import.applied_digest = Digest::try_from(import.applied_digest.as_slice())?.with(&self.batch).to_vec();
        MIGRATION.put(ctx.txn, &(), &import);
        Ok(())
    }

    fn located(&self, place: usize, refusal: Refusal) -> Refusal {
        let Refusal::Rejected(why) = refusal else { return refusal };
        Rejection::invalid(format!("record {place} of batch {} is refused: {why}", self.number)).into()
    }
}

fn put(
    ctx: &mut CommandContext<'_, '_>,
    import: &mut Import,
    kept: &Kept,
    subject: Option<Subject>,
) -> Result<(), Refusal> {
    match subject {
        Some(Subject::Counters(counters)) => put_counters(ctx, import, counters),
        Some(Subject::Key(key)) => put_key(ctx, import, kept, key),
        Some(Subject::Streaming(record)) => streaming::put(ctx, record),
        Some(Subject::Catalogue(record)) => catalogue::put(ctx, record),
        Some(Subject::Access(record)) => access::put(ctx, record),
        Some(Subject::Data(record)) => data::put(ctx, record),
        Some(Subject::Serving(record)) => serving::put(ctx, record),
        Some(Subject::FileResource(resource)) => file_resource::insert(ctx, &resource),
        Some(Subject::FirstUse(name)) => put_first_use(ctx, &name),
        None => Err(Rejection::invalid("its kind is unknown: use the roostctl of this cluster's version").into()),
    }
}

fn put_first_use(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<(), Refusal> {
    let mut features = Feature::OFFERED.into_iter().chain([Feature::LogBelowRootPath]);
    let unknown = || Rejection::invalid("its feature is unknown: use the roostctl of this cluster's version");
    Ok(worker::record_use(ctx, features.find(|feature| feature.name() == name).ok_or_else(unknown)?)?)
}

/// Moves the ids at once, because later records may take some. The timestamps move at the end, so that an abort can
/// leave them where they are.
fn put_counters(ctx: &mut CommandContext<'_, '_>, import: &mut Import, counters: Counters) -> Result<(), Refusal> {
    if import.counters.is_some() {
        return Err(Rejection::invalid("the import has its counters already").into());
    }
    let Counters { next_id, tso_bound_ms } = counters;
    if next_id > MAX_NEXT_ID || tso_bound_ms > MAX_BOUND_MS {
        let detail = format!("the next id {next_id} or the timestamp bound {tso_bound_ms} ms is too high");
        return Err(Rejection::invalid(detail).into());
    }
    // Another import of the same keys has begun at an earlier time, and may have left files under its ids.
    let of_time = id::of_time(ctx.now_ms).filter(|id| id::is_timed(*id)).unwrap_or_default();
    let next = id::next(ctx.txn)?.max(next_id).max(of_time);
    ID_COUNTER.put(ctx.txn, &(), &IdCounter { next, backup_ms: 0 });
    import.counters = Some(counters);
    import.first_id = next;
    Ok(())
}

fn put_key(ctx: &mut CommandContext<'_, '_>, import: &mut Import, kept: &Kept, record: Key) -> Result<(), Refusal> {
    let Key { key, value } = record;
    let present = keyspace::current(ctx.txn, &key)?;
    let refusal = |why: &str| Err(Rejection::invalid(format!("the key {} {why}", shown(&key))).into());
    if key == kept.counter {
        let Some(imported) = worker::counted(&value) else { return refusal("holds no number") };
        if present.and_then(|row| worker::counted(&row.value)).is_some_and(|own| own >= imported) {
            return Ok(());
        }
    } else if key.starts_with(kept.sessions.as_bytes()) {
        return refusal("is the session of a process");
    } else if key.starts_with(OWN_KEYS.as_bytes()) && !key.starts_with(kept.folder.as_bytes()) {
        return refusal("is one of Roost's own");
    } else if let Some(row) = present {
        if !kept.is_setting(&key, &row) {
            return refusal("exists already");
        }
        if row.value != value && import.kept_settings.len() < MAX_NAMED_SETTINGS {
            import.kept_settings.push(String::from_utf8_lossy(&key).into_owned());
        }
        return Ok(());
    }
    change_keys(ctx, vec![(key, Some(value))])
}

/// Returns the beginning of a key as text.
pub(super) fn shown(key: &[u8]) -> String {
    key.get(..MAX_NAME_BYTES).unwrap_or(key).escape_ascii().to_string()
}

/// Puts the keys that have a value and deletes the others. Watchers read these changes from the history.
pub(super) fn change_keys(
    ctx: &mut CommandContext<'_, '_>,
    changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
) -> Result<(), Refusal> {
    let mut events = Vec::new();
    keyspace::change_all(ctx.txn, &mut events, ctx.now_ms, changes).map_err(|error| match error {
        QueryError::Refused(error) => Refusal::Rejected(Rejection::invalid(error.to_string())),
        QueryError::Storage(error) => Refusal::Storage(error),
    })?;
    ctx.events.extend(events.into_iter().filter(is_of_setting));
    Ok(())
}

/// Settings are in force at once, and operators see each among their events.
fn is_of_setting(event: &Event) -> bool {
    matches!(event, Event::SettingChanged { .. })
}

/// The keys that neither an import nor its abort takes away.
pub(super) struct Kept {
    /// The counter of server ids, which never goes back.
    pub counter: Vec<u8>,
    sessions: String,
    root: String,
    /// The root path with its slash.
    folder: String,
    revision: i64,
}

impl Kept {
    pub fn of(import: &Import) -> Self {
        let sessions = worker::folder(&import.root_path);
        let counter = worker::counter_key(&sessions);
        let folder = format!("{}/", import.root_path);
        Kept { counter, sessions, root: import.root_path.clone(), folder, revision: import.revision }
    }

    /// Whether an operator has set this key before the import.
    pub fn is_setting(&self, key: &[u8], row: &KeyRow) -> bool {
        row.create_revision <= self.revision && settings::name_in(&self.root, key).is_some_and(|name| name != WAL_KIND)
    }
}
