//! The rows of one collection, as the changes that users were told of. From them follows, for any span of time, which
//! rows a strong query or a copy must have, and which it may have.

use std::collections::{BTreeMap, HashMap};

use super::Span;
use crate::history::{Answer, Change, Id, Keys, Time};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    None,
    Possible,
    Certain,
}

struct Write {
    id: Id,
    change: Change,
    /// It has had effect within this span, if at all.
    span: Span,
    /// By its answer.
    told: Effect,
    /// In the present cluster, which may have been restored.
    effect: Effect,
    was_seen: bool,
}

impl Write {
    fn added(&self) -> Option<(Id, &Keys)> {
        match &self.change {
            Change::Insert { partition, keys } | Change::Import { partition, keys } => Some((*partition, keys)),
            _ => None,
        }
    }

    /// Only these are replayed after a restore.
    fn is_in_wal(&self) -> bool {
        matches!(self.change, Change::Insert { .. } | Change::Delete(_))
    }

    /// Returns whether the rows of `insert` are left in a read during `read`, if this write removes them.
    fn spares(&self, insert: &Write, read: Span) -> Effect {
        // No row can enter a partition after its drop.
        let is_final = matches!(self.change, Change::DropPartition(_));
        let is_later = is_final || self.span.from > insert.span.until;
        let is_earlier = !is_final && self.span.until < insert.span.from;
        match self.effect {
            Effect::None => Effect::Certain,
            _ if is_earlier || self.span.from > read.until => Effect::Certain,
            Effect::Certain if is_later && self.span.until < read.from => Effect::None,
            _ => Effect::Possible,
        }
    }
}

/// A row that may be there.
#[derive(Clone, Copy)]
pub struct Row {
    partition: Id,
    is_certain: bool,
    /// The index of the write that adds it.
    write: usize,
}

/// The effect of each write at a backup.
pub struct Effects(Vec<Effect>);

impl Effects {
    pub const NONE: Effects = Effects(Vec::new());
}

#[derive(Default)]
pub struct Rows {
    writes: Vec<Write>,
    /// The indexes of the writes that delete each key.
    deletes: HashMap<i64, Vec<usize>>,
    /// Until then its WAL channels may have been closed, after which they are not replayed.
    pub closed_until: Option<Time>,
    /// A restore may have left it read-only.
    pub is_doubtful: bool,
}

impl Rows {
    pub fn copy_of(rows: &BTreeMap<i64, Row>) -> Self {
        let mut groups: BTreeMap<(Id, bool), Keys> = BTreeMap::new();
        for (key, row) in rows {
            groups.entry((row.partition, row.is_certain)).or_default().0.push(*key);
        }
        let writes = groups.into_iter().map(|((partition, is_certain), keys)| {
            let effect = if is_certain { Effect::Certain } else { Effect::Possible };
            let change = Change::Import { partition, keys };
            Write { id: 0, change, span: Span::default(), told: effect, effect, was_seen: false }
        });
        Rows { writes: writes.collect(), ..Rows::default() }
    }

    pub fn call(&mut self, now: Time, id: Id, change: Change) {
        if let Change::Delete(keys) = &change {
            for key in &keys.0 {
                self.deletes.entry(*key).or_default().push(self.writes.len());
            }
        }
        let span = Span { from: now, until: Time::MAX };
        self.writes.push(Write { id, change, span, told: Effect::Possible, effect: Effect::Possible, was_seen: false });
    }

    /// Ends the span of a write. With an unknown outcome, that is when it can have no later effect.
    pub fn close(&mut self, now: Time, id: Id, answer: &Answer) -> Result<(), String> {
        let Some(write) = self.writes.iter_mut().rfind(|write| write.id == id) else { return Ok(()) };
        write.span.until = now;
        write.told = match answer {
            Answer::Unknown => return Ok(()),
            Answer::NoEffect if write.was_seen => return Err(format!("{:?} failed, but was seen", write.change)),
            Answer::NoEffect => Effect::None,
            _ => Effect::Certain,
        };
        write.effect = write.told;
        Ok(())
    }

    pub fn during(&self, read: Span) -> BTreeMap<i64, Row> {
        let sweeps = Vec::from_iter(self.writes.iter().filter(|write| write.added().is_none() && !write.is_in_wal()));
        let mut rows = BTreeMap::new();
        for (index, insert) in self.writes.iter().enumerate().filter(|(_, write)| write.span.from < read.until) {
            let Some((partition, keys)) = insert.added() else { continue };
            let added = if insert.span.until < read.from { insert.effect } else { insert.effect.min(Effect::Possible) };
            let applies =
                |sweep: &&&Write| [Change::Truncate, Change::DropPartition(partition)].contains(&sweep.change);
            let left = sweeps.iter().filter(applies).map(|sweep| sweep.spares(insert, read)).fold(added, Effect::min);
            for key in keys.0.iter().filter(|_| left != Effect::None) {
                let deletes = self.deletes.get(key).into_iter().flatten();
                let left = deletes.map(|delete| self.writes[*delete].spares(insert, read)).fold(left, Effect::min);
                if left != Effect::None {
                    rows.insert(*key, Row { partition, is_certain: left == Effect::Certain, write: index });
                }
            }
        }
        rows
    }

    /// `found` is in ascending order.
    pub fn check(&mut self, read: Span, found: &Keys) -> Result<(), String> {
        let rows = self.during(read);
        let doubled = Keys(found.0.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect());
        let extra = Keys(found.0.iter().copied().filter(|key| !rows.contains_key(key)).collect());
        let certain = rows.iter().filter(|(_, row)| row.is_certain).map(|(key, _)| *key);
        let missing = Keys(certain.filter(|key| found.0.binary_search(key).is_err()).collect());
        if [&doubled, &extra, &missing].iter().any(|keys| !keys.0.is_empty()) {
            return Err(format!("missing {missing:?}, too many {extra:?}, twice {doubled:?}"));
        }
        for key in &found.0 {
            self.writes[rows[key].write].was_seen = true;
        }
        Ok(())
    }

    pub fn check_count(&self, read: Span, count: usize) -> Result<(), String> {
        let rows = self.during(read);
        let possible = rows.values().filter(|row| row.is_certain).count()..=rows.len();
        if possible.contains(&count) { Ok(()) } else { Err(format!("{count} rows are counted, not {possible:?}")) }
    }

    pub fn was_swept_since(&self, time: Time) -> bool {
        self.writes.iter().any(|write| write.added().is_none() && !write.is_in_wal() && write.span.until > time)
    }

    pub fn drops_partition_during(&self, span: Span) -> bool {
        let mut drops = self.writes.iter().filter(|write| matches!(write.change, Change::DropPartition(_)));
        drops.any(|drop| drop.span.from <= span.until && span.from <= drop.span.until)
    }

    /// Any insert or delete so far may be lost.
    pub fn doubt(&mut self) {
        for write in self.writes.iter_mut().filter(|write| write.is_in_wal()) {
            write.effect = write.effect.min(Effect::Possible);
        }
    }

    pub fn effects(&self) -> Effects {
        Effects(self.writes.iter().map(|write| write.effect).collect())
    }

    /// Returns to a backup, and replays the WAL. `has_partition` tells whether the backup has a partition.
    pub fn restore(&mut self, backup: Span, effects: &Effects, has_partition: impl Fn(Id) -> Effect) {
        let replayed = if self.was_closed_since(backup.from) { Effect::Possible } else { Effect::Certain };
        for (index, write) in self.writes.iter_mut().enumerate() {
            write.effect = match effects.0.get(index) {
                Some(effect) if write.span.until < backup.from => *effect,
                _ if write.is_in_wal() => {
                    let kept = write.added().map_or(Effect::Certain, |(partition, _)| has_partition(partition));
                    write.told.min(replayed).min(kept)
                }
                _ if write.span.from > backup.until => Effect::None,
                // The new cluster may do it again, and with another result.
                _ => Effect::Possible,
            };
        }
    }

    pub fn was_closed_since(&self, time: Time) -> bool {
        self.closed_until.is_some_and(|closed| closed >= time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Span {
        Span { from: Time::from_secs(second), until: Time::from_secs(second) }
    }

    fn write(rows: &mut Rows, second: u64, change: Change, answer: Answer) {
        rows.call(Time::from_secs(second), second, change);
        rows.close(Time::from_secs(second + 1), second, &answer).unwrap();
    }

    fn insert(keys: &[i64]) -> Change {
        Change::Insert { partition: 0, keys: Keys(keys.to_vec()) }
    }

    fn allows(rows: &mut Rows, read: Span, keys: &[i64]) -> bool {
        rows.check(read, &Keys(keys.to_vec())).is_ok()
    }

    #[test]
    fn only_unknown_and_concurrent_writes_leave_a_choice() {
        let mut rows = Rows::default();
        write(&mut rows, 10, insert(&[1, 2]), Answer::Done);
        write(&mut rows, 20, insert(&[3]), Answer::Unknown);
        write(&mut rows, 30, Change::Delete(Keys(vec![1])), Answer::Done);
        assert!(allows(&mut rows, at(40), &[2]) && allows(&mut rows, at(40), &[2, 3]));
        assert!(allows(&mut rows, Span { until: at(40).until, ..at(25) }, &[1, 2]));
        for wrong in [&[][..], &[1, 2], &[2, 2], &[2, 4]] {
            assert!(!allows(&mut rows, at(40), wrong), "{wrong:?}");
        }
    }

    #[test]
    fn a_restore_undoes_a_truncation_and_an_import_but_no_insert_or_delete() {
        let mut rows = Rows::default();
        write(&mut rows, 10, insert(&[1, 2]), Answer::Done);
        let effects = rows.effects();
        write(&mut rows, 20, Change::Delete(Keys(vec![1])), Answer::Done);
        write(&mut rows, 30, Change::Truncate, Answer::Done);
        write(&mut rows, 40, Change::Import { partition: 0, keys: Keys(vec![3]) }, Answer::Done);
        write(&mut rows, 50, insert(&[4]), Answer::Done);
        assert!(allows(&mut rows, at(60), &[3, 4]));
        rows.restore(at(15), &effects, |_| Effect::Certain);
        assert!(allows(&mut rows, at(60), &[2, 4]));
        assert!(!allows(&mut rows, at(60), &[4]) && !allows(&mut rows, at(60), &[2, 3, 4]));
    }
}
