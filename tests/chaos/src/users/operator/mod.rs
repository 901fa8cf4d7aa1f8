//! The operator, who works with `roostctl`. Maintenance that takes something away is recorded like a trouble.

pub mod commands;
mod handovers;
mod live_move;
mod routines;

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::{Context, Result};
use rand::seq::IndexedRandom;
use roost_state_machine::pb::milvus::FlushAllRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::sim::Power;
use serde_json::Value;

use super::session::{Outcome, call};
use super::{LONG_TIMEOUT, User, goal};
use crate::history::{Answer, Defect, Fact, Id, Request, Work};
use crate::plan::{Action, Kind, MILVUS_3, STREAMING_NODES, Trouble, WORKERS};
use crate::site::ctl::{COMMAND_TIMEOUT, items};
use crate::site::faults::Process;
use crate::site::login::Login;
use crate::site::{Impairment, Site};

const POLICIES: [&str; 5] = ["ChannelLevelScore", "MultipleTarget", "RowCountBased", "RoundRobin", "SizeBased"];

struct Operator<'u> {
    user: &'u User,
    site: &'u Site,
    /// The call that made each backup, by the backup's name.
    backups: RefCell<BTreeMap<String, Id>>,
    storage_v3: RefCell<Option<Impairment<'u>>>,
}

pub(super) async fn run(user: &User) -> Result<()> {
    let operator = Operator { user, site: &user.site, backups: RefCell::default(), storage_v3: RefCell::default() };
    while let Some(action) = user.next_action().await {
        // Boxed, because the futures of the handovers are large.
        Box::pin(operator.act(action)).await.with_context(|| format!("the operator's {action:?}"))?;
    }
    // Some problems last until an upgrade is finished.
    while user.site.numbers().into_iter().any(|number| user.site.node(number).is_older) {
        operator.change_version(false).await?;
    }
    Ok(())
}

/// Returns a field of one of the listed rows.
fn any_of<'l>(list: &'l Value, field: &str) -> &'l Value {
    items(list).choose(&mut rand::rng()).map_or(&Value::Null, |row| &row[field])
}

impl Operator<'_> {
    async fn act(&self, action: Action) -> Result<()> {
        match action {
            Action::Routine => return self.run_routine().await,
            Action::FlushAll => self.flush_all().await,
            Action::Lead => drop(self.site.roostctl().run("leader transfer").await),
            Action::Balance => drop(self.balance().await),
            Action::Withdraw => self.withdraw_worker().await,
            Action::DenyWrites => self.deny_writes().await,
            Action::Collect => self.collect_garbage().await,
            Action::SwitchStorage => return self.switch_storage().await,
            Action::ChangeWal => self.change_wal().await,
            Action::UpgradeMilvus => return self.upgrade_worker().await,
            Action::Upgrade => return self.change_version(rand::random()).await,
            Action::Backup => self.back_up().await,
            Action::Restore => return self.restore().await,
            Action::Recover => return self.recover().await,
            Action::Drill => return self.rehearse().await,
            Action::Export => return self.export().await,
            Action::Move => return self.move_live().await,
            _ => anyhow::bail!("only tenants do that"),
        }
        Ok(())
    }

    async fn insist<T>(&self, what: &'static str, work: Work, attempt: impl AsyncFnMut() -> Outcome<T>) -> T {
        self.site.history.insist(goal(what, work, COMMAND_TIMEOUT), attempt).await
    }

    /// Repeats a command until it succeeds.
    async fn command(&self, work: Work, line: &str) -> Value {
        self.insist("a command succeeds", work, async || Ok(self.site.roostctl().run(line).await?)).await
    }

    async fn flush_all(&self) {
        let root = self.user.session(Login::root(), LONG_TIMEOUT);
        let attempt = async || call!(root, MilvusServiceClient::flush_all, FlushAllRequest {});
        self.insist("all is flushed", Work::Catalog, attempt).await;
    }

    /// Each of these may be refused.
    async fn balance(&self) -> Outcome<Value> {
        let roostctl = self.site.roostctl();
        let line = match rand::random_range(0..4) {
            0 => "channel balance --no-wait".to_owned(),
            1 => format!("load balance --policy {}", POLICIES[rand::random_range(0..POLICIES.len())]),
            2 => {
                let nodes = roostctl.run("node list --role streamingnode").await?;
                let channels = roostctl.run("channel list").await?;
                let channel = any_of(&channels["channels"], "name").as_str().unwrap_or_default();
                format!("channel move {channel} --node {}", any_of(&nodes["nodes"], "id"))
            }
            _ => {
                let loads = roostctl.run("load list").await?;
                let load = items(&loads["loads"]).choose(&mut rand::rng()).unwrap_or(&Value::Null);
                let [name, database] = ["collection", "database"].map(|field| load[field].as_str().unwrap_or("none"));
                format!("replica set {name} --db {database} --replicas {}", rand::random_range(1..=2))
            }
        };
        Ok(roostctl.run(&line).await?)
    }

    async fn withdraw_worker(&self) {
        let number = WORKERS[rand::random_range(0..WORKERS.len())];
        let nodes = self.site.workers.nodes().await.unwrap_or_default();
        let Some(id) = nodes.get(usize::from(number - 1)).map(|node| node.server_id) else { return };
        let line = format!("node {} {id}", if rand::random() { "drain" } else { "freeze" });
        let _open = self.site.history.trouble(Trouble::of(Kind::Withdrawn, &[number]));
        let _ = self.site.roostctl().run(&line).await;
        self.user.pause().await;
        let undo = async || {
            // It ends with the worker's session too.
            let nodes = self.site.roostctl().run("node list").await?;
            if items(&nodes["nodes"]).iter().any(|node| node["id"] == id) {
                self.site.roostctl().run(&format!("{line} --undo")).await?;
            }
            Ok(())
        };
        self.insist("a worker takes work again", Work::Catalog, undo).await;
    }

    async fn deny_writes(&self) {
        let _open = self.site.history.trouble(Trouble::of(Kind::WritesDenied, &[]));
        self.command(Work::Metadata, "config set quota.force_deny_writing=true").await;
        self.user.pause().await;
        self.command(Work::Metadata, "config unset quota.force_deny_writing").await;
    }

    /// Each of these is refused at times, such as a run while garbage collection is held back.
    async fn collect_garbage(&self) {
        for line in ["gc resume", "gc run --dry-run --wait", "gc release", "gc run --wait"] {
            let _ = self.site.roostctl().run(line).await;
        }
    }

    async fn switch_storage(&self) -> Result<()> {
        let is_on = self.storage_v3.take().is_none();
        self.command(Work::Metadata, &format!("config set tasks.storage_v3={is_on}")).await;
        if is_on {
            let knobs = self.site.impair(|faults| {
                for number in STREAMING_NODES {
                    faults.worker(number).knobs.storage_v3 = true;
                }
            });
            self.storage_v3.replace(Some(knobs.await?));
        }
        Ok(())
    }

    /// Any trouble of a streaming node may hold the change up. The tenants' goals show whether it holds them up.
    async fn change_wal(&self) {
        let Some(kind) = self.site.setup.wals.choose(&mut rand::rng()) else { return };
        let attempt = async || {
            self.site.roostctl().run(&format!("wal change {kind} --wait-timeout 40s")).await?;
            Ok(self.site.roostctl().run("wal status").await?)
        };
        let status = self.insist("the WAL is changed", Work::Calm, attempt).await;
        if items(&status["channels"]).iter().any(|channel| channel["kind"] != **kind) {
            self.site.history.learn(Fact::Defect(Defect::IneffectiveCommand, format!("wal change {kind}: {status}")));
        }
    }

    /// Upgrades the next worker, in the order of Milvus' manual.
    async fn upgrade_worker(&self) -> Result<()> {
        let nodes = self.site.workers.nodes().await?;
        let Some(node) = nodes.iter().find(|node| node.milvus_version != MILVUS_3) else { return Ok(()) };
        let number = u8::try_from(node.number)?;
        let _open = self.site.history.trouble(Trouble::of(Kind::StopWorker, &[number]));
        // Afterwards it has the power that the troubles leave it.
        let _stop = self.site.impair(move |faults| faults.worker(number).is_crashed = true).await?;
        self.site.workers.set_version(node.number, MILVUS_3).await?;
        Ok(self.site.workers.power(node.number, Power::Crashed).await?)
    }

    /// Upgrades a node, or downgrades it while another has the older version.
    async fn change_version(&self, may_downgrade: bool) -> Result<()> {
        let number = rand::random_range(1..=self.site.setup.nodes);
        let older = Vec::from_iter(self.site.numbers().into_iter().filter(|other| self.site.node(*other).is_older));
        if older.is_empty() || !(older.contains(&number) || may_downgrade) {
            return Ok(());
        }
        let _open = self.site.history.trouble(Trouble::of(Kind::Stop, &[number]));
        let _stop = self.site.impair(move |faults| faults.node(number).make(Process::Stopped)).await?;
        self.user.pause().await;
        self.site.node(number).kill()?;
        self.site.node(number).is_older = !older.contains(&number);
        Ok(())
    }

    async fn back_up(&self) {
        let attempt = async || {
            let call = self.site.history.call(Request::Backup);
            let backup = self.site.roostctl().run("backup now").await?;
            self.backups.borrow_mut().insert(backup["name"].as_str().unwrap_or_default().to_owned(), call.id);
            let is_flushed = backup["unflushed"].is_null() && !self.site.setup.is_older;
            call.answer(if is_flushed { Answer::Done } else { Answer::Unflushed });
            Ok(())
        };
        self.insist("a backup is made", Work::Copy, attempt).await;
    }
}
