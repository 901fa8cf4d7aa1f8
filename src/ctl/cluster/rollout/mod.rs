//! `roostctl cluster rollout`: replaces the outdated pods of the chart's StatefulSet.
//!
//! Kubernetes' own rolling update deletes a pod even while a pod with a lower ordinal is down, and ignores the
//! disruption budget. So the StatefulSet uses the `OnDelete` strategy, and this controller evicts the pods. Its
//! evictions count against the same budget as node drains, which also makes it safe to run two controllers.

mod api;
mod plan;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use tokio::net::TcpStream;

use self::api::{KubernetesApi, StatefulSet};
use self::plan::{Pod, PodPhase, RolloutStep};
use crate::exit::CtlError;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const CLIENT_PORT: u16 = 19530;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct RolloutArgs {
    /// The name of the StatefulSet, in the namespace of this pod
    stateful_set: String,
    /// A file that exists while the newest template is rolled out, for a readiness probe
    #[arg(long, value_name = "FILE")]
    done_file: PathBuf,
}

/// Runs until the process is killed, and logs the rollout's status whenever it changes.
pub async fn run(args: RolloutArgs) -> Result<(), CtlError> {
    let mut rollout = Rollout { api: KubernetesApi::in_cluster()?, args, finished: None, last_seen: None };
    let mut last_logged = String::new();
    loop {
        let progress = rollout.advance().await.unwrap_or_else(|failure| format!("waiting: {failure}"));
        if progress != last_logged {
            output::note(&progress);
            last_logged = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

struct Rollout {
    api: KubernetesApi,
    args: RolloutArgs,
    /// The StatefulSet whose rollout has completed. Later pod failures do not undo a rollout.
    finished: Option<StatefulSet>,
    /// The last observed pod states, and since when they are unchanged. Timed locally, as other clocks may be skewed.
    last_seen: Option<(Vec<Pod>, Instant)>,
}

impl Rollout {
    async fn advance(&mut self) -> Result<String, CtlError> {
        let set = self.api.stateful_set(&self.args.stateful_set).await?;
        if self.finished.as_ref() != Some(&set) {
            self.finished = None;
            update_done_file(&self.args.done_file, false)?;
            let pods = self.api.pods(&set).await?;
            let has_settled = self.unchanged_for(&pods) >= set.min_ready;
            match plan::next_step(&pods) {
                RolloutStep::Wait(reason) => return Ok(format!("waiting: {reason}")),
                RolloutStep::Replace(pod) if has_settled => return self.replace(pod, &pods).await,
                RolloutStep::Replace(pod) => return Ok(format!("{} is next, if all pods stay as they are", pod.name)),
                RolloutStep::Done => update_done_file(&self.args.done_file, true)?,
            }
        }
        Ok(format!("done: all pods have the revision {}", self.finished.insert(set).revision))
    }

    fn unchanged_for(&mut self, pods: &[Pod]) -> Duration {
        self.last_seen.take_if(|(before, _)| before != pods);
        self.last_seen.get_or_insert_with(|| (pods.to_vec(), Instant::now())).1.elapsed()
    }

    async fn replace(&self, pod: &Pod, pods: &[Pod]) -> Result<String, CtlError> {
        if pod.phase == PodPhase::Ready {
            for other in pods.iter().filter(|other| other.name != pod.name) {
                check_listening(other).await?;
            }
        }
        self.api.evict(pod).await?;
        Ok(format!("evicted {}", pod.name))
    }
}

/// Probes the pod's port, because Kubernetes reports the pods of a dead machine as ready for most of a minute.
async fn check_listening(pod: &Pod) -> Result<(), CtlError> {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((pod.address.as_str(), CLIENT_PORT))).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(CtlError::Failed(format!("{} counts as ready, but its port {CLIENT_PORT} does not answer", pod.name))),
    }
}

fn update_done_file(file: &Path, is_done: bool) -> Result<(), CtlError> {
    let outcome = if is_done { std::fs::write(file, "") } else { std::fs::remove_file(file) };
    match outcome {
        Err(error) if !is_done && error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(|error| CtlError::io(file.display(), &error)),
    }
}
