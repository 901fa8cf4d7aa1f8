//! Applies faults to the cluster. A fault may still be present or already over afterwards; [`Cluster::heal`] follows.

mod members;
mod snapshot;
mod upgrade;

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, FORWARDED, HIDES_PAUSES, SESSION, SMALL_DISK, STREAMING, WORKERS};
use crate::fault::{Fault, Outage, Trouble, Who};
use crate::load::Load;
use crate::proxy::Rule;

/// Timeout for a leader, before a fault that needs one.
const LEADER_IN: Duration = Duration::from_secs(20);
/// Shorter than the lease that a follower grants: 500 ms.
const WITHIN_LEASE: Duration = Duration::from_millis(100);
/// How long a node may take to stop gracefully.
const STOP_IN: Duration = Duration::from_secs(30);
const REPLACED_IN: Duration = Duration::from_secs(60);
const CUT: Rule =
    Rule { cut: true, refuse: false, delay: (Duration::ZERO, Duration::ZERO), lost_in_1000: 0, bytes_per_second: None };
/// Space that is left free on a filled disk for other data than the node's.
const WATERMARK_BYTES: u64 = 16 << 20;
/// The time between the calls to a paused node and its resumption, so that they reach its sockets.
const ASKED_BEFORE: Duration = Duration::from_millis(100);
/// The time between the resumption and the first message from its peers. A leader trusts its lease a little longer.
const SENT_AGAIN: Duration = Duration::from_millis(300);

/// The context for applying a fault.
pub struct Strike<'a> {
    pub cluster: &'a mut Cluster,
    pub load: &'a Load,
    pub random: &'a mut StdRng,
    /// Nodes may end by themselves, as they should on a full disk.
    pub may_fall: bool,
}

impl Strike<'_> {
    /// Applies `fault` for its duration.
    pub async fn run(&mut self, fault: &Fault) -> Result<()> {
        let lasts = Fault::lasts(self.random);
        self.make(fault, lasts).await
    }

    /// Applies `fault` without waiting.
    pub async fn begin(&mut self, fault: &Fault) -> Result<()> {
        self.make(fault, Duration::ZERO).await
    }

    async fn make(&mut self, fault: &Fault, lasts: Duration) -> Result<()> {
        match fault {
            Fault::Kill(who) => {
                for place in self.victims(*who).await? {
                    self.cluster.node(place)?.kill()?;
                }
                sleep(lasts).await;
            }
            Fault::PowerLoss { who, torn } => {
                let victims = self.victims(*who).await?;
                // All at once, so that no other node acknowledges anything that relies on a killed one.
                for place in &victims {
                    self.cluster.node(*place)?.kill()?;
                }
                for place in victims {
                    self.cluster.node(place)?.lose_power(*torn)?;
                }
                sleep(lasts / 3).await;
            }
            Fault::RestartWithinLease => self.restart_within_lease().await?,
            Fault::Pause(who, lasting) => {
                for place in self.victims(*who).await? {
                    self.cluster.node(place)?.pause()?;
                }
                sleep(*lasting).await;
            }
            Fault::Suspend { hidden, lasting } => self.suspend(*hidden, *lasting).await?,
            Fault::Partition { who, refused } => {
                self.isolate(*who, Rule { refuse: *refused, ..CUT }, true, true).await?;
                sleep(lasts).await;
            }
            Fault::OneWay { who, mute } => {
                self.isolate(*who, CUT, *mute, !*mute).await?;
                sleep(lasts).await;
            }
            Fault::Bridge => {
                let places = self.cluster.places();
                let leader = self.cluster.leader(LEADER_IN).await?;
                let other = self.other_than(leader)?;
                // If the leader is not involved, use the link between the other two.
                let (one, other) = match places.iter().find(|place| **place != leader && **place != other) {
                    Some(third) if self.random.random() => (*third, other),
                    _ => (leader, other),
                };
                self.cluster.links.set_both(one, other, CUT);
                sleep(lasts).await;
            }
            Fault::Delay(by) => self.everywhere(Rule { delay: (*by / 10, *by), ..Rule::default() }, lasts).await,
            Fault::Loss(rate) => self.everywhere(Rule { lost_in_1000: *rate, ..Rule::default() }, lasts).await,
            Fault::SlowLinks(rate) => {
                self.everywhere(Rule { bytes_per_second: Some(*rate), ..Rule::default() }, lasts).await;
            }
            Fault::Resets => self.resets(lasts).await,
            Fault::FullDisk { entirely } => self.full_disk(*entirely, lasts).await?,
            Fault::SlowSync(who, by) => {
                for place in self.victims(*who).await? {
                    self.cluster.node(place)?.slow_sync(i64::try_from(by.as_micros())?)?;
                }
                sleep(lasts).await;
            }
            Fault::Clock(who, ms) => {
                for place in self.victims(*who).await? {
                    self.cluster.node(place)?.step_clock(*ms)?;
                }
                sleep(lasts).await;
            }
            Fault::Drift(who, ppm) => {
                for place in self.victims(*who).await? {
                    self.cluster.node(place)?.drift_clock(*ppm)?;
                }
                // Long enough for an error that exceeds an election timeout.
                sleep(lasts * 2).await;
            }
            Fault::Transfer => {
                for _ in 0..3 {
                    let to = self.other_than(self.cluster.leader(LEADER_IN).await?)?;
                    self.cluster.transfer(to).await?;
                    sleep(lasts / 8).await;
                }
            }
            Fault::Replace { who, killed } => {
                let Some(place) = self.victims(*who).await?.first().copied() else { return Ok(()) };
                if *killed {
                    self.cluster.node(place)?.kill()?;
                }
                self.cluster.replace(place, REPLACED_IN).await?;
                self.load.use_places(self.cluster.places());
            }
            Fault::RollingRestart => self.rolling_restart().await?,
            Fault::SnapshotMidway => self.snapshot_midway().await?,
            Fault::SnapshotInUse => self.snapshot_in_use().await?,
            Fault::Members { replace } => self.members(*replace).await?,
            Fault::Upgrade(stage) => self.upgrade(*stage).await?,
            Fault::Worker(trouble) => {
                self.trouble(*trouble).await?;
                self.last(*trouble, lasts).await;
            }
            Fault::Meanwhile(trouble, outage) => {
                self.trouble(*trouble).await?;
                // Before a session expires, during the reassignment of channels, or after it.
                sleep(SESSION.mul_f64(self.random.random_range(0.0..2.0))).await;
                let victims = match outage {
                    Outage::Leader => self.victims(Who::Leader).await?,
                    Outage::All => self.cluster.places(),
                };
                for place in victims {
                    self.cluster.node(place)?.kill()?;
                }
                self.last(*trouble, lasts).await;
            }
        }
        Ok(())
    }

    /// Applies the fault to one streaming node, and sometimes to another node.
    async fn trouble(&mut self, trouble: Trouble) -> Result<()> {
        let first = self.random.random_range(1..=if trouble == Trouble::Forwarder { FORWARDED } else { STREAMING });
        let second = self.random.random_range(1..=WORKERS);
        self.cluster.trouble(first, trouble).await?;
        if second != first {
            self.cluster.trouble(second, trouble).await?;
        }
        Ok(())
    }

    async fn last(&mut self, trouble: Trouble, lasts: Duration) {
        // These must outlast a session, and a busy leader's wrong move. A background fault does not wait.
        let beyond = if matches!(trouble, Trouble::Pause | Trouble::Forwarder) && !lasts.is_zero() {
            SESSION
        } else {
            Duration::ZERO
        };
        sleep(lasts + beyond).await;
    }

    /// Returns the places that a fault affects.
    async fn victims(&mut self, who: Who) -> Result<Vec<usize>> {
        if who == Who::All {
            return Ok(self.cluster.places());
        }
        let leader = self.cluster.leader(LEADER_IN).await?;
        let follower = self.other_than(leader)?;
        Ok(match who {
            Who::Leader => vec![leader],
            Who::Follower => vec![follower],
            Who::Two | Who::All => vec![leader, follower],
        })
    }

    fn other_than(&mut self, place: usize) -> Result<usize> {
        let others: Vec<usize> = self.cluster.places().into_iter().filter(|other| *other != place).collect();
        if others.is_empty() {
            bail!("there is only one node");
        }
        Ok(others[self.random.random_range(0..others.len())])
    }

    async fn isolate(&mut self, who: Who, rule: Rule, sent: bool, received: bool) -> Result<()> {
        let victims = self.victims(who).await?;
        self.cut_off(&victims, rule, sent, received);
        Ok(())
    }

    /// Sets a rule between these places and all others, for sent or received bytes.
    fn cut_off(&self, places: &[usize], rule: Rule, sent: bool, received: bool) {
        for one in places {
            for other in self.cluster.places().into_iter().filter(|other| !places.contains(other)) {
                if sent {
                    self.cluster.links.set(*one, other, rule);
                }
                if received {
                    self.cluster.links.set(other, *one, rule);
                }
            }
        }
    }

    async fn everywhere(&mut self, rule: Rule, lasts: Duration) {
        for one in self.cluster.places() {
            for other in self.cluster.places() {
                self.cluster.links.set(one, other, rule);
            }
        }
        sleep(lasts).await;
    }

    async fn resets(&mut self, lasts: Duration) {
        let until = Instant::now() + lasts;
        while Instant::now() < until {
            let places = self.cluster.places();
            let from = places[self.random.random_range(0..places.len())];
            for to in places {
                self.cluster.links.reset(from, to);
            }
            sleep(Duration::from_millis(self.random.random_range(15..120))).await;
        }
    }

    async fn restart_within_lease(&mut self) -> Result<()> {
        let leader = self.cluster.leader(LEADER_IN).await?;
        let voter = self.other_than(leader)?;
        self.isolate(Who::Leader, CUT, true, true).await?;
        sleep(WITHIN_LEASE.mul_f64(self.random.random())).await;
        let node = self.cluster.node(voter)?;
        node.kill()?;
        node.start()?;
        // Long enough for the other two to elect a leader, while the old one gets requests.
        sleep(Duration::from_millis(2500)).await;
        Ok(())
    }

    /// Pauses a leader's machine. Then sends it requests whose correct answer only the other nodes have by then.
    async fn suspend(&mut self, hidden: bool, lasting: Duration) -> Result<()> {
        let fit = self.cluster.places().into_iter().find(|place| (*place == HIDES_PAUSES) == hidden);
        let place = fit.context("no such machine")?;
        let deadline = Instant::now() + LEADER_IN;
        while self.cluster.leader(LEADER_IN).await? != place {
            if Instant::now() > deadline {
                bail!("node {} did not take over", self.cluster.node(place)?.id);
            }
            self.cluster.transfer(place).await?;
        }
        self.cluster.node(place)?.suspend()?;
        // A suspended machine acknowledges nothing, and TCP retransmits at ever longer intervals.
        self.cut_off(&[place], CUT, false, true);
        sleep(lasting).await;
        let asked = self.load.ask(place);
        sleep(ASKED_BEFORE).await;
        self.cluster.node(place)?.resume()?;
        sleep(SENT_AGAIN).await;
        self.cut_off(&[place], Rule::default(), false, true);
        asked.join_all().await;
        Ok(())
    }

    async fn rolling_restart(&mut self) -> Result<()> {
        for place in self.cluster.places() {
            self.restart(place, None).await?;
        }
        Ok(())
    }

    /// Stops a node gracefully and starts it again, with `program` if it is given.
    async fn restart(&mut self, place: usize, program: Option<&Path>) -> Result<()> {
        let node = self.cluster.node(place)?;
        node.terminate()?;
        let deadline = Instant::now() + STOP_IN;
        while node.runs()? {
            if Instant::now() > deadline {
                bail!("node {} did not stop within {STOP_IN:?}", node.id);
            }
            sleep(Duration::from_millis(20)).await;
        }
        node.kill()?;
        if let Some(program) = program {
            node.roostd = program.to_owned();
        }
        node.start()?;
        self.cluster.leader(LEADER_IN).await?;
        Ok(())
    }

    async fn full_disk(&mut self, entirely: bool, lasts: Duration) -> Result<()> {
        self.may_fall = entirely;
        let filler = self.cluster.small_disk().join("filler");
        fill(&filler, if entirely { 0 } else { WATERMARK_BYTES / 2 })?;
        sleep(lasts + Duration::from_secs(2)).await;
        if entirely {
            // The log has reserved space, so a running node may not be affected. A starting node needs new files.
            let node = self.cluster.node(SMALL_DISK)?;
            node.kill()?;
            node.start()?;
            sleep(Duration::from_secs(1)).await;
        }
        std::fs::remove_file(&filler).context("emptying the disk")?;
        Ok(())
    }
}

/// Writes until only `left` bytes are free.
fn fill(path: &Path, left: u64) -> Result<()> {
    let mut file = File::create(path)?;
    let chunk = vec![0xff; 64 << 10];
    while file.write_all(&chunk).is_ok() {}
    let length = file.metadata()?.len();
    Ok(file.set_len(length.saturating_sub(left))?)
}
