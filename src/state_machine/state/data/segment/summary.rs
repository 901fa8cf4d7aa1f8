//! Fast decoding of segment rows, which skips the expensive fields that segment selection does not need.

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

/// A segment without its vchannel name. The positions of a flushed non-L0 segment are decoded as empty, if set.
#[derive(Default)]
pub(super) struct SegmentSummary(store::Segment);

impl From<SegmentSummary> for store::Segment {
    fn from(summary: SegmentSummary) -> Self {
        summary.0
    }
}

impl Message for SegmentSummary {
    fn merge_field(
        &mut self,
        tag: u32,
        wire: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        // Fields are encoded in field number order, so state and level are decoded before the positions.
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
        for (state, level, want) in [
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
            assert_eq!(SegmentSummary::decode(row("v", 7).encode_to_vec().as_slice()).unwrap().0, row("", want));
        }
    }
}
