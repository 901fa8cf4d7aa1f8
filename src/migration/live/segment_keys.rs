//! The keys of all segments. They may not fit into memory, so only those that have changed since the start are there.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

use crate::data::path;
use crate::keys::KvSource;
use crate::source::SortedKeys;

/// The prefixes whose keys go on with `<collection>/<partition>/<segment>/`.
const CHILD_PREFIXES: [&str; 5] =
    [path::BINLOGS, path::STATSLOGS, path::DELTALOGS, path::BM25_LOGS, path::SEGMENT_INDEXES];

/// `None` marks a deleted key.
pub(super) type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The ids in the keys of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentPath {
    pub id: i64,
    pub collection: i64,
    pub partition: i64,
}

impl SegmentPath {
    /// Takes a path below `meta/`. Also returns whether it is that of the segment's own row.
    pub fn parse(path: &[u8]) -> Option<(Self, bool)> {
        let path = str::from_utf8(path).ok()?;
        if let Some(ids) = path.strip_prefix(path::SEGMENTS) {
            return Some((SegmentPath::from_ids(ids)?, true));
        }
        let rest = CHILD_PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))?;
        Some((SegmentPath::from_ids(rest.rsplit_once('/')?.0)?, false))
    }

    fn from_ids(text: &str) -> Option<Self> {
        let mut ids = text.split('/').map(|id| id.parse().ok());
        let path = SegmentPath { collection: ids.next()??, partition: ids.next()??, id: ids.next()?? };
        // Any other spelling could not be looked up again.
        (path.ids() == text).then_some(path)
    }

    fn ids(&self) -> String {
        format!("{}/{}/{}", self.collection, self.partition, self.id)
    }

    /// Returns the range of all paths with this segment id.
    pub fn with_id(id: i64) -> RangeInclusive<SegmentPath> {
        let bound = |other| SegmentPath { id, collection: other, partition: other };
        bound(i64::MIN)..=bound(i64::MAX)
    }
}

pub(super) struct SegmentKeys {
    pub meta_prefix: String,
    pub file: SortedKeys,
    pub changes: Changes,
}

impl SegmentKeys {
    pub fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> io::Result<()> {
        if value.is_none() && self.file.get(&key)?.is_none() {
            self.changes.remove(&key);
        } else {
            self.changes.insert(key, value);
        }
        Ok(())
    }

    /// Returns the keys of one segment, all with a value.
    pub fn read(&self, segment: SegmentPath) -> io::Result<Changes> {
        let ids = segment.ids();
        let row_key = format!("{}{}{ids}", self.meta_prefix, path::SEGMENTS).into_bytes();
        let row = match self.changes.get(&row_key) {
            Some(value) => value.clone(),
            None => self.file.get(&row_key)?,
        };
        let mut keys = Changes::from([(row_key, row)]);
        for prefix in CHILD_PREFIXES {
            let prefix = format!("{}{prefix}{ids}/", self.meta_prefix).into_bytes();
            for pair in self.file.scan(&prefix) {
                let (key, value) = pair?;
                keys.insert(key, Some(value));
            }
            let changes = self.changes.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
            keys.extend(changes.map(|(key, value)| (key.clone(), value.clone())));
        }
        keys.retain(|_, value| value.is_some());
        Ok(keys)
    }
}
