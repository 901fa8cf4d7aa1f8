//! Cuts that fail, and processes that are killed in a cut. There is always one owner, and no write is lost.

use super::*;

/// A move that is ready for the cut.
async fn start(size: u64) -> (MoveEnv, Mixcoord, Traffic) {
    let mut env = MoveEnv::prepare(size).await;
    env.start_move().await;
    let mixcoord = env.start_milvus().await;
    let traffic = Traffic::start(&env);
    env.wait_until_ready().await;
    (env, mixcoord, traffic)
}

/// Begins a cut, and returns in the middle of it. It cannot end, because mixcoord is frozen.
async fn begin_cut(env: &MoveEnv, mixcoord: &Mixcoord) -> Child {
    mixcoord.set_frozen(true);
    let cutover = env.spawn_cutover();
    soon("the old etcd is fenced", async || env.is_fenced().await.then_some(())).await;
    cutover
}

/// Asserts that Milvus goes on after a cut has failed.
async fn assert_undone(env: &MoveEnv, mixcoord: &Mixcoord, traffic: &Traffic) {
    soon("the fence is lifted", async || (!env.is_fenced().await).then_some(())).await;
    traffic.wait_for_progress().await;
    let before = mixcoord.state().bound_ms;
    soon("mixcoord works", async || (mixcoord.state().bound_ms > before).then_some(())).await;
    let status = env.wait_until_ready().await;
    assert_ne!(status["failure"].as_str().unwrap_or_default(), "", "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_is_undone_at_its_limit_and_if_mixcoord_stays() {
    let (mut env, mixcoord, traffic) = start(3).await;
    let late = env.run("migrate cutover --yes --limit 1ms").await.assert_code(1);
    assert!(late.stderr.contains("limit"), "{late:?}");
    assert_undone(&env, &mixcoord, &traffic).await;
    assert_eq!(mixcoord.state().exits, 0);

    let stayed = wait_for_exit(begin_cut(&env, &mixcoord).await).await.assert_code(1);
    assert!(stayed.stderr.contains("mixcoord") || stayed.stderr.contains("coordinator"), "{stayed:?}");
    mixcoord.set_frozen(false);
    assert_undone(&env, &mixcoord, &traffic).await;

    env.cut_over().await;
    assert_eq!(traffic.finish().await, 0, "a cut holds calls, and fails none");
    env.assert_moved(&mixcoord).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_goes_on_after_its_leader_is_killed() {
    let (mut env, mixcoord, traffic) = start(3).await;
    let leader = env.cluster.leader().await;
    let cutover = begin_cut(&env, &mixcoord).await;
    env.cluster.restart(leader);
    mixcoord.set_frozen(false);
    assert_eq!(wait_for_exit(cutover).await.json()["stage"], "done");
    traffic.finish().await;
    env.assert_moved(&mixcoord).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_whose_command_is_killed_leaves_nothing_held() {
    let (mut env, mixcoord, traffic) = start(1).await;
    begin_cut(&env, &mixcoord).await.kill().await.unwrap();
    soon("the fence is lifted", async || (!env.is_fenced().await).then_some(())).await;
    mixcoord.set_frozen(false);
    assert_undone(&env, &mixcoord, &traffic).await;
    env.cut_over().await;
    assert_eq!(traffic.finish().await, 0, "a cut holds calls, and fails none");
    env.assert_moved(&mixcoord).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fence_of_a_failed_cut_is_lifted_when_the_killed_etcd_returns() {
    let (mut env, mixcoord, traffic) = start(1).await;
    let cutover = begin_cut(&env, &mixcoord).await;
    env.etcd.kill();
    soon("the cut has failed", async || (env.status().await["stage"] == "forwarding").then_some(())).await;
    drop(cutover);
    env.etcd.restart().await;
    mixcoord.set_frozen(false);
    assert_undone(&env, &mixcoord, &traffic).await;
    env.cut_over().await;
    traffic.finish().await;
    env.assert_moved(&mixcoord).await;
}
