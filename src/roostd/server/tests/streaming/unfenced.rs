//! Channels whose logs do not fence, and channels that return to a previous owner.

use prost::Message;
use roost_core::pb::common::{MessageId, WalName};

use super::*;

/// With the pauses between them, this many removals outlast the timeout of [`eager`].
const REMOVALS: usize = 9;

#[derive(Clone, PartialEq, Message)]
struct WalCheckpoint {
    #[prost(message, optional, tag = "1")]
    message_id: Option<MessageId>,
}

impl Site {
    /// Writes the recovery state that a node leaves when it first opens a channel.
    pub(super) async fn record_logs(&self, kind: WalName) {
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
    async fn keeps_asking(&self, held: &ChannelLine) {
        let line = format!("remove {} {}@{}", held.server_id, held.name, held.term);
        let asked = || self.deeds.lines.lock().iter().filter(|other| **other == line).count();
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

/// Returns a channel that the node owns.
fn one_of(channels: Vec<ChannelLine>, node: i64) -> ChannelLine {
    channels.into_iter().find(|channel| channel.server_id == node).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_leader_waits_until_the_owner_of_a_kafka_log_has_closed_it() {
    let site = Site::start_without_logs(eager()).await;
    site.record_logs(WalName::Kafka).await;
    let (old, new) = (site.join(1101).await, site.join(1102).await);
    let held = one_of(site.halved([1101, 1102]).await, 1101);
    old.closes.store(true, Ordering::Relaxed);
    site.pin(&held.name, 1102).await;
    site.keeps_asking(&held).await;
    elect(&site.nodes, 2, 3);
    site.keeps_asking(&held).await;
    assert!(!new.has.lock().contains_key(&held.name));
    assert!(site.channel(&held.name).await.waits_for.starts_with("the release by node 1101"));
    old.closes.store(false, Ordering::Relaxed);
    site.settled_as(&[1101, 1102], |_| new.has.lock().contains_key(&held.name)).await;
    assert_eq!(site.channel(&held.name).await.waits_for, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_log_moves_when_the_session_of_its_owner_ends() {
    let site = Site::start_without_logs(eager()).await;
    let (old, new) = (site.join(1111).await, site.join(1112).await);
    let held = one_of(site.halved([1111, 1112]).await, 1111);
    old.rejects.store(true, Ordering::Relaxed);
    site.pin(&held.name, 1112).await;
    site.keeps_asking(&held).await;
    assert!(!new.has.lock().contains_key(&held.name));
    site.dies(1111).await;
    site.settled(&[1112]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_returns_to_a_node_only_after_its_old_instance_is_closed() {
    let site = Site::start_without_logs(eager()).await;
    let (old, _new) = (site.join(1121).await, site.join(1122).await);
    let held = one_of(site.halved([1121, 1122]).await, 1121);
    old.closes.store(true, Ordering::Relaxed);
    site.pin(&held.name, 1122).await;
    site.keeps_asking(&held).await;
    site.dies(1122).await;
    site.keeps_asking(&held).await;
    assert_eq!(site.channel(&held.name).await.server_id, 1122, "the reports of the old instance are still rejected");
    old.closes.store(false, Ordering::Relaxed);
    site.settled(&[1121]).await;
}
