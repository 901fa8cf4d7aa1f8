//! An in-memory engine that can lose any suffix of its unsynced writes. Models, simulations and storage tests use it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::engine::Engine;
use crate::kv::{Batch, KeyRange, Read, Space, Visitor};

/// So small that short tests have several segments.
const SEGMENT_BYTES: u64 = 1 << 10;

type Rows = BTreeMap<Vec<u8>, Bytes>;

/// The rows of every space. A copy is cheap: the rows of a space are copied only if they change while a copy exists.
#[derive(Clone, Default)]
struct Tables([Arc<Rows>; Space::ALL.len()]);

impl Tables {
    fn space(&self, space: Space) -> io::Result<&Arc<Rows>> {
        self.0.get(usize::from(space.0)).ok_or_else(|| io::Error::other(format!("no such space: {space:?}")))
    }

    fn space_mut(&mut self, space: Space) -> io::Result<&mut Rows> {
        let rows = self.0.get_mut(usize::from(space.0));
        rows.map(Arc::make_mut).ok_or_else(|| io::Error::other(format!("no such space: {space:?}")))
    }

    fn write(&mut self, batch: &SharedBatch) -> io::Result<()> {
        for (space, from, to) in &batch.range_deletes {
            let rows = self.space_mut(*space)?;
            match to {
                Some(to) if from >= to => {}
                Some(to) => {
                    let keys: Vec<_> = rows.range(from.clone()..to.clone()).map(|(key, _)| key.clone()).collect();
                    for key in &keys {
                        rows.remove(key);
                    }
                }
                None => _ = rows.split_off(from),
            }
        }
        for (space, key, value) in &batch.ops {
            let rows = self.space_mut(*space)?;
            match value {
                Some(value) => rows.insert(key.clone(), value.clone()),
                None => rows.remove(key),
            };
        }
        Ok(())
    }
}

/// A [`Batch`] whose values are shared by the tables that hold them.
struct SharedBatch {
    ops: Vec<(Space, Vec<u8>, Option<Bytes>)>,
    range_deletes: Vec<(Space, Vec<u8>, Option<Vec<u8>>)>,
}

impl From<Batch> for SharedBatch {
    fn from(batch: Batch) -> Self {
        let ops = batch.ops.into_iter().map(|(space, key, value)| (space, key, value.map(Bytes::from)));
        SharedBatch { ops: ops.collect(), range_deletes: batch.range_deletes }
    }
}

#[derive(Default)]
struct Inner {
    durable: Tables,
    current: Tables,
    /// The batches that are not durable, oldest first, and whether each is logged.
    unsynced: VecDeque<(SharedBatch, bool)>,
}

impl Inner {
    fn write(&mut self, batch: Batch, is_logged: bool) -> io::Result<()> {
        let change = SharedBatch::from(batch);
        self.current.write(&change)?;
        self.unsynced.push_back((change, is_logged));
        Ok(())
    }

    /// Makes the oldest `count` unsynced batches durable.
    fn make_durable(&mut self, count: usize) -> io::Result<()> {
        for (change, _) in self.unsynced.drain(..count) {
            self.durable.write(&change)?;
        }
        Ok(())
    }
}

/// The engine. Clones share the store.
#[derive(Clone, Default)]
pub struct MemEngine(Arc<Mutex<Inner>>);

impl MemEngine {
    /// Simulates a power loss: every write that is not durable is lost.
    pub fn lose_unsynced(&self) {
        self.lose_after(0);
    }

    /// Returns the number of batches that are not durable.
    pub fn unsynced(&self) -> usize {
        self.0.lock().unsynced.len()
    }

    /// Simulates a power loss that only the oldest `count` unsynced batches survive. A disk may persist writes early,
    /// but never out of order.
    pub fn lose_after(&self, count: usize) {
        let mut inner = self.0.lock();
        let count = count.min(inner.unsynced.len());
        // These batches were written to `current` before, so they are valid.
        let _ = inner.make_durable(count);
        inner.unsynced.clear();
        inner.current = inner.durable.clone();
    }
}

impl Read for Tables {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.space(space)?.get(key).map(|value| value.to_vec()))
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        if range.is_inverted() {
            return Ok(());
        }
        let rows = self.space(space)?.range::<[u8], _>((range.from, range.to));
        let rows: Box<dyn Iterator<Item = _>> = if reverse { Box::new(rows.rev()) } else { Box::new(rows) };
        for (key, value) in rows {
            if visit(key, value)?.is_break() {
                return Ok(());
            }
        }
        Ok(())
    }
}

impl Read for MemEngine {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.lock().current.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        // A copy, so that `visit` may call back into the engine.
        let tables = self.0.lock().current.clone();
        tables.scan(space, range, reverse, visit)
    }
}

impl Engine for MemEngine {
    fn write(&self, batch: Batch) -> io::Result<()> {
        self.0.lock().write(batch, true)
    }

    fn sync(&self) -> io::Result<()> {
        let Inner { durable, unsynced, .. } = &mut *self.0.lock();
        for (change, _) in unsynced.iter().filter(|(_, is_logged)| *is_logged) {
            durable.write(change)?;
        }
        unsynced.retain(|(_, is_logged)| !is_logged);
        Ok(())
    }

    fn write_unlogged(&self, batch: Batch) -> io::Result<()> {
        self.0.lock().write(batch, false)
    }

    fn flush(&self) -> io::Result<()> {
        let mut inner = self.0.lock();
        let count = inner.unsynced.len();
        inner.make_durable(count)
    }

    fn log_segment_bytes(&self) -> u64 {
        SEGMENT_BYTES
    }

    fn pin(&self) -> Arc<dyn Read> {
        Arc::new(self.0.lock().current.clone())
    }

    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.sync()?;
        let mut batch = Batch::default();
        batch.delete_range(space, from, to);
        batch.delete(space, to);
        self.write(batch)
    }

    fn size(&self, space: Space) -> u64 {
        let tables = self.0.lock().current.clone();
        let rows = tables.space(space).map(|rows| rows.iter().map(|(key, value)| key.len() + value.len()).sum());
        rows.map_or(0, |bytes: usize| bytes as u64)
    }

    fn is_stalled(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_loss_removes_the_latest_unsynced_batches() {
        let engine = MemEngine::default();
        let put = |value: u8| {
            let mut batch = Batch::default();
            batch.put(Space::META, *b"k", [value]);
            batch.put(Space::STATE, [value], *b"");
            engine.write(batch).unwrap();
        };
        let get = || engine.get(Space::META, b"k").unwrap().map(|value| value[0]);
        put(1);
        engine.sync().unwrap();
        (2..=4).for_each(put);
        assert_eq!((engine.unsynced(), get()), (3, Some(4)), "reads include unsynced writes");
        let before = engine.pin();
        engine.lose_after(2);
        assert_eq!((engine.unsynced(), get()), (0, Some(3)));
        assert_eq!(engine.get(Space::STATE, &[4]).unwrap(), None);
        assert_eq!(before.get(Space::META, b"k").unwrap(), Some(vec![4]), "a view does not change");
        put(5);
        engine.lose_unsynced();
        assert_eq!(get(), Some(3));
    }
}
