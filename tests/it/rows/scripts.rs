//! Tests that a script can start an import, an index and a load with `roostctl`, wait for them, and read their ids.

use roost::pb::sim::{Knobs, Power};
use serde_json::Value;

use super::life::{NAME, TestEnv};
use super::operator::SESSION_S;
use crate::support::CmdOutput;

async fn run(env: &TestEnv, line: &str) -> CmdOutput {
    env.cluster.ctl(&format!("-y --json {line}").split(' ').collect::<Vec<_>>()).await
}

/// Returns the keys of the numbers that a program with 64-bit floats would round.
fn rounded_keys<'a>(key: &'a str, value: &'a Value) -> Vec<&'a str> {
    match value {
        Value::Number(number) if number.as_u64() > Some(1 << 53) => vec![key],
        Value::Array(items) => items.iter().flat_map(|item| rounded_keys(key, item)).collect(),
        Value::Object(members) => members.iter().flat_map(|(key, member)| rounded_keys(key, member)).collect(),
        _ => Vec::new(),
    }
}

async fn assert_ids_survive(env: &TestEnv, line: &str) {
    let stdout = run(env, line).await.ok().stdout;
    for document in serde_json::Deserializer::from_str(&stdout).into_iter::<Value>() {
        assert_eq!(rounded_keys("", &document.unwrap()), [""; 0], "{line}: {stdout}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_an_index_and_a_load_are_waited_for() {
    let mut env = TestEnv::start_with(Vec::new(), SESSION_S).await;
    env.set_role_power("datanode", Power::Paused).await;
    let start = format!("import-job start {NAME} /import/0-1499.json /import/1500-2999.json --idempotency-key k");
    let job = env.ctl(&start).await["id"].as_str().unwrap().to_owned();
    let stalled = run(&env, &format!("import-job wait {job} --wait-timeout 2s")).await;
    assert_eq!(stalled.error()["code"], "timed_out");
    let first: Value = serde_json::from_str(stalled.stderr.lines().next().unwrap()).unwrap();
    assert_eq!(first["progress"]["subject"], format!("import {job}"));
    assert_ids_survive(&env, "task list").await;

    let again = format!("{start} --wait");
    let (finished, ()) = tokio::join!(env.ctl(&again), async {
        env.ctl("leader transfer").await;
        env.set_role_power("datanode", Power::Running).await;
    });
    assert!(finished["id"] == job && finished["state"] == "completed", "{finished}");
    assert_eq!(finished["imported_rows"], 3000);

    let create = format!("index create {NAME} vector --type ivf_flat --metric L2 --param nlist=8 --wait");
    for _ in 0..2 {
        assert_eq!(env.ctl(&create).await["done"], "built");
        assert_eq!(env.ctl(&format!("index show {NAME} vector")).await["indexed_rows"], 3000);
    }

    env.set_role_knobs("querynode", Knobs { stuck_loads: true, ..Knobs::default() }).await;
    let stalled = run(&env, &format!("load start {NAME} --wait --wait-timeout 1s")).await;
    assert_eq!(stalled.error()["code"], "timed_out");
    env.set_role_knobs("querynode", Knobs::default()).await;
    env.ctl(&format!("load release {NAME}")).await;
    assert_eq!(env.ctl(&format!("load start {NAME} --wait")).await["done"], "loaded");
    // There is no retry, because the wait has promised that searches are answered.
    assert_eq!(env.sim.keys(env.collection_id).await.unwrap().len(), 3000);
    env.keys.extend(0..3000);

    let segment = env.ctl("segment list --state flushed").await["segments"][0]["id"].as_str().unwrap().to_owned();
    let lists = "db collection segment index import-job load storage node channel event gc call quota";
    let others = format!(
        "collection describe {NAME}; partition list {NAME}; replica list {NAME}; load plan {NAME}; tso now; \
         segment show {segment}; segment explain {segment}; index explain {NAME} vector; import-job show {job}; \
         compaction run {NAME}; compaction list --requested; broadcast list --finished; quota describe; status"
    );
    for line in lists.split(' ').map(|noun| format!("{noun} list")).chain(others.split("; ").map(String::from)) {
        assert_ids_survive(&env, &line).await;
    }

    let failed = run(&env, &format!("import-job start {NAME} /import/none.json --wait")).await.error();
    assert!(failed["code"] == "failed" && failed["message"].as_str().unwrap().contains("has failed"), "{failed}");
    env.check_rows("after the failed import").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_fails_if_a_part_of_its_load_is_given_up() {
    let mut env = TestEnv::start_with(vec![("ROOST_QUERY_LOAD_TIMEOUT_MS", "3000".to_owned())], SESSION_S).await;
    env.create_index().await;
    let large = env.ensure_partition("large").await;
    env.insert(0..50, large).await;
    env.flush().await;
    env.wait_for_segments("sorted", |row| row.is_sorted).await;
    env.ctl(&format!("load start {NAME} --partition _default --wait")).await;
    env.set_role_knobs("querynode", Knobs { taken_memory_percent: 95, ..Knobs::default() }).await;
    for part in [" --partition large", ""] {
        let error = run(&env, &format!("load start {NAME}{part} --wait --wait-timeout 60s")).await.error();
        assert!(error["code"] == "failed" && error["message"].as_str().unwrap().contains("given up"), "{error}");
    }
    env.set_role_knobs("querynode", Knobs::default()).await;
    env.ctl(&format!("load release {NAME}")).await;
    assert_eq!(env.ctl(&format!("load start {NAME} --wait")).await["done"], "loaded");
    env.check_rows("there is room").await;
    env.finish().await;
}
