//! Tests of channels whose WAL has no fencing, and of channels that return to a previous owner.

use prost::Message;
use roost_state_machine::pb::common::{MessageId, WalName};

use super::*;

/// Including their backoff, this many removal attempts outlast the timeout of [`eager_config`].
const REMOVALS: usize = 9;

#[derive(Clone, PartialEq, Message)]
struct WalCheckpoint {
    #[prost(message, optional, tag = "1")]
    message_id: Option<MessageId>,
}

impl TestCluster {
    /// Writes the recovery state that a node leaves when it first opens a channel.
    pub(super) async fn record_wals(&self, kind: WalName) {
        let message_id = Some(MessageId { id: "1".into(), wal_name: kind.into() });
        let value = WalCheckpoint { message_id }.encode_to_vec();
        let mut client = kv(&self.nodes[1]).await;
        for number in 0..16 {
            let key = format!("by-dev/meta/streamingnode-meta/wal/{}/consume-checkpoint", pchannel_name(number));
            client.put(PutRequest { key: key.into(), value: value.clone(), ..Default::default() }).await.unwrap();
        }
    }

    async fn pin(&self, channel: &str, server_id: i64) {
        let order = MoveChannelRequest { channel: channel.to_owned(), server_id };
        self.operator().await.move_channel(order).await.unwrap();
    }

    async fn channel(&self, name: &str) -> ChannelLine {
        self.channels().await.into_iter().find(|one| one.name == name).unwrap()
    }

    /// Waits until the node was asked many more times to release the channel. It must not be opened meanwhile.
    async fn wait_for_removal_retries(&self, held: &ChannelLine) {
        let line = format!("remove {} {}@{}", held.server_id, held.name, held.term);
        let asked = || self.actions.lines.lock().iter().filter(|other| **other == line).count();
        let enough = asked() + REMOVALS;
        let waiting = async {
            while asked() < enough {
                let now = self.channel(&held.name).await;
                assert!(now.term == held.term || now.state == "assigning", "{now:?}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the node is asked again");
    }
}

fn channel_owned_by(channels: Vec<ChannelLine>, node: i64) -> ChannelLine {
    channels.into_iter().find(|channel| channel.server_id == node).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_leader_waits_until_the_owner_of_a_kafka_wal_has_closed_it() {
    let cluster = TestCluster::start_without_wals(eager_config()).await;
    cluster.record_wals(WalName::Kafka).await;
    let old = cluster.join(1101).await;
    let new = cluster.join(1102).await;
    let held = channel_owned_by(cluster.wait_balanced([1101, 1102]).await, 1101);
    old.is_closing.store(true, Ordering::Relaxed);
    cluster.pin(&held.name, 1102).await;
    cluster.wait_for_removal_retries(&held).await;
    elect(&cluster.nodes, 2, 3);
    cluster.wait_for_removal_retries(&held).await;
    assert!(!new.channels.lock().contains_key(&held.name));
    assert!(cluster.channel(&held.name).await.waits_for.starts_with("the release by node 1101"));
    old.is_closing.store(false, Ordering::Relaxed);
    cluster.wait_assigned_with(&[1101, 1102], |_| new.channels.lock().contains_key(&held.name)).await;
    assert_eq!(cluster.channel(&held.name).await.waits_for, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_wal_waits_for_an_owner_that_outlives_its_session() {
    let cluster = TestCluster::start_without_wals(eager_config()).await;
    let old = cluster.join(1111).await;
    let new = cluster.join(1112).await;
    let held = channel_owned_by(cluster.wait_balanced([1111, 1112]).await, 1111);
    old.rejects.store(true, Ordering::Relaxed);
    cluster.pin(&held.name, 1112).await;
    cluster.wait_for_removal_retries(&held).await;
    assert!(!new.channels.lock().contains_key(&held.name));
    cluster.expire_session(1111).await;
    cluster.wait_for_removal_retries(&held).await;
    assert!(!new.channels.lock().contains_key(&held.name));
    old.rejects.store(false, Ordering::Relaxed);
    cluster.wait_assigned(&[1112]).await;
    assert!(old.channels.lock().is_empty(), "also the channels that lost their owner with its session");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_wal_moves_with_the_session_of_an_owner_whose_port_is_closed() {
    let cluster = TestCluster::start_without_wals(eager_config()).await;
    cluster.record_wals(WalName::Kafka).await;
    let old = cluster.join(1131).await;
    cluster.wait_assigned(&[1131]).await;
    old.rejects.store(true, Ordering::Relaxed);
    old.listener.lock().take().unwrap().abort();
    cluster.expire_session(1131).await;
    cluster.join(1132).await;
    cluster.wait_assigned(&[1132]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_returns_to_a_node_only_after_its_old_instance_is_closed() {
    let cluster = TestCluster::start_without_wals(eager_config()).await;
    let old = cluster.join(1121).await;
    let _new = cluster.join(1122).await;
    let held = channel_owned_by(cluster.wait_balanced([1121, 1122]).await, 1121);
    old.is_closing.store(true, Ordering::Relaxed);
    cluster.pin(&held.name, 1122).await;
    cluster.wait_for_removal_retries(&held).await;
    cluster.expire_session(1122).await;
    cluster.wait_for_removal_retries(&held).await;
    assert_eq!(cluster.channel(&held.name).await.server_id, 1122, "the reports of the old instance are still rejected");
    old.is_closing.store(false, Ordering::Relaxed);
    cluster.wait_assigned(&[1121]).await;
}
