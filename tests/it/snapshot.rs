//! Backups: saved from a running node, restored into a new cluster, and rejected when damaged.

use std::fs;
use std::path::{Path, PathBuf};

use roost::pb::admin::admin_client::AdminClient;
use roost::pb::admin::snapshot_save_chunk::Part;
use roost::pb::admin::{SnapshotSaveRequest, StatusRequest};
use serde_json::Value;

use crate::support::client::channel;
use crate::support::config::Settings;
use crate::support::{Cluster, CmdOutput, ctl, soon};

/// Saves the state of the cluster to a file in its directory.
async fn save(cluster: &Cluster) -> (PathBuf, Value) {
    let file = cluster.home().join("backup.roost");
    let saved = cluster.ctl(&["-o", "json", "snapshot", "save", file.to_str().unwrap()]).await.json();
    (file, saved)
}

/// Releases up to 0.5.0 printed ids and timestamps as numbers.
fn with_quoted_ids(value: &Value) -> Value {
    let member = |(key, value): (&String, &Value)| match (key.as_str(), value) {
        ("id" | "created_timestamp", Value::Number(number)) => (key.clone(), number.to_string().into()),
        _ => (key.clone(), with_quoted_ids(value)),
    };
    match value {
        Value::Array(items) => items.iter().map(with_quoted_ids).collect(),
        Value::Object(members) => Value::Object(members.iter().map(member).collect()),
        other => other.clone(),
    }
}

async fn is_up_to_date(cluster: &Cluster) -> Option<()> {
    let status: Value = serde_json::from_str(&cluster.ctl(&["-o", "json", "cluster", "status"]).await.stdout).ok()?;
    let is_newest = |node: &Value| {
        let version = &node["status"]["apply_version"];
        version.is_u64() && *version == node["status"]["apply_version_supported"]
    };
    status["nodes"].as_array()?.iter().all(is_newest).then_some(())
}

/// Restores the data directory of node `id` of `cluster`, whose voters are nodes 1 to 3.
async fn restore(cluster: &mut Cluster, id: u64, file: &Path) -> CmdOutput {
    restore_with(cluster, id, file, &[]).await
}

async fn restore_with(cluster: &mut Cluster, id: u64, file: &Path, options: &[&str]) -> CmdOutput {
    let members: Vec<String> = (1..=3)
        .map(|id| {
            let at = cluster.addrs(id);
            format!("id={id},peer={},client={},internal={}", at.peer, at.client, at.internal)
        })
        .collect();
    let dir = cluster.node(id).data_dir();
    let id = id.to_string();
    let mut words = vec!["-o", "json", "--yes", "snapshot", "restore", file.to_str().unwrap()];
    words.extend(["--data-dir", dir.to_str().unwrap(), "--node-id", &id]);
    words.extend(options);
    for member in &members {
        words.extend(["--member", member]);
    }
    // Restoring works offline, so no endpoint is needed.
    ctl::run(&[], &words).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_becomes_a_new_cluster() {
    let mut old = Cluster::start(3).await;
    for number in 0..30 {
        old.client(number % 3 + 1).create(&format!("kept_{number}")).await.unwrap();
    }
    let (file, saved) = save(&old).await;
    let checked = ctl::run(&[], &["-o", "json", "snapshot", "status", file.to_str().unwrap()]).await.json();
    assert_eq!((&checked["index"], &checked["state_hash"]), (&saved["index"], &saved["state_hash"]));
    old.client(1).create("after_the_backup").await.unwrap();
    let original = old.client(1).describe("kept_7").await.unwrap();
    let last_id = old.client(2).ids(1000).await.unwrap() + 999;
    let last_timestamp = old.client(3).timestamp().await.unwrap();
    old.kill_all();

    let mut new = Cluster::prepare(3, Settings::new());
    for id in 1..=3 {
        let restored = restore(&mut new, id, &file).await.json();
        assert_eq!(restored["node_id"], id);
        assert_ne!(restored["cluster_id"], saved["cluster_id"]);
    }
    new.start_all();
    new.ready().await;
    // Ids start from the current time only as of this apply version, and the backup may slightly predate it.
    soon("the newest apply version is in force", async || is_up_to_date(&new).await).await;
    new.hash().await;
    for id in 1..=3 {
        assert_eq!(new.client(id).names().await.unwrap().len(), 30);
        let found = new.client(id).describe("kept_7").await.unwrap();
        assert_eq!(
            (found.collection_id, &found.virtual_channel_names),
            (original.collection_id, &original.virtual_channel_names)
        );
        assert!(new.client(id).timestamp().await.unwrap() > last_timestamp);
        assert!(new.client(id).ids(1).await.unwrap() > last_id, "no id of the old cluster is reused");
    }
    new.client(1).create("new").await.unwrap();
    assert!(new.client(2).describe("new").await.unwrap().collection_id > last_id);
    // The new cluster behaves like any other.
    let leader = new.leader().await;
    new.restart(leader);
    new.ready().await;
    new.hash().await;
}

/// Backs up a node that has just missed some writes. Returns the Raft log indexes of the backup and of those writes.
async fn save_lagging(cluster: &mut Cluster, behind: u64, round: usize) -> (u64, u64) {
    let other = behind % 3 + 1;
    let [mut admin, mut ahead] = [behind, other].map(|id| AdminClient::new(channel(&cluster.addrs(id).internal)));
    admin.status(StatusRequest {}).await.unwrap();
    cluster.node(behind).pause();
    for number in 0..30 {
        cluster.client(other).create(&format!("kept_{round}_{number}")).await.unwrap();
    }
    let applied = ahead.status(StatusRequest {}).await.unwrap().into_inner().applied_index;
    let resume = async { cluster.node(behind).resume() };
    let (chunks, ()) = tokio::join!(admin.snapshot_save(SnapshotSaveRequest {}), resume);
    let first = chunks.unwrap().into_inner().message().await.unwrap().unwrap().part;
    let Some(Part::Begin(begin)) = first else { panic!("{first:?}") };
    (begin.index, applied)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_catches_up_before_a_backup_unless_it_is_alone() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.followers().await[0];
    let warnings = |cluster: &mut Cluster| cluster.log_of(follower).matches("may lack the latest writes").count();
    // On an overloaded machine the follower may run out of time, which it must log. That round is repeated.
    let mut late = 0;
    let (index, applied) = loop {
        let indexes = save_lagging(&mut cluster, follower, late).await;
        if warnings(&mut cluster) == late {
            break indexes;
        }
        late += 1;
        assert!(late < 5, "the follower never catches up in time");
    };
    assert!(index >= applied, "the backup at {index} lacks {applied}");

    for id in (1..=3).filter(|id| *id != follower) {
        cluster.node(id).kill();
    }
    let [refused, stale] = ["refused", "stale"].map(|name| cluster.home().join(name).display().to_string());
    let plain = ["snapshot", "save", &refused];
    let with_consent = ["-o", "json", "snapshot", "save", "--stale", &stale];
    let (refusal, saved) = tokio::join!(cluster.ctl(&plain), cluster.ctl(&with_consent));
    refusal.fails_with(4, "--stale");
    assert!(!Path::new(&refused).exists());
    let saved = saved.json();
    assert!(saved["node_id"] == follower && saved["index"].as_u64() >= Some(applied), "{saved}");
    assert_eq!(saved["may_be_stale"], true);
    assert!(warnings(&mut cluster) > late, "a backup without a quorum is logged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_released_build_becomes_a_new_cluster() {
    for released in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../released")).unwrap() {
        let released = released.unwrap().path();
        let expected: Value =
            serde_json::from_str(&fs::read_to_string(released.join("expected.json")).unwrap()).unwrap();
        let mut cluster = Cluster::prepare(3, Settings::new());
        for id in 1..=3 {
            restore_with(&mut cluster, id, &released.join("backup.roost"), &["--force"]).await.json();
        }
        cluster.start_all();
        cluster.ready().await;
        cluster.hash().await;
        cluster.ctl(&["doctor"]).await.ok();
        for what in ["db", "collection", "alias", "user", "role"] {
            let listed = cluster.ctl(&["-o", "json", what, "list"]).await.json();
            let mut expected = with_quoted_ids(&expected[format!("roostctl {what} list")]);
            // Those releases did not name a collection's database.
            for collection in expected.get_mut("collections").and_then(Value::as_array_mut).into_iter().flatten() {
                collection["database"] = "default".into();
            }
            assert_eq!(listed, expected, "{}", released.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backup_is_refused_and_changes_nothing() {
    let cluster = Cluster::start(1).await;
    for number in 0..30 {
        cluster.client(1).create(&format!("kept_{number}")).await.unwrap();
    }
    let (file, _) = save(&cluster).await;
    let whole = fs::read(&file).unwrap();
    let flipped = |at: usize| {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        bytes
    };
    let mut longer = whole.clone();
    // Zeros alone would be accepted as the padding that etcd's tools require.
    longer.extend([1; 100]);
    let length = whole.len();
    let damaged = [
        ("empty", Vec::new()),
        ("first byte", flipped(0)),
        ("version", flipped(9)),
        ("header", flipped(30)),
        ("middle", flipped(length / 2)),
        ("last byte", flipped(length - 1)),
        ("cut in half", whole[..length / 2].to_vec()),
        ("last byte missing", whole[..length - 1].to_vec()),
        ("only the header", whole[..64].to_vec()),
        ("more at its end", longer),
        ("other bytes", vec![0xA5; length]),
    ];
    let mut new = Cluster::prepare(3, Settings::new());
    let occupied = new.node(2).data_dir();
    fs::create_dir_all(&occupied).unwrap();
    fs::write(occupied.join("keep"), "me").unwrap();
    let bad = new.home().join("bad.roost");
    for (what, bytes) in damaged {
        fs::write(&bad, bytes).unwrap();
        let status = ctl::run(&[], &["snapshot", "status", bad.to_str().unwrap()]).await;
        assert!(
            status.code == 1 && status.stdout.is_empty() && status.stderr.contains("bad.roost"),
            "{what}: {status:?}"
        );
        for id in [1, 2] {
            let output = restore(&mut new, id, &bad).await;
            assert!(output.code == 1 && output.stderr.contains("bad.roost"), "{what}: {output:?}");
        }
        assert!(!new.node(1).data_dir().exists(), "{what}");
        assert_eq!(fs::read_to_string(occupied.join("keep")).unwrap(), "me", "{what}");
        let beside = fs::read_dir(new.node(2).home.clone()).unwrap().count();
        assert_eq!(beside, 2, "{what}: only roost.yaml and data");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_and_directories_in_use_are_not_overwritten() {
    let mut cluster = Cluster::start(1).await;
    cluster.client(1).create("one").await.unwrap();
    let (file, _) = save(&cluster).await;
    let before = fs::read(&file).unwrap();
    cluster.ctl(&["snapshot", "save", file.to_str().unwrap()]).await.fails_with(1, "exists");
    assert_eq!(fs::read(&file).unwrap(), before);
    cluster.ctl(&["snapshot", "save", "--force", file.to_str().unwrap()]).await.ok();
    restore(&mut cluster, 1, &file).await.fails_with(1, "in use");
    assert_eq!(cluster.client(1).names().await.unwrap(), ["one"]);
}
