//! Takes over the keys and leases of another etcd, whose clients go on without noticing more than a compaction.

use std::collections::BTreeSet;

use super::rows::key_space;
use super::write::Writer;
use super::{MvccError, lease, skip_revisions};
use crate::pb::etcd::kv::KeyValue;
use crate::pb::migration::MovedLease;
use crate::state::engine::tables::KEY_SPACE;
use crate::state::{CommandContext, Event};

/// Clients ignore a revision that is not above the last one. Their watches have followed the other etcd beyond the
/// copy, which other users of that etcd may have advanced.
const REVISION_MARGIN: i64 = 1 << 30;

/// `revision` is that of the copy. Keys whose lease is not among `leases` have expired since. Returns the events.
pub(crate) fn adopt(
    ctx: &mut CommandContext<'_, '_>,
    revision: i64,
    leases: &[MovedLease],
    mut keys: Vec<KeyValue>,
) -> Result<Vec<Event>, MvccError> {
    let mut events = Vec::new();
    for MovedLease { id, ttl_s } in leases {
        if lease::find(ctx.txn, *id)?.is_none() {
            lease::grant(ctx.txn, &mut events, *id, *ttl_s)?;
        }
    }
    let ids: BTreeSet<i64> = leases.iter().map(|lease| lease.id).collect();
    keys.retain(|key| key.lease == 0 || ids.contains(&key.lease));
    let mut space = key_space(ctx.txn)?;
    space.revision = space.revision.max(revision).saturating_add(REVISION_MARGIN);
    space.adopted_at = space.revision.saturating_add(1);
    KEY_SPACE.put(ctx.txn, &(), &space);
    let mut writer = Writer::new(ctx.txn)?;
    keys.into_iter().try_for_each(|key| writer.adopt(key))?;
    writer.finish(&mut events, ctx.now_ms)?;
    // No watch may begin at the revision of these changes, which are none.
    skip_revisions(ctx.txn, 1)?;
    Ok(events)
}
