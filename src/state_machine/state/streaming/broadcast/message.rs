//! Builds Milvus WAL messages: a payload, plus properties that carry the type, header and position. Property names and
//! encodings follow Milvus 2.6.

use std::io;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_machine::kv::Read;

use crate::pb::messages::{BroadcastHeader, Message, MessageType, ResourceDomain, ResourceKey};
use crate::pb::store;
use crate::state::engine::tables::BROADCAST_MESSAGES;

/// The version of the message format.
pub const VERSION: &str = "_v";
/// The `MessageType` as decimal text.
pub const TYPE: &str = "_t";
/// The type-specific header, a protobuf message in base64.
pub const HEADER: &str = "_h";
/// The header that all copies of a broadcast share, a `BroadcastHeader` in base64.
pub const BROADCAST_HEADER: &str = "_bh";
pub const VCHANNEL: &str = "_vc";
/// The time of the append: a hybrid timestamp in base 36.
pub const TIME_TICK: &str = "_tt";
/// The id of a message before which every message is confirmed.
pub const LAST_CONFIRMED: &str = "_lc";
/// Present if the last confirmed id is this message's own id.
pub const LAST_CONFIRMED_IS_SELF: &str = "_lcs";
/// The position in the source cluster of a replicated message, a `ReplicateHeader` in base64.
pub const REPLICATE_HEADER: &str = "_rh";

/// Present and empty if the message concerns the whole pchannel. A node then appends no other message at the same time.
pub const PCHANNEL_LEVEL: &str = "_pcl";

/// Milvus' two message versions. Nodes decode by the stated version, so each type must be sent with the right one.
const VERSION_1: &str = "1";
const VERSION_2: &str = "2";
/// Appended to a pchannel's name to form the name of its control channel.
const CONTROL_SUFFIX: &str = "vcchan";

/// Returns the properties of a new message of this type.
pub fn properties(kind: MessageType, header: &impl prost::Message) -> Vec<(String, String)> {
    let pair = |key: &str, value: String| (key.to_owned(), value);
    vec![
        pair(HEADER, encode_header(header)),
        pair(TYPE, i32::from(kind).to_string()),
        pair(VERSION, VERSION_2.to_owned()),
    ]
}

/// Builds a message for a single vchannel, outside of any broadcast.
pub fn unicast(kind: MessageType, vchannel: &str, header: &impl prost::Message, payload: Vec<u8>) -> Message {
    let version = if is_v1(kind) { VERSION_1 } else { VERSION_2 };
    let extra = [(VERSION, version), (VCHANNEL, vchannel)].map(|(key, value)| (key.to_owned(), value.to_owned()));
    Message { payload, properties: properties(kind, header).into_iter().chain(extra).collect() }
}

/// Whether this message type uses version 1. All messages are stored as version 2, and corrected when sent.
fn is_v1(kind: MessageType) -> bool {
    use MessageType::{
        CreateCollection, CreatePartition, Delete, DropCollection, DropPartition, Import, Insert, TimeTick,
    };
    matches!(
        kind,
        TimeTick | Insert | Delete | CreateCollection | DropCollection | CreatePartition | DropPartition | Import
    )
}

/// Whether the message concerns whole pchannels, not single vchannels.
fn is_pchannel_level(kind: MessageType) -> bool {
    matches!(kind, MessageType::AlterReplicateConfig | MessageType::FlushAll | MessageType::AlterWal)
}

/// Returns the properties that are added to the stored ones when the message is sent.
fn extra_properties(task: &store::BroadcastTask) -> Vec<(String, String)> {
    let Ok(kind) = MessageType::try_from(task.message_type) else { return Vec::new() };
    let mut extra = Vec::new();
    if is_v1(kind) {
        extra.push((VERSION.to_owned(), VERSION_1.to_owned()));
    }
    // Of these types, only a secondary's force promote uses `ack_sync_up`, and it must not wait for other messages.
    if is_pchannel_level(kind) && !task.ack_sync_up {
        extra.push((PCHANNEL_LEVEL.to_owned(), String::new()));
    }
    extra
}

pub fn encode_header(header: &impl prost::Message) -> String {
    BASE64_STANDARD.encode(header.encode_to_vec())
}

/// Decodes the output of [`encode_header`]. Returns `None` for other input.
pub fn decode_header<T: prost::Message + Default>(property: &str) -> Option<T> {
    T::decode(BASE64_STANDARD.decode(property).ok()?.as_slice()).ok()
}

/// Returns the header of a pending task's message.
pub(super) fn read_header<H: prost::Message + Default>(read: &dyn Read, task_id: i64) -> io::Result<H> {
    let properties = BROADCAST_MESSAGES.get_or_default(read, &task_id)?.properties;
    let header = properties.iter().find(|property| property.key == HEADER);
    Ok(header.and_then(|property| decode_header(&property.value)).unwrap_or_default())
}

/// Builds the per-vchannel copies of a broadcast. A resent copy is identical and carries the same broadcast id.
pub struct MessageTemplate<'m> {
    message: &'m store::BroadcastMessage,
    /// The additional properties of all copies. The broadcast header lists every vchannel, so it is built only once.
    extra: Vec<(String, String)>,
}

impl<'m> MessageTemplate<'m> {
    pub fn new(task: &store::BroadcastTask, message: &'m store::BroadcastMessage) -> Self {
        let mut extra = extra_properties(task);
        extra.push((BROADCAST_HEADER.to_owned(), encode_header(&broadcast_header(task))));
        MessageTemplate { message, extra }
    }

    pub fn copy_for(&self, vchannel: &str) -> Message {
        let stored = self.message.properties.iter().map(|property| (property.key.clone(), property.value.clone()));
        let target = (VCHANNEL.to_owned(), vchannel.to_owned());
        // If a key occurs twice, the later value wins.
        let properties = stored.chain(self.extra.iter().cloned()).chain([target]).collect();
        Message { payload: self.message.payload.clone(), properties }
    }

    /// Returns the size of a copy in bytes.
    pub fn copy_size(&self) -> usize {
        let not_overridden = |property: &&store::Property| self.extra.iter().all(|(key, _)| *key != property.key);
        let stored = self.message.properties.iter().filter(not_overridden);
        let stored = stored.map(|property| property.key.len() + property.value.len());
        let extra = self.extra.iter().map(|(key, value)| key.len() + value.len());
        self.message.payload.len() + stored.chain(extra).sum::<usize>()
    }
}

fn broadcast_header(task: &store::BroadcastTask) -> BroadcastHeader {
    let key = |key: &store::ResourceKey| {
        let domain = i32::try_from(key.domain).unwrap_or(i32::from(ResourceDomain::Unknown));
        ResourceKey { domain, key: key.key.clone(), shared: key.shared }
    };
    BroadcastHeader {
        broadcast_id: task.id.unsigned_abs(),
        vchannels: task.channels.iter().map(|channel| channel.vchannel.clone()).collect(),
        resource_keys: task.keys.iter().map(key).collect(),
        ack_sync_up: task.ack_sync_up,
    }
}

/// Strips the suffix of `<pchannel>_<collection id>v<shard>` or `<pchannel>_vcchan`. Other names are returned as is.
pub fn to_pchannel(vchannel: &str) -> &str {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match vchannel.rsplit_once('_') {
        Some((pchannel, CONTROL_SUFFIX)) => pchannel,
        Some((pchannel, suffix)) if suffix.split_once('v').is_some_and(|(a, b)| is_number(a) && is_number(b)) => {
            pchannel
        }
        _ => vchannel,
    }
}

pub fn is_control_channel(vchannel: &str) -> bool {
    vchannel.rsplit_once('_').is_some_and(|(_, suffix)| suffix == CONTROL_SUFFIX)
}

/// Returns the pchannel's control channel, which carries the messages that are not addressed to collection shards.
pub fn control_channel(pchannel: &str) -> String {
    format!("{pchannel}_{CONTROL_SUFFIX}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::messages::CreatePartitionMessageHeader;

    #[test]
    fn a_vchannel_names_its_pchannel() {
        assert_eq!(to_pchannel("by-dev-rootcoord-dml_3_450v1"), "by-dev-rootcoord-dml_3");
        assert_eq!(to_pchannel(&control_channel("by-dev-rootcoord-dml_0")), "by-dev-rootcoord-dml_0");
        for name in ["by-dev-rootcoord-dml_3", "dml_v1", "dml_3v", "x", "", "_"] {
            assert_eq!(to_pchannel(name), name);
        }
    }

    #[test]
    fn headers_survive_encoding() {
        let header = BroadcastHeader { broadcast_id: 7, vchannels: vec!["v".into()], ..Default::default() };
        assert_eq!(decode_header::<BroadcastHeader>(&encode_header(&header)), Some(header));
        assert_eq!(decode_header::<BroadcastHeader>("!"), None);
        let props = properties(MessageType::AlterReplicateConfig, &BroadcastHeader::default());
        assert_eq!(props[1], (TYPE.to_owned(), "800".to_owned()));
    }

    /// Compares with a CreatePartition message captured from a Milvus 2.6.20 coordinator.
    #[test]
    fn copies_equal_those_of_milvus() {
        const COLLECTION: i64 = 471_220_446_053_794_926;
        const PARTITION: i64 = 471_220_446_053_794_935;
        let header = CreatePartitionMessageHeader { collection_id: COLLECTION, partition_id: PARTITION };
        let property = |(key, value)| store::Property { key, value };
        let properties = properties(MessageType::CreatePartition, &header).into_iter().map(property).collect();
        let stored = store::BroadcastMessage { payload: Vec::new(), properties };
        let shard = |n| format!("by-dev-rootcoord-dml_{n}_{COLLECTION}v{n}");
        let channel = |vchannel| store::BroadcastChannel { vchannel, ..Default::default() };
        let key = |domain, key: &str, shared| store::ResourceKey { domain, key: key.into(), shared };
        let task = store::BroadcastTask {
            id: 471_220_446_053_793_921,
            message_type: MessageType::CreatePartition.into(),
            channels: [control_channel("by-dev-rootcoord-dml_0"), shard(0), shard(1)].map(channel).into(),
            keys: vec![key(2, "d1:c1", false), key(3, "d1", true), key(127, "", true)],
            ..Default::default()
        };
        let copy = MessageTemplate::new(&task, &stored).copy_for(&shard(1)).properties;
        let expected = [
            (
                "_bh",
                "CIGBwI/8j4fFBhIdYnktZGV2LXJvb3Rjb29yZC1kbWxfMF92Y2NoYW4SK2J5LWRldi1yb290Y29vcmQtZG1sXzBfNDcxMjIwNDQ2\
                 MDUzNzk0OTI2djASK2J5LWRldi1yb290Y29vcmQtZG1sXzFfNDcxMjIwNDQ2MDUzNzk0OTI2djEaCQgCEgVkMTpjMRoICAMSAmQx\
                 GAEaBAh/GAE=",
            ),
            ("_h", "CO6IwI/8j4fFBhD3iMCP/I+HxQY="),
            ("_t", "7"),
            ("_v", "1"),
            ("_vc", "by-dev-rootcoord-dml_1_471220446053794926v1"),
        ];
        assert!(copy.iter().map(|(key, value)| (key.as_str(), value.as_str())).eq(expected), "{copy:?}");
    }

    /// Compares with the versions that Milvus 2.6.20 sends, regardless of the stored version.
    #[test]
    fn each_type_has_its_version() {
        let copy = |kind: MessageType, ack_sync_up| {
            let stored = properties(kind, &BroadcastHeader::default());
            let property = |(key, value)| store::Property { key, value };
            let stored =
                store::BroadcastMessage { payload: vec![7], properties: stored.into_iter().map(property).collect() };
            let task = store::BroadcastTask { id: 1, message_type: kind.into(), ack_sync_up, ..Default::default() };
            let copy = MessageTemplate::new(&task, &stored).copy_for("v").properties;
            assert_eq!(copy[VCHANNEL], "v");
            (copy[TYPE].clone(), copy[VERSION].clone(), copy.contains_key(PCHANNEL_LEVEL))
        };
        use MessageType::*;
        let version = |kind| copy(kind, false);
        for (kind, number) in
            [(CreateCollection, "5"), (DropCollection, "6"), (CreatePartition, "7"), (DropPartition, "8")]
        {
            assert_eq!(version(kind), (number.to_owned(), "1".to_owned(), false));
        }
        for (kind, number) in [(AlterCollection, "13"), (CreateDatabase, "16"), (AlterAlias, "19"), (CreateIndex, "34")]
        {
            assert_eq!(version(kind), (number.to_owned(), "2".to_owned(), false));
        }
        assert_eq!(copy(AlterReplicateConfig, false), ("800".to_owned(), "2".to_owned(), true));
        assert_eq!(copy(AlterReplicateConfig, true), ("800".to_owned(), "2".to_owned(), false), "by force");
    }
}
