//! The triggers of the balancer. Each is tested alone, where no other trigger applies.

use roost_state_machine::error::UNFINISHED_SUFFIX;

use super::*;

/// Returns the settings of a balancer that is never triggered by time.
fn no_timer_config() -> roost_config::StreamingConfig {
    roost_config::StreamingConfig { balancer_check_interval_ms: 600_000, ..eager_config() }
}

impl TestCluster {
    /// Returns how often this cause made the leader's balancer plan.
    async fn plan_count(&self, cause: &str) -> u64 {
        let line = format!("roost_streaming_balancer_triggers_total{{cause=\"{cause}\"}} ");
        let metrics = get(&self.nodes[0].http, "/metrics").await;
        metrics.lines().find_map(|found| found.strip_prefix(&line)).map_or(0, |count| count.parse().unwrap())
    }

    async fn wait_for_plan(&self, cause: &str, before: u64) {
        let waiting = async {
            while self.plan_count(cause).await <= before {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        assert!(
            tokio::time::timeout(Duration::from_secs(30), waiting).await.is_ok(),
            "nothing was planned for {cause}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_nodes_and_lost_channels_trigger_a_plan() {
    let cluster = TestCluster::start(no_timer_config()).await;
    cluster.join(1001).await;
    cluster.wait_assigned(&[1001]).await;
    cluster.join(1002).await;
    let both = cluster.wait_assigned(&[1001, 1002]).await;
    cluster.expire_session(1002).await;
    let one = cluster.wait_assigned(&[1001]).await;
    assert!(both.iter().zip(&one).all(|(before, after)| before.name == after.name && before.term <= after.term));
    assert!(cluster.plan_count("nodes").await >= 3);
    // The previous moves must be complete before the next ones start.
    cluster.wait_for_plan("settled", 0).await;
    let lost = cluster.plan_count("channels").await;
    let listener = cluster.listen(1).await;
    listener.report(&one[4].name, one[4].term);
    let again = async || cluster.channels().await[4].term > one[4].term;
    while !again().await {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(cluster.plan_count("channels").await > lost);
    let metrics = get(&cluster.nodes[0].http, "/metrics").await;
    let took = metrics.lines().find_map(|line| line.strip_prefix("roost_streaming_rebalance_seconds_count "));
    assert!(took.unwrap().parse::<u64>().unwrap() >= 3, "each of them took its time");
}

#[tokio::test(flavor = "multi_thread")]
async fn created_and_dropped_collections_trigger_a_plan() {
    let cluster = TestCluster::start(no_timer_config()).await;
    cluster.join(1011).await;
    cluster.wait_assigned(&[1011]).await;
    let vchannels = async || cluster.channels().await.iter().map(|channel| channel.vchannels).sum::<u64>();
    assert_eq!((vchannels().await, cluster.plan_count("vchannels").await), (0, 0));
    // These nodes accept no messages, so the calls have short deadlines, and the creation ends unfinished.
    let mut create = Request::new(new_collection("books"));
    create.set_timeout(Duration::from_secs(1));
    let created = cluster.nodes[0].milvus().await.create_collection(create).await;
    assert!(created.unwrap().into_inner().reason.ends_with(UNFINISHED_SUFFIX));
    cluster.wait_for_plan("vchannels", 0).await;
    let before = cluster.plan_count("vchannels").await;
    assert_eq!(vchannels().await, 1);
    let mut drop = Request::new(DropCollectionRequest { collection_name: "books".into(), ..Default::default() });
    drop.set_timeout(Duration::from_secs(1));
    let dropped = cluster.nodes[0].milvus().await.drop_collection(drop).await;
    assert_eq!(dropped.unwrap().into_inner().code, 0);
    cluster.wait_for_plan("vchannels", before).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_triggers_a_plan_which_only_the_leader_makes() {
    let cluster = TestCluster::start(no_timer_config()).await;
    cluster.join(1021).await;
    cluster.wait_assigned(&[1021]).await;
    let before = cluster.plan_count("operator").await;
    // This call goes to a node that does not lead.
    let answer = cluster.operator().await.balance(BalanceRequest { no_wait: true }).await.unwrap().into_inner();
    assert_eq!(answer.plan, None);
    cluster.wait_for_plan("operator", before).await;
    let looked = cluster.plan_count("operator").await;
    assert!(cluster.operator().await.balance(BalanceRequest::default()).await.unwrap().into_inner().plan.is_some());
    cluster.wait_for_plan("operator", looked).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn time_triggers_a_plan_that_moves_channels_past_their_minimum_stay() {
    let settings = roost_config::StreamingConfig { balancer_min_interval_ms: 2000, ..eager_config() };
    let cluster = TestCluster::start(settings).await;
    cluster.join(1031).await;
    cluster.wait_assigned(&[1031]).await;
    cluster.join_as_old(1032).await;
    let plan = async || cluster.operator().await.plan(PlanRequest::default()).await.unwrap().into_inner();
    let mut seen = plan().await;
    while seen.nodes.len() < 2 {
        seen = plan().await;
    }
    let early = seen.notes.iter().any(|note| note.contains("channels stay: they were assigned less than 2000 ms ago"));
    assert!(early || !seen.moves.is_empty(), "{seen:?}");
    cluster.wait_assigned(&[1031, 1032]).await;
    assert!(cluster.plan_count("timer").await > 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imbalance_below_the_threshold_is_left_alone() {
    let settings = roost_config::StreamingConfig { balancer_rebalance_threshold: 1000.0, ..eager_config() };
    let cluster = TestCluster::start(settings).await;
    cluster.join(1041).await;
    cluster.wait_assigned(&[1041]).await;
    cluster.join(1042).await;
    let looked = cluster.plan_count("timer").await;
    cluster.wait_for_plan("timer", looked + 2).await;
    assert!(cluster.channels().await.iter().all(|channel| channel.server_id == 1041));
    let plan = cluster.operator().await.plan(PlanRequest { force: true }).await.unwrap().into_inner();
    let told = plan.notes.iter().any(|note| note.ends_with("not above the tolerance of 1000"));
    assert!(plan.moves.is_empty() && told, "{:?}", plan.notes);
}

/// The old owner is alive and is asked to release the channel. Once its time is up, the new owner takes the channel.
/// The old owner is asked again when it answers.
#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_does_not_let_go_is_passed_over_in_time() {
    let cluster = TestCluster::start(eager_config()).await;
    let one = cluster.join(1051).await;
    let two = cluster.join(1052).await;
    let settled = cluster.wait_balanced([1051, 1052]).await;
    let channel = settled.iter().find(|channel| channel.server_id == 1051).unwrap().clone();
    one.is_unresponsive.store(true, Ordering::Relaxed);
    let order = MoveChannelRequest { channel: channel.name.clone(), server_id: 1052 };
    cluster.operator().await.move_channel(order).await.unwrap();
    let now = async || cluster.channels().await.into_iter().find(|one| one.name == channel.name).unwrap();
    let moved = loop {
        let now = now().await;
        if (now.state.as_str(), now.server_id) == ("assigned", 1052) {
            break now;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    assert!(one.channels.lock().contains_key(&channel.name), "it never answered");
    assert_eq!(two.channels.lock().get(&channel.name), Some(&moved.term));
    let lines = cluster.actions.lines.lock().clone();
    let place = |line: String| lines.iter().position(|other| *other == line).unwrap_or_else(|| panic!("{line}"));
    let asked = place(format!("remove 1051 {}@{}", channel.name, channel.term));
    assert!(asked < place(format!("assign 1052 {}@{}", channel.name, moved.term)));
    one.is_unresponsive.store(false, Ordering::Relaxed);
    let waiting = async {
        while one.channels.lock().contains_key(&channel.name) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting).await.expect("it is told to let go");
}

/// If a node rejects a channel that an operator pinned to it, the channel must not move back and forth without a pause.
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_to_a_node_that_refuses_is_void_for_a_while() {
    let cluster = TestCluster::start(eager_config()).await;
    let refusing = cluster.join(1061).await;
    let _two = cluster.join(1062).await;
    let settled = cluster.wait_assigned(&[1061, 1062]).await;
    let channel = settled.iter().find(|channel| channel.server_id == 1062).unwrap().clone();
    refusing.rejects.store(true, Ordering::Relaxed);
    let order = MoveChannelRequest { channel: channel.name.clone(), server_id: 1061 };
    cluster.operator().await.move_channel(order).await.unwrap();
    let tries = || {
        let wanted = format!("assign 1061 {}@", channel.name);
        cluster.actions.lines.lock().iter().filter(|line| line.starts_with(&wanted)).count()
    };
    let now = async || cluster.channels().await.into_iter().find(|one| one.name == channel.name).unwrap();
    let mut served = 0;
    let looks = cluster.plan_count("timer").await;
    while served == 0 || cluster.plan_count("timer").await < looks + 8 {
        let now = now().await;
        served += u32::from((now.state.as_str(), now.server_id) == ("assigned", 1062));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let tried = tries() as u64;
    let plans = cluster.plan_count("timer").await - looks;
    assert!(tried >= 1 && tried * 3 <= plans, "{tried} tries in {plans} plans");
    refusing.rejects.store(false, Ordering::Relaxed);
    while now().await.server_id != 1061 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
