//! Fuzzes the peer protocol's frames and records. The input is a chunk size byte, followed by the connection's bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use futures::executor::block_on;
use roost_raft::network::{APPEND_PROTOCOL, FramedIo, MESSAGE_BYTES_MAX, PeerClaims, decode_append, put_append};
use roost_raft::record::{
    AppendRefusedRecord, LogIdRecord, TransferLeaderRecord, VoteRequestRecord, VoteResponseRecord,
};
use roost_raft::system::SystemCommand;
use roost_raft::types::{Member, RaftMembership, Vote};
use roost_raft::{codec, record};

use crate::chunked::ChunkedStream;

/// Framing must not depend on how the bytes are chunked, and a decoded append must survive an encoding round trip.
pub fn check(input: &[u8]) -> bool {
    let [chunk_size, bytes @ ..] = input else { return false };
    let frames = read(bytes, bytes.len());
    assert_eq!(read(bytes, usize::from(*chunk_size)), frames);
    frames.into_iter().filter(|frame| is_decodable(frame.clone())).count() > 0
}

fn connection(bytes: &[u8], chunk_size: usize) -> FramedIo {
    FramedIo::new(Box::new(ChunkedStream::new(bytes, chunk_size)), BytesMut::new(), MESSAGE_BYTES_MAX)
}

fn read(bytes: &[u8], chunk_size: usize) -> Vec<Bytes> {
    let mut frames = connection(bytes, chunk_size);
    std::iter::from_fn(|| block_on(frames.next_frame()).ok().flatten()).collect()
}

fn is_decodable(frame: Bytes) -> bool {
    let is_record = is_record(&frame);
    let Ok(append) = decode_append(frame) else { return is_record };
    let mut echo = connection(&[], usize::MAX);
    put_append(&mut echo, &append).unwrap();
    block_on(echo.send()).unwrap();
    let decoded = decode_append(block_on(echo.next_frame()).unwrap().unwrap()).unwrap();
    assert_eq!(format!("{decoded:?}"), format!("{append:?}"));
    true
}

/// Tries to decode every record type that a node reads from a peer.
fn is_record(bytes: &[u8]) -> bool {
    let decoded = [
        codec::decode::<(String, PeerClaims)>(bytes).is_ok(),
        codec::decode::<SystemCommand>(bytes).is_ok(),
        record::decode::<Vote>(bytes).is_ok(),
        codec::decode::<VoteRequestRecord>(bytes).is_ok(),
        codec::decode::<VoteResponseRecord>(bytes).is_ok(),
        codec::decode::<TransferLeaderRecord>(bytes).is_ok(),
        codec::decode::<Result<Result<Option<LogIdRecord>, AppendRefusedRecord>, String>>(bytes).is_ok(),
    ];
    decoded.contains(&true)
}

/// Returns an entry of term 1 with this tag.
fn entry(tag: u8, payload: &[u8]) -> Vec<u8> {
    length_prefixed(&[&[1], &1u64.to_be_bytes()[..], &6u64.to_be_bytes(), &[tag], payload].concat())
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let some = Some(1);
    let secret = "secret".to_owned();
    let claims = PeerClaims {
        secret,
        cluster: None,
        lease_ms: some,
        from: some,
        to: some,
        from_disk: some,
        to_disk: some,
        epoch: None,
    };
    let handshake = length_prefixed(&codec::encode(&(APPEND_PROTOCOL, claims)).unwrap());
    let mut append = length_prefixed(&codec::encode(&((1u64, some, true), Some((1u64, 5u64)), None::<()>)).unwrap());
    let members = BTreeMap::from([(1, Member::default())]);
    let membership = RaftMembership::new(vec![BTreeSet::from([1])], members).unwrap();
    append.extend([entry(0, b""), entry(1, &[7; 20]), entry(3, &record::encode(&membership).unwrap())].concat());
    vec![[&[3], handshake.as_slice()].concat(), [&[9], length_prefixed(&append).as_slice()].concat()]
}
