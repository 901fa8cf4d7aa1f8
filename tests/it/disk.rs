//! Tests full disks. If one disk fills up, its node withdraws and the others continue. If no majority has space, the
//! cluster rejects writes with Milvus' disk limit error before anything breaks, and recovers once space is freed.

use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use roost::pb::admin::StatusRequest;
use roost::pb::admin::admin_client::AdminClient;
use roost::pb::etcd::api::watch_request::RequestUnion;
use roost::pb::etcd::api::{
    LeaseGrantRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};
use roost::pb::milvus::DropIndexRequest;
use tokio_stream::StreamExt;
use tonic::Code;

use crate::http::get;
use crate::support::client::{channel, check_status, new_index, with_timeout};
use crate::support::config::Settings;
use crate::support::etcd::{EtcdClient, enabled, timed};
use crate::support::streaming::Discovery;
use crate::support::writers::Writers;
use crate::support::{Cluster, ctl, soon};
use crate::upgrade::{OFFER_VERSION_VAR, PREVIOUS_VERSION};

const MIB: usize = 1 << 20;
const DISK_MIB: usize = 256;
/// A node raises the alarm below this much free space. The alarm clears at one and a half times as much.
const WATERMARK_MIB: usize = 96;
/// Two levels of free space: just below the watermark, and so low that a node stops appending to its Raft log.
const ALARM_MIB: usize = WATERMARK_MIB * 7 / 8;
const CRITICAL_MIB: usize = WATERMARK_MIB / 3;
/// Milvus' "disk limit exceeded".
const DISK_LIMIT: i32 = 7;

/// A file system in memory, unmounted when the test ends.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Returns `None` and prints the reason where mounting is not permitted.
    pub fn mount(at: &Path) -> Option<Self> {
        fs::create_dir_all(at).unwrap();
        let size = format!("size={DISK_MIB}m");
        let mounting = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "roost-it"]).arg(at).output();
        match mounting {
            Ok(output) if output.status.success() => Some(SmallDisk(at.to_owned())),
            Ok(output) => {
                eprintln!("cannot mount a small disk: {}", String::from_utf8_lossy(&output.stderr).trim());
                None
            }
            Err(error) => {
                eprintln!("cannot mount a small disk: {error}");
                None
            }
        }
    }

    fn free_mib(&self) -> usize {
        let output = Command::new("df").args(["-B1M", "--output=avail"]).arg(&self.0).output().unwrap();
        String::from_utf8_lossy(&output.stdout).lines().last().unwrap().trim().parse().unwrap()
    }

    /// Fills the disk until this much space is free.
    fn fill_until(&self, free_mib: usize) {
        let mut file = File::create(self.0.join("other_file")).unwrap();
        let block = vec![1; MIB];
        for _ in free_mib..self.free_mib() {
            file.write_all(&block).unwrap();
        }
    }

    fn clear(&self) {
        fs::remove_file(self.0.join("other_file")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The node on this disk is being killed at this moment, so a lazy unmount is enough.
        let _ = Command::new("umount").arg("-l").arg(&self.0).stderr(Stdio::null()).status();
    }
}

/// Runs a test of this file once more in a user namespace, in which any user may mount.
fn rerun_in_namespace(test: &str) {
    const NAMESPACE_VAR: &str = "IS_IN_USER_NAMESPACE";
    assert!(env::var_os(NAMESPACE_VAR).is_none(), "cannot mount a small disk, not even in a user namespace");
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--mount"]).arg(env::current_exe().unwrap());
    let output = unshare.args(["--exact", &format!("disk::{test}")]).env(NAMESPACE_VAR, "yes").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("test result: ok. 1 passed"), "this test needs root or user namespaces:\n{printed}");
}

/// Starts three nodes. Node 2 is on a small disk. Returns `None` if the test has passed in another process.
async fn start(test: &str) -> Option<(Cluster, SmallDisk)> {
    start_with(test, enabled()).await
}

async fn start_with(test: &str, mut settings: Settings) -> Option<(Cluster, SmallDisk)> {
    settings.push(("ROOST_STORAGE_MIN_FREE_BYTES", (WATERMARK_MIB * MIB).to_string()));
    let mut cluster = Cluster::prepare(3, settings);
    let Some(disk) = SmallDisk::mount(&cluster.node(2).data_dir()) else {
        rerun_in_namespace(test);
        return None;
    };
    cluster.start_all();
    cluster.ready().await;
    assert!(disk.free_mib() > WATERMARK_MIB * 2, "the empty node leaves free space: {} MiB", disk.free_mib());
    Some((cluster, disk))
}

/// Waits until `/readyz` of node 2 has this text.
async fn wait_for_readyz(cluster: &Cluster, text: &str) {
    soon(text, async || get(&cluster.addrs(2).http, "/readyz").await.1.contains(text).then_some(())).await;
}

async fn wait_for_no_alarms(cluster: &Cluster) {
    soon("the alarm has cleared", async || {
        let alarms = cluster.ctl(&["-o", "json", "alarm", "list"]).await.json();
        alarms["alarms"].as_array().unwrap().is_empty().then_some(())
    })
    .await;
}

async fn wait_for_progress(writers: &Writers) {
    let written = writers.count();
    soon("writers make progress", async || (writers.count() > written + 20).then_some(())).await;
}

async fn last_log_index(cluster: &Cluster, id: u64) -> u64 {
    let mut admin = AdminClient::new(channel(&cluster.addrs(id).internal));
    admin.status(StatusRequest {}).await.unwrap().into_inner().last_log_index
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_full_disk_fails_no_call() {
    let Some((mut cluster, disk)) = start("one_full_disk_fails_no_call").await else { return };
    cluster.transfer_to(2).await;
    let writers = Writers::start(&cluster, &[1, 2, 3], 1);
    disk.fill_until(ALARM_MIB);
    wait_for_readyz(&cluster, "node 2 is short of disk space").await;
    soon("another node leads", async || (cluster.leader().await != 2).then_some(())).await;
    wait_for_progress(&writers).await;
    disk.clear();
    wait_for_readyz(&cluster, "OK").await;
    wait_for_no_alarms(&cluster).await;
    assert_eq!(writers.errors(&[1, 2, 3]), [""; 0]);
    let mut acknowledged = writers.finish().await;

    // A follower whose disk fills further stops appending, and sends its watchers to other nodes.
    let create = WatchCreateRequest { key: b"key".into(), ..Default::default() };
    let requests = tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut watch = EtcdClient::new(&cluster.addrs(2).client).watch;
    let mut events = timed(watch.watch(requests.chain(tokio_stream::pending()))).await.unwrap();
    assert!(events.message().await.unwrap().unwrap().created);
    let mut assignments = Discovery::open(&cluster.addrs(2).internal).await.unwrap();
    let writers = Writers::start(&cluster, &[3], 1);
    disk.fill_until(CRITICAL_MIB);
    wait_for_readyz(&cluster, "it has stopped following the Raft log").await;
    let ended = tokio::time::timeout(crate::support::etcd::CALL_TIMEOUT, events.message()).await.unwrap();
    assert_eq!(ended.unwrap_err().code(), Code::Unavailable);
    let drained = async { while assignments.next().await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(30), drained).await.expect("the stream of assignments ends");
    let removal = cluster.ctl(&["--yes", "member", "remove", "3"]).await;
    assert_ne!(removal.code, 0, "no sound majority would be left: {removal:?}");
    let paused_at = last_log_index(&cluster, 2).await;
    wait_for_progress(&writers).await;
    assert_eq!(last_log_index(&cluster, 2).await, paused_at);
    cluster.client(1).create("meanwhile").await.unwrap();
    cluster.client(2).describe("meanwhile").await.expect("the leader answers for the node");
    assert_newest_settings_are_shown(&cluster).await;
    soon("health names the node", async || {
        let health = cluster.ctl(&["cluster", "health", "--allow-degraded"]).await;
        (health.code == 0 && health.stdout.contains("node 2 raised NOSPACE")).then_some(())
    })
    .await;

    disk.clear();
    wait_for_readyz(&cluster, "OK").await;
    wait_for_no_alarms(&cluster).await;
    assert_eq!(writers.errors(&[3]), [""; 0]);
    acknowledged.extend(writers.finish().await);
    let names = cluster.client(2).names().await.unwrap();
    assert!(acknowledged.iter().all(|name| names.contains(name)));
    cluster.hash().await;
    cluster.kill_all();
}

/// Node 2 must have stopped following the Raft log.
async fn assert_newest_settings_are_shown(cluster: &Cluster) {
    cluster.ctl(&["config", "set", "limits.max_shards=3"]).await.ok();
    let show = ["-o", "json", "config", "show", "limits.max_shards"];
    let endpoints = [2, 1].map(|id| cluster.addrs(id).internal);
    assert_eq!(ctl::run(&endpoints[..1], &show).await.json()["current"], false);
    assert_eq!(ctl::run(&endpoints, &show).await.json()["settings"][0]["value"], "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_beside_a_dead_node_refuses_writes_and_recovers() {
    let Some((mut cluster, disk)) = start("a_full_disk_beside_a_dead_node_refuses_writes_and_recovers").await else {
        return;
    };
    cluster.client(1).create("before").await.unwrap();
    let mut milvus = cluster.client(1).milvus.clone();
    check_status(with_timeout(milvus.create_index(new_index("before"))).await.ok()).unwrap();
    cluster.ctl(&["load", "start", "before"]).await.ok();

    disk.fill_until(CRITICAL_MIB);
    wait_for_readyz(&cluster, "it has stopped following the Raft log").await;
    cluster.node(3).kill();
    wait_for_readyz(&cluster, "OK").await;
    soon("writes are refused", async || {
        let error = cluster.client(1).create(&format!("more_{}", rand::random::<u32>())).await.err()?;
        (error.code() == DISK_LIMIT && cluster.leader().await == 1).then_some(())
    })
    .await;
    for id in [1, 2] {
        let client = cluster.client(id);
        assert_eq!(client.create("refused").await.unwrap_err().code(), DISK_LIMIT, "through node {id}");
        assert!(client.describe("before").await.is_ok(), "reads still work");
        client.timestamp().await.expect("timestamps still work");
    }
    soon("health reports the alarm", async || {
        let health = cluster.ctl(&["cluster", "health", "--allow-degraded"]).await;
        (health.code == 6 && health.stdout.contains("node 2 raised NOSPACE")).then_some(())
    })
    .await;
    assert_only_workers_write(&EtcdClient::new(&cluster.addrs(1).client)).await;
    cluster.ctl(&["gc", "pause", "--minutes", "1"]).await.ok();
    cluster.ctl(&["gc", "resume"]).await.ok();
    cluster.ctl(&["--yes", "load", "release", "before"]).await.ok();
    let index = DropIndexRequest { collection_name: "before".into(), ..Default::default() };
    check_status(with_timeout(milvus.drop_index(index)).await.ok()).unwrap();
    cluster.client(2).remove("before").await.expect("drops still work");

    disk.clear();
    soon("writes recover automatically", async || cluster.client(1).create("after").await.ok()).await;
    assert!(cluster.client(2).describe("after").await.is_ok());
    wait_for_no_alarms(&cluster).await;
    cluster.kill_all();
}

/// Registers as Milvus does: with a server id, a lease and a session key.
async fn assert_only_workers_write(etcd: &EtcdClient) {
    assert_eq!(etcd.put("by-dev/other", "1", 0).await.unwrap_err().code(), Code::ResourceExhausted);
    let put = |key: &str, value: &str, lease| {
        let put = PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let mut kv = etcd.kv.clone();
        async move { timed(kv.txn(TxnRequest { success, ..Default::default() })).await.map_err(|error| error.code()) }
    };
    assert_eq!(put("by-dev/other", "1", 0).await, Err(Code::ResourceExhausted));
    put("by-dev/meta/session/id", "8", 0).await.unwrap();
    let lease = timed(etcd.lease.clone().lease_grant(LeaseGrantRequest { ttl: 60, id: 0 })).await.unwrap().id;
    let session = r#"{"ServerID":7,"ServerName":"datanode","Address":"127.0.0.1:1","Version":"2.6.20"}"#;
    put("by-dev/meta/session/datanode-7", session, lease).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_without_a_free_byte_by_giving_up_its_ballast() {
    let mut cluster = Cluster::prepare(1, vec![("ROOST_STORAGE_BALLAST_BYTES", (64 * MIB).to_string())]);
    let data = cluster.node(1).data_dir();
    let Some(disk) = SmallDisk::mount(&data) else {
        return rerun_in_namespace("a_node_starts_without_a_free_byte_by_giving_up_its_ballast");
    };
    cluster.start_all();
    cluster.ready().await;
    soon("the ballast exists", async || data.join("ballast").exists().then_some(())).await;
    cluster.stop(1).await;
    let mut filler = File::create(disk.0.join("other_file")).unwrap();
    while filler.write_all(&[1; 1 << 16]).is_ok() {}
    cluster.start_all();
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_node_without_its_peers_sends_milvus_away() {
    let Some((mut cluster, disk)) = start("a_paused_node_without_its_peers_sends_milvus_away").await else { return };
    cluster.transfer_to(1).await;
    disk.fill_until(CRITICAL_MIB);
    wait_for_readyz(&cluster, "it has stopped following the Raft log").await;
    cluster.node(1).pause();
    cluster.node(3).pause();
    crate::redirect::wait_for_redirect(&cluster, 2).await;
    cluster.kill_all();
}

/// The paused node cannot see that it has announced the newer binary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_on_a_full_disk_holds_the_version() {
    /// The leader looks at the versions every second. A look without an effect cannot be awaited.
    const SOME_VERSION_CHECKS: Duration = Duration::from_secs(3);
    let older = vec![(OFFER_VERSION_VAR, PREVIOUS_VERSION.to_string())];
    let test = "a_downgrade_on_a_full_disk_holds_the_version";
    let Some((mut cluster, disk)) = start_with(test, older.clone()).await else { return };
    let restart = async |cluster: &mut Cluster, id, offer: Settings| {
        cluster.node(id).settings.retain(|(name, _)| *name != OFFER_VERSION_VAR);
        cluster.node(id).settings.extend(offer);
        cluster.restart(id);
        tokio::time::sleep(SOME_VERSION_CHECKS).await;
    };
    disk.fill_until(CRITICAL_MIB);
    wait_for_readyz(&cluster, "it has stopped following the Raft log").await;
    restart(&mut cluster, 2, Settings::new()).await;
    restart(&mut cluster, 2, older).await;
    disk.clear();
    wait_for_no_alarms(&cluster).await;
    for id in [3, 1] {
        restart(&mut cluster, id, Settings::new()).await;
        cluster.ready().await;
    }
    // Node 2 would stop at an entry that raises the version.
    cluster.client(1).create("later").await.unwrap();
    cluster.client(2).describe("later").await.unwrap();
    cluster.hash().await;
    cluster.kill_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_node_lets_no_removed_operator_in() {
    let Some((mut cluster, disk)) = start("a_paused_node_lets_no_removed_operator_in").await else { return };
    let file = cluster.home().join("password").display().to_string();
    fs::write(&file, "a password").unwrap();
    cluster.ctl(&["--yes", "operator", "add", "eve", "--role", "admin", "--password-file", &file]).await.ok();
    let endpoints = [cluster.addrs(2).internal];
    let is_let_in = async |words: &[&str]| {
        let mut command = ctl::command(&endpoints, &[&["--timeout=3", "--operator", "eve"], words].concat());
        command.env("ROOST_OPERATOR_PASSWORD", "a password").output().await.unwrap().status.success()
    };
    // The node runs the first of these itself, and forwards the second.
    let commands = [&["log", "level", "info"][..], &["user", "list"]];
    for words in commands {
        soon("the operator is let in", async || is_let_in(words).await.then_some(())).await;
    }
    disk.fill_until(CRITICAL_MIB);
    wait_for_readyz(&cluster, "it has stopped following the Raft log").await;
    cluster.ctl(&["--yes", "operator", "remove", "eve"]).await.ok();
    for words in commands {
        assert!(!is_let_in(words).await, "{words:?}");
    }
    cluster.kill_all();
}
