//! Applies one batch of a migration from Milvus. Counters are written here, the other records in their own modules.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::keys::PreservedKeys;
use super::{MigrationDigest, access, catalog, data, keys, serving, streaming};
use crate::error::Rejection;
use crate::pb::migration::record::Subject;
use crate::pb::migration::{Batch, Counters, Import, Phase};
use crate::pb::store::IdCounter;
use crate::state::catalog::file_resource;
use crate::state::cluster::worker::Feature;
use crate::state::cluster::{id, worker};
use crate::state::data::collection_snapshot;
use crate::state::engine::limits::{MAX_ENTRY_BYTES, MAX_TSO_BOUND_MS};
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::{ID_COUNTER, MIGRATION, MOVED_KEYS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Maximum size of an encoded batch. It leaves space in the Raft log entry for the caller's identity.
pub const MAX_BATCH_BYTES: usize = MAX_ENTRY_BYTES - (64 << 10);
/// A counter beyond half of its range must be corrupt, and would leave the cluster too little headroom.
const MAX_NEXT_ID: i64 = i64::MAX / 2;
const MAX_BOUND_MS: u64 = MAX_TSO_BOUND_MS / 2;

/// Applies a batch if it is the next one. Otherwise nothing changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddBatch {
    pub digest: MigrationDigest,
    pub number: u64,
    /// An encoded `Batch`.
    #[serde(with = "serde_bytes")]
    pub batch: Vec<u8>,
}

impl Apply for AddBatch {
    const NAME: &'static str = "add_migration_batch";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let mut import = super::find(ctx.txn, self.digest)?;
        if self.number >= import.batches {
            let detail = format!("the import has {} batches, and none with the number {}", import.batches, self.number);
            return Err(Rejection::invalid(detail).into());
        }
        if self.number != import.applied || import.phase() != Phase::Receiving {
            return Ok(MigrationAck);
        }
        put_all(ctx, &mut import, self.number, &self.batch)?;
        import.applied += 1;
        import.applied_digest =
            MigrationDigest::try_from(import.applied_digest.as_slice())?.chain(&self.batch).to_vec();
        MIGRATION.put(ctx.txn, &(), &import);
        Ok(MigrationAck)
    }
}

/// Omits the records, because they contain password hashes.
impl fmt::Display for AddBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "add to migration {} batch={} bytes={}", self.digest, self.number, self.batch.len())
    }
}

/// Writes the records of an encoded `Batch`.
pub(super) fn put_all(
    ctx: &mut CommandContext<'_, '_>,
    import: &mut Import,
    number: u64,
    batch: &[u8],
) -> Result<(), ApplyError> {
    let malformed = |error| Rejection::invalid(format!("batch {number} does not decode: {error}"));
    let batch = Batch::decode(batch).map_err(malformed)?;
    let preserved = PreservedKeys::new(import);
    let mut settings = Vec::new();
    let start = ctx.events.len();
    for (index, record) in batch.records.into_iter().enumerate() {
        put(ctx, import, &preserved, record.subject).map_err(|error| add_location(number, index, error))?;
        settings.extend(ctx.events.drain(start..).filter(keys::is_setting_event));
        import.records = import.records.saturating_add(1);
    }
    ctx.events.extend(settings);
    Ok(())
}

fn add_location(number: u64, index: usize, error: ApplyError) -> ApplyError {
    let ApplyError::Rejected(reason) = error else { return error };
    Rejection::invalid(format!("record {index} of batch {number} is refused: {reason}")).into()
}

fn put(
    ctx: &mut CommandContext<'_, '_>,
    import: &mut Import,
    preserved: &PreservedKeys,
    subject: Option<Subject>,
) -> Result<(), ApplyError> {
    match subject {
        Some(Subject::Counters(counters)) => put_counters(ctx, import, counters),
        Some(Subject::Key(key)) => keys::put(ctx, import, preserved, key),
        Some(Subject::Streaming(record)) => streaming::put(ctx, import, record),
        Some(Subject::Catalogue(record)) => catalog::put(ctx, record),
        Some(Subject::Access(record)) => access::put(ctx, record),
        Some(Subject::Data(record)) => data::put(ctx, record),
        Some(Subject::Serving(record)) => serving::put(ctx, import, record),
        Some(Subject::FileResource(resource)) => file_resource::insert(ctx, &resource),
        Some(Subject::FirstUse(name)) => put_first_use(ctx, &name),
        Some(Subject::Snapshot(row)) if ctx.rules.migrates_snapshots() => {
            collection_snapshot::insert_migrated(ctx, row)
        }
        Some(Subject::MovedKey(key)) if import.is_live => {
            MOVED_KEYS.put(ctx.txn, &key.key, &key);
            Ok(())
        }
        Some(Subject::CopiedSegments(record)) if import.is_live => data::put_copies(ctx, record),
        Some(Subject::OutdatedSegments(record)) if import.is_live => {
            Ok(record.ids.iter().try_for_each(|id| data::remove_copy(ctx.txn, *id))?)
        }
        Some(
            Subject::Snapshot(_) | Subject::MovedKey(_) | Subject::CopiedSegments(_) | Subject::OutdatedSegments(_),
        )
        | None => Err(Rejection::invalid("its kind is unknown: use the roostctl of this cluster's version").into()),
    }
}

/// Records that the old cluster has used a Milvus 3.0 feature, which rules out a rollback to 2.6.
fn put_first_use(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<(), ApplyError> {
    let mut features = Feature::USER_FACING.into_iter().chain([Feature::WalUnderRootPath]);
    let unknown = || Rejection::invalid("its feature is unknown: use the roostctl of this cluster's version");
    Ok(worker::record_use(ctx, features.find(|feature| feature.name() == name).ok_or_else(unknown)?)?)
}

/// Advances the id counter immediately, because later records may allocate ids. The TSO bound advances only when the
/// migration finishes, so that an abort leaves it unchanged.
fn put_counters(ctx: &mut CommandContext<'_, '_>, import: &mut Import, counters: Counters) -> Result<(), ApplyError> {
    if import.counters.is_some() {
        return Err(Rejection::invalid("the import has its counters already").into());
    }
    let Counters { next_id, tso_bound_ms } = counters;
    if next_id > MAX_NEXT_ID || tso_bound_ms > MAX_BOUND_MS {
        let detail = format!("the next id {next_id} or the timestamp bound {tso_bound_ms} ms is too high");
        return Err(Rejection::invalid(detail).into());
    }
    // Also seed from the clock: an earlier migration of the same keys may have left files under its own ids.
    let time_based = id::from_time(ctx.now_ms).filter(|id| id::is_time_based(*id)).unwrap_or_default();
    let next = id::next(ctx.txn)?.max(next_id).max(time_based);
    ID_COUNTER.put(ctx.txn, &(), &IdCounter { next, backup_ms: 0 });
    import.counters = Some(counters);
    import.first_id = next;
    Ok(())
}
