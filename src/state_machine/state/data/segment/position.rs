//! Positions in a WAL, and whether a message id or position refers to a real location.

use serde::{Deserialize, Serialize};

use super::channel::is_dropped;
use crate::pb::common::WalName;
use crate::pb::msg::MsgPosition;
use crate::state::Rules;

/// A `MsgPosition` without the channel name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalPosition {
    /// The message id, in the encoding of the WAL backend.
    #[serde(with = "serde_bytes")]
    pub message_id: Vec<u8>,
    pub group: String,
    /// A hybrid timestamp.
    pub timestamp: u64,
    /// A `common.WALName`.
    pub wal: i32,
}

impl WalPosition {
    pub fn from_proto(position: &MsgPosition) -> Self {
        WalPosition {
            message_id: position.msg_id.clone(),
            group: position.msg_group.clone(),
            timestamp: position.timestamp,
            wal: position.wal_name,
        }
    }

    pub(super) fn to_proto(&self, vchannel: &str) -> MsgPosition {
        MsgPosition {
            channel_name: vchannel.to_owned(),
            msg_id: self.message_id.clone(),
            msg_group: self.group.clone(),
            timestamp: self.timestamp,
            wal_name: self.wal,
        }
    }
}

/// Whether this encoded id identifies a message. Woodpecker encodes the id of its first message as an empty byte
/// string.
pub(crate) fn is_message_id(id: &[u8], wal: i32) -> bool {
    !id.is_empty() || wal == i32::from(WalName::WoodPecker)
}

/// Whether this id may be recorded as the start position of a collection or segment.
pub(crate) fn is_valid_start(id: &[u8], wal: i32, rules: Rules) -> bool {
    is_message_id(id, wal) && (rules.starts_may_have_empty_ids() || !id.is_empty())
}

/// Whether a node can seek its WAL to this position. Milvus nodes crash on a position that is not seekable.
pub fn is_seekable(position: &MsgPosition) -> bool {
    is_message_id(&position.msg_id, position.wal_name) && !is_dropped(position)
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
            is_valid_start(&[], woodpecker, Rules::at(10))
                && is_valid_start(&[1], woodpecker, Rules::at(9))
                && !is_valid_start(&[], woodpecker, Rules::at(9))
        );
    }
}
