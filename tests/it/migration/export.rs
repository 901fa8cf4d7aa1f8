//! Tests the rollback to Milvus: an interrupted export, rejected exports, and re-importing the exported keys.

use super::valve::Valve;
use super::*;
use crate::support::etcd::enabled;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_goes_on_after_a_break_and_can_be_imported() {
    let (old, new) = tokio::join!(RealEtcd::start(), RealEtcd::start());
    let ((_store, cluster), (_copy, second)) =
        tokio::join!(start_with_files(1, enabled()), start_with_files(1, Vec::new()));
    tokio::join!(fill(&old), pad(&old, 2));
    let imported = run(&cluster, &format!("import milvus --etcd {}", old.endpoint())).await.json();
    run(&cluster, "db create early").await.ok();

    let original = all_keys(&old.client()).await;
    failure_report(
        run(&cluster, &format!("export milvus --etcd {}", old.endpoint())).await,
        1,
        "has keys of this cluster",
    );
    assert!(all_keys(&old.client()).await == original);
    run(&cluster, &format!("export milvus --etcd {}", cluster.addrs(1).client)).await.fails_with(2, "itself");
    let export = format!("export milvus --etcd {}", new.endpoint());
    assert_eq!(run(&cluster, &format!("{export} --dry-run")).await.json()["outcome"], "checked");
    assert!(all_keys(&new.client()).await.is_empty());

    let valve = Valve::start(new.endpoint(), 1500 << 10).await;
    let mut killed = spawn_ctl(&cluster.endpoints(), &format!("export milvus --etcd {}", valve.address));
    valve.wait_closed().await;
    killed.kill().await.unwrap();
    let guard = String::from_utf8(new.client().get(SESSION_ID_KEY).await.unwrap().unwrap().value).unwrap();
    assert!(guard.parse::<i64>().is_err(), "Milvus could start with {guard}");
    run(&second, &format!("import milvus --etcd {}", new.endpoint())).await.assert_code(1);
    failure_report(run(&second, &export).await, 1, "another Roost cluster");
    assert!(!run(&second, "gc list").await.ok().stdout.contains("exported"), "a refused export holds nothing back");
    run(&cluster, "db drop early --yes").await.assert_code(1);
    run(&cluster, "export undo --yes").await.ok();
    assert!(run(&cluster, "gc list").await.ok().stdout.contains("exported"));

    // The second attempt exports what has changed since the first one.
    new.client().put("by-dev/meta/of-the-first-attempt", "", 0).await.unwrap();
    run(&cluster, "db drop early --yes").await.ok();
    let done = run(&cluster, &export).await.json();
    assert_eq!(done["outcome"], "done");
    assert_eq!(done["resumed"], true);
    let exported = all_keys(&new.client()).await;
    assert_eq!(done["keys"], exported.len());
    assert!(
        original
            .iter()
            .filter(|(key, _)| key.contains("/streamingnode-meta/"))
            .all(|(key, value)| exported[key] == *value)
    );
    run(&cluster, "export undo --yes").await.ok();
    assert_eq!(run(&cluster, &export).await.json()["outcome"], "done_before");
    cluster.wait_for_problem("exported").await;
    run(&cluster, "export undo --yes").await.ok();
    run(&cluster, "db create late").await.ok();
    failure_report(run(&cluster, &export).await, 1, "has keys of this cluster");

    let again = run(&second, &format!("import milvus --etcd {}", new.endpoint())).await.json();
    for kind in ["databases", "collections", "segments", "users"] {
        assert!(again["moved"][kind].is_u64() && again["moved"][kind] == imported["moved"][kind], "{kind}: {again}");
    }
    assert_recorded(&second).await;
}
