//! Tests changing settings on a running three-node cluster: with roostctl, across a restart, and with SIGHUP.

use std::fs;

use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::ctl;
use crate::support::wait::soon;

/// Returns one setting as a node shows it.
async fn get_setting(cluster: &Cluster, id: u64, key: &str) -> Value {
    let all = ctl::run(&[cluster.addrs(id).internal], &["-o", "json", "config", "show", key]).await.json();
    all["settings"].as_array().unwrap().iter().find(|setting| setting["key"] == key).unwrap().clone()
}

/// Appends lines to a node's configuration file, and signals the node to reload it.
fn reconfigure(cluster: &mut Cluster, id: u64, lines: &str) {
    let file = cluster.node(id).home.join("roost.yaml");
    fs::write(&file, fs::read_to_string(&file).unwrap() + lines).unwrap();
    cluster.node(id).hang_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_change_while_the_nodes_run() {
    let mut cluster = Cluster::start(3).await;
    let set = ["-o", "json", "--timeout", "60s", "config", "set", "rootCoord.maxPartitionNum=77", "tso.window_ms=2s"];
    // A new cluster needs a moment to agree on its apply version.
    let response =
        soon("the change is accepted", async || Some(cluster.ctl(&set).await).filter(|output| output.code == 0));
    assert_eq!(response.await.json()["confirmed"], json!([1, 2, 3]));
    cluster.ctl(&["config", "set", "node.id=9"]).await.fails_with(1, "node.id can be set only");
    let doubtful = ["rootCoord.port=1", "object_storage.gc_missing_tolerance_ms=1s"];
    let warned = cluster.ctl(&["--timeout", "60s", "config", "set", doubtful[0], doubtful[1]]).await.ok().stderr;
    assert!(warned.contains("warning: rootCoord.port has no effect on Roost"), "{warned}");
    assert!(warned.contains("warning: object_storage.gc_missing_tolerance_ms: 1000 ms is less"), "{warned}");
    assert!(cluster.ctl(&["event", "list", "--kind", "setting"]).await.ok().stdout.contains("tso.window_ms"));

    let id = cluster.followers().await[0];
    assert_eq!(get_setting(&cluster, id, "limits.max_partitions").await["value"], "77");
    assert_eq!(get_setting(&cluster, id, "tso.window_ms").await["pending"], "2000");
    cluster.stop(id).await;
    let response =
        cluster.ctl(&["-o", "json", "--timeout", "60s", "config", "set", "limits.max_shards=3"]).await.json();
    assert_eq!(response["unconfirmed"][0]["node"], id, "{response}");
    cluster.node(id).start();
    cluster.ready().await;
    assert_eq!(get_setting(&cluster, id, "limits.max_shards").await["value"], "3");
    let window = get_setting(&cluster, id, "tso.window_ms").await;
    assert_eq!((&window["value"], &window["pending"]), (&json!("2000"), &Value::Null));

    reconfigure(&mut cluster, id, "limits: { max_fields: 33, max_shards: 9 }\nraft: { heartbeat_ms: 90 }\n");
    cluster.wait_for_log_line(id, "the configuration was read again").await;
    assert_eq!(get_setting(&cluster, id, "limits.max_shards").await["value"], "3", "the cluster wins over the file");
    assert_eq!(get_setting(&cluster, id, "raft.heartbeat_ms").await["pending"], "90");
    reconfigure(&mut cluster, id, "no_section: 1\n");
    cluster.wait_for_log_line(id, "the settings stay as they are").await;
    let diff = cluster.ctl(&["-o", "json", "config", "diff"]).await.json();
    let fields = diff["settings"].as_array().unwrap().iter().find(|row| row["key"] == "limits.max_fields").unwrap();
    assert_eq!((&fields["differs"], &fields["values"][id.to_string()]), (&json!(true), &json!("33")));

    cluster.ctl(&["log", "level", "inf"]).await.fails_with(1, "is not a level");
    cluster.ctl(&["log", "level", "trace", "--for", "1m", "--node", &id.to_string()]).await.ok();
    cluster.wait_for_log_line(id, "TRACE").await;
}
