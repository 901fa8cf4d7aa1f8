//! The cut. Milvus' coordinator goes on giving timestamps until the copy is verified, so writes pause only from its
//! exit to the next Raft entry. To the nodes it is as if the coordinator had crashed at the revision of the copy.

mod exit;
pub(crate) mod fence;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use roost_cluster::leader::Leader;
use roost_migration::live::{Mirror, Process, Rest};
use roost_state_machine::pb::migration::{LiveMove, MoveStage};
use roost_state_machine::state::check::{self, CheckFinding};
use roost_state_machine::state::cluster::migration::live::{
    AddMoveBatch, EndCoordinator, FinishMove, HoldCalls, ReleaseCalls,
};
use roost_state_machine::state::cluster::migration::{self, live};
use tokio::time::timeout;

use crate::copy::MetadataCopy;
use crate::error::MoveError;
use crate::old_etcd::OldEtcdClient;
use exit::ExitWatch;
use fence::Counter;

const CONCURRENT_LEASE_READS: usize = 32;
/// More could not be copied while calls are held.
const SEGMENTS_LEFT_MAX: u64 = 20_000;
const NO_COORDINATOR: &str = "no mixcoord is active: start one, because only its exit proves that none still runs";

/// Describes what keeps a cut from beginning. `via_roost` has the leases that were renewed through Roost.
pub(crate) fn blockers(processes: &[Process], via_roost: &BTreeSet<i64>) -> Vec<String> {
    let direct = processes.iter().filter(|process| !via_roost.contains(&process.lease));
    direct.map(|Process { name, address, .. }| format!("{name} at {address} still uses the old etcd")).collect()
}

/// Describes what the coordinator must do before a cut.
pub(crate) fn open_work(mirror: &Mirror) -> Result<Vec<String>, MoveError> {
    let absent = mirror.coordinator().is_none().then(|| NO_COORDINATOR.to_owned());
    let left = mirror.segments_left();
    let backlog = (left > SEGMENTS_LEFT_MAX).then(|| format!("{left} segments are not copied, sorted or indexed yet"));
    Ok(absent.into_iter().chain(backlog).chain(mirror.open_work()?).collect())
}

pub(crate) struct Cut<'a> {
    pub leader: &'a Leader,
    pub copy: &'a mut MetadataCopy,
    pub root_path: &'a str,
    pub via_roost: BTreeSet<i64>,
    /// For the time in which calls are held before the coordinator is told to end.
    pub limit: Duration,
}

impl Cut<'_> {
    /// After a failure, the caller must [`settle`] the move.
    pub async fn run(mut self) -> Result<(), MoveError> {
        let etcd = self.copy.etcd.clone();
        let coordinator = self.check_quiet().await?;
        let unreachable = |error| {
            MoveError::blocked(format!("the leader does not reach mixcoord at {}: {error}", coordinator.address))
        };
        let exit = ExitWatch::open(&coordinator.address).await.map_err(unreachable)?;
        let counter = Counter::read(&etcd, self.root_path).await?;
        if counter.is_fenced() {
            return Err(MoveError::Failed("another import has fenced the old etcd".to_owned()));
        }
        self.leader.propose(HoldCalls).await?;
        let limit = self.limit;
        let too_slow = |_| MoveError::Failed(format!("the rest was not copied within the limit of {limit:?}"));
        let end = timeout(limit, self.copy_rest(counter, &coordinator)).await.map_err(too_slow)??;
        self.leader.propose(end).await?;
        finish(self.leader, exit.sees_exit().await).await
    }

    /// Returns the active coordinator.
    async fn check_quiet(&self) -> Result<Process, MoveError> {
        let read = |mirror: &mut Mirror| Ok((mirror.processes(), open_work(mirror)?, mirror.coordinator()));
        let (processes, work, coordinator) = self.copy.with_mirror(read).await?;
        MoveError::unless_empty([blockers(&processes, &self.via_roost), work].concat())?;
        coordinator.ok_or_else(|| MoveError::blocked(NO_COORDINATOR))
    }

    async fn copy_rest(
        &mut self,
        mut counter: Counter<'_>,
        coordinator: &Process,
    ) -> Result<EndCoordinator, MoveError> {
        let digest = migration::current(self.leader.view()?.as_ref())?.digest;
        self.copy.follower.wait_for(counter.fence(&digest).await?).await?;
        let revision = self.copy.catch_up().await?;
        self.copy.read_woodpecker(revision).await?;
        if self.check_quiet().await? != *coordinator {
            return Err(MoveError::blocked("another mixcoord has just become active"));
        }
        let read = |mirror: &mut Mirror| Ok((mirror.rest()?, mirror.coordinator_leases()));
        let (Rest { batches, leases, report }, ending) = self.copy.with_mirror(read).await?;
        MoveError::unless_empty(report.refusals.lines)?;
        let (leases, ()) = tokio::try_join!(read_leases(&self.copy.etcd, leases, ending), self.store(batches))?;
        self.check_unchanged(&mut counter).await?;
        Ok(EndCoordinator { revision, lease: coordinator.lease, address: coordinator.address.clone(), leases })
    }

    async fn store(&self, batches: Vec<Vec<u8>>) -> Result<(), MoveError> {
        for batch in batches {
            self.leader.propose(AddMoveBatch { is_of_cut: true, batch }).await?;
        }
        let report = self.leader.read(|view| check::run_without_segments(view.as_ref())).await?;
        let Some(CheckFinding { table, key, problem }) = report.findings.first() else { return Ok(()) };
        Err(MoveError::Failed(format!("the copy contradicts itself in row {key} of table {table}: {problem}")))
    }

    /// Finds writers that bypass Roost without a session, and whose acknowledged writes the copy would lack.
    async fn check_unchanged(&mut self, counter: &mut Counter<'_>) -> Result<(), MoveError> {
        let touched = counter.touch().await?;
        self.copy.follower.wait_for(touched).await?;
        match self.copy.follower.first_change_before(touched) {
            Some(key) => Err(MoveError::blocked(format!("{} was changed during the cut", key.escape_ascii()))),
            None => Ok(()),
        }
    }
}

/// Returns each lease that moves, with its TTL. One without keys may get them after the cut.
async fn read_leases(
    etcd: &OldEtcdClient,
    mut ids: BTreeSet<i64>,
    ending: BTreeSet<i64>,
) -> Result<Vec<(i64, i64)>, MoveError> {
    ids.extend(etcd.leases().await?);
    ids.retain(|id| !ending.contains(id));
    let requests =
        stream::iter(ids).map(|id| async move { etcd.granted_ttl(id).await.map(|ttl_s| Some((id, ttl_s?))) });
    let leases: Vec<Option<(i64, i64)>> = requests.buffered(CONCURRENT_LEASE_READS).try_collect().await?;
    Ok(leases.into_iter().flatten().collect())
}

async fn finish(leader: &Leader, has_exited: bool) -> Result<(), MoveError> {
    if !has_exited {
        return Err(MoveError::Failed("the process of mixcoord was not seen to end".to_owned()));
    }
    leader.propose(FinishMove).await?;
    Ok(())
}

/// Ends a cut that an earlier leader has left. It can go on only if the coordinator is gone.
pub(crate) async fn resume(leader: &Leader, row: &LiveMove) -> Result<(), MoveError> {
    let has_exited = match row.coordinator.as_ref().filter(|_| row.stage() == MoveStage::Ending) {
        Some(coordinator) => exit::has_exited(&coordinator.address).await,
        None => false,
    };
    if finish(leader, has_exited).await.is_err() {
        settle(leader, "the cut was interrupted".to_owned()).await?;
    }
    Ok(())
}

/// Lets the held calls go on to the old etcd, if there are any.
pub(crate) async fn settle(leader: &Leader, failure: String) -> Result<(), MoveError> {
    if live::current(leader.view()?.as_ref())?.is_cutting() {
        tracing::warn!(failure, "the cut is given up; Milvus keeps its coordinator");
        leader.propose(ReleaseCalls { failure }).await?;
    }
    Ok(())
}
