//! Frames between nodes, and the records in them. An input is the size of pieces, and the bytes of a connection.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use futures::executor::block_on;
use roost_raft::network::{APPENDS, Claims, Frames, MESSAGE_BYTES_MAX, decode_append, put_append};
use roost_raft::record::{
    AppendRefusedRecord, LogIdRecord, TransferLeaderRecord, VoteRequestRecord, VoteResponseRecord,
};
use roost_raft::system::SystemCommand;
use roost_raft::types::{Member, Membership, Vote};
use roost_raft::{codec, record};

use crate::pieces::Pieces;

/// The frames do not depend on how the bytes arrive, and an append that is accepted can be sent on unchanged.
pub fn check(input: &[u8]) -> bool {
    let [size, sent @ ..] = input else { return false };
    let frames = read(sent, sent.len());
    assert_eq!(read(sent, usize::from(*size)), frames);
    frames.into_iter().filter(|frame| is_understood(frame.clone())).count() > 0
}

fn connection(sent: &[u8], size: usize) -> Frames {
    Frames::new(Box::new(Pieces::new(sent, size)), BytesMut::new(), MESSAGE_BYTES_MAX)
}

fn read(sent: &[u8], size: usize) -> Vec<Bytes> {
    let mut frames = connection(sent, size);
    std::iter::from_fn(|| block_on(frames.frame()).ok().flatten()).collect()
}

fn is_understood(frame: Bytes) -> bool {
    let is_record = is_record(&frame);
    let Ok(append) = decode_append(frame) else { return is_record };
    let mut echo = connection(&[], usize::MAX);
    put_append(&mut echo, &append).unwrap();
    block_on(echo.send()).unwrap();
    let again = decode_append(block_on(echo.frame()).unwrap().unwrap()).unwrap();
    assert_eq!(format!("{again:?}"), format!("{append:?}"));
    true
}

/// Tries every record that a node reads from a peer.
fn is_record(bytes: &[u8]) -> bool {
    let decoded = [
        codec::decode::<(String, Claims)>(bytes).is_ok(),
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
    framed(&[&[1], &1u64.to_be_bytes()[..], &6u64.to_be_bytes(), &[tag], payload].concat())
}

fn framed(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let some = Some(1);
    let secret = "secret".to_owned();
    let claims = Claims {
        secret,
        cluster: None,
        lease_ms: some,
        from: some,
        to: some,
        from_disk: some,
        to_disk: some,
        epoch: None,
    };
    let handshake = framed(&codec::encode(&(APPENDS, claims)).unwrap());
    let mut append = framed(&codec::encode(&((1u64, some, true), Some((1u64, 5u64)), None::<()>)).unwrap());
    let members = BTreeMap::from([(1, Member::default())]);
    let membership = Membership::new(vec![BTreeSet::from([1])], members).unwrap();
    append.extend([entry(0, b""), entry(1, &[7; 20]), entry(3, &record::encode(&membership).unwrap())].concat());
    vec![[&[3], handshake.as_slice()].concat(), [&[9], framed(&append).as_slice()].concat()]
}
