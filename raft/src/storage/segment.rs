//! The format of one file of the Raft log.
//!
//! ```text
//! name    first index, "-", bytes in all earlier segments, ".seg"       both with 20 digits
//! record  CRC-32 of the rest (u32) | length of the entry (u32) | commit (u64) | entry        big-endian
//! ```
//!
//! The names alone show a lost or shortened segment, so a start reads only the newest one. That one may end in zeros,
//! or in what a crash has left of unacknowledged records.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};

use crate::codec;
use crate::types::LogEntry;

const EXTENSION: &str = ".seg";
const CRC_BYTES: usize = 4;
const HEADER_BYTES: usize = CRC_BYTES + 4 + 8;

/// A log entry as it is stored.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    pub entry: LogEntry,
    /// All entries below this index were known to be committed when this one was appended.
    pub committed_below: u64,
}

impl Record {
    pub(super) fn encode_into(&self, out: &mut Vec<u8>) -> io::Result<()> {
        let start = out.len();
        out.extend_from_slice(&[0; CRC_BYTES + 4]);
        out.extend_from_slice(&self.committed_below.to_be_bytes());
        codec::encode_entry_into(&self.entry, out)?;
        let length = u32::try_from(out.len() - start - HEADER_BYTES).map_err(io::Error::other)?;
        let (crc, rest) = out[start..].split_at_mut(CRC_BYTES);
        rest[..4].copy_from_slice(&length.to_be_bytes());
        crc.copy_from_slice(&crc32fast::hash(rest).to_be_bytes());
        Ok(())
    }

    /// Takes the first record from `bytes`. Returns `None`, and takes nothing, unless that is a whole and intact one.
    pub(super) fn decode(bytes: &mut Bytes) -> Option<Self> {
        let mut header = bytes.get(..HEADER_BYTES)?;
        let crc = header.get_u32();
        let end = HEADER_BYTES + header.get_u32() as usize;
        let committed_below = header.get_u64();
        if crc32fast::hash(bytes.get(CRC_BYTES..end)?) != crc {
            return None;
        }
        let entry = codec::decode_entry(bytes.slice(HEADER_BYTES..end)).ok()?;
        bytes.advance(end);
        Some(Record { entry, committed_below })
    }
}

/// Where a segment begins in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId {
    pub first_index: u64,
    pub bytes_before: u64,
}

impl SegmentId {
    pub fn parse(file_name: &str) -> Option<Self> {
        let (first_index, bytes_before) = file_name.strip_suffix(EXTENSION)?.split_once('-')?;
        Some(SegmentId { first_index: first_index.parse().ok()?, bytes_before: bytes_before.parse().ok()? })
    }

    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{:020}-{:020}{EXTENSION}", self.first_index, self.bytes_before))
    }

    /// Returns where each record of this segment ends, up to the first one that is not intact or out of sequence.
    pub fn record_ends(self, mut content: Bytes) -> Vec<u64> {
        let length = content.len();
        let next_end = |index: u64| {
            let record = Record::decode(&mut content)?;
            (record.entry.log_id.index() == index).then_some((length - content.len()) as u64)
        };
        (self.first_index..=u64::MAX).map_while(next_end).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{CommittedLeaderId, LogId, Payload};

    const FIRST: SegmentId = SegmentId { first_index: 7, bytes_before: 300 };
    const RECORD_BYTES: usize = 34;

    fn record(index: u64) -> Record {
        let entry = LogEntry { log_id: LogId::new(CommittedLeaderId::new(3), index), payload: Payload::Blank };
        Record { entry, committed_below: 5 }
    }

    fn content(indexes: &[u64]) -> Vec<u8> {
        let mut out = Vec::new();
        for index in indexes {
            record(*index).encode_into(&mut out).unwrap();
        }
        out
    }

    #[test]
    fn golden_name_and_bytes() {
        let name = "00000000000000000007-00000000000000000300.seg";
        assert_eq!(FIRST.path(Path::new("")), Path::new(name));
        assert_eq!(SegmentId::parse(name), Some(FIRST));
        let hex: String = content(&[7]).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "f6c6b5fd000000120000000000000005010000000000000003000000000000000700");
        assert_eq!(Record::decode(&mut content(&[7]).into()), Some(record(7)));
    }

    #[test]
    fn records_end_at_zeros_and_at_a_wrong_index() {
        let padded = [content(&[7, 8]), vec![0; 100]].concat();
        assert_eq!(FIRST.record_ends(padded.into()), [34, 68]);
        assert_eq!(FIRST.record_ends(content(&[7, 9, 10]).into()), [34]);
    }

    proptest! {
        #[test]
        fn records_end_before_a_flipped_bit_or_a_cut(at in 0..3 * RECORD_BYTES, bit in 0..8) {
            let mut bytes = content(&[7, 8, 9]);
            prop_assert_eq!(FIRST.record_ends(bytes[..at].to_vec().into()).len(), at / RECORD_BYTES);
            bytes[at] ^= 1_u8 << bit;
            prop_assert_eq!(FIRST.record_ends(bytes.into()).len(), at / RECORD_BYTES);
        }
    }
}
