//! Test helpers that build unfinished broadcasts from the finished broadcasts of the recorded cluster.

mod export;
mod import;

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use prost::Message;
use roost_state_machine::pb::common::{MessageId, WalName};
use roost_state_machine::pb::messages::{self, BroadcastHeader};
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::AckedCheckpoint;
use roost_state_machine::state::streaming::broadcast::BeginBroadcasts;
use roost_state_machine::state::streaming::broadcast::{AckBroadcast, message};
use roost_state_machine::state::testing::World;
use roost_state_machine::state::{BroadcastCommand, Command};

use super::*;
use crate::KvSource;
use crate::testing::{KeyMap, ROOT, put};

const ARTICLES: i64 = 471_221_620_495_877_213;
const SHOP: i64 = 471_221_620_495_877_209;
/// A broadcast id and a timestamp that are greater than all recorded ones.
const LATE_ID: i64 = 471_221_620_495_876_300;
const LATE_TS: u64 = 471_221_700_000_000_000;
const CONTROL: &str = "by-dev-rootcoord-dml_0_vcchan";

fn tasks(keys: &KeyMap) -> Vec<(i64, BroadcastTask)> {
    let entries = MetaKv::new(keys, ROOT).scan(TASKS).map(Result::unwrap);
    entries.map(|entry| (entry.ids::<1>().unwrap()[0], entry.decode().unwrap())).collect()
}

fn property<M: Message + Default>(task: &BroadcastTask, key: &str) -> M {
    message::decode_header(&task.message.as_ref().unwrap().properties[key]).unwrap()
}

fn kind_of(task: &BroadcastTask) -> MessageType {
    MessageType::try_from(task.message.as_ref().unwrap().properties[message::TYPE].parse::<i32>().unwrap()).unwrap()
}

fn save(keys: &mut KeyMap, id: i64, task: &BroadcastTask) {
    put(keys, &format!("{TASKS}{id}"), task.encode_to_vec());
}

fn checkpoint(time_tick: u64) -> AckedCheckpoint {
    let id = Some(MessageId { id: "zz".to_owned(), wal_name: WalName::RocksMq.into() });
    AckedCheckpoint { message_id: id.clone(), last_confirmed_message_id: id, time_tick }
}

/// Returns a task with the id [`LATE_ID`] that no vchannel has acknowledged.
fn pending(kind: MessageType, header: &impl Message, body: &impl Message, vchannels: &[String]) -> BroadcastTask {
    let vchannels = [CONTROL.to_owned()].into_iter().chain(vchannels.iter().cloned()).collect();
    let broadcast = BroadcastHeader { broadcast_id: LATE_ID.unsigned_abs(), vchannels, ..BroadcastHeader::default() };
    let mut properties: BTreeMap<_, _> = message::properties(kind, header).into_iter().collect();
    properties.insert(message::BROADCAST_HEADER.to_owned(), message::encode_header(&broadcast));
    BroadcastTask {
        message: Some(messages::Message { payload: body.encode_to_vec(), properties }),
        state: BroadcastTaskState::Pending.into(),
        ..BroadcastTask::default()
    }
}

fn collection(world: &World, database_id: i64, name: &str) -> store::Collection {
    world.view().collection(database_id, name).unwrap().unwrap()
}

fn ack(world: &mut World, id: i64, vchannel: &str, time_tick: u64) {
    world.run(Command::Broadcast(BroadcastCommand::Begin(BeginBroadcasts { ids: vec![id] })));
    let checkpoints = vec![(vchannel.to_owned(), checkpoint(time_tick).encode_to_vec())];
    world.run(Command::Broadcast(BroadcastCommand::Acked(AckBroadcast { id, checkpoints, finish: true })));
}

proptest! {
    #[test]
    fn an_overlay_reads_like_the_changed_keys(
        base in btree_map("[ab]{1,3}", vec(any::<u8>(), 1), 0..8),
        changes in vec(("[ab]{1,3}", proptest::option::of(vec(any::<u8>(), 1))), 0..8),
        prefix in "[ab]{0,2}",
    ) {
        let key = |path: &str| format!("{ROOT}/meta/{path}").into_bytes();
        let base: KeyMap = base.into_iter().map(|(path, value)| (key(&path), value)).collect();
        let mut expected = base.clone();
        let mut overlay = Overlay::new(MetaKv::new(&base, ROOT));
        for (path, value) in changes {
            expected.remove(&key(&path));
            overlay.remove(&path);
            if let Some(value) = value {
                expected.insert(key(&path), value.clone());
                overlay.put(&path, value);
            }
        }
        let read = |keys: &dyn KvSource| keys.scan(&key(&prefix)).map(|pair| pair.unwrap()).collect::<Vec<_>>();
        prop_assert_eq!(read(&overlay), read(&expected));
    }
}
