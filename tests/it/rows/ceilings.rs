//! Tests of the ceilings that concern a loaded collection: its resource groups and its memory.

use serde_json::json;

use super::life::TestEnv;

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
