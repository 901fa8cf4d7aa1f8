//! Tells the cluster's own keys of Woodpecker from the others. All clusters on one etcd share the folder.

use std::collections::BTreeSet;

use prost::Message;

use crate::streaming::PCHANNELS;
use crate::{Meta, Result};

pub(super) const LEASED: &str = "locks and readers of Woodpecker, which end with their processes";
const FOREIGN: &str = "keys of Woodpecker that belong to other clusters";

/// The part of Woodpecker's `LogMeta` by which other keys name the log.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LogMeta {
    #[prost(int64, tag = "1")]
    pub log_id: i64,
}

/// The logs of the cluster's pchannels in one folder, as keys spell them.
#[derive(Default)]
pub(super) struct OwnLogs {
    names: BTreeSet<Vec<u8>>,
    ids: BTreeSet<Vec<u8>>,
}

impl OwnLogs {
    pub fn read(meta: &Meta<'_>, folder: &str) -> Result<Self> {
        let mut logs = OwnLogs::default();
        for pchannel in meta.scan(PCHANNELS) {
            let name = pchannel?.rest().to_owned();
            if let Some(entry) = meta.get_key(&format!("{folder}logs/{name}"))? {
                logs.ids.insert(entry.decode::<LogMeta>()?.log_id.to_string().into_bytes());
                logs.names.insert(name.into_bytes());
            }
        }
        Ok(logs)
    }

    /// Returns why a path below the folder is not copied. A copy of a key with a lease would lock its log forever.
    pub fn reason_to_leave(&self, path: &[u8]) -> Option<&'static str> {
        let parts: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
        let is_own = match parts.as_slice() {
            [b"readers", ..] | [b"logs", _, b"lock", ..] => return Some(LEASED),
            [b"logs", name, ..] => self.names.contains(*name),
            [b"cleaning" | b"marking", id, ..] => self.ids.contains(*id),
            _ => !self.names.is_empty(),
        };
        (!is_own).then_some(FOREIGN)
    }
}
