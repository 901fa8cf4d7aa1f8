//! Tests backups to the cluster's own object store, as in the packages, around an import and after losing all disks.

use super::*;
use crate::backup::run_offline;
use crate::support::soon;

/// Waits for the backup with this number, and returns its name.
async fn wait_for_backup(cluster: &Cluster, number: u32) -> String {
    soon("a scheduled backup", async || {
        let listed: Value = serde_json::from_str(&run(cluster, "backup list").await.stdout).ok()?;
        listed["backups"][0]["name"].as_str().filter(|name| name.ends_with(&format!("-{number:06}"))).map(str::to_owned)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_is_backed_up_at_once_and_a_new_cluster_leaves_that_backup_alone() {
    let store = tempfile::tempdir().unwrap();
    let settings = vec![
        ("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()),
        ("ROOST_OBJECT_STORAGE_ROOT_PATH", store.path().display().to_string()),
        ("ROOST_BACKUP_URL", "store".to_owned()),
        ("ROOST_BACKUP_SCHEDULE", "6h".to_owned()),
        ("ROOST_BACKUP_KEEP", "1".to_owned()),
    ];
    let mut lost = Cluster::start_with(1, settings.clone()).await;
    wait_for_backup(&lost, 1).await;
    run(&lost, &format!("import milvus --yes --snapshot {}", write_snapshot(lost.home()))).await.ok();
    let imported = wait_for_backup(&lost, 2).await;
    lost.kill_all();

    let mut new = Cluster::start_with(1, settings).await;
    let piece = store.path().join(format!("roost_backups/{}.000000.part", wait_for_backup(&new, 1).await));
    assert!(piece.exists());
    run(&new, "backup now --timeout=60s").await.ok();
    soon("the new cluster removes its own backup", async || (!piece.exists()).then_some(())).await;
    new.kill_all();
    run_offline(&mut new, 1, &["backup", "restore"]).await.fails_with(1, &imported);
    run_offline(&mut new, 1, &["backup", "restore", &imported]).await.ok();
    new.node(1).start();
    new.ready().await;
    run(&new, "user describe alice").await.ok();
}
