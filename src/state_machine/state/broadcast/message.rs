//! Messages in a write-ahead log: a payload, and properties with the type, the header and the position. The names and
//! encodings of the properties are those of Milvus 2.6.

use std::io;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_raft::kv::Read;

use crate::pb::messages::{BroadcastHeader, Message, MessageType, ResourceDomain, ResourceKey};
use crate::pb::store;
use crate::state::tables::BROADCAST_MESSAGES;

/// The version of the message format.
pub const VERSION: &str = "_v";
/// The `MessageType` as decimal text.
pub const TYPE: &str = "_t";
/// The header of the message type, a proto in base64.
pub const HEADER: &str = "_h";
/// The header that all copies of a broadcast share, a `BroadcastHeader` in base64.
pub const BROADCAST_HEADER: &str = "_bh";
pub const VCHANNEL: &str = "_vc";
/// The time of the append: a hybrid timestamp in base 36.
pub const TIME_TICK: &str = "_tt";
/// The id of a message before which every message is confirmed.
pub const LAST_CONFIRMED: &str = "_lc";
/// Present if that id is the message's own.
pub const LAST_CONFIRMED_IS_OWN: &str = "_lcs";
/// The position in the source cluster of a replicated message, a `ReplicateHeader` in base64.
pub const REPLICATE_HEADER: &str = "_rh";

/// Present and empty if the message concerns the whole pchannel. A node then appends no other message at the same time.
pub const OF_PCHANNEL: &str = "_pcl";

/// Milvus' two message formats. Nodes decode header and body by the stated version, so each type has its own.
const FIRST_FORM: &str = "1";
const SECOND_FORM: &str = "2";
/// The suffix of a pchannel's name that makes the name of its control channel.
const CONTROL_SUFFIX: &str = "vcchan";

/// Returns the properties of a new message of this type.
pub fn properties(kind: MessageType, header: &impl prost::Message) -> Vec<(String, String)> {
    let pair = |key: &str, value: String| (key.to_owned(), value);
    vec![pair(HEADER, encoded(header)), pair(TYPE, i32::from(kind).to_string()), pair(VERSION, SECOND_FORM.to_owned())]
}

/// Returns a message for one vchannel that is no part of a broadcast.
pub fn single(kind: MessageType, vchannel: &str, header: &impl prost::Message, payload: Vec<u8>) -> Message {
    let form = if has_first_form(kind) { FIRST_FORM } else { SECOND_FORM };
    let own = [(VERSION, form), (VCHANNEL, vchannel)].map(|(key, value)| (key.to_owned(), value.to_owned()));
    Message { payload, properties: properties(kind, header).into_iter().chain(own).collect() }
}

/// Whether the message type is older than the second format. All messages are stored in the second format and get their
/// own when they are sent.
fn has_first_form(kind: MessageType) -> bool {
    use MessageType::{
        CreateCollection, CreatePartition, Delete, DropCollection, DropPartition, Import, Insert, TimeTick,
    };
    matches!(
        kind,
        TimeTick | Insert | Delete | CreateCollection | DropCollection | CreatePartition | DropPartition | Import
    )
}

/// Whether the message concerns whole pchannels, not single vchannels.
fn is_of_pchannel(kind: MessageType) -> bool {
    matches!(kind, MessageType::AlterReplicateConfig | MessageType::FlushAll | MessageType::AlterWal)
}

/// Returns the properties that copies have in addition to the stored ones.
fn added(task: &store::BroadcastTask) -> Vec<(String, String)> {
    let Ok(kind) = MessageType::try_from(task.message_type) else { return Vec::new() };
    let mut added = Vec::new();
    if has_first_form(kind) {
        added.push((VERSION.to_owned(), FIRST_FORM.to_owned()));
    }
    // Only forced promotions are acknowledged by nodes themselves, and they must not wait for other messages.
    if is_of_pchannel(kind) && !task.ack_sync_up {
        added.push((OF_PCHANNEL.to_owned(), String::new()));
    }
    added
}

/// Encodes a header for a property.
pub fn encoded(header: &impl prost::Message) -> String {
    BASE64_STANDARD.encode(header.encode_to_vec())
}

/// Decodes the output of [`encoded`]. Returns `None` for other input.
pub fn decoded<T: prost::Message + Default>(property: &str) -> Option<T> {
    T::decode(BASE64_STANDARD.decode(property).ok()?.as_slice()).ok()
}

/// Returns the header of a pending task's message.
pub(super) fn header<H: prost::Message + Default>(read: &dyn Read, task_id: i64) -> io::Result<H> {
    let properties = BROADCAST_MESSAGES.get_or_default(read, &task_id)?.properties;
    let header = properties.iter().find(|property| property.key == HEADER);
    Ok(header.and_then(|property| decoded(&property.value)).unwrap_or_default())
}

/// The template for the copies of a broadcast. Repeated copies for a vchannel are equal and name the broadcast.
pub struct Original<'m> {
    message: &'m store::BroadcastMessage,
    /// The additional properties of all copies. The broadcast header lists every vchannel, so it is built only once.
    added: Vec<(String, String)>,
}

impl<'m> Original<'m> {
    pub fn new(task: &store::BroadcastTask, message: &'m store::BroadcastMessage) -> Self {
        let mut added = added(task);
        added.push((BROADCAST_HEADER.to_owned(), encoded(&broadcast_header(task))));
        Original { message, added }
    }

    pub fn copy_for(&self, vchannel: &str) -> Message {
        let own = self.message.properties.iter().map(|property| (property.key.clone(), property.value.clone()));
        let place = (VCHANNEL.to_owned(), vchannel.to_owned());
        // If a key occurs twice, the later value counts.
        let properties = own.chain(self.added.iter().cloned()).chain([place]).collect();
        Message { payload: self.message.payload.clone(), properties }
    }

    /// Returns the size of a copy in bytes.
    pub fn copy_bytes(&self) -> usize {
        let is_own = |property: &&store::Property| self.added.iter().all(|(key, _)| *key != property.key);
        let own = self.message.properties.iter().filter(is_own);
        let own = own.map(|property| property.key.len() + property.value.len());
        let added = self.added.iter().map(|(key, value)| key.len() + value.len());
        self.message.payload.len() + own.chain(added).sum::<usize>()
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

/// Returns the pchannel of a vchannel: `<pchannel>_<collection id>v<shard>`, `<pchannel>_vcchan`, or its own name.
pub fn pchannel_of(vchannel: &str) -> &str {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match vchannel.rsplit_once('_') {
        Some((pchannel, CONTROL_SUFFIX)) => pchannel,
        Some((pchannel, suffix)) if suffix.split_once('v').is_some_and(|(a, b)| is_number(a) && is_number(b)) => {
            pchannel
        }
        _ => vchannel,
    }
}

/// Whether this is a control channel, whose messages concern no collection's vchannels.
pub fn is_control_channel(vchannel: &str) -> bool {
    vchannel.rsplit_once('_').is_some_and(|(_, suffix)| suffix == CONTROL_SUFFIX)
}

/// Returns the control channel of this pchannel. It carries the messages that concern no collection's vchannels.
pub fn control_channel(pchannel: &str) -> String {
    format!("{pchannel}_{CONTROL_SUFFIX}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::messages::CreatePartitionMessageHeader;

    #[test]
    fn a_vchannel_names_its_pchannel() {
        assert_eq!(pchannel_of("by-dev-rootcoord-dml_3_450v1"), "by-dev-rootcoord-dml_3");
        assert_eq!(pchannel_of(&control_channel("by-dev-rootcoord-dml_0")), "by-dev-rootcoord-dml_0");
        for own in ["by-dev-rootcoord-dml_3", "dml_v1", "dml_3v", "x", "", "_"] {
            assert_eq!(pchannel_of(own), own);
        }
    }

    #[test]
    fn headers_survive_encoding() {
        let header = BroadcastHeader { broadcast_id: 7, vchannels: vec!["v".into()], ..Default::default() };
        assert_eq!(decoded::<BroadcastHeader>(&encoded(&header)), Some(header));
        assert_eq!(decoded::<BroadcastHeader>("!"), None);
        let kept = properties(MessageType::AlterReplicateConfig, &BroadcastHeader::default());
        assert_eq!(kept[1], (TYPE.to_owned(), "800".to_owned()));
    }

    /// The message that a coordinator of Milvus 2.6.20 appended when a partition was created.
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
        let copy = Original::new(&task, &stored).copy_for(&shard(1)).properties;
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

    /// The versions that a cluster of Milvus 2.6.20 sent, whatever the stored format.
    #[test]
    fn each_type_has_its_version() {
        let copy = |kind: MessageType, ack_sync_up| {
            let own = properties(kind, &BroadcastHeader::default());
            let property = |(key, value)| store::Property { key, value };
            let stored =
                store::BroadcastMessage { payload: vec![7], properties: own.into_iter().map(property).collect() };
            let task = store::BroadcastTask { id: 1, message_type: kind.into(), ack_sync_up, ..Default::default() };
            let copy = Original::new(&task, &stored).copy_for("v").properties;
            assert_eq!(copy[VCHANNEL], "v");
            (copy[TYPE].clone(), copy[VERSION].clone(), copy.contains_key(OF_PCHANNEL))
        };
        use MessageType::*;
        let form = |kind| copy(kind, false);
        for (kind, number) in
            [(CreateCollection, "5"), (DropCollection, "6"), (CreatePartition, "7"), (DropPartition, "8")]
        {
            assert_eq!(form(kind), (number.to_owned(), "1".to_owned(), false));
        }
        for (kind, number) in [(AlterCollection, "13"), (CreateDatabase, "16"), (AlterAlias, "19"), (CreateIndex, "34")]
        {
            assert_eq!(form(kind), (number.to_owned(), "2".to_owned(), false));
        }
        assert_eq!(copy(AlterReplicateConfig, false), ("800".to_owned(), "2".to_owned(), true));
        assert_eq!(copy(AlterReplicateConfig, true), ("800".to_owned(), "2".to_owned(), false), "by force");
    }
}
