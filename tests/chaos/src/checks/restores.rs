//! What a backup holds, and what the model becomes when a cluster continues from it. This follows the table in
//! docs/reference/backup.md.

use std::collections::{BTreeMap, BTreeSet};

use super::order::Watches;
use super::rows::{Effect, Effects};
use super::{Checks, Span};
use crate::history::{Id, Object, Sequence, Value};

pub struct Backup {
    span: Span,
    is_flushed: bool,
    collections: BTreeMap<Id, Effects>,
}

fn existence(values: &BTreeSet<Value>) -> Effect {
    match (values.contains(&None), values.iter().any(Option::is_some)) {
        (_, false) => Effect::None,
        (true, true) => Effect::Possible,
        (false, true) => Effect::Certain,
    }
}

impl Checks {
    pub(super) fn back_up(&mut self, id: Id, span: Span, is_flushed: bool) {
        let collections = self.collections.iter().map(|(number, rows)| (*number, rows.effects())).collect();
        self.backups.insert(id, Backup { span, is_flushed, collections });
    }

    pub(super) fn restore(&mut self, id: Id, has_keys: bool) {
        let Some(backup) = self.backups.get(&id) else { return };
        let in_backup =
            |object| self.registers.get(&object).map_or(Effect::None, |it| existence(&it.during(backup.span)));
        for (number, rows) in &mut self.collections {
            let since_backup = Span { from: backup.span.from, until: self.now };
            let lives = self.registers.get(&Object::Collection(*number)).map(|it| existence(&it.during(since_backup)));
            if lives != Some(Effect::Certain) {
                rows.closed_until = Some(self.now);
            }
            let has_partition = |partition| {
                if partition == 0 { Effect::Certain } else { in_backup(Object::Partition(*number, partition)) }
            };
            rows.restore(backup.span, backup.collections.get(number).unwrap_or(&Effects::NONE), has_partition);
            rows.is_doubtful |= rows.was_closed_since(backup.span.from) && !backup.is_flushed;
            if rows.is_doubtful {
                rows.doubt();
            }
        }
        for (object, register) in &mut self.registers {
            let mut values = register.during(backup.span);
            match object {
                Object::Key(_) if !has_keys => values = BTreeSet::from([None]),
                // A removal stays, and one that has not succeeded may.
                Object::Right(right) if self.removed_rights.contains(right) => values = BTreeSet::from([None]),
                Object::Right(_) => _ = values.insert(None),
                _ => {}
            }
            register.reset(self.now, values);
        }
        self.numbers.retain(|sequence, _| *sequence == Sequence::Timestamps);
        self.watches = Watches::default();
    }

    pub(super) fn check_rehearsal(&self, id: Id, keys: &[(Id, u64)]) -> Result<(), String> {
        let Some(backup) = self.backups.get(&id) else { return Ok(()) };
        let keys = BTreeMap::from_iter(keys.iter().copied());
        for (object, register) in &self.registers {
            let Object::Key(key) = object else { continue };
            let possible = register.during(backup.span);
            if !possible.contains(&keys.get(key).copied()) {
                return Err(format!("backup {id} has {:?} in key {key}, not {possible:?}", keys.get(key)));
            }
        }
        Ok(())
    }
}
