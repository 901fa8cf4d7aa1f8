//! Converts Broadcast and Ack requests to state machine commands.

use std::collections::BTreeMap;

use prost::Message as _;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{ImmutableMessage, MessageId, WalName};
use roost_state_machine::pb::messages::{
    AlterCollectionMessageBody, AlterReplicateConfigMessageHeader, AlterWalMessageHeader, BroadcastHeader,
    DropPartitionMessageHeader, Message, MessageType, ResourceKey as WireKey,
};
use roost_state_machine::pb::streaming::{AckedCheckpoint, BroadcastAckRequest};
use roost_state_machine::state::streaming::broadcast::{
    AckBroadcast, ReplicatedUpdate, ResourceKey, SubmitBroadcast, changes_schema, message,
};
use roost_state_machine::state::streaming::replayed_drop::WalChange;
use roost_state_machine::state::streaming::wal_change::FollowWalChange;

/// The radix that Milvus uses for numbers in message properties.
const RADIX: u32 = 36;

/// Parses a message to broadcast. Its header lists the target vchannels; the state machine assigns its id.
pub(super) fn parse_broadcast(message: Message) -> Result<SubmitBroadcast, Rejection> {
    let Message { payload, mut properties } = message;
    let message_type = properties.get(message::TYPE).and_then(|text| text.parse().ok());
    let message_type: i32 = message_type.ok_or_else(|| Rejection::invalid("the message has no type"))?;
    // If this were accepted, the proxy would report an import job that does not exist.
    if message_type == i32::from(MessageType::Import) {
        let detail = "an import that a proxy starts by a broadcast is not served by Roost: use Milvus 2.6.14 or later";
        return Err(Rejection::invalid(detail));
    }
    let encoded = properties.remove(message::BROADCAST_HEADER);
    let encoded = encoded.ok_or_else(|| Rejection::invalid("the message has no broadcast header"))?;
    let header: BroadcastHeader =
        message::decode_header(&encoded).ok_or_else(|| Rejection::invalid("the broadcast header cannot be read"))?;
    if header.broadcast_id != 0 {
        let detail = format!("the message is broadcast {} already", header.broadcast_id);
        return Err(Rejection::invalid(detail));
    }
    // Each copy gets its own vchannel.
    properties.remove(message::VCHANNEL);
    let key = |WireKey { domain, key, shared }: WireKey| {
        let domain = u8::try_from(domain);
        let domain = domain.map_err(|_| Rejection::invalid("a resource key has an unknown domain"))?;
        Ok(ResourceKey { domain, key, shared })
    };
    Ok(SubmitBroadcast {
        message_type,
        payload,
        properties: properties.into_iter().collect(),
        vchannels: header.vchannels,
        keys: header.resource_keys.into_iter().map(key).collect::<Result<_, Rejection>>()?,
        ack_sync_up: header.ack_sync_up,
    })
}

/// A node's report that it has consumed a broadcast message.
#[derive(Debug, PartialEq)]
pub(super) enum Acknowledgement {
    /// A broadcast that originated in this cluster.
    Local(AckBroadcast),
    /// A replication configuration from the primary cluster, which arrived through a WAL.
    Replicated(ReplicatedUpdate),
    /// Any other change from the primary cluster, which is ignored. Holds the message type.
    Foreign(String),
}

/// Milvus 2.6 nodes send the consumed message, older nodes only its id. `cluster` is this cluster's replication id.
pub(super) fn parse_ack(request: BroadcastAckRequest, cluster: &str) -> Result<Acknowledgement, Rejection> {
    let Some(message) = request.message else {
        #[allow(deprecated, reason = "older nodes send nothing else")]
        let id = request.broadcast_id;
        let vchannel = request.vchannel;
        let checkpoints = vec![(vchannel, Vec::new())];
        return Ok(Acknowledgement::Local(AckBroadcast { id: parse_broadcast_id(id)?, checkpoints, finish: true }));
    };
    let property = |key: &str| message.properties.get(key).map(String::as_str);
    let header = property(message::BROADCAST_HEADER).and_then(message::decode_header::<BroadcastHeader>);
    let header = header.ok_or_else(|| Rejection::invalid("the message has no broadcast header"))?;
    let vchannel = property(message::VCHANNEL).unwrap_or_default().to_owned();
    if property(message::REPLICATE_HEADER).is_some() {
        return parse_replicated(&message, header, vchannel, cluster);
    }
    let checkpoint = AckedCheckpoint {
        last_confirmed_message_id: last_confirmed(&message),
        time_tick: time_tick(&message.properties).unwrap_or(0),
        message_id: message.id,
    };
    let checkpoints = vec![(vchannel, checkpoint.encode_to_vec())];
    Ok(Acknowledgement::Local(AckBroadcast { id: parse_broadcast_id(header.broadcast_id)?, checkpoints, finish: true }))
}

/// Parses a message replicated from another cluster. Its broadcast id does not refer to a local broadcast.
fn parse_replicated(
    message: &ImmutableMessage,
    header: BroadcastHeader,
    vchannel: String,
    cluster: &str,
) -> Result<Acknowledgement, Rejection> {
    let kind = message_type(message);
    if kind != Some(MessageType::AlterReplicateConfig) {
        // A rejection would stall the node, which retries an ack forever and consumes nothing meanwhile.
        return Ok(Acknowledgement::Foreign(kind.map_or("unknown", |kind| kind.as_str_name()).to_owned()));
    }
    let config_header = message.properties.get(message::HEADER).map(String::as_str);
    let config_header = config_header.and_then(message::decode_header::<AlterReplicateConfigMessageHeader>);
    let configuration = config_header.and_then(|config_header| config_header.replicate_configuration);
    let configuration = configuration.ok_or_else(|| Rejection::invalid("the message has no configuration"))?;
    Ok(Acknowledgement::Replicated(ReplicatedUpdate {
        broadcast_id: header.broadcast_id,
        configuration: configuration.encode_to_vec(),
        vchannels: header.vchannels,
        vchannel,
        cluster_id: cluster.to_owned(),
    }))
}

/// The acknowledged messages that matter even if their broadcast is unknown, because a restore may have undone them.
#[derive(Clone, Copy)]
pub(super) enum VChannelChange {
    CreateCollection,
    Existing(WalChange),
}

pub(super) fn vchannel_change(message: &ImmutableMessage) -> Option<VChannelChange> {
    match message_type(message)? {
        MessageType::CreateCollection => Some(VChannelChange::CreateCollection),
        MessageType::DropCollection => Some(VChannelChange::Existing(WalChange::DropCollection)),
        MessageType::DropPartition => {
            let header: DropPartitionMessageHeader = message::decode_header(message.properties.get(message::HEADER)?)?;
            Some(VChannelChange::Existing(WalChange::DropPartition(header.partition_id)))
        }
        MessageType::AlterCollection => {
            message::decode_header(message.properties.get(message::HEADER)?).filter(changes_schema)?;
            let schema = AlterCollectionMessageBody::decode(message.payload.as_slice()).ok()?.updates?.schema?;
            Some(VChannelChange::Existing(WalChange::Schema { version: schema.version }))
        }
        _ => None,
    }
}

/// Returns the command that records the message, if it ends its WAL.
pub(super) fn end_of_wal(message: &ImmutableMessage) -> Option<FollowWalChange> {
    message_type(message).filter(|kind| *kind == MessageType::AlterWal)?;
    let header: AlterWalMessageHeader = message::decode_header(message.properties.get(message::HEADER)?)?;
    Some(FollowWalChange {
        pchannel: message::to_pchannel(message.properties.get(message::VCHANNEL)?).to_owned(),
        source: message.id.as_ref()?.wal_name,
        target: header.target_wal_name,
        end_ts: time_tick(&message.properties)?,
    })
}

fn message_type(message: &ImmutableMessage) -> Option<MessageType> {
    MessageType::try_from(message.properties.get(message::TYPE)?.parse::<i32>().ok()?).ok()
}

fn parse_broadcast_id(id: u64) -> Result<i64, Rejection> {
    i64::try_from(id).map_err(|_| Rejection::invalid(format!("invalid broadcast id: {id}")))
}

fn last_confirmed(message: &ImmutableMessage) -> Option<MessageId> {
    if message.properties.contains_key(message::LAST_CONFIRMED_IS_SELF) {
        return message.id.clone();
    }
    let id = message.properties.get(message::LAST_CONFIRMED)?.clone();
    let wal = message.id.as_ref().map_or(WalName::Unknown.into(), |message_id| message_id.wal_name);
    Some(MessageId { id, wal_name: wal })
}

fn time_tick(properties: &BTreeMap<String, String>) -> Option<u64> {
    u64::from_str_radix(properties.get(message::TIME_TICK)?, RADIX).ok()
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::common::ReplicateConfiguration;

    use super::*;

    fn message(header: &BroadcastHeader) -> Message {
        let properties = [
            (message::TYPE, "5".to_owned()),
            (message::BROADCAST_HEADER, message::encode_header(header)),
            (message::VCHANNEL, "stale".to_owned()),
            ("own", "kept".to_owned()),
        ];
        let properties = properties.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        Message { payload: vec![1], properties }
    }

    #[test]
    fn the_broadcast_header_defines_the_recipients() {
        let key = WireKey { domain: 2, key: "default:c".into(), shared: false };
        let header = BroadcastHeader {
            broadcast_id: 0,
            vchannels: vec!["a".into(), "b".into()],
            resource_keys: vec![key],
            ack_sync_up: true,
        };
        let submit = parse_broadcast(message(&header)).unwrap();
        assert_eq!((submit.message_type, submit.vchannels.len(), submit.ack_sync_up), (5, 2, true));
        assert_eq!(submit.keys, [ResourceKey::collection("default", "c")]);
        let expected = [("_t".to_owned(), "5".to_owned()), ("own".to_owned(), "kept".to_owned())];
        assert_eq!(submit.properties, expected);
        let again = BroadcastHeader { broadcast_id: 7, ..header.clone() };
        assert!(parse_broadcast(message(&again)).is_err());
        let mut bare = message(&header);
        bare.properties.remove(message::BROADCAST_HEADER);
        assert!(parse_broadcast(bare).is_err());
        let mut noise = message(&header);
        noise.properties.insert(message::BROADCAST_HEADER.into(), "noise".into());
        assert!(parse_broadcast(noise).is_err());
        let mut untyped = message(&header);
        untyped.properties.insert(message::TYPE.into(), "x".into());
        assert!(parse_broadcast(untyped).is_err());
    }

    #[test]
    fn import_broadcasts_are_rejected() {
        let mut import = message(&BroadcastHeader { vchannels: vec!["a".into()], ..Default::default() });
        import.properties.insert(message::TYPE.into(), i32::from(MessageType::Import).to_string());
        assert!(parse_broadcast(import).unwrap_err().reason().contains("2.6.14"));
    }

    fn parse_local_ack(request: BroadcastAckRequest) -> AckBroadcast {
        match parse_ack(request, "own").unwrap() {
            Acknowledgement::Local(ack) => ack,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_acknowledgement_names_its_copy() {
        let header = BroadcastHeader { broadcast_id: 300, ..Default::default() };
        let Message { payload, mut properties } = message(&header);
        properties.insert(message::TIME_TICK.into(), "zz".into());
        properties.insert(message::LAST_CONFIRMED_IS_SELF.into(), String::new());
        let id = Some(MessageId { id: "m".into(), wal_name: 4 });
        let copy = ImmutableMessage { id: id.clone(), payload, properties };
        let ack = parse_local_ack(BroadcastAckRequest { message: Some(copy), ..Default::default() });
        let checkpoint = AckedCheckpoint::decode(ack.checkpoints[0].1.as_slice()).unwrap();
        assert_eq!((ack.id, ack.checkpoints[0].0.as_str(), ack.finish), (300, "stale", true));
        let expected = AckedCheckpoint { message_id: id.clone(), last_confirmed_message_id: id, time_tick: 35 * 37 };
        assert_eq!(checkpoint, expected);
        #[allow(deprecated)]
        let old = BroadcastAckRequest { broadcast_id: 7, vchannel: "v".into(), message: None };
        assert_eq!(parse_local_ack(old).checkpoints, [("v".to_owned(), Vec::new())]);
        let bad_id = BroadcastHeader { broadcast_id: u64::MAX, ..Default::default() };
        let copy = ImmutableMessage { id: None, payload: vec![], properties: message(&bad_id).properties };
        assert!(parse_ack(BroadcastAckRequest { message: Some(copy), ..Default::default() }, "own").is_err());
    }

    #[test]
    fn messages_of_another_cluster_are_recognised() {
        let header = BroadcastHeader { broadcast_id: 300, vchannels: vec!["stale".into()], ..Default::default() };
        let Message { payload, mut properties } = message(&header);
        properties.insert(message::REPLICATE_HEADER.into(), String::new());
        let copy = ImmutableMessage { id: None, payload, properties };
        let parse = |copy: &ImmutableMessage| {
            parse_ack(BroadcastAckRequest { message: Some(copy.clone()), ..Default::default() }, "own")
        };
        assert_eq!(parse(&copy), Ok(Acknowledgement::Foreign("CreateCollection".into())));
        let mut update = copy;
        update.properties.insert(message::TYPE.into(), i32::from(MessageType::AlterReplicateConfig).to_string());
        assert!(matches!(parse(&update), Err(Rejection::ParameterInvalid { .. })), "of nothing");
        let configuration = ReplicateConfiguration::default();
        let config_header = AlterReplicateConfigMessageHeader {
            replicate_configuration: Some(configuration.clone()),
            ..Default::default()
        };
        update.properties.insert(message::HEADER.into(), message::encode_header(&config_header));
        let expected = ReplicatedUpdate {
            broadcast_id: 300,
            configuration: configuration.encode_to_vec(),
            vchannels: vec!["stale".into()],
            vchannel: "stale".into(),
            cluster_id: "own".into(),
        };
        assert_eq!(parse(&update), Ok(Acknowledgement::Replicated(expected)));
    }
}
