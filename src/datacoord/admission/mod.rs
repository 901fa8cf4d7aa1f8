//! Admits the work that adds many files to a database at once: imports, restores of snapshots, and undrops. Unlike
//! inserts, it cannot be stopped at the limit, so it is checked before it begins, together with the work that runs.
//!
//! - `claim`: what a job is still going to add; this file: whether that fits.

mod claim;

use std::collections::BTreeSet;
use std::io;

use roost_cluster::call_error::CallError;
use roost_config::QuotaConfig;
use roost_milvus::quota::{DISK_QUOTA_DENIAL, remaining_database_quota, remaining_disk_quota};
use roost_raft::kv::Read;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::database::disk;
use roost_state_machine::state::serving::load::memory;
use roost_state_machine::state::undrop::UndropView;
use roost_state_machine::state::{Ceiling, View};

use self::claim::Claim;
use crate::context::TermContext;

const MEMORY_DENIAL: &str = "its rows would exceed the memory ceiling of the database: release a collection";

/// The jobs that this leader has admitted. The state shows that only once a task has found a data node.
pub(crate) type AdmittedJobs = tokio::sync::Mutex<BTreeSet<i64>>;

/// Returns why an import that is to write, or a restore that is to copy, must fail. One that has begun goes on.
pub(crate) async fn admit(ctx: &TermContext, job: i64) -> io::Result<Option<String>> {
    // The view is taken under the lock, so that it has every job that was admitted before.
    let mut admitted = ctx.admitted_jobs.lock().await;
    let mut open = admitted.clone();
    let config = ctx.config.get();
    let check = move |view: &View<'_>| {
        let waiting = claim::job_ids(view)?;
        open.retain(|id| waiting.contains(id));
        let denial = find_denial(view, &config.quota, job, &open)?;
        open.extend(denial.is_none().then_some(job));
        Ok((denial, open))
    };
    let (denial, open) = ctx.leader.read(check).await?;
    *admitted = open;
    Ok(denial)
}

/// Fails if the files of a dropped collection would exceed the disk ceiling of its database.
pub(crate) fn check_undrop(read: &dyn Read, collection_id: i64) -> Result<(), CallError> {
    let view = View::new(read);
    let dropped = UndropView::new(read);
    let Some(row) = dropped.get(collection_id)? else { return Ok(()) };
    let Some(database) = view.database(&row.database)?.filter(|row| row.ceiling(Ceiling::Disk).is_some()) else {
        return Ok(());
    };
    let mut bytes = 0_u64;
    for id in dropped.segments(collection_id, None, usize::MAX)? {
        bytes = bytes.saturating_add(view.segments().get(id)?.map_or(0, |segment| segment.disk_bytes));
    }
    if bytes == 0 {
        return Ok(());
    }
    let running = disk_bytes(&claim::running(&view, &BTreeSet::new())?, |claim| claim.database_id == database.id);
    disk::find_excess(read, &database, bytes.saturating_add(running))?.map_or(Ok(()), |error| Err(error.into()))
}

fn find_denial(view: &View<'_>, quota: &QuotaConfig, job: i64, admitted: &BTreeSet<i64>) -> io::Result<Option<String>> {
    let Some(own) = Claim::read(view, job)?.filter(|own| !own.has_started && !admitted.contains(&job)) else {
        return Ok(None);
    };
    let read = view.as_ref();
    let database = view.database_by_id(own.database_id)?.unwrap_or_default();
    let room = match &own.quota_partitions {
        Some(partitions) => remaining_disk_quota(read, quota, own.collection_id, partitions)?,
        None => None,
    };
    if room.is_none() && database.ceilings.is_none() {
        return Ok(None);
    }
    let mut claims = claim::running(view, admitted)?;
    claims.push(own.clone());
    let in_database = disk_bytes(&claims, |claim| claim.database_id == database.id);
    if let Some(room) = room
        && (disk_bytes(&claims, |claim| claim.collection_id == own.collection_id) > room
            || remaining_database_quota(read, quota, &database)?.is_some_and(|room| in_database > room)
            || exceeds_cluster_quota(view, quota, &claims)?)
    {
        return Ok(Some(DISK_QUOTA_DENIAL.reason().to_owned()));
    }
    if own.is_held_to_ceiling
        && let Some(error) = disk::find_excess(read, &database, in_database)?
    {
        return Ok(Some(error.reason()));
    }
    Ok((own.memory_bytes > 0 && exceeds_memory_ceiling(read, &database, &claims)?).then(|| MEMORY_DENIAL.to_owned()))
}

fn disk_bytes(claims: &[Claim], counts: impl Fn(&Claim) -> bool) -> u64 {
    claims.iter().filter(|claim| counts(claim)).map(|claim| claim.disk_bytes).fold(0, u64::saturating_add)
}

fn exceeds_cluster_quota(view: &View<'_>, quota: &QuotaConfig, claims: &[Claim]) -> io::Result<bool> {
    let used: f64 = view.segments().all_totals()?.iter().map(|(_, totals)| totals.disk_bytes as f64).sum();
    Ok(used + disk_bytes(claims, |_| true) as f64 > quota.protections.disk.cluster.bytes())
}

fn exceeds_memory_ceiling(read: &dyn Read, database: &store::Database, claims: &[Claim]) -> io::Result<bool> {
    let Some(ceiling) = database.ceiling(Ceiling::Memory) else { return Ok(false) };
    let added = claims.iter().filter(|claim| claim.database_id == database.id).map(|claim| claim.memory_bytes);
    Ok(added.fold(memory::database_bytes(read, database.id)?, u64::saturating_add) > ceiling)
}
