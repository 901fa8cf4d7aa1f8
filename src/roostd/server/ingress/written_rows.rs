//! Reads from the reply to an insert, upsert or delete how many rows it has written, as the reply streams by. The
//! counts follow the rows' ids, which are neither buffered nor decoded.

use std::ops::RangeInclusive;

use prost::encoding::{WireType, decode_key, decode_varint};
use roost_cluster::rpc::fields::FRAME_HEADER_LEN;

/// `insert_cnt`, `delete_cnt` and `upsert_cnt` of MutationResult. An upsert sets all three.
const COUNT_FIELDS: RangeInclusive<u32> = 6..=8;
/// A field's key and a varint.
const HEAD_BYTES_MAX: usize = 15;
/// Go sorts keys, so the count comes before the ids.
const REST_PREFIX_BYTES: usize = 128;
const REST_KEY_END: &str = "Count\":";

pub(super) struct RowCounter {
    is_rest: bool,
    /// The bytes to pass over, or `None` before the first.
    skip: Option<u64>,
    /// The start of the current field, or of the JSON text.
    head: Vec<u8>,
    rows: u64,
}

impl RowCounter {
    pub fn new(is_rest: bool) -> Self {
        RowCounter { is_rest, skip: None, head: Vec::new(), rows: 0 }
    }

    /// Returns the rows that this chunk adds to the count.
    pub fn read(&mut self, chunk: &[u8]) -> u64 {
        let before = self.rows;
        if self.is_rest {
            self.read_json(chunk)
        } else {
            self.read_protobuf(chunk)
        }
        self.rows.saturating_sub(before)
    }

    fn read_json(&mut self, chunk: &[u8]) {
        self.head.extend(chunk.iter().take(REST_PREFIX_BYTES - self.head.len()));
        let text = String::from_utf8_lossy(&self.head);
        let count = text.split_once(REST_KEY_END).and_then(|(_, rest)| rest.split_once([',', '}'])?.0.parse().ok());
        self.rows = count.unwrap_or(0);
    }

    fn read_protobuf(&mut self, mut chunk: &[u8]) {
        while let Some(first) = chunk.first() {
            // A compressed reply is not read.
            let skip = self.skip.get_or_insert(if *first == 0 { FRAME_HEADER_LEN as u64 } else { u64::MAX });
            let skipped = chunk.len().min(usize::try_from(*skip).unwrap_or(usize::MAX));
            *skip -= skipped as u64;
            let Some((byte, rest)) = chunk[skipped..].split_first() else { return };
            chunk = rest;
            self.head.push(*byte);
            // The last byte of a varint lacks the high bit.
            if self.head.iter().filter(|byte| byte.is_ascii()).count() == 2 || self.head.len() > HEAD_BYTES_MAX {
                self.skip = Some(self.end_head().unwrap_or(u64::MAX));
                self.head.clear();
            }
        }
    }

    /// Returns the length of the field's remainder, or `None` if this is no MutationResult.
    fn end_head(&mut self) -> Option<u64> {
        let mut head = self.head.as_slice();
        let (field, wire_type) = decode_key(&mut head).ok()?;
        let value = decode_varint(&mut head).ok()?;
        if wire_type == WireType::Varint && COUNT_FIELDS.contains(&field) {
            self.rows = self.rows.max(value);
        }
        match wire_type {
            WireType::Varint => Some(0),
            WireType::LengthDelimited => Some(value),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use prost::encoding::{bytes, uint64};
    use roost_cluster::rpc::fields::frame;

    use super::*;

    fn count(is_rest: bool, reply: &[u8], size: usize) -> u64 {
        let mut counter = RowCounter::new(is_rest);
        reply.chunks(size).map(|chunk| counter.read(chunk)).sum()
    }

    proptest! {
        #[test]
        fn the_count_is_found_however_the_reply_is_cut(ids in vec(any::<u8>(), 0..400), rows: u32, size in 1..99usize) {
            let rows = u64::from(rows);
            let mut upserted = Vec::new();
            bytes::encode(1, &Vec::<u8>::new(), &mut upserted);
            bytes::encode(2, &ids, &mut upserted);
            for (field, value) in [(6, rows), (7, rows), (8, rows), (9, u64::MAX)] {
                uint64::encode(field, &value, &mut upserted);
            }
            prop_assert_eq!(count(false, &frame(&upserted), size), rows);
            let json = format!(r#"{{"code":0,"cost":0,"data":{{"insertCount":{rows},"insertIds":{ids:?}}}}}"#);
            prop_assert_eq!(count(true, json.as_bytes(), size), rows);
        }

        #[test]
        fn any_reply_is_kept_only_in_part(reply in vec(any::<u8>(), 0..400), is_rest: bool) {
            let mut counter = RowCounter::new(is_rest);
            counter.read(&[&[0][..], &reply].concat());
            prop_assert!(counter.head.len() <= REST_PREFIX_BYTES);
        }
    }
}
