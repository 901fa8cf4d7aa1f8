//! The one rule for whether a position names a place in a log.

use crate::pb::common::WalName;
use crate::pb::msg::MsgPosition;

/// The first apply version in which a collection or a segment may begin at an empty id.
const EMPTY_ID_SINCE: u32 = 10;

/// Whether this encoded id names a message. Woodpecker encodes the id of its first message as no bytes at all.
pub(in crate::state) fn is_message_id(id: &[u8], wal: i32) -> bool {
    !id.is_empty() || wal == i32::from(WalName::WoodPecker)
}

/// Whether this id may be recorded as the beginning of a collection or a segment.
pub(in crate::state) fn is_start(id: &[u8], wal: i32, apply_version: u32) -> bool {
    is_message_id(id, wal) && (apply_version >= EMPTY_ID_SINCE || !id.is_empty())
}

/// Whether a node can read its log from this position. Milvus' nodes crash on any other.
pub fn is_seekable(position: &MsgPosition) -> bool {
    is_message_id(&position.msg_id, position.wal_name) && !super::is_dropped(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_woodpecker_has_an_empty_id() {
        let at =
            |id: &[u8], wal: WalName| MsgPosition { msg_id: id.into(), wal_name: wal.into(), ..Default::default() };
        assert!(is_seekable(&at(&[], WalName::WoodPecker)) && is_seekable(&at(&[1], WalName::Kafka)));
        assert!(!is_seekable(&at(&[], WalName::Kafka)) && !is_seekable(&MsgPosition::default()));
        assert!(!is_seekable(&MsgPosition { timestamp: u64::MAX, ..at(&[], WalName::WoodPecker) }));
        let woodpecker = WalName::WoodPecker.into();
        assert!(is_start(&[], woodpecker, 10) && is_start(&[1], woodpecker, 9) && !is_start(&[], woodpecker, 9));
    }
}
