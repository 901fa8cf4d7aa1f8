//! The two sides of a move: the recorded Milvus with its etcd and processes, and an empty Roost.

use std::path::PathBuf;

use roost_state_machine::pb::streaming::PChannelMeta;
use tokio::task::JoinSet;

use crate::migration::*;
use crate::support::config::slow_elections;
use crate::support::etcd::enabled;
use crate::support::old_milvus::{EtcdEndpoints, Lease, Mixcoord, PCHANNELS, SESSION_TTL_S, SESSIONS, Session};
use crate::support::soon;

pub const VERSION: &str = "2.6.20";
/// A busy machine must not make a cut fail.
const CUTOVER: &str = "migrate cutover --yes --limit 15s --wait-timeout 90s";

/// A node that only has a session. Its port refuses connections.
pub struct StandIn {
    session: Session,
    renewal: JoinSet<()>,
    _port: TcpSocket,
}

impl StandIn {
    pub async fn start(etcd: &EtcdEndpoints, role: &str, server_id: i64) -> Self {
        let port = TcpSocket::new_v4().unwrap();
        port.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let lease = Lease::grant(etcd, SESSION_TTL_S).await;
        let address = port.local_addr().unwrap().to_string();
        let session = Session { server_id, address, version: VERSION.to_owned(), lease };
        session.register(role, etcd).await;
        let mut node = StandIn { session, renewal: JoinSet::new(), _port: port };
        node.renew_at(etcd);
        node
    }

    pub fn renew_at(&mut self, etcd: &EtcdEndpoints) {
        let etcd = etcd.fresh();
        let lease = self.session.lease;
        self.renewal = JoinSet::new();
        self.renewal.spawn(async move { lease.hold(&etcd).await });
    }

    pub async fn stop(self, etcd: &EtcdEndpoints) {
        Lease::revoke(self.session.lease.id, etcd).await;
    }
}

pub struct MoveEnv {
    pub nodes: Vec<StandIn>,
    pub etcd: RealEtcd,
    pub cluster: Cluster,
    pub store: TempDir,
}

impl MoveEnv {
    pub async fn prepare(size: u64) -> Self {
        Self::prepare_with(size, None).await
    }

    pub async fn prepare_with(size: u64, certificates: Option<PathBuf>) -> Self {
        let settings = [enabled(), slow_elections()].concat();
        let (etcd, (store, cluster)) =
            tokio::join!(RealEtcd::start_with(certificates), start_with_files(size, settings));
        fill(&etcd).await;
        MoveEnv { nodes: Vec::new(), etcd, cluster, store }
    }

    /// Returns a client of the old etcd itself.
    pub fn old(&self) -> EtcdEndpoints {
        EtcdEndpoints::new(vec![self.etcd.endpoint()], None)
    }

    pub fn roost(&self) -> EtcdEndpoints {
        self.roost_from(0)
    }

    /// Returns a client that begins with another node for each `turn`.
    pub fn roost_from(&self, turn: usize) -> EtcdEndpoints {
        let mut addresses = Vec::from_iter(self.cluster.ids().into_iter().map(|id| self.cluster.addrs(id).client));
        let first = turn % addresses.len();
        addresses.rotate_left(first);
        EtcdEndpoints::new(addresses, None)
    }

    pub async fn run(&self, line: &str) -> CmdOutput {
        run(&self.cluster, line).await
    }

    pub async fn status(&self) -> Value {
        soon("the status is shown", async || {
            let output = self.run("migrate status").await;
            (output.code == 0).then(|| output.json())
        })
        .await
    }

    pub async fn start_move(&self) {
        self.run(&format!("migrate start --etcd {}", self.etcd.endpoint())).await.ok();
        assert_eq!(self.status().await["stage"], "forwarding");
    }

    /// Starts two of the recorded nodes and a coordinator, with Roost as their etcd.
    pub async fn start_milvus(&mut self) -> Mixcoord {
        let streaming = StandIn::start(&self.roost_from(1), "streamingnode", 2).await;
        for row in self.roost().get_prefix(PCHANNELS).await {
            let move_owner = |meta: &mut PChannelMeta| {
                meta.node.as_mut().unwrap().address.clone_from(&streaming.session.address);
                meta.histories.clear();
            };
            self.edit(str::from_utf8(&row.key).unwrap(), move_owner).await;
        }
        self.nodes = vec![streaming, StandIn::start(&self.roost_from(2), "querynode", 3).await];
        let mixcoord = Mixcoord::start(&self.roost(), VERSION);
        soon("mixcoord is active", async || (mixcoord.state().bound_ms > 0).then_some(())).await;
        mixcoord
    }

    /// Changes a key through Roost, as Milvus' coordinator would.
    pub async fn edit<M: Message + Default>(&self, key: &str, change: impl FnOnce(&mut M)) {
        edit(&self.roost(), key, key, change).await;
    }

    /// Returns the first status without blockers, and with all segments copied.
    pub async fn wait_until_ready(&self) -> Value {
        self.wait_until_ready_with(0).await
    }

    /// Segments that still need a task are left to the cut.
    pub async fn wait_until_ready_with(&self, segments_left: u64) -> Value {
        let mut last = Value::Null;
        soon("nothing blocks the cut", async || {
            let status = self.status().await;
            if std::mem::replace(&mut last, status.clone()) != status {
                eprintln!("{status}");
            }
            let is_ready = status["blockers"] == serde_json::json!([]) && status["segments_left"] == segments_left;
            (is_ready && status["stage"] == "forwarding").then_some(status)
        })
        .await
    }

    /// Asserts that the status and a refused cut name this blocker.
    pub async fn assert_blocked(&self, text: &str) {
        soon(text, async || self.status().await["blockers"].to_string().contains(text).then_some(())).await;
        let refused = self.run("migrate cutover --yes --wait-timeout 1s").await.assert_code(1);
        assert!(refused.stderr.contains(text), "{refused:?}");
        assert!(!self.is_fenced().await);
    }

    pub fn spawn_cutover(&self) -> Child {
        spawn_ctl(&self.cluster.endpoints(), CUTOVER)
    }

    pub async fn cut_over(&self) -> Value {
        let done = self.run(CUTOVER).await.json();
        assert_eq!(done["stage"], "done", "{done}");
        done
    }

    /// Whether anything keeps a process of Milvus from starting on the old etcd.
    pub async fn is_fenced(&self) -> bool {
        let counter = self.old().get(SESSION_ID_KEY).await.unwrap().value;
        let has_session = self.old().get(&format!("{SESSIONS}querycoord-roost")).await.is_some();
        has_session || String::from_utf8(counter).unwrap().parse::<i64>().is_err()
    }

    pub async fn assert_moved(&mut self, mixcoord: &Mixcoord) {
        assert!(self.is_fenced().await);
        self.assert_roost_owns(mixcoord).await;
    }

    /// Asserts that Roost serves the recorded cluster, that its nodes live, and that the restarted mixcoord only waits.
    pub async fn assert_roost_owns(&mut self, mixcoord: &Mixcoord) {
        let ended = mixcoord.state();
        assert!(ended.exits > 0 && !ended.is_active, "{ended:?}");
        soon("mixcoord is a standby", async || mixcoord.state().server_id).await;
        self.cluster.ready().await;
        assert_recorded(&self.cluster).await;
        self.cluster.hash().await;
        for node in &mut self.nodes {
            assert!(node.renewal.try_join_next().is_none(), "node {} has lost its lease", node.session.server_id);
        }
        let listed = self.run("node list").await.json();
        for id in [2, 3] {
            assert!(listed["nodes"].as_array().unwrap().iter().any(|node| node["id"] == id), "{listed}");
        }
        assert_eq!(mixcoord.state().activations, ended.activations, "there are two coordinators");
    }
}

/// Writes the changed value of the key `from` to the key `to`.
pub async fn edit<M: Message + Default>(etcd: &EtcdEndpoints, from: &str, to: &str, change: impl FnOnce(&mut M)) {
    let row = etcd.get(from).await.unwrap_or_else(|| panic!("there is no key {from}"));
    let mut message = M::decode(row.value.as_slice()).unwrap();
    change(&mut message);
    etcd.put(to, &message.encode_to_vec(), 0).await;
}

/// Returns what a status says about the process whose session's name begins so.
pub fn uses_roost(status: &Value, name: &str) -> Option<bool> {
    let is_named = |process: &&Value| process["name"].as_str().is_some_and(|text| text.starts_with(name));
    status["processes"].as_array()?.iter().find(is_named)?["uses_roost"].as_bool()
}
