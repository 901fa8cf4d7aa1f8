//! Tests that a new leader draws no conclusions from incomplete reports.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use roost_cluster::leader::tso::compose;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::milvus::{DescribeResourceGroupRequest, GetReplicasRequest};
use roost_state_machine::pb::query::LoadScope;
use roost_state_machine::state::serving::CreateResourceGroup;
use roost_state_machine::state::testing::{TS, load_command};
use roost_state_machine::state::*;

use super::calls::{call, context};
use super::fixture::{Fixture, until};

impl Fixture {
    /// Begins a term in which a node does not report.
    pub async fn lead_without(&mut self, node: i64) {
        self.nodes.hung.lock().insert(node);
        let old = self.querycoord.serving.with_state(|state| state.term()).await.unwrap();
        self.start_new_term();
        while !self.querycoord.serving.with_state(|state| state.term()).await.is_ok_and(|term| term > old) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncation_waits_for_a_delegator_that_has_not_reported() {
    let mut fixture = Fixture::loaded_with(1001).await;
    fixture.lead_without(1).await;
    fixture.querycoord.wait_for_first_round(&call(Duration::from_secs(20))).await.unwrap();
    fixture.drop_silently(1001);
    let truncated = async |seconds| {
        fixture.querycoord.wait_for_truncation(&call(Duration::from_secs(seconds)), fixture.collection.id).await
    };
    assert!(truncated(1).await.unwrap_err().to_string().contains("until node 1 has heard of it"));
    fixture.nodes.hung.lock().clear();
    truncated(20).await.unwrap();
    assert_eq!(fixture.nodes.search(1, &fixture.vchannel()).unwrap().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegator_that_reports_late_is_told_of_an_old_drop() {
    const DROPPED: i64 = 1002;
    let mut fixture = Fixture::loaded_with(1001).await;
    let vchannel = fixture.vchannel();
    fixture.put_segment(DEFAULT_PARTITION, SegmentLevel::L1, SegmentState::Dropped, DROPPED, 5);
    // DataCoord no longer lists it.
    fixture.drop_silently_in(SegmentState::Dropped, DROPPED);
    fixture.lead_without(1).await;
    fixture.nodes.with_growing(1, &vchannel, |growing| growing.insert(DROPPED));
    fixture.querycoord.wait_for_first_round(&call(Duration::from_secs(20))).await.unwrap();
    fixture.flush(1003, 5);
    let target = || fixture.querycoord.serving.cache.target(fixture.collection.id);
    let has_successor = || target().is_some_and(|target| target.channels[&vchannel].sealed.contains_key(&1003));
    until("the target is read without the report", has_successor).await;
    fixture.nodes.hung.lock().clear();
    until("its successor is searched", || fixture.search() == Some(15)).await;
    assert!(fixture.nodes.with_growing(1, &vchannel, |growing| growing.is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_does_not_reuse_data_of_a_previous_load() {
    let mut fixture = Fixture::loaded_with(1001).await;
    // The leader does nothing until all nodes have reported.
    fixture.lead_without(1).await;
    let collection_id = fixture.collection.id;
    fixture.run(Command::Load(LoadCommand::ReleaseCollection(ReleaseCollection { collection_id }))).await;
    // Timestamps are ahead of the clock, and the new data must not count as old.
    let ahead = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + Duration::from_secs(50);
    let ts = compose(ahead.as_millis().try_into().unwrap());
    let again = LoadCollection { replicas: vec![DEFAULT_GROUP.into()], ts, ..load_command(collection_id) };
    fixture.run(Command::Load(LoadCommand::Collection(again))).await;
    fixture.nodes.hung.lock().clear();
    until("loaded", || fixture.is_loaded() && fixture.search() == Some(10)).await;
    assert_eq!(fixture.loads_with(LoadScope::Full), 2);
    assert_eq!(fixture.take_calls().iter().filter(|call| *call == "1 watch").count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_in_transit_are_counted_only_after_the_reports() {
    let mut fixture = Fixture::loaded_with(1001).await;
    let create =
        ServingCommand::CreateGroup(CreateResourceGroup { name: "empty".into(), config: GroupConfig::default() });
    fixture.run(Command::Serving(create)).await;
    let collection_id = fixture.collection.id;
    let change = ChangeReplicas { collection_id, groups: vec!["empty".into()], ts: TS + 1 };
    fixture.run(Command::Serving(ServingCommand::ChangeReplicas(change))).await;
    fixture.lead_without(1).await;
    let group = context(DescribeResourceGroupRequest { resource_group: "empty".into(), ..Default::default() });
    let replicas = context(GetReplicasRequest { collection_id, ..Default::default() });
    let group = fixture.querycoord.describe_group(&group);
    let replicas = fixture.querycoord.replicas(&replicas);
    let reports = async { fixture.nodes.hung.lock().clear() };
    let (group, replicas, ()) = tokio::join!(biased; group, replicas, reports);
    assert_eq!(group.unwrap().resource_group.unwrap().num_outgoing_node, [("books".to_owned(), 1)].into());
    assert_eq!(replicas.unwrap().replicas[0].num_outbound_node, [(DEFAULT_GROUP.to_owned(), 1)].into());
}
