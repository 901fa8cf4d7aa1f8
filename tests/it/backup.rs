//! Tests of backups to `backup.url`: scheduling, retention, failures, and restoring every node with the same command.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::disk::SmallDisk;
use crate::http::get;
use crate::support::config::Settings;
use crate::support::{Cluster, CmdOutput, ctl, soon};

pub fn settings(dir: &Path, keep: u32) -> Settings {
    vec![
        ("ROOST_BACKUP_URL", format!("file://{}", dir.display())),
        ("ROOST_BACKUP_KEEP", keep.to_string()),
        // A restored cluster waits until the marker of the old one is stale.
        ("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "250".to_owned()),
    ]
}

/// Runs an offline roostctl command with a node's configuration file and environment.
pub async fn run_offline(cluster: &mut Cluster, id: u64, words: &[&str]) -> CmdOutput {
    let node = cluster.node(id);
    let mut command = ctl::command(&[], &[&["--yes", "-o", "json"], words, &["--config=roost.yaml"]].concat());
    command.current_dir(&node.home).envs(node.settings.clone());
    CmdOutput::new(tokio::time::timeout(ctl::COMMAND_TIMEOUT, command.output()).await.unwrap().unwrap())
}

async fn back_up(cluster: &Cluster) -> String {
    let written = cluster.ctl(&["-o", "json", "--timeout=60s", "backup", "now"]).await.json();
    written["name"].as_str().unwrap().to_owned()
}

fn names(listed: &CmdOutput) -> Vec<String> {
    let listed = listed.json();
    listed["backups"].as_array().unwrap().iter().map(|backup| backup["name"].as_str().unwrap().to_owned()).collect()
}

async fn list_backups(cluster: &Cluster) -> Vec<String> {
    names(&cluster.ctl(&["-o", "json", "--timeout=60s", "backup", "list"]).await)
}

/// Waits until the directory holds the files of exactly these backups.
async fn wait_for_files(dir: &Path, expected: &[&String]) {
    let expected: BTreeSet<String> = expected.iter().copied().cloned().collect();
    soon(&format!("{} holds only {expected:?}", dir.display()), async || {
        let files = fs::read_dir(dir).ok()?.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let files = files.filter(|file| !file.ends_with(".owner"));
        let found: BTreeSet<String> = files.map(|file| file.split('.').next().unwrap().to_owned()).collect();
        (found == expected).then_some(())
    })
    .await;
}

/// Waits until the backup health check reports this state and text.
async fn wait_for_health(cluster: &Cluster, state: &str, text: &str) {
    soon(&format!("backups are {state}: {text}"), async || {
        let health: Value = serde_json::from_str(&cluster.ctl(&["-o", "json", "health"]).await.stdout).ok()?;
        let check = health["checks"].as_array()?.iter().find(|check| check["name"] == "backups")?;
        (check["state"] == state && check["message"].as_str()?.contains(text)).then_some(())
    })
    .await;
}

async fn metric(cluster: &Cluster, name: &str) -> u64 {
    let (_, text) = get(&cluster.addrs(1).http, "/metrics").await;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_line_restores_every_node_and_other_backups_stay_out() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(3, settings(dir.path(), 2)).await;
    let first = back_up(&cluster).await;
    cluster.client(1).create("one").await.unwrap();
    let second = back_up(&cluster).await;
    cluster.client(1).create("two").await.unwrap();
    let leader = cluster.leader().await;
    cluster.restart(leader);
    let third = back_up(&cluster).await;
    wait_for_files(dir.path(), &[&second, &third]).await;
    assert_eq!(list_backups(&cluster).await, [third.as_str(), second.as_str()]);
    assert_eq!(cluster.ctl(&["-o", "json", "backup", "verify", &second]).await.json()["collections"], 1);
    cluster.ctl(&["backup", "verify", &first]).await.fails_with(1, "there is no backup");
    cluster.ready().await;
    run_offline(&mut cluster, 1, &["backup", "restore"]).await.fails_with(1, "in use");
    cluster.client(1).create("lost").await.unwrap();
    cluster.kill_all();

    assert_eq!(names(&run_offline(&mut cluster, 2, &["backup", "list"]).await), [third.as_str(), second.as_str()]);
    assert_eq!(run_offline(&mut cluster, 2, &["backup", "verify"]).await.json()["collections"], 2);
    let odd = run_offline(&mut cluster, 3, &["backup", "restore", &second]).await.json();
    for id in [1, 2] {
        let restored = run_offline(&mut cluster, id, &["backup", "restore"]).await.json();
        assert!(restored["name"] == third && restored["node_id"] == id, "{restored}");
        assert_ne!(restored["cluster_id"], odd["cluster_id"]);
    }
    cluster.start_all();
    soon("two nodes serve", async || cluster.client(1).names().await.ok().filter(|names| names.len() == 2)).await;
    assert_eq!(get(&cluster.addrs(3).http, "/readyz").await.0, 503, "the node with another backup does not serve");
    cluster.ctl(&["cluster", "health"]).await.assert_code(6);

    cluster.node(3).kill();
    run_offline(&mut cluster, 3, &["backup", "restore", &third]).await.json();
    cluster.node(3).start();
    cluster.ready().await;
    cluster.hash().await;
    // The old cluster removed the first backup only after it had written the third.
    assert_eq!(list_backups(&cluster).await, [third.as_str(), second.as_str(), first.as_str()]);
    soon("only the first backup is missing", async || {
        let listed = cluster.ctl(&["-o", "json", "--timeout=60s", "backup", "list"]).await.json();
        ([0, 1, 2].map(|index| listed["backups"][index]["missing"] == true) == [false, false, true]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_backup_is_shown_and_costs_no_good_one() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("backups");
    let aside = home.path().join("aside");
    let mut cluster = Cluster::start_with(1, settings(&dir, 1)).await;
    assert_eq!(metric(&cluster, "roost_backup_last_success_timestamp_seconds").await, 0);
    let good = back_up(&cluster).await;
    let success = metric(&cluster, "roost_backup_last_success_timestamp_seconds").await;
    assert!(success > 1_700_000_000);
    wait_for_health(&cluster, "Healthy", &good).await;

    fs::rename(&dir, &aside).unwrap();
    fs::write(&dir, "not a folder").unwrap();
    cluster.ctl(&["backup", "now"]).await.fails_with(1, "Not a directory");
    wait_for_health(&cluster, "Degraded", "the last backup has failed").await;
    cluster.wait_for_problem("backup_failing").await;
    assert_eq!(metric(&cluster, "roost_backup_failures_total").await, 1);
    assert_eq!(metric(&cluster, "roost_backup_last_success_timestamp_seconds").await, success);
    assert_eq!(list_backups(&cluster).await, [good.as_str()]);

    // Simulate the partial files that a leader leaves when it is killed during a backup.
    cluster.kill_all();
    fs::remove_file(&dir).unwrap();
    fs::rename(&aside, &dir).unwrap();
    fs::write(dir.join(format!("{}.000000.part", good.replace("-000001", "-000002"))), "half").unwrap();
    let scratch = cluster.node(1).data_dir().join("backup.scratch");
    fs::create_dir_all(scratch.join("node")).unwrap();
    cluster.start_all();
    wait_for_files(&dir, &[&good]).await;
    soon("the scratch folder is gone", async || (!scratch.exists()).then_some(())).await;

    let piece = dir.join(format!("{good}.000000.part"));
    let content = fs::read(&piece).unwrap();
    // A store that cannot be read says nothing about the backup.
    fs::remove_file(&piece).unwrap();
    fs::create_dir(&piece).unwrap();
    cluster.ctl(&["backup", "verify"]).await.fails_with(1, "Is a directory");
    assert!(!cluster.ctl(&["backup", "list"]).await.ok().stdout.contains("failed its verification"));

    fs::remove_dir(&piece).unwrap();
    fs::write(&piece, [content, vec![0]].concat()).unwrap();
    cluster.ctl(&["backup", "verify"]).await.fails_with(1, "damaged");
    assert!(cluster.ctl(&["backup", "list"]).await.ok().stdout.contains("failed its verification"));
    wait_for_health(&cluster, "Degraded", "is damaged").await;
    let next = back_up(&cluster).await;
    wait_for_files(&dir, &[&next]).await;
    wait_for_health(&cluster, "Healthy", &next).await;
    cluster.ctl(&["--yes", "backup", "remove", &next]).await.ok();
    wait_for_files(&dir, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_with_one_url_remove_only_their_own_backups() {
    let dir = tempfile::tempdir().unwrap();
    let mut quiet = Cluster::start_with(1, settings(dir.path(), 1)).await;
    let only = back_up(&quiet).await;
    let scheduled = [settings(dir.path(), 1), vec![("ROOST_BACKUP_SCHEDULE", "1s".to_owned())]].concat();
    let busy = Cluster::start_with(1, scheduled).await;
    let first = soon("the schedule begins", async || list_backups(&busy).await.pop()).await;
    let first_file = dir.path().join(format!("{first}.000000.part"));
    soon("the first backup is replaced", async || (!first_file.exists()).then_some(())).await;
    quiet.ctl(&["backup", "verify", &only]).await.ok();
    quiet.kill_all();
    drop(busy);
    run_offline(&mut quiet, 1, &["backup", "restore"]).await.fails_with(1, "different clusters");
    run_offline(&mut quiet, 1, &["backup", "restore", &only]).await.json();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_cleans_a_folder_that_only_it_sees() {
    let mut cluster = Cluster::prepare(3, Settings::new());
    let dirs = [1, 2, 3].map(|id| cluster.node(id).home.join("backups"));
    for (id, dir) in (1..).zip(&dirs) {
        fs::create_dir(dir).unwrap();
        cluster.node(id).settings = settings(dir, 1);
    }
    cluster.start_all();
    cluster.ready().await;
    let writer = async |cluster: &Cluster| {
        let written = cluster.ctl(&["-o", "json", "--timeout=60s", "backup", "now"]).await.json();
        written["node_id"].as_u64().unwrap()
    };
    let first = writer(&cluster).await;
    soon("another node writes a backup", async || {
        cluster.transfer_to(first % 3 + 1).await;
        (writer(&cluster).await != first).then_some(())
    })
    .await;
    wait_for_files(&dirs[first as usize - 1], &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_restored_into_an_empty_and_a_used_mount_point() {
    let settings = vec![("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned())];
    let old = Cluster::start_with(1, settings).await;
    old.client(1).create("kept").await.unwrap();
    let file = old.home().join("snapshot").display().to_string();
    soon("the snapshot has the tolerance of its cluster", async || {
        let saved = old.ctl(&["snapshot", "save", "--force", &file]).await.ok();
        saved.stdout.contains("files that it names may be gone").then_some(())
    })
    .await;
    let status = ctl::run(&[], &["-o", "json", "snapshot", "status", &file]).await.json();
    assert!(status["complete_until_ms"].as_u64() > Some(1_700_000_000_000), "{status}");

    let mut new = Cluster::prepare(1, Settings::new());
    let volume = new.node(1).data_dir();
    let _mounted = SmallDisk::mount(&volume);
    fs::create_dir(volume.join("lost+found")).unwrap();
    for is_used in [false, true] {
        let restored = run_offline(&mut new, 1, &["snapshot", "restore", &file]).await;
        assert!(restored.stderr.contains("lose their rows"), "also an empty disk gets the warning: {restored:?}");
        let replaced = restored.json()["replaced"].as_str().map(|dir| Path::new(dir).to_owned());
        assert_eq!(replaced.is_some_and(|dir| dir.starts_with(&volume) && dir.join("db").exists()), is_used);
        new.start_all();
        new.ready().await;
        assert_eq!(new.client(1).names().await.unwrap(), ["kept"]);
        new.client(1).create("later").await.unwrap();
        new.kill_all();
    }
    assert!(volume.join("lost+found").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_revives_no_removed_access() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(1, settings(dir.path(), 2)).await;
    let password = cluster.home().join("password");
    fs::write(&password, "a password for tests").unwrap();
    let with_password = format!("--password-file={}", password.display());
    for user in ["eve", "kept"] {
        cluster.ctl(&["user", "create", user, &with_password]).await.ok();
    }
    cluster.ctl(&["operator", "add", "ann", "--role=admin", &with_password]).await.ok();
    let name = back_up(&cluster).await;
    // The second restore also needs what the first restored cluster has removed.
    for (removal, count) in [(["operator", "remove", "ann"], 1), (["user", "drop", "eve"], 2)] {
        cluster.ctl(&[&["--yes"], &removal[..]].concat()).await.ok();
        cluster.kill_all();
        assert_eq!(run_offline(&mut cluster, 1, &["backup", "restore", &name]).await.json()["removals"], count);
        cluster.start_all();
        cluster.ready().await;
    }
    let users = cluster.ctl(&["user", "list"]).await.ok().stdout;
    assert!(users.contains("kept") && !users.contains("eve"), "{users}");
    assert!(!cluster.ctl(&["operator", "list"]).await.ok().stdout.contains("ann"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_takes_the_removals_beside_an_older_backup_or_needs_consent() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(1, settings(dir.path(), 2)).await;
    let [password, early, late] =
        ["password", "early", "late"].map(|name| cluster.home().join(name).display().to_string());
    fs::write(&password, "a password for tests").unwrap();
    cluster.ctl(&["user", "create", "eve", "--password-file", &password]).await.ok();
    cluster.ctl(&["snapshot", "save", &early]).await.ok();
    back_up(&cluster).await;
    cluster.ctl(&["snapshot", "save", &late]).await.ok();
    cluster.ctl(&["--yes", "user", "drop", "eve"]).await.ok();
    cluster.kill_all();

    run_offline(&mut cluster, 1, &["snapshot", "restore", &early]).await.fails_with(1, "would come back");
    run_offline(&mut cluster, 1, &["snapshot", "restore", "--force", &early]).await.ok();
    run_offline(&mut cluster, 1, &["snapshot", "restore", &late]).await.ok();
    cluster.start_all();
    cluster.ready().await;
    assert!(!cluster.ctl(&["user", "list"]).await.ok().stdout.contains("eve"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_is_unfinished_until_it_is_recorded_beside_the_backups() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("backups");
    let cluster = Cluster::start_with(1, settings(&dir, 2)).await;
    cluster.ctl(&["role", "create", "readers"]).await.ok();
    let name = back_up(&cluster).await;
    // A directory cannot be replaced by a file.
    let series = name.split('-').nth(1).unwrap();
    fs::create_dir(dir.join(format!("{series}.000000.removals"))).unwrap();
    cluster.ctl(&["--yes", "--timeout=1s", "role", "drop", "readers"]).await.fails_with(1, "is not recorded");
    assert!(!cluster.ctl(&["role", "list"]).await.ok().stdout.contains("readers"));
}

#[tokio::test]
async fn the_backup_of_a_rehearsal_is_not_taken_for_the_newest() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::prepare(1, settings(dir.path(), 2));
    let write = |file: String, content: Value| fs::write(dir.path().join(file), content.to_string()).unwrap();
    for (name, begun_ms) in [("20260101T000000Z-0000000a-000001", 1000), ("20260101T010000Z-0000000b-000002", 2000)] {
        let backup = roost::pb::store::Backup { name: name.into(), begun_ms, ..Default::default() };
        write(format!("{name}.json"), serde_json::to_value(backup).unwrap());
    }
    // These backups have no part files, so whichever is selected is reported as damaged.
    for (original_ran_ms, expected) in [(1999, "0000000b-000002 at"), (2001, "different clusters")] {
        write("0000000a.owner".to_owned(), serde_json::json!({ "written_ms": original_ran_ms }));
        run_offline(&mut cluster, 1, &["backup", "restore"]).await.fails_with(1, expected);
    }
}
