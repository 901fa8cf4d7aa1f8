//! Selects the Woodpecker keys that belong to this cluster. All clusters on one etcd share Woodpecker's prefix.

use std::collections::BTreeSet;

use prost::Message;

use crate::streaming::PCHANNELS;
use crate::{MetaKv, Result};

pub(super) const SKIP_LEASED: &str = "locks and readers of Woodpecker, which end with their processes";
const SKIP_FOREIGN: &str = "keys of Woodpecker that belong to other clusters";

/// The subset of Woodpecker's `LogMeta` with the id by which other keys refer to the log.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LogMeta {
    #[prost(int64, tag = "1")]
    pub log_id: i64,
}

/// The names and ids of this cluster's Woodpecker logs under one prefix, as they appear in keys.
#[derive(Default)]
pub(super) struct ClusterWals {
    names: BTreeSet<Vec<u8>>,
    ids: BTreeSet<Vec<u8>>,
}

impl ClusterWals {
    pub fn read(meta: &MetaKv<'_>, prefix: &str) -> Result<Self> {
        let mut wals = ClusterWals::default();
        for pchannel in meta.scan(PCHANNELS) {
            let name = pchannel?.suffix().to_owned();
            if let Some(entry) = meta.get_key(&format!("{prefix}logs/{name}"))? {
                wals.ids.insert(entry.decode::<LogMeta>()?.log_id.to_string().into_bytes());
                wals.names.insert(name.into_bytes());
            }
        }
        Ok(wals)
    }

    /// Returns why a path under the prefix is not copied. A copy of a leased key would lock its WAL forever.
    pub fn skip_reason(&self, path: &[u8]) -> Option<&'static str> {
        let parts: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
        let is_ours = match parts.as_slice() {
            [b"readers", ..] | [b"logs", _, b"lock", ..] => return Some(SKIP_LEASED),
            [b"logs", name, ..] => self.names.contains(*name),
            [b"cleaning" | b"marking", id, ..] => self.ids.contains(*id),
            _ => !self.names.is_empty(),
        };
        (!is_ours).then_some(SKIP_FOREIGN)
    }
}
