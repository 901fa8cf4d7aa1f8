//! The operator's work that gives the state to another cluster: restores, recoveries, rehearsals and exports. All other
//! users and the troubles go on meanwhile.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde_json::Value;
use tokio::time::sleep;

use super::Operator;
use crate::history::{Answer, Fact, Id, Open, Request, Work};
use crate::plan::{Kind, Trouble, WORKERS};
use crate::site::ctl::{CtlError, items};
use crate::site::members::join_goal;
use crate::site::node::{Node, copy_dir};
use crate::site::{Impairment, config};
use crate::support::ports::{Addresses, Ports};
use crate::users::keys::{log_in, read_all};
use crate::users::session::{Session, until};
use crate::users::{SHORT_TIMEOUT, goal};

/// The host of a cluster beside the site's.
const OTHER_HOST: u8 = 50;
/// An export is refused until the workers' sessions have ended, and while some work is unfinished.
const EXPORT_ATTEMPTS: u32 = 4;
const EXPORT_DELAY: Duration = Duration::from_secs(8);

/// A cluster of one node with its own store, which no trouble hits.
pub struct OtherCluster {
    pub node: Node,
    pub addresses: Addresses,
    _ports: Ports,
}

impl<'u> Operator<'u> {
    /// Runs a command on the machine of a stopped node.
    async fn offline(&self, config: &Path, line: &str) -> Result<Value, CtlError> {
        let mut roostctl = self.site.roostctl_at(Vec::new());
        roostctl.env.retain(|(name, _)| *name != "ROOST_CLUSTER_SECRET");
        roostctl.run(&format!("{line} --config={}", config.display())).await
    }

    /// Returns one of its backups that is still kept, and the call that made it.
    async fn any_backup(&self, config: &Path) -> Result<Option<(String, Id)>> {
        let list = self.offline(config, "backup list").await?;
        let backups = self.backups.borrow();
        let kept = items(&list["backups"]).iter().filter_map(|backup| backups.get_key_value(backup["name"].as_str()?));
        Ok(kept.choose(&mut rand::rng()).map(|(name, id)| (name.clone(), *id)))
    }

    pub fn begin_handover(&self) -> Open {
        self.site.history.trouble(Trouble::of(Kind::Handover, &self.site.numbers()))
    }

    pub async fn stop_nodes(&self) -> Result<Impairment<'u>> {
        let numbers = self.site.numbers();
        self.site
            .impair(move |faults| {
                for number in &numbers {
                    faults.node(*number).is_serviced = true;
                }
            })
            .await
    }

    pub async fn stop_workers(&self, is_graceful: bool) -> Result<Impairment<'u>> {
        self.site
            .impair(move |faults| {
                for number in WORKERS {
                    let worker = faults.worker(number);
                    *(if is_graceful { &mut worker.is_stopped } else { &mut worker.is_crashed }) = true;
                }
            })
            .await
    }

    /// Restarts Milvus' processes, and tells the users.
    pub async fn announce(&self, backup: Id, is_restore: bool) -> Result<()> {
        let _workers = self.stop_workers(false).await?;
        self.site.history.learn(Fact::Restored { backup, has_keys: is_restore || self.site.setup.has_node_keys });
        // Only a cluster that no user has changed takes an import.
        self.site.is_closed.send_replace(!is_restore);
        Ok(())
    }

    pub async fn wait_until_serving(&self) {
        self.site.wait_until_level(&self.site.numbers()).await;
        let attempt = async || {
            let list = self.site.roostctl().run("channel list").await?;
            let waiting = items(&list["channels"]).iter().find(|channel| channel["state"] != "assigned");
            until(waiting.is_none(), waiting)?;
            // The replay may have met a change of the WAL.
            let change = self.site.roostctl().run("wal status").await?["change"].take();
            until(change.is_null() || !change["ended_ms"].is_null(), change)
        };
        self.insist("the WALs are replayed", Work::Join, attempt).await;
    }

    /// At times one node is forgotten, and starts with its old disk.
    pub async fn restore(&self) -> Result<()> {
        let _disks = self.site.disks.lock().await;
        let config = self.site.node(1).config_file();
        if self.any_backup(&config).await?.is_none() {
            self.back_up().await;
        }
        let _open = self.begin_handover();
        let nodes = self.stop_nodes().await?;
        if let Some((name, backup)) = self.any_backup(&config).await? {
            let forgotten = self.site.numbers().choose(&mut rand::rng()).copied().filter(|_| rand::random_bool(0.3));
            for number in self.site.numbers().into_iter().filter(|number| Some(*number) != forgotten) {
                let config = self.site.node(number).config_file();
                self.offline(&config, &format!("backup restore {name}")).await?;
            }
            self.announce(backup, true).await?;
        }
        drop(nodes);
        self.wait_until_serving().await;
        Ok(())
    }

    /// All disks but one are lost. At times one of them returns.
    pub async fn recover(&self) -> Result<()> {
        let _disks = self.site.disks.lock().await;
        let survivor = rand::random_range(1..=self.site.setup.nodes);
        let moment = self.site.history.call(Request::Backup);
        let backup = moment.id;
        self.site.wait_until_level(&self.site.numbers()).await;
        let _open = self.begin_handover();
        let nodes = self.stop_nodes().await?;
        moment.answer(Answer::Unflushed);
        let config = self.site.node(survivor).config_file();
        self.offline(&config, "cluster recover").await?;
        let lost = self.site.numbers().into_iter().filter(|number| *number != survivor);
        lost.skip(rand::random_range(0..=1)).try_for_each(|number| self.site.node(number).wipe())?;
        self.announce(backup, true).await?;
        drop(nodes);
        self.wait_until_serving().await;
        Ok(())
    }

    fn other_cluster(&self) -> Result<OtherCluster> {
        let home = self.site.home.join(format!("other-{}", self.site.history.next_id()));
        for dir in ["backups", "store", "exports"] {
            copy_dir(&self.site.home.join(dir), &home.join(dir))?;
        }
        let ports = Ports::claim();
        let addresses = ports.addrs(1);
        let config = config::node(&home, &addresses, std::slice::from_ref(&addresses), &[], &home);
        let node = Node::new(OTHER_HOST, &home, &self.site.programs, &config)?;
        Ok(OtherCluster { node, addresses, _ports: ports })
    }

    /// Restores a backup into another cluster, while this one goes on.
    pub async fn rehearse(&self) -> Result<()> {
        let mut other = self.other_cluster()?;
        let config = other.node.config_file();
        let Some((name, backup)) = self.any_backup(&config).await? else { return Ok(()) };
        self.offline(&config, &format!("backup restore {name}")).await?;
        other.node.start()?;
        let session = Session::new(&[&other.addresses.client], &[], log_in(self.user).await.login, SHORT_TIMEOUT);
        let keys = self
            .site
            .history
            .insist(join_goal("a rehearsal answers"), async || read_all(self.user, &session).await)
            .await;
        self.site.history.learn(Fact::Rehearsed { backup, keys });
        self.user.pause().await;
        if let Some(exit) = other.node.reap()? {
            self.site.history.learn(exit);
        }
        Ok(())
    }

    /// Starts another Roost as the etcd of a Milvus.
    pub fn start_etcd(&self) -> Result<OtherCluster> {
        let mut etcd = self.other_cluster()?;
        let open = [("ROOST_ETCD_ROOT_PATH", "unused"), ("ROOST_SECURITY_AUTHORIZATION_ENABLED", "false")];
        etcd.node.variables.extend(open.map(|(name, value)| (name.to_owned(), value.to_owned())));
        etcd.node.start()?;
        Ok(etcd)
    }

    /// Exports the cluster to Milvus. Then an empty cluster imports that, or it is undone.
    pub async fn export(&self) -> Result<()> {
        let _disks = self.site.disks.lock().await;
        let etcd = self.start_etcd()?;
        let _open = self.begin_handover();
        let workers = self.stop_workers(true).await?;
        let moment = self.site.history.call(Request::Backup);
        let backup = moment.id;
        if self.try_export(&etcd.addresses).await && rand::random() {
            let nodes = self.stop_nodes().await?;
            moment.answer(Answer::Unflushed);
            self.site.numbers().into_iter().try_for_each(|number| self.site.node(number).wipe())?;
            self.backups.take();
            self.announce(backup, false).await?;
            drop(nodes);
            self.import(&etcd.addresses).await;
        } else {
            self.command(Work::Join, "export undo").await;
        }
        drop(workers);
        self.wait_until_serving().await;
        Ok(())
    }

    pub async fn try_export(&self, etcd: &Addresses) -> bool {
        for _ in 0..EXPORT_ATTEMPTS {
            sleep(EXPORT_DELAY).await;
            if self.site.roostctl().run(&format!("export milvus --etcd {}", etcd.client)).await.is_ok() {
                return true;
            }
        }
        false
    }

    pub async fn import(&self, etcd: &Addresses) {
        let line = format!("import milvus --etcd {}", etcd.client);
        let import = async || self.site.roostctl().run(&line).await;
        self.site.history.insist(goal("the export is imported", Work::Join, SHORT_TIMEOUT), import).await;
        self.site.is_closed.send_replace(false);
    }
}
