//! Elections neither move a moment nor end a restore.

use roost::pb::sim::Power;

use super::start;
use crate::rows::life::TestEnv;

async fn kill_leader(env: &mut TestEnv) -> u64 {
    let leader = env.cluster.leader().await;
    env.cluster.node(leader).kill();
    leader
}

/// A new leader's timestamps begin seconds ahead of its clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_moments_just_after_an_election_are_exact() {
    let mut env = start().await;
    env.insert(0..10, 0).await;
    let mut moments = vec![env.mark().await];
    kill_leader(&mut env).await;
    moments.push(env.mark().await);
    for first in [10, 20, 30] {
        env.insert(first..first + 10, 0).await;
        env.delete([first - 1, first]).await;
        moments.push(env.mark().await);
    }
    env.delete(0..40).await;
    for (number, moment) in moments.iter().enumerate() {
        env.check_moment(moment, &format!("copy_{number}")).await;
    }
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leaders_finish_a_restore() {
    let mut env = start().await;
    env.insert(0..100, 0).await;
    env.flush().await;
    env.insert(100..150, 0).await;
    env.delete([0, 100]).await;
    let moment = env.mark().await;
    env.insert(150..200, 0).await;
    env.delete(1..120).await;

    // No data node can trim the segments that were being written, so the job outlasts both leaders.
    env.set_role_power("datanode", Power::Paused).await;
    let job_id = env.begin_restore(moment.request("copy")).await;
    for _ in 0..2 {
        let killed = kill_leader(&mut env).await;
        env.cluster.node(killed).start();
        env.cluster.ready().await;
        env.ctl("gc run --wait").await;
        assert_ne!(env.restore_jobs().await[0].state, "completed");
    }
    env.set_role_power("datanode", Power::Running).await;
    env.check_copy(job_id, &moment).await;
    env.check_files("restored").await;
    env.ctl("doctor").await;
    env.finish().await;
}
