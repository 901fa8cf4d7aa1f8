//! Follows the changes that the WAL does not carry, until proxies use no delegator whose target lacks them.
//!
//! Such a delegator stays published only while no other one can take its place, and the change is not acknowledged
//! until then. An import can wait for that without limit, because it shows as running. The other changes show in the
//! catalog at once, so after a grace period searches fail instead.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use roost_raft::injected_bug;
use roost_state_machine::pb::store;
use roost_state_machine::state::ConfirmChanges;

use super::super::plan::{LoadPlan, MinVersions};
use super::super::target::QueryTarget;
use super::meta::CollectionMeta;
use super::{Completion, ControlLoop, RECHECK_DELAY};
use crate::limits;

/// Long enough for a busy delegator to switch, and shorter than callers wait for the change.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    /// With the id of the job.
    Import(i64),
    /// With the id of the partition.
    Creation(i64),
    Release(i64),
    /// With its Raft log index, unless it is only known from its caller.
    Truncation(Option<u64>),
    /// All segments have the outputs of added functions. Like an import, it can wait without limit.
    Backfill,
}

struct Progress {
    /// The first target that includes the change.
    version: i64,
    since: Instant,
}

#[derive(Default)]
pub(super) struct UnservedChanges {
    pending: BTreeMap<Change, Progress>,
    /// Older targets lack a change that may be acknowledged at any moment.
    required: i64,
}

fn recorded_changes(recorded: &store::Serving) -> impl Iterator<Item = Change> {
    let imports = recorded.unserved_imports.iter().copied().map(Change::Import);
    let releases = recorded.unserved_releases.iter().copied().map(Change::Release);
    imports.chain(releases).chain(recorded.unserved_truncation.map(|index| Change::Truncation(Some(index))))
}

/// Returns the command for those of the recorded changes that `is_served` selects.
fn confirmation(
    load: &store::Load,
    recorded: &store::Serving,
    min_version: i64,
    is_served: impl Fn(Change) -> bool,
) -> ConfirmChanges {
    ConfirmChanges {
        collection_id: load.collection_id,
        load_ts: load.updated_ts,
        min_version,
        imports: recorded.unserved_imports.iter().copied().filter(|id| is_served(Change::Import(*id))).collect(),
        releases: recorded.unserved_releases.iter().copied().filter(|id| is_served(Change::Release(*id))).collect(),
        truncation: recorded.unserved_truncation.filter(|index| is_served(Change::Truncation(Some(*index)))),
    }
}

impl UnservedChanges {
    /// A change that is known already keeps its version.
    pub fn add(&mut self, change: Change, version: i64) {
        if injected_bug::is_active("publish-old-delegator") && matches!(change, Change::Import(_)) {
            return;
        }
        self.pending.entry(change).or_insert_with(|| Progress { version, since: Instant::now() });
    }

    /// Like `add`, for a change that has happened again.
    pub fn renew(&mut self, change: Change, version: i64) {
        self.pending.remove(&change);
        self.add(change, version);
    }

    /// Adds the changes that a new target brings. `recorded` is from the same view, and `before` are the partitions of
    /// the previous target. Returns whether a partition was created or released.
    pub fn adopt(&mut self, recorded: &store::Serving, before: &[i64], new: &QueryTarget) -> bool {
        // State committed before the cluster was upgraded has only the number of the requested partitions.
        let may_be_requested = |id: &i64| {
            let requested = &recorded.requested_partitions;
            recorded.waiting > 0 && (requested.is_empty() || requested.binary_search(id).is_ok())
        };
        let is_created = |id: &&i64| before.binary_search(id).is_err() && !may_be_requested(id);
        let created = new.partitions.iter().filter(is_created).copied().map(Change::Creation);
        let released = before.iter().copied().filter(|id| !new.has_partition(*id)).map(Change::Release);
        let changes: Vec<Change> = created.chain(released).filter(|_| recorded.target_version != 0).collect();
        for change in &changes {
            self.renew(*change, new.version);
        }
        for change in recorded_changes(recorded) {
            self.add(change, new.version);
        }
        self.pending.retain(|change, _| !matches!(change, Change::Creation(id) if !new.has_partition(*id)));
        !changes.is_empty()
    }

    /// Whether a target of this version may be served again, with other partitions.
    pub fn allows_interim(&self, recorded: &store::Serving, version: i64) -> bool {
        let mut lacking = self.pending.iter().filter(|(_, progress)| progress.version > version);
        version >= self.required.max(recorded.min_version)
            && !lacking.any(|(change, _)| matches!(change, Change::Truncation(_)))
    }

    /// Assigns each change after the version `base` to the interim target if that has it, and otherwise to the next.
    pub fn reassign(&mut self, base: i64, interim: &QueryTarget, next_version: i64) {
        for (change, progress) in self.pending.iter_mut().filter(|(_, progress)| progress.version > base) {
            let is_included = match change {
                Change::Creation(id) => interim.has_partition(*id),
                Change::Release(_) => true,
                Change::Import(_) | Change::Truncation(_) | Change::Backfill => false,
            };
            progress.version = if is_included { interim.version } else { next_version };
        }
    }

    pub fn min_versions(&self, recorded: &store::Serving) -> MinVersions {
        if injected_bug::is_active("search-released-partition") {
            return MinVersions::default();
        }
        let is_overdue = |(change, progress): &(&Change, &Progress)| {
            !matches!(change, Change::Import(_) | Change::Backfill) && progress.since.elapsed() >= GRACE_PERIOD
        };
        let overdue = self.pending.iter().filter(is_overdue).map(|(_, progress)| progress.version);
        MinVersions {
            required: overdue.fold(self.required.max(recorded.min_version), i64::max),
            pending: self.pending.values().map(|progress| progress.version).collect(),
        }
    }

    /// Takes note that no published delegator is older than `oldest`. Returns the command that commits this.
    fn settle(&mut self, meta: &CollectionMeta, oldest: Option<i64>) -> ConfirmChanges {
        let is_served = |progress: &Progress| oldest.is_none_or(|oldest| progress.version <= oldest);
        let served = self.pending.values().filter(|progress| is_served(progress));
        self.required = served.map(|progress| progress.version).fold(self.required, i64::max);
        let recorded: Vec<Change> = recorded_changes(&meta.recorded).collect();
        self.pending.retain(|change, progress| !is_served(progress) || recorded.contains(change));
        let is_served = |change: Change| self.pending.get(&change).is_some_and(is_served);
        confirmation(&meta.load, &meta.recorded, self.required, is_served)
    }
}

impl ControlLoop<'_> {
    /// Reads the newest target, which has the backfilled segments.
    pub fn await_backfill(&mut self, id: i64) -> io::Result<()> {
        let version = self.read_target(id)?;
        if let Some((state, version)) = self.state.get_mut(&id).zip(version) {
            state.changes.renew(Change::Backfill, version);
            self.check_later(id);
        }
        Ok(())
    }

    /// Whether it is committed that proxies get no delegator with a target from before `await_backfill`.
    pub fn serves_backfill(&self, id: i64) -> io::Result<bool> {
        self.state.get(&id).map_or(Ok(true), |state| self.is_confirmed(id, &state.changes, Change::Backfill))
    }

    /// Whether proxies get only delegators that have this new partition.
    pub fn requires_partition(&self, id: i64, partition: i64) -> io::Result<bool> {
        let Some(state) = self.state.get(&id) else { return Ok(false) };
        let is_in_target = state.target.as_ref().is_some_and(|target| target.has_partition(partition));
        Ok(is_in_target && self.is_confirmed(id, &state.changes, Change::Creation(partition))?)
    }

    fn is_confirmed(&self, id: i64, changes: &UnservedChanges, change: Change) -> io::Result<bool> {
        let view = self.leader.view()?;
        let recorded = view.serving(id)?;
        let is_committed = changes.required <= recorded.min_version.max(recorded.target_version);
        Ok(!changes.pending.contains_key(&change) && (is_committed || !view.rules()?.records_unserved_changes()))
    }

    /// Confirms the changes that all published delegators have. The plan's delegators must be the committed ones.
    pub(super) fn confirm_changes(&mut self, meta: &CollectionMeta, plan: &LoadPlan) -> io::Result<()> {
        let id = meta.load.collection_id;
        let Some(state) = self.state.get_mut(&id).filter(|_| !self.proposing.contains(&id)) else { return Ok(()) };
        let command = state.changes.settle(meta, plan.oldest_published);
        if !state.changes.pending.is_empty() {
            self.check_later(id);
        }
        let is_raised = command.min_version > meta.recorded.min_version.max(meta.recorded.target_version);
        if !command.is_empty() || (is_raised && self.leader.view()?.rules()?.records_unserved_changes()) {
            self.propose_after_proxies(command);
        }
        Ok(())
    }

    /// Confirms all changes of a load that has neither a target nor delegators. Its first target will include them.
    pub(super) fn confirm_without_target(&mut self, id: i64) -> io::Result<()> {
        let view = self.leader.view()?;
        let recorded = view.serving(id)?;
        let is_due = recorded_changes(&recorded).next().is_some()
            && recorded.replicas.iter().all(|replica| replica.delegators.is_empty());
        if is_due && let Some(load) = view.load(id)? {
            let min_version = self.next_version();
            self.propose_after_proxies(confirmation(&load, &recorded, min_version, |_| true));
        }
        Ok(())
    }

    /// Proxies may have cached a hidden delegator. A slow proxy must not hold up the collection's other proposals.
    fn propose_after_proxies(&mut self, command: ConfirmChanges) {
        let collection = command.collection_id;
        if !self.confirming.insert(collection) {
            return;
        }
        let leader = self.leader.clone();
        let proxies = self.task.proxies.clone();
        self.calls.spawn(async move {
            let lagging = proxies.wait_and_find_lagging(Instant::now() + limits::QUERY_RPC_TIMEOUT).await;
            if lagging.is_some() || leader.propose(command).await.is_err() {
                tracing::debug!(collection, lagging, "could not confirm the served changes; retrying");
                tokio::time::sleep(RECHECK_DELAY).await;
            }
            Completion::Confirmed { collection }
        });
    }
}
