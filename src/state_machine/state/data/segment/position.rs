//! Decides whether a message id or position refers to a real location in a WAL.

use crate::pb::common::WalName;
use crate::pb::msg::MsgPosition;

/// The first apply version in which the start position of a collection or segment may have an empty message id.
const EMPTY_ID_SINCE: u32 = 10;

/// Whether this encoded id identifies a message. Woodpecker encodes the id of its first message as an empty byte
/// string.
pub(crate) fn is_message_id(id: &[u8], wal: i32) -> bool {
    !id.is_empty() || wal == i32::from(WalName::WoodPecker)
}

/// Whether this id may be recorded as the start position of a collection or segment.
pub(crate) fn is_valid_start(id: &[u8], wal: i32, apply_version: u32) -> bool {
    is_message_id(id, wal) && (apply_version >= EMPTY_ID_SINCE || !id.is_empty())
}

/// Whether a node can seek its WAL to this position. Milvus nodes crash on a position that is not seekable.
pub fn is_seekable(position: &MsgPosition) -> bool {
    is_message_id(&position.msg_id, position.wal_name) && !super::is_dropped(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_woodpecker_has_an_empty_id() {
        let pos =
            |id: &[u8], wal: WalName| MsgPosition { msg_id: id.into(), wal_name: wal.into(), ..Default::default() };
        assert!(is_seekable(&pos(&[], WalName::WoodPecker)) && is_seekable(&pos(&[1], WalName::Kafka)));
        assert!(!is_seekable(&pos(&[], WalName::Kafka)) && !is_seekable(&MsgPosition::default()));
        assert!(!is_seekable(&MsgPosition { timestamp: u64::MAX, ..pos(&[], WalName::WoodPecker) }));
        let woodpecker = WalName::WoodPecker.into();
        assert!(
            is_valid_start(&[], woodpecker, 10)
                && is_valid_start(&[1], woodpecker, 9)
                && !is_valid_start(&[], woodpecker, 9)
        );
    }
}
