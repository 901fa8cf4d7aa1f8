//! The operator's live move. The cluster is first made into a running Milvus: its metadata is exported to an etcd, and
//! a simulated mixcoord registers there. Then the emptied nodes take that Milvus over, while the users of keys work
//! through them. Mostly the workers live through all of it, with their sessions, channels and segments.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{sleep, timeout};

use super::Operator;
use super::handovers::OtherCluster;
use crate::history::{Answer, Defect, Fact, Request, Work};
use crate::plan::{Kind, Trouble, WORKERS_HOST, logarithmic};
use crate::site::ctl::items;
use crate::site::faults::{LinkRule, Process};
use crate::site::{Impairment, is_simulated, port_of};
use crate::support::config::SECRET;
use crate::support::old_milvus::{EtcdEndpoints, Mixcoord, NodeSessions};
use crate::users::session::until;

const BROADCAST_TASKS: &str = "by-dev/meta/streamingcoord-meta/broadcast-task/";
const BROADCAST_WAIT: Duration = Duration::from_secs(10);
const KEPT_WORKERS_CHANCE: f64 = 0.8;
const ABORT_CHANCE: f64 = 0.15;
const ACCIDENTS_MAX: u32 = 3;
/// Both give up before `COMMAND_TIMEOUT`.
const CUTOVER: &str = "migrate cutover --wait-timeout 30s";
const ABORT: &str = "migrate abort --wait-timeout 40s";
/// A supervisor has started mixcoord again within this time.
const RESTART_WAIT: Duration = Duration::from_secs(3);

fn any_duration(least_s: f64, most_s: f64) -> Duration {
    Duration::from_secs_f64(logarithmic(&mut rand::rng(), least_s, most_s))
}

impl<'u> Operator<'u> {
    pub async fn move_live(&self) -> Result<()> {
        let _disks = self.site.disks.lock().await;
        let mut etcd = self.start_etcd()?;
        let _open = self.begin_handover();
        // Until the cut, the workers' calls would go to mixcoord.
        let mut to_coordinator = None;
        if let Some(mixcoord) = self.begin_move(&etcd, &mut to_coordinator).await? {
            self.user.pause().await;
            // The simulated mixcoord would never finish a broadcast.
            let is_blocked = !direct(&etcd).get_prefix(BROADCAST_TASKS).await.is_empty();
            if is_blocked || rand::random_bool(ABORT_CHANCE) {
                self.abort_and_import(&etcd, mixcoord).await?;
            } else {
                self.cut_over(&mut etcd, &mixcoord).await?;
                to_coordinator = None;
                self.watch_over(&mixcoord).await;
            }
        }
        drop(to_coordinator);
        self.wait_until_serving().await;
        Ok(())
    }

    fn through_roost(&self) -> EtcdEndpoints {
        EtcdEndpoints::new(self.site.addresses.iter().map(|node| node.client.clone()).collect(), Some(SECRET))
    }

    /// Cuts the links between the workers and each node, or only those to its internal port.
    async fn cut_off_workers(&self, only_internal: bool) -> Result<Impairment<'u>> {
        let mut rules = Vec::new();
        for node in self.site.numbers() {
            let port = if only_internal { port_of(&self.site.address(node).internal) } else { 0 };
            let links = [(WORKERS_HOST, node), (node, WORKERS_HOST)];
            rules.extend(links.map(|(from, to)| LinkRule { from, to, port, delay_ns: LinkRule::CUT }));
        }
        self.site.impair(move |faults| faults.links.extend(&rules)).await
    }

    /// Returns Milvus' coordinator once Roost forwards, or `None` if the export is refused.
    async fn begin_move(
        &self,
        etcd: &OtherCluster,
        to_coordinator: &mut Option<Impairment<'u>>,
    ) -> Result<Option<Mixcoord>> {
        self.site.is_closed.send_replace(true);
        let _ = timeout(BROADCAST_WAIT, self.wait_for_broadcasts()).await;
        // In real time, the workers' links cannot be cut.
        let keeps_workers = is_simulated() && rand::random_bool(KEPT_WORKERS_CHANCE);
        let away = if keeps_workers { self.cut_off_workers(false).await? } else { self.stop_workers(true).await? };
        let sessions =
            if keeps_workers { NodeSessions::take(&self.through_roost()).await } else { NodeSessions::default() };
        let moment = self.site.history.call(Request::Backup);
        let backup = moment.id;
        if !self.try_export(&etcd.addresses).await {
            let _workers = self.stop_workers(false).await?;
            self.command(Work::Join, "export undo").await;
            self.site.is_closed.send_replace(false);
            return Ok(None);
        }
        let nodes = self.stop_nodes().await?;
        moment.answer(Answer::Unflushed);
        self.site.numbers().into_iter().try_for_each(|number| self.site.node(number).wipe())?;
        self.backups.take();
        self.site.history.learn(Fact::Restored { backup, has_keys: self.site.setup.has_node_keys });
        drop(nodes);
        let line = format!("migrate start --etcd {}", etcd.addresses.client);
        self.insist("a move begins", Work::Join, async || Ok(self.site.roostctl().run(&line).await?)).await;

        let workers = self.site.workers.nodes().await?;
        for number in sessions.install(&direct(etcd), &workers).await {
            let number = u8::try_from(number)?;
            self.site.impair(move |faults| faults.worker(number).is_crashed = true).await?;
        }
        *to_coordinator = Some(self.cut_off_workers(true).await?);
        // What the cut has held back was meant for the former cluster, or came from it.
        for node in self.site.numbers() {
            self.site.links.reset(WORKERS_HOST, node, 0)?;
            self.site.links.reset(node, WORKERS_HOST, 0)?;
        }
        drop(away);
        self.site.is_closed.send_replace(false);
        let newest = workers.iter().map(|worker| &worker.milvus_version).max();
        Ok(Some(Mixcoord::start(&self.through_roost(), newest.unwrap_or(&self.site.setup.milvus))))
    }

    async fn wait_for_broadcasts(&self) {
        while !self.site.roostctl().run("broadcast list").await.is_ok_and(|list| list["pending"] == 0) {
            sleep(BROADCAST_WAIT / 20).await;
        }
    }

    /// A cut is too short to meet the run's troubles often, so the first attempts bring their own.
    async fn cut_over(&self, etcd: &mut OtherCluster, mixcoord: &Mixcoord) -> Result<()> {
        for _ in 0..rand::random_range(0..=ACCIDENTS_MAX) {
            let is_ready = async || {
                let status = self.site.roostctl().run("migrate status").await?;
                until(status["stage"] == "done" || items(&status["blockers"]).is_empty(), status)
            };
            self.insist("a cut may begin", Work::Join, is_ready).await;
            let roostctl = self.site.roostctl();
            let (_, outcome) =
                tokio::join!(timeout(any_duration(0.01, 300.0), roostctl.run(CUTOVER)), self.accident(etcd, mixcoord));
            outcome?;
        }
        let attempt = async || {
            let status = self.site.roostctl().run(CUTOVER).await?;
            until(status["stage"] == "done", status)
        };
        self.insist("a move is cut over", Work::Join, attempt).await;
        Ok(())
    }

    async fn accident(&self, etcd: &mut OtherCluster, mixcoord: &Mixcoord) -> Result<()> {
        let leader = self.any_leader().await;
        sleep(any_duration(0.001, 0.5)).await;
        let lasts = any_duration(0.01, 20.0);
        match rand::random_range(0..5) {
            0 => {
                etcd.node.kill()?;
                sleep(lasts).await;
                etcd.node.start()?;
            }
            1 => {
                mixcoord.set_frozen(true);
                sleep(lasts).await;
                mixcoord.set_frozen(false);
            }
            choice => {
                let node = if rand::random_bool(0.7) { leader } else { rand::random_range(1..=self.site.setup.nodes) };
                let (kind, process) =
                    if choice == 2 { (Kind::Freeze, Process::Frozen) } else { (Kind::Kill, Process::Killed) };
                let _open = self.site.history.trouble(Trouble::of(kind, &[node]));
                let _down = self.site.impair(move |faults| faults.node(node).make(process)).await?;
                sleep(lasts).await;
            }
        }
        Ok(())
    }

    /// Returns the first node if none says that it leads.
    async fn any_leader(&self) -> u8 {
        for number in self.site.numbers() {
            if self.site.status(number).await.is_ok_and(|status| status.leader == Some(status.node_id)) {
                return number;
            }
        }
        1
    }

    /// After the cut, no mixcoord may be active.
    async fn watch_over(&self, mixcoord: &Mixcoord) {
        let at_cut = mixcoord.state();
        sleep(RESTART_WAIT).await;
        let later = mixcoord.state();
        if at_cut.is_active || later.activations != at_cut.activations {
            let detail = format!("after the cut, mixcoord was {at_cut:?} and then {later:?}");
            self.site.history.learn(Fact::Defect(Defect::Protocol, detail));
        }
    }

    /// Gives the move up, and takes the way with a stop.
    async fn abort_and_import(&self, etcd: &OtherCluster, mixcoord: Mixcoord) -> Result<()> {
        let moment = self.site.history.call(Request::Backup);
        let backup = moment.id;
        self.site.is_closed.send_replace(true);
        let _workers = self.stop_workers(false).await?;
        drop(mixcoord);
        self.insist("a move is aborted", Work::Join, async || Ok(self.site.roostctl().run(ABORT).await?)).await;
        moment.answer(Answer::Unflushed);
        self.announce(backup, false).await?;
        self.import(&etcd.addresses).await;
        Ok(())
    }
}

fn direct(etcd: &OtherCluster) -> EtcdEndpoints {
    EtcdEndpoints::new(vec![etcd.addresses.client.clone()], None)
}
