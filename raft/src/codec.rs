//! On-disk and wire encodings: a version byte plus bincode for small records, and a fixed header for log entries.
//! Golden tests pin both, because other Roost versions must be able to read them.

use std::io;

use bytes::Bytes;

use crate::record;
use crate::types::{CommandKind, CommittedLeaderId, LogCommand, LogEntry, LogId, Payload};

pub(crate) use roost_machine::codec::corrupt;
pub use roost_machine::codec::{VERSION, decode, encode, encode_into};

/// Returns the key of a log entry: its index, big-endian, so that keys sort like indexes.
pub fn log_key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

const BLANK: u8 = 0;
const APP: u8 = 1;
const SYSTEM: u8 = 2;
const MEMBERSHIP: u8 = 3;
const APP_BATCH: u8 = 4;
const HEADER_BYTES: usize = 1 + 8 + 8 + 1;

/// Encodes a log entry: version, term, index and tag. Commands add the term in which they were proposed, the proposer
/// and the payload. The payload's bytes are copied, never re-encoded.
pub fn encode_entry(entry: &LogEntry) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    encode_entry_into(entry, &mut out)?;
    Ok(out)
}

/// Returns about the length of [`encode_entry`]'s output.
pub fn entry_bytes(entry: &LogEntry) -> usize {
    match &entry.payload {
        Payload::Normal(command) => HEADER_BYTES + 16 + command.data.len(),
        Payload::Blank | Payload::Membership(_) => HEADER_BYTES,
    }
}

/// Like [`encode_entry`], but appends to `out`.
pub fn encode_entry_into(entry: &LogEntry, out: &mut Vec<u8>) -> io::Result<()> {
    let (tag, head, body): (u8, Option<(u64, u64)>, Bytes) = match &entry.payload {
        Payload::Blank => (BLANK, None, Bytes::new()),
        Payload::Normal(command) => {
            let tag = match command.kind {
                CommandKind::App => APP,
                CommandKind::System => SYSTEM,
                CommandKind::AppBatch => APP_BATCH,
            };
            (tag, Some((command.term, command.proposer)), command.data.clone())
        }
        Payload::Membership(membership) => (MEMBERSHIP, None, record::encode(membership)?.into()),
    };
    out.reserve(HEADER_BYTES + 16 + body.len());
    out.push(VERSION);
    out.extend_from_slice(&entry.log_id.committed_leader_id().to_be_bytes());
    out.extend_from_slice(&entry.log_id.index().to_be_bytes());
    out.push(tag);
    if let Some((term, proposer)) = head {
        out.extend_from_slice(&term.to_be_bytes());
        out.extend_from_slice(&proposer.to_be_bytes());
    }
    out.extend_from_slice(&body);
    Ok(())
}

/// Decodes the output of [`encode_entry`]. The payload shares `bytes`.
pub fn decode_entry(mut bytes: Bytes) -> io::Result<LogEntry> {
    if bytes.len() < HEADER_BYTES {
        return Err(corrupt(format!("Raft log entry of {} bytes is shorter than its header", bytes.len())));
    }
    let version = take::<1>(&mut bytes)?[0];
    if version != VERSION {
        return Err(corrupt(format!("Raft log entry version {version}; this binary reads version {VERSION}")));
    }
    let term = u64::from_be_bytes(take(&mut bytes)?);
    let index = u64::from_be_bytes(take(&mut bytes)?);
    let payload = match take::<1>(&mut bytes)?[0] {
        BLANK => Payload::Blank,
        MEMBERSHIP => Payload::Membership(record::decode(&bytes)?),
        tag @ (APP | SYSTEM | APP_BATCH) => Payload::Normal(LogCommand {
            kind: match tag {
                APP => CommandKind::App,
                SYSTEM => CommandKind::System,
                _ => CommandKind::AppBatch,
            },
            term: u64::from_be_bytes(take(&mut bytes)?),
            proposer: u64::from_be_bytes(take(&mut bytes)?),
            data: bytes,
        }),
        tag => return Err(corrupt(format!("Raft log entry {index} has the unknown tag {tag}"))),
    };
    Ok(LogEntry { log_id: LogId::new(CommittedLeaderId::new(term), index), payload })
}

/// Appends the output of `fill`, preceded by its length as a big-endian u32. An error leaves `out` unchanged.
pub fn length_prefixed(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> io::Result<()> {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    let result = fill(out).and_then(|()| u32::try_from(out.len() - start - 4).map_err(io::Error::other));
    match result {
        Ok(length) => {
            out[start..start + 4].copy_from_slice(&length.to_be_bytes());
            Ok(())
        }
        Err(error) => {
            out.truncate(start);
            Err(error)
        }
    }
}

/// Encodes several commands as the payload of one entry. Each is preceded by its length as a big-endian u32.
pub fn encode_batch<'c>(commands: impl Iterator<Item = &'c Bytes> + Clone) -> io::Result<Bytes> {
    let mut out = Vec::with_capacity(commands.clone().map(|command| 4 + command.len()).sum());
    for command in commands {
        let length = u32::try_from(command.len()).map_err(io::Error::other)?;
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(command);
    }
    Ok(out.into())
}

/// Decodes the output of [`encode_batch`]. The commands share `bytes`.
pub fn decode_batch(mut bytes: Bytes) -> io::Result<Vec<Bytes>> {
    let mut commands = Vec::new();
    while !bytes.is_empty() {
        let length = u32::from_be_bytes(take(&mut bytes)?) as usize;
        if length > bytes.len() {
            return Err(corrupt("truncated command in a batch"));
        }
        commands.push(bytes.split_to(length));
    }
    Ok(commands)
}

fn take<const N: usize>(bytes: &mut Bytes) -> io::Result<[u8; N]> {
    if bytes.len() < N {
        return Err(corrupt("truncated Raft log entry"));
    }
    let mut out = [0; N];
    out.copy_from_slice(&bytes.split_to(N));
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(payload: Payload) -> LogEntry {
        LogEntry { log_id: LogId::new(CommittedLeaderId::new(3), 7), payload }
    }

    fn command(data: &[u8]) -> LogCommand {
        LogCommand { kind: CommandKind::App, term: 3, proposer: 2, data: Bytes::copy_from_slice(data) }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    #[test]
    fn golden_bytes_of_log_entries() {
        let cases = [
            (Payload::Blank, "010000000000000003000000000000000700"),
            (
                Payload::Normal(command(b"abc")),
                "01000000000000000300000000000000070100000000000000030000000000000002616263",
            ),
            (
                Payload::Normal(LogCommand {
                    kind: CommandKind::AppBatch,
                    ..command(&encode_batch([Bytes::from_static(b"a"), Bytes::from_static(b"bc")].iter()).unwrap())
                }),
                "010000000000000003000000000000000704000000000000000300000000000000020000000161000000026263",
            ),
        ];
        for (payload, golden) in cases {
            let bytes = encode_entry(&entry(payload.clone())).unwrap();
            assert_eq!(hex(&bytes), golden);
            assert_eq!(decode_entry(bytes.into()).unwrap(), entry(payload));
        }
    }

    #[test]
    fn other_versions_truncation_and_trailing_bytes_are_errors() {
        let good = encode(&5u64).unwrap();
        assert!(decode::<u64>(&[]).is_err());
        assert!(decode::<u64>(&good[..good.len() - 1]).is_err());
        assert!(decode::<u64>(&[&good[..], &[0]].concat()).is_err());
        assert!(decode::<u64>(&[&[9], &good[1..]].concat()).is_err());
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_entry(bytes.clone().into());
            let _ = decode_batch(bytes.into());
        }

        #[test]
        fn batches_survive_a_round_trip(
            commands in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..20),
        ) {
            let commands: Vec<Bytes> = commands.into_iter().map(Bytes::from).collect();
            let encoded = encode_batch(commands.iter()).unwrap();
            prop_assert_eq!(decode_batch(encoded.clone()).unwrap(), commands);
            if !encoded.is_empty() {
                prop_assert!(decode_batch(encoded.slice(..1)).is_err());
            }
        }

        #[test]
        fn entries_survive_a_round_trip(
            term in any::<u64>(),
            index in any::<u64>(),
            data in proptest::collection::vec(any::<u8>(), 0..100),
        ) {
            let entry = LogEntry {
                log_id: LogId::new(CommittedLeaderId::new(term), index),
                payload: Payload::Normal(LogCommand {
                    kind: CommandKind::System,
                    term,
                    proposer: index,
                    data: data.into(),
                }),
            };
            prop_assert_eq!(decode_entry(encode_entry(&entry).unwrap().into()).unwrap(), entry);
        }
    }
}
