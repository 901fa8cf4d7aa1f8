//! `roostctl cluster rollout`: replaces the outdated pods of the chart's StatefulSet.
//!
//! Kubernetes' own rolling update deletes a pod while one with a lower ordinal is down, and ignores the disruption
//! budget. So the StatefulSet has the strategy `OnDelete`, and this controller evicts. The API server grants its
//! evictions and those of drains from one budget, which also makes it safe to run two controllers.

mod api;
mod plan;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use tokio::net::TcpStream;

use self::api::{KubernetesApi, StatefulSet};
use self::plan::{Pod, PodPhase, RolloutStep};
use crate::exit::Failure;
use crate::output;

const POLL_PAUSE: Duration = Duration::from_secs(2);
const CLIENT_PORT: u16 = 19530;
const CONNECT_WAIT: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct RolloutArgs {
    /// The name of the StatefulSet, in the namespace of this pod
    stateful_set: String,
    /// A file that exists while the newest template is rolled out, for a readiness probe
    #[arg(long, value_name = "FILE")]
    done_file: PathBuf,
}

/// Runs until it is killed, and logs each change of what it waits for.
pub async fn run(args: RolloutArgs) -> Result<(), Failure> {
    let mut rollout = Rollout { api: KubernetesApi::of_this_pod()?, args, finished: None, unchanged: None };
    let mut logged = String::new();
    loop {
        let progress = rollout.advance().await.unwrap_or_else(|failure| format!("waiting: {failure}"));
        if progress != logged {
            output::note(&progress);
            logged = progress;
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

struct Rollout {
    api: KubernetesApi,
    args: RolloutArgs,
    /// What all pods were ready with. Later failures of pods do not undo a rollout.
    finished: Option<StatefulSet>,
    /// The pods, and since when they have looked so. The machines' clocks need not agree with ours.
    unchanged: Option<(Vec<Pod>, Instant)>,
}

impl Rollout {
    async fn advance(&mut self) -> Result<String, Failure> {
        let set = self.api.stateful_set(&self.args.stateful_set).await?;
        if self.finished.as_ref() != Some(&set) {
            self.finished = None;
            mark(&self.args.done_file, false)?;
            let pods = self.api.pods(&set).await?;
            let has_settled = self.unchanged_for(&pods) >= set.min_ready;
            match plan::next_step(&pods) {
                RolloutStep::Wait(why) => return Ok(format!("waiting: {why}")),
                RolloutStep::Replace(pod) if has_settled => return self.replace(pod, &pods).await,
                RolloutStep::Replace(pod) => return Ok(format!("{} is next, if all pods stay as they are", pod.name)),
                RolloutStep::Done => mark(&self.args.done_file, true)?,
            }
        }
        Ok(format!("done: all pods have the revision {}", self.finished.insert(set).revision))
    }

    fn unchanged_for(&mut self, pods: &[Pod]) -> Duration {
        self.unchanged.take_if(|(before, _)| before != pods);
        self.unchanged.get_or_insert_with(|| (pods.to_vec(), Instant::now())).1.elapsed()
    }

    async fn replace(&self, pod: &Pod, all: &[Pod]) -> Result<String, Failure> {
        if pod.phase == PodPhase::Ready {
            for other in all.iter().filter(|other| other.name != pod.name) {
                check_listening(other).await?;
            }
        }
        self.api.evict(pod).await?;
        Ok(format!("evicted {}", pod.name))
    }
}

/// The pods of a dead machine count as ready for most of a minute.
async fn check_listening(pod: &Pod) -> Result<(), Failure> {
    match tokio::time::timeout(CONNECT_WAIT, TcpStream::connect((pod.address.as_str(), CLIENT_PORT))).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(Failure::Failed(format!("{} counts as ready, but its port {CLIENT_PORT} does not answer", pod.name))),
    }
}

fn mark(file: &Path, is_done: bool) -> Result<(), Failure> {
    let outcome = if is_done { std::fs::write(file, "") } else { std::fs::remove_file(file) };
    match outcome {
        Err(error) if !is_done && error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(|error| Failure::io(file.display(), &error)),
    }
}
