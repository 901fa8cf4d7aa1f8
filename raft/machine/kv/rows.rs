//! Rows in memory, ordered by space and key.

use std::collections::BTreeMap;

use super::{KeyRange, Space};

pub type RowKey = (Space, Vec<u8>);
/// A row, or `None` for its deletion.
type Row = Option<Vec<u8>>;

/// Rows and deletions. Each space has its own map, so that a lookup neither copies its key nor compares spaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowMap([BTreeMap<Vec<u8>, Row>; Space::ALL.len()]);

impl RowMap {
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(BTreeMap::is_empty)
    }

    /// Returns the rows and deletions in their order.
    pub fn into_ops(self) -> impl Iterator<Item = (Space, Vec<u8>, Row)> {
        let space_ops =
            |(space, rows): (Space, BTreeMap<_, _>)| rows.into_iter().map(move |(key, row)| (space, key, row));
        Space::ALL.into_iter().zip(self.0).flat_map(space_ops)
    }

    pub(super) fn get(&self, space: Space, key: &[u8]) -> Option<&Row> {
        self.0[space.index()].get(key)
    }

    /// Returns the previous entry.
    pub(super) fn insert(&mut self, space: Space, key: Vec<u8>, row: Row) -> Option<Row> {
        self.0[space.index()].insert(key, row)
    }

    pub(super) fn remove(&mut self, space: Space, key: &[u8]) -> Option<Row> {
        self.0[space.index()].remove(key)
    }

    pub(super) fn range<'r>(
        &'r self,
        space: Space,
        range: KeyRange<'_>,
    ) -> impl DoubleEndedIterator<Item = (&'r Vec<u8>, &'r Row)> + use<'r> {
        let rows = (!range.is_inverted()).then(|| self.0[space.index()].range::<[u8], _>((range.from, range.to)));
        rows.into_iter().flatten()
    }
}

impl FromIterator<(RowKey, Row)> for RowMap {
    fn from_iter<I: IntoIterator<Item = (RowKey, Row)>>(entries: I) -> Self {
        let mut rows = RowMap::default();
        for ((space, key), row) in entries {
            rows.insert(space, key, row);
        }
        rows
    }
}
