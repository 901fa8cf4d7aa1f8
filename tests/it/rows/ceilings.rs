//! Tests of the ceilings that concern a collection with rows: resource groups, memory and disk.

use serde_json::json;

use super::life::{NAME, TestEnv};
use super::operator::items;
use super::storage_v3::{self, V2};
use crate::support::soon;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_moves_to_its_own_group_and_imports_only_what_fits() {
    let mut env = TestEnv::on_two_nodes().await;
    let groups = async |env: &TestEnv| env.ctl("replica list rows").await["replicas"][0]["group"].clone();
    env.ctl("group create vip --requests 1 --limits 1").await;
    env.ctl("ceiling set default --resource-groups vip").await;
    assert_eq!(groups(&env).await, json!("vip"));
    env.check_rows("moved").await;
    env.release().await;
    env.load().await;
    assert_eq!(groups(&env).await, json!("vip"), "a load that names no group");

    let limits = env.ctl("ceiling list default").await["databases"][0]["limits"].clone();
    let memory = limits.as_array().unwrap().iter().find(|limit| limit["name"] == "memory").unwrap();
    env.ctl(&format!("ceiling set default --memory {}", memory["used"].as_u64().unwrap() + 1)).await;
    let job = env.start_import(5000..5100).await;
    env.wait_for_job(&job, "failed").await;
    let reason = env.ctl(&format!("import-job show {job}")).await["reason"].to_string();
    assert!(reason.contains("memory ceiling"), "{reason}");
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_and_undrops_stay_below_the_disk_ceiling() {
    let mut env = storage_v3::start(V2).await;
    storage_v3::fill(&mut env, V2).await;
    env.ctl(&format!("collection-snapshot create {NAME} s")).await;
    let limits = env.ctl("ceiling list default").await["databases"][0]["limits"].clone();
    let used = items(&limits).iter().find(|limit| limit["name"] == "disk").unwrap()["used"].as_u64().unwrap();
    env.ctl(&format!("ceiling set default --disk {}", used * 5 / 2)).await;

    for name in ["first", "second"] {
        env.ctl(&format!("collection-snapshot restore {NAME} s --as {name}")).await;
    }
    let jobs = soon("only the first restore fits", async || {
        let jobs = env.ctl("collection-snapshot jobs").await["jobs"].clone();
        items(&jobs).iter().map(|job| &job["state"]).eq(["completed", "failed"]).then_some(jobs)
    })
    .await;
    assert!(jobs[1]["reason"].as_str().unwrap().contains("disk ceiling"), "{jobs}");

    env.ctl("collection drop first").await;
    env.ctl(&format!("ceiling set default --disk {}", used * 3 / 2)).await;
    env.cluster.ctl(&["-y", "collection", "undrop", "first"]).await.fails_with(1, "disk ceiling");
    env.ctl("ceiling unset default disk").await;
    env.ctl("collection undrop first").await;
    env.finish().await;
}
