//! Runs Debian's etcdctl 3.4 against three Roost nodes.

use crate::support::config::{Settings, slow_elections};
use crate::support::etcd::{EtcdClient, enabled};
use crate::support::{Cluster, Etcdctl, ctl, soon};

/// Starts a cluster. Returns an etcdctl for all its nodes, and one for each node.
async fn start() -> (Cluster, Etcdctl, Vec<Etcdctl>) {
    let cluster = Cluster::start_with(3, [enabled(), slow_elections()].concat()).await;
    let endpoints: Vec<String> = (1..=3).map(|id| cluster.addrs(id).client).collect();
    for endpoint in &endpoints {
        EtcdClient::new(endpoint).wait_ready().await;
    }
    let each = endpoints.iter().map(|endpoint| Etcdctl { endpoints: vec![endpoint.clone()] }).collect();
    (cluster, Etcdctl { endpoints }, each)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_transactions_and_watches() {
    let (_cluster, all, each) = start().await;
    assert_eq!(all.lines(&["put", "a", "1"]).await, ["OK"]);
    let first = each[1].json(&["get", "a"]).await["header"]["revision"].as_i64().unwrap();
    assert_eq!(each[2].lines(&["put", "a", "2", "--prev-kv"]).await, ["OK", "a", "1"]);
    assert_eq!(each[0].lines(&["put", "ab", "3"]).await, ["OK"]);
    for node in &each {
        assert_eq!(node.lines(&["get", "a"]).await, ["a", "2"]);
        assert_eq!(node.lines(&["get", "a", "--prefix"]).await, ["a", "2", "ab", "3"]);
        assert_eq!(node.lines(&["get", "a", "--rev", &first.to_string()]).await, ["a", "1"]);
        let sorted = ["get", "--prefix", "a", "--sort-by=MODIFY", "--order=DESCEND", "--keys-only"];
        assert_eq!(node.lines(&sorted).await, ["ab", "", "a", ""]);
        assert_eq!(node.lines(&["get", "--from-key", "ab", "--print-value-only"]).await, ["3"]);
    }
    let found = all.json(&["get", "a"]).await;
    assert_eq!((&found["count"], &found["kvs"][0]["value"]), (&1.into(), &"Mg==".into()), "{found}");
    assert_eq!(found["kvs"][0]["version"], 2);

    // The interactive input consists of the compares, the requests on success, and the requests on failure, separated
    // by empty lines.
    let input = "value(\"a\") = \"2\"\nversion(\"none\") = \"0\"\n\nput a 4\nget ab\n\nput a 5\n\n";
    let output = each[1].run_with(&["txn", "--interactive"], input).await.ok();
    let tail: Vec<&str> = output.stdout.lines().rev().take(5).collect();
    assert_eq!(tail, ["3", "ab", "", "OK", ""], "{output:?}");
    assert!(output.stdout.contains("SUCCESS"), "{output:?}");
    let input = "mod(\"a\") < \"1\"\n\nput a 6\n\nget a\n\n";
    let output = each[2].run_with(&["txn"], input).await.ok();
    assert_eq!(output.stdout.lines().collect::<Vec<_>>(), ["FAILURE", "", "a", "4"]);

    // A watch on another node than the writer returns past events, and then new ones.
    let mut watch = each[2].follow(&["watch", "a", "--prefix", "--rev", &first.to_string(), "--prev-kv"]);
    for expected in ["PUT", "a", "1", "PUT", "a", "1", "a", "2", "PUT", "ab", "3"] {
        assert_eq!(watch.line().await, expected);
    }
    for expected in ["PUT", "a", "2", "a", "4"] {
        assert_eq!(watch.line().await, expected);
    }
    assert_eq!(each[0].lines(&["del", "a", "--prefix"]).await, ["2"]);
    for expected in ["DELETE", "a", "4", "a", "", "DELETE", "ab", "3", "ab", ""] {
        assert_eq!(watch.line().await, expected);
    }
    watch.terminate().await;

    let revision = all.json(&["get", "a"]).await["header"]["revision"].as_i64().unwrap();
    let compacted = each[1].lines(&["compaction", &revision.to_string(), "--physical"]).await;
    assert_eq!(compacted, [format!("compacted revision {revision}")]);
    let past = each[2].run(&["get", "a", "--rev", &first.to_string()]).await;
    assert_eq!(past.code, 1);
    assert!(past.stderr.contains("mvcc: required revision has been compacted"), "{past:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_locks_and_elections() {
    let (_cluster, all, each) = start().await;
    let granted = all.lines(&["lease", "grant", "300"]).await;
    let id = granted[0].split_whitespace().nth(1).unwrap().to_owned();
    assert_eq!(granted, [format!("lease {id} granted with TTL(300s)")]);
    assert_eq!(each[1].lines(&["put", "leased", "x", "--lease", &id]).await, ["OK"]);
    for node in &each {
        let left = node.lines(&["lease", "timetolive", &id, "--keys"]).await;
        assert!(left[0].starts_with(&format!("lease {id} granted with TTL(300s), remaining(")), "{left:?}");
        assert!(left[0].ends_with("attached keys([leased])"), "{left:?}");
        assert_eq!(node.lines(&["lease", "list"]).await, ["found 1 leases".to_owned(), id.clone()]);
        let renewal = node.lines(&["lease", "keep-alive", &id, "--once"]).await;
        assert_eq!(renewal, [format!("lease {id} keepalived with TTL(300)")]);
    }
    assert_eq!(each[2].lines(&["lease", "revoke", &id]).await, [format!("lease {id} revoked")]);
    assert!(each[0].lines(&["get", "leased"]).await.is_empty());
    let again = each[0].run(&["lease", "revoke", &id]).await;
    assert!(again.code != 0 && again.stderr.contains("requested lease not found"), "{again:?}");
    assert_eq!(each[1].lines(&["lease", "timetolive", &id]).await, [format!("lease {id} already expired")]);

    let mut holder = each[0].follow(&["lock", "door"]);
    assert!(holder.line().await.starts_with("door/"));
    let mut waiting = each[1].follow(&["lock", "door", "echo", "inside"]);
    soon("the second client waits for the lock", async || {
        let queue = all.lines(&["get", "door/", "--prefix", "--keys-only"]).await;
        (queue.iter().filter(|line| !line.is_empty()).count() == 2).then_some(())
    })
    .await;
    holder.terminate().await;
    assert_eq!(waiting.line().await, "inside");

    let mut elected = each[0].follow(&["elect", "chair", "one"]);
    assert!(elected.line().await.starts_with("chair/"));
    assert_eq!(elected.line().await, "one");
    let mut observer = each[2].follow(&["elect", "-l", "chair"]);
    assert!(observer.line().await.starts_with("chair/"));
    assert_eq!(observer.line().await, "one");
    let mut next = each[1].follow(&["elect", "chair", "two"]);
    elected.terminate().await;
    assert!(next.line().await.starts_with("chair/"));
    assert_eq!(next.line().await, "two");
    assert!(observer.line().await.starts_with("chair/"));
    assert_eq!(observer.line().await, "two");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_maintenance_and_restoring_a_snapshot() {
    let (mut cluster, all, each) = start().await;
    for number in 0..20 {
        each[number % 3].lines(&["put", &format!("kept/{number:02}"), "value"]).await;
    }
    let healthy = all.run(&["endpoint", "health"]).await.ok();
    let printed = healthy.stdout + &healthy.stderr;
    assert_eq!(printed.matches("is healthy").count(), 3, "{printed}");
    let leader = cluster.leader().await;
    let status = all.json(&["endpoint", "status"]).await;
    let list = each[1].json(&["member", "list"]).await;
    assert_eq!((status.as_array().unwrap().len(), list["members"].as_array().unwrap().len()), (3, 3));
    for (place, node) in status.as_array().unwrap().iter().enumerate() {
        assert_eq!(node["Status"]["leader"].as_u64(), Some(leader), "{status}");
        assert_eq!(node["Status"]["header"]["member_id"].as_u64(), Some(place as u64 + 1));
        assert!(node["Status"]["dbSize"].as_u64() > Some(0) && node["Status"]["version"].is_string(), "{status}");
    }
    for member in list["members"].as_array().unwrap() {
        let id = member["ID"].as_u64().unwrap();
        assert!(member["clientURLs"][0].as_str().unwrap().ends_with(&cluster.addrs(id).client), "{list}");
    }
    let hashes = all.json(&["endpoint", "hashkv"]).await;
    let hash_of = |node: usize| (&hashes[node]["HashKV"]["hash"], &hashes[node]["HashKV"]["compact_revision"]);
    assert!(hash_of(0) == hash_of(1) && hash_of(1) == hash_of(2), "{hashes}");
    assert!(all.lines(&["alarm", "list"]).await.is_empty());
    let defragmented = all.run(&["defrag"]).await.ok();
    let printed = defragmented.stdout + &defragmented.stderr;
    assert_eq!(printed.matches("Finished defragmenting").count(), 3, "{printed}");
    assert_eq!(all.lines(&["user", "list"]).await, ["root"]);
    for refused in [&["user", "add", "eve:secret"][..], &["role", "add", "reader"], &["auth", "enable"]] {
        let output = all.run(refused).await;
        assert!(
            output.code != 0 && output.stderr.contains("Roost keeps no users and roles"),
            "{refused:?}: {output:?}"
        );
    }

    let next = (1..=3).find(|id| *id != leader).unwrap();
    let moved = all.run(&["move-leader", &format!("{next:x}")]).await.ok();
    assert!(moved.stdout.contains(&format!("Leadership transferred from {leader:x} to {next:x}")), "{moved:?}");
    assert_eq!(cluster.leader().await, next);

    let file = cluster.home().join("etcd.snapshot");
    let file = file.to_str().unwrap();
    let saved = each[2].run(&["snapshot", "save", file]).await.ok();
    assert!(saved.stdout.contains("Snapshot saved"), "{saved:?}");
    each[0].lines(&["put", "later", "x"]).await;

    let mut restored = Cluster::prepare(1, enabled());
    restore(&mut restored, file).await;
    restored.start_all();
    restored.ready().await;
    let single = Etcdctl { endpoints: vec![restored.addrs(1).client] };
    EtcdClient::new(&restored.addrs(1).client).wait_ready().await;
    // The restore adds keys below `roost/`.
    let keys = single.lines(&["get", "kept/", "roost/", "--print-value-only"]).await;
    assert_eq!(keys, vec!["value"; 20]);
    let old = all.json(&["get", "later"]).await["header"]["revision"].as_i64().unwrap();
    assert_eq!(single.lines(&["put", "new", "x"]).await, ["OK"]);
    let new = single.json(&["get", "new"]).await["header"]["revision"].as_i64().unwrap();
    assert!(new > old, "revisions of a restored cluster are greater than those of the old one: {new}, {old}");
}

async fn restore(cluster: &mut Cluster, file: &str) {
    let at = cluster.addrs(1);
    let member = format!("id=1,peer={},client={},internal={}", at.peer, at.client, at.internal);
    let dir = cluster.node(1).data_dir();
    let words =
        ["snapshot", "restore", file, "--data-dir", dir.to_str().unwrap(), "--node-id", "1", "--member", &member];
    ctl::run(&[], &words).await.ok();
}

/// Writes 10,000 keys of 1 KiB with 50 clients. etcdctl reads the memory usage at the client port, where etcd exports
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_datascale_passes() {
    let (_cluster, all, each) = start().await;
    let output = all.run(&["check", "datascale", "--load=s"]).await.ok();
    assert!(output.stdout.contains("PASS: Approximate system memory used"), "{output:?}");
    println!("{}", output.stdout);
    assert!(each[2].lines(&["get", "", "--prefix", "--limit=1"]).await.is_empty(), "the check removes its keys");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_etcd_api_is_disabled_by_default() {
    let cluster = Cluster::start_with(1, Settings::new()).await;
    let etcdctl = Etcdctl { endpoints: vec![cluster.addrs(1).client] };
    let output = etcdctl.run(&["get", "a"]).await;
    assert!(output.code != 0 && output.stdout.is_empty(), "{output:?}");
}

/// etcdctl 3.4 sends a member's whole URL as the server name, which is not a valid host name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_named_by_their_urls() {
    let (mut cluster, all, _) = start().await;
    let urls = Etcdctl { endpoints: all.endpoints.iter().map(|endpoint| format!("http://{endpoint}")).collect() };
    let one = Etcdctl { endpoints: urls.endpoints[..1].to_vec() };
    for (asked, more) in [(&urls, &[][..]), (&one, &["--cluster"])] {
        for command in [&["endpoint", "status"][..], &["endpoint", "hashkv"], &["endpoint", "health"], &["defrag"]] {
            let output = asked.run(&[command, more].concat()).await.ok();
            let printed = output.stdout + &output.stderr;
            for endpoint in &urls.endpoints {
                assert!(printed.contains(endpoint), "{command:?} {more:?}: {printed}");
            }
        }
    }
    let leader = cluster.leader().await;
    let next = (1..=3).find(|id| *id != leader).unwrap();
    urls.run(&["move-leader", &format!("{next:x}")]).await.ok();
    assert_eq!(cluster.leader().await, next);
}
