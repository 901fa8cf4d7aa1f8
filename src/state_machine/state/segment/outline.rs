//! Decodes the rows of a vchannel without the parts that cost most and that a choice of segments does not need.

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, skip_field};
use prost::{DecodeError, Message};

use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store;

/// Field numbers of `store::Segment`.
const VCHANNEL: u32 = 4;
const START_POSITION: u32 = 8;
const DML_POSITION: u32 = 9;

/// A segment without the name of its vchannel. If its rows are flushed, the positions that it has are empty.
#[derive(Default)]
pub(super) struct Outline(store::Segment);

impl From<Outline> for store::Segment {
    fn from(outline: Outline) -> Self {
        outline.0
    }
}

impl Message for Outline {
    fn merge_field(
        &mut self,
        tag: u32,
        wire: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        // Rows have their fields in the order of the numbers, so state and level precede the positions.
        let is_flushed = || self.0.state() == SegmentState::Flushed && self.0.level() != SegmentLevel::L0;
        match tag {
            VCHANNEL => {}
            START_POSITION if is_flushed() => self.0.start_position = Some(MsgPosition::default()),
            DML_POSITION if is_flushed() => self.0.dml_position = Some(MsgPosition::default()),
            _ => return self.0.merge_field(tag, wire, buf, ctx),
        }
        skip_field(wire, tag, buf, ctx)
    }

    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.0.encode_raw(buf);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flushed_rows_lose_their_positions() {
        let at = |timestamp| Some(MsgPosition { timestamp, ..Default::default() });
        for (state, level, kept) in [
            (SegmentState::Flushed, SegmentLevel::L1, 0),
            (SegmentState::Flushed, SegmentLevel::L0, 7),
            (SegmentState::Dropped, SegmentLevel::L1, 7),
        ] {
            let row = |vchannel: &str, timestamp| store::Segment {
                vchannel: vchannel.into(),
                state: state.into(),
                level: level.into(),
                start_position: at(timestamp),
                dml_position: at(timestamp),
                compaction_from: vec![3],
                ..Default::default()
            };
            assert_eq!(Outline::decode(row("v", 7).encode_to_vec().as_slice()).unwrap().0, row("", kept));
        }
    }
}
