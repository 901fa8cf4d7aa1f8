//! `roostctl migrate`, with the recorded cluster in a real etcd, a simulated mixcoord, and clients that use the etcd
//! API as Milvus' nodes do. `rows::live_move` has nodes with channels and segments.
//!
//! - `env`: the two sides; `traffic`: writers and a watcher that check each answer;
//! - `metadata`: the result equals that of an import; `failures`: cuts that fail, and killed processes.

mod env;
mod failures;
mod metadata;
mod traffic;

use std::fs;

use roost_state_machine::pb::etcd::api::{LeaseTimeToLiveRequest, RangeRequest};
use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::pb::streaming::{BroadcastTask, BroadcastTaskState, PChannelMeta, PChannelMetaState};
use roost_state_machine::state::physical_ms;

use self::env::{MoveEnv, StandIn, VERSION};
use self::traffic::Traffic;
use super::import::write_certificates;
use super::*;
use crate::support::etcd::timed;
use crate::support::old_milvus::{EtcdEndpoints, Lease, Mixcoord, PCHANNELS, SESSIONS};
use crate::support::{Etcdctl, soon};

const WOODPECKER_LOG: &str = "woodpecker/logs/by-dev-rootcoord-dml_0";
/// Long enough for a test that does not renew the lease.
const LONG_TTL_S: i64 = 600;

/// Returns the keys that Milvus' nodes use, with their revisions and leases.
async fn node_keys(etcd: &EtcdEndpoints) -> Vec<KeyValue> {
    let mut rows = Vec::new();
    for prefix in ["by-dev/config/", "by-dev/meta/streamingnode-meta/", "woodpecker/"] {
        rows.extend(etcd.get_prefix(prefix).await);
    }
    for name in ["streamingnode-2", "querynode-3"] {
        rows.push(etcd.get(&format!("{SESSIONS}{name}")).await.unwrap());
    }
    rows.retain(|row| !traffic::owns(&row.key));
    rows
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_milvus_moves_with_all_its_keys_and_leases() {
    let mut env = MoveEnv::prepare(3).await;
    assert_eq!(env.status().await["stage"], "none");
    env.run("migrate cutover --yes").await.assert_code(1);
    // Woodpecker's description of the log with the id 1.
    env.old().put(WOODPECKER_LOG, &[8, 1], 0).await;
    env.start_move().await;
    env.run("import milvus --abort --yes").await.assert_code(1);
    env.run("db create early").await.assert_code(1);
    let mixcoord = env.start_milvus().await;
    let roost = env.roost();
    let lock = Lease::grant(&roost, LONG_TTL_S).await;
    roost.put(&format!("{WOODPECKER_LOG}/lock/{:x}", lock.id), b"", lock.id).await;
    roost.put("woodpecker/readers/1/reader", b"", lock.id).await;
    // A process gets its lease before it writes the first key with it.
    let unused = Lease::grant(&roost, LONG_TTL_S).await;
    let traffic = Traffic::start(&env);

    let status = env.wait_until_ready().await;
    assert_eq!(status["etcd"][0], env.etcd.endpoint());
    assert_eq!(status["root_path"], "by-dev");
    assert_eq!(status["segments"], 10, "{status}");
    for name in ["mixcoord", "streamingnode-2", "querynode-3"] {
        assert_eq!(env::uses_roost(&status, name), Some(true), "{name}: {status}");
    }
    env.run("migrate cutover").await.fails_with(5, "--yes");
    traffic.wait_for_progress().await;
    let before = node_keys(&env.old()).await;
    let done = env.cut_over().await;
    assert!(done["held_for_ms"].as_u64() > Some(0), "{done}");
    let timestamp = soon("Roost has timestamps", async || env.cluster.client(1).timestamp().await.ok()).await;
    assert!(physical_ms(timestamp) >= mixcoord.state().bound_ms, "{timestamp} is within {:?}", mixcoord.state());
    assert_eq!(traffic.finish().await, 0, "a cut holds calls, and fails none");
    assert_eq!(node_keys(&roost).await, before);
    env.assert_moved(&mixcoord).await;

    for lease in [lock, unused] {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
        let left =
            roost.insist(|mut client| async move { timed(client.lease.lease_time_to_live(request)).await }).await;
        assert!(left.ttl > 0 && left.granted_ttl == LONG_TTL_S, "{lease:?} of {lock:?} and {unused:?}: {left:?}");
    }
    Lease::revoke(lock.id, &roost).await;
    assert_eq!(roost.get("woodpecker/readers/1/reader").await, None);
    // A coordinator that still has the old address cannot start.
    let stray = Mixcoord::start(&env.old(), VERSION);
    soon("the stray mixcoord exits", async || (stray.state().exits > 0).then_some(())).await;
    assert_eq!(stray.state().activations, 0);
    assert_eq!(env.cut_over().await["held_for_ms"], done["held_for_ms"]);
    env.run("migrate abort --yes").await.assert_code(1);
    env.etcd.kill();
    env.run("db create late").await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_waits_for_processes_that_bypass_roost_and_for_open_work() {
    let mut env = MoveEnv::prepare(1).await;
    env.start_move().await;
    let mixcoord = env.start_milvus().await;
    env.wait_until_ready().await;

    let bypassing = StandIn::start(&env.old(), "querynode", 77).await;
    env.assert_blocked("querynode-77").await;
    assert_eq!(env::uses_roost(&env.status().await, "querynode-77"), Some(false));
    bypassing.stop(&env.old()).await;

    let pchannel = format!("{PCHANNELS}by-dev-rootcoord-dml_3");
    let assign = |state| move |meta: &mut PChannelMeta| meta.set_state(state);
    env.edit(&pchannel, assign(PChannelMetaState::PchannelMetaStateAssigning)).await;
    env.assert_blocked("by-dev-rootcoord-dml_3").await;
    env.edit(&pchannel, assign(PChannelMetaState::PchannelMetaStateAssigned)).await;

    let broadcast = "by-dev/meta/streamingcoord-meta/broadcast-task/471221620495876247";
    env.edit(broadcast, |task: &mut BroadcastTask| task.set_state(BroadcastTaskState::Pending)).await;
    env.assert_blocked("broadcast").await;
    assert_eq!(mixcoord.state().exits, 0);
    let waiting = env.spawn_cutover();
    env.edit(broadcast, |task: &mut BroadcastTask| task.set_state(BroadcastTaskState::Tombstone)).await;
    assert_eq!(wait_for_exit(waiting).await.json()["stage"], "done");
    env.assert_moved(&mixcoord).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abort_waits_until_milvus_has_left_and_empties_roost() {
    let mut env = MoveEnv::prepare(3).await;
    env.start_move().await;
    let mixcoord = env.start_milvus().await;
    let traffic = Traffic::start(&env);
    env.wait_until_ready().await;
    env.run("migrate abort --yes --wait-timeout 1s").await.assert_code(1);
    assert_eq!(env.status().await["stage"], "forwarding");
    traffic.finish().await;
    let before = node_keys(&env.old()).await;

    // The processes return to the old etcd.
    drop(mixcoord);
    for node in &mut env.nodes {
        node.renew_at(&EtcdEndpoints::new(vec![env.etcd.endpoint()], None));
    }
    let mixcoord = Mixcoord::start(&env.old(), VERSION);
    assert_eq!(env.run("migrate abort --yes").await.json()["stage"], "none");
    assert_eq!(node_keys(&env.old()).await, before);
    soon("mixcoord works on the old etcd", async || mixcoord.state().is_active.then_some(())).await;
    assert!(!env.is_fenced().await);

    env.cluster.ready().await;
    assert_eq!(env.cluster.client(1).names().await.unwrap(), [""; 0]);
    assert_eq!(env.run("segment list").await.json()["segments"], serde_json::json!([]));
    // A process that was down during the abort must not find an empty etcd.
    let range = RangeRequest { key: SESSIONS.into(), ..RangeRequest::default() };
    let refused = env.roost().call(async |mut client| client.kv.range(range).await).await.unwrap_err();
    assert!(refused.message().contains("was aborted"), "{refused}");
    env.run("doctor").await.ok();
    env.cluster.hash().await;
    env.start_move().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_with_tls_and_a_password_is_moved() {
    let dir = tempfile::tempdir().unwrap();
    write_certificates(dir.path());
    let mut env = MoveEnv::prepare_with(1, Some(dir.path().to_owned())).await;
    let etcdctl = Etcdctl { endpoints: vec![env.etcd.endpoint()] };
    etcdctl.run(&["user", "add", "root:first-password"]).await.ok();
    etcdctl.run(&["auth", "enable"]).await.ok();
    let at = dir.path().display();
    let start = format!(
        "migrate start --etcd https://{} --etcd-cacert {at}/ca.pem --etcd-cert {at}/client.pem --etcd-key \
         {at}/client.key --etcd-user root --etcd-password-file {at}/password",
        env.etcd.secure_endpoint()
    );
    let set_password = |password: &str| fs::write(dir.path().join("password"), password).unwrap();
    set_password("wrong-password");
    env.run(&start).await.fails_with(1, "authentication failed");
    assert_eq!(env.status().await["stage"], "none");
    set_password("first-password");
    env.run(&start).await.ok();
    let mixcoord = env.start_milvus().await;
    let traffic = Traffic::start(&env);
    traffic.wait_for_progress().await;

    // A new password ends Roost's token. The repeated command replaces the login.
    let change = ["--dial-timeout=30s", "--user=root:first-password", "user", "passwd", "root", "--interactive=false"];
    etcdctl.run_with(&change, "second-password\n").await.ok();
    set_password("second-password");
    env.run(&start).await.ok();
    traffic.wait_for_progress().await;
    let shown = format!("{} {}", env.wait_until_ready().await, env.cut_over().await);
    traffic.finish().await;
    env.assert_roost_owns(&mixcoord).await;
    let told = shown + &env.cluster.log_of(1);
    assert!(!told.contains("first-password") && !told.contains("second-password"));
}
