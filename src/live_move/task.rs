//! The leader task of a move. It copies in rounds, and between two rounds it runs a cut that an operator has ordered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_migration::live::{Mirror, Process};
use tokio::sync::{mpsc, oneshot};

use crate::copy::MetadataCopy;
use crate::cut::{self, Cut, fence};
use crate::error::MoveError;
use crate::node_state::NodeState;
use crate::old_etcd::OldEtcdClient;

const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(500);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Each round reads Woodpecker's keys and translates the catalog, so the pause after it grows with its time.
const ROUND_INTERVAL_FACTOR: u32 = 4;
const READING: &str = "the leader reads the old etcd";
const COPYING: &str = "the leader copies the segments";

/// What the last round has found.
#[derive(Clone)]
pub(crate) struct Progress {
    pub processes: Vec<Process>,
    pub segments: u64,
    pub segments_left: u64,
    pub blockers: Vec<String>,
}

impl Default for Progress {
    fn default() -> Self {
        Progress { processes: Vec::new(), segments: 0, segments_left: 0, blockers: vec![READING.to_owned()] }
    }
}

pub(crate) struct CutOrder {
    pub limit: Duration,
    pub via_roost: BTreeSet<i64>,
    /// Is dropped if the task ends first, as it does once the cut has succeeded.
    pub outcome: oneshot::Sender<Result<(), MoveError>>,
}

pub(crate) struct MoveTask {
    state: Arc<NodeState>,
    progress: Mutex<Progress>,
    /// Closed unless the task runs.
    orders: Mutex<mpsc::Sender<CutOrder>>,
}

impl MoveTask {
    pub fn new(state: Arc<NodeState>) -> Arc<Self> {
        Arc::new(MoveTask { state, progress: Mutex::default(), orders: Mutex::new(mpsc::channel(1).0) })
    }

    pub fn progress(&self) -> Progress {
        if self.orders.lock().is_closed() { Progress::default() } else { self.progress.lock().clone() }
    }

    /// Drops the order if another one waits, or the task does not run.
    pub fn order(&self, order: CutOrder) {
        let _ = self.orders.lock().try_send(order);
    }

    /// Ends what an earlier cut has left, and brings the copy up to date.
    async fn round(
        &self,
        leader: &Leader,
        etcd: &Arc<OldEtcdClient>,
        copy: &mut Option<MetadataCopy>,
    ) -> Result<(), MoveError> {
        self.repair(leader, etcd).await?;
        copy.take_if(|copy| copy.follower.has_lost_events() || !Arc::ptr_eq(&copy.etcd, etcd));
        let copy = match copy {
            Some(copy) => copy,
            None => {
                *self.progress.lock() = Progress::default();
                copy.insert(MetadataCopy::read(leader, etcd.clone(), &self.state.root_path).await?)
            }
        };
        copy.read_woodpecker(0).await?;
        let mut next = Some(i64::MIN);
        while let Some(from) = next {
            let step = copy.step(leader, from).await;
            let mut progress = copy.with_mirror(read_progress).await?;
            progress.blockers.extend(matches!(step, Ok(Some(_))).then(|| COPYING.to_owned()));
            *self.progress.lock() = progress;
            next = step?;
        }
        Ok(())
    }

    async fn repair(&self, leader: &Leader, etcd: &OldEtcdClient) -> Result<(), MoveError> {
        let row = self.state.read()?;
        if row.is_cutting() {
            cut::resume(leader, &row).await?;
        }
        let row = self.state.read()?;
        if !row.is_open() {
            return Err(MoveError::blocked("the move has ended"));
        }
        if row.may_be_fenced {
            fence::lift(leader, etcd, &self.state.root_path).await?;
        }
        Ok(())
    }

    async fn cut(
        &self,
        leader: &Leader,
        etcd: &Arc<OldEtcdClient>,
        copy: &mut Option<MetadataCopy>,
        order: &CutOrder,
    ) -> Result<(), MoveError> {
        self.round(leader, etcd, copy).await?;
        let copy = copy.as_mut().filter(|_| !order.outcome.is_closed());
        let copy = copy.ok_or_else(|| MoveError::blocked("the operator has left"))?;
        let root_path = &self.state.root_path;
        let outcome =
            Cut { leader, copy, root_path, via_roost: order.via_roost.clone(), limit: order.limit }.run().await;
        if let Err(error) = &outcome {
            // The next round repeats what fails here.
            let _ = cut::settle(leader, error.to_string()).await;
            let _ = self.repair(leader, etcd).await;
        }
        outcome
    }

    fn report(&self, error: MoveError) {
        let lines = match error {
            MoveError::Blocked(lines) => lines,
            error => vec![error.to_string()],
        };
        self.progress.lock().blockers = lines;
    }
}

fn read_progress(mirror: &mut Mirror) -> Result<Progress, MoveError> {
    Ok(Progress {
        processes: mirror.processes(),
        segments: mirror.segments(),
        segments_left: mirror.segments_left(),
        blockers: cut::open_work(mirror)?,
    })
}

#[tonic::async_trait]
impl LeaderTask for MoveTask {
    fn name(&self) -> &'static str {
        "live move"
    }

    async fn run(&self, leader: &Leader) {
        let (sender, mut orders) = mpsc::channel::<CutOrder>(1);
        *self.progress.lock() = Progress::default();
        *self.orders.lock() = sender;
        let mut views = self.state.subscribe();
        let mut copy = None;
        while let Ok(etcd) = views.wait_for(|view| view.etcd.is_some()).await.map(|view| view.etcd.clone()) {
            let Some(etcd) = etcd else { continue };
            let started = Instant::now();
            if let Err(error) = self.round(leader, &etcd, &mut copy).await {
                self.report(error);
            }
            let pause = (started.elapsed() * ROUND_INTERVAL_FACTOR).clamp(ROUND_INTERVAL_MIN, ROUND_INTERVAL_MAX);
            if let Ok(Some(order)) = tokio::time::timeout(pause, orders.recv()).await {
                let outcome = self.cut(leader, &etcd, &mut copy, &order).await;
                let _ = order.outcome.send(outcome);
            }
        }
    }
}
