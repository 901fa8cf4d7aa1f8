//! The commands that took a right or a password away while a backup was kept. The leader copies them to the backups'
//! URL, and a restore applies those that are newer than its backup, so that it revives none.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::{BACKUP_REGISTRY, BACKUPS, registry};
use crate::pb::store::{self, AccessRemoval};
use crate::state::access::operator::AccountChange;
use crate::state::access::{AlterPrivilegeGroup, EndOverlap, GrantKey, GroupMember, ObjectType, Revoke, RotationStep};
use crate::state::catalog::{collection, database};
use crate::state::engine::codec;
use crate::state::engine::table::Table;
use crate::state::engine::tables::STREAMING;
use crate::state::{AccessCommand, Apply, Command, CommandContext, View};

/// Keyed by consecutive numbers.
pub const REMOVALS: Table<u64, AccessRemoval> = Table::new(0x19, "access removal");

/// Maximum number of rows that the removal of one backup deletes.
const EXPIRE_BATCH: usize = 1 << 14;

/// Records a successful command if it may have taken something away.
pub(crate) fn record(ctx: &mut CommandContext<'_, '_>, command: &Command) -> io::Result<()> {
    if !ctx.rules.records_access_removals() || !is_removal(command) {
        return Ok(());
    }
    let registry = registry(ctx.txn)?;
    if registry.count == 0 {
        return Ok(());
    }
    let row = AccessRemoval {
        index: ctx.index,
        at_ms: ctx.now_ms,
        command: codec::encode(command).map_err(io::Error::other)?,
        collection_id: collection_id(ctx.txn, command)?.unwrap_or_default(),
    };
    REMOVALS.put(ctx.txn, &registry.removals, &row);
    BACKUP_REGISTRY.put(ctx.txn, &(), &store::BackupBook { removals: registry.removals.saturating_add(1), ..registry });
    Ok(())
}

pub fn is_removal(command: &Command) -> bool {
    use AccessCommand::*;
    match command {
        Command::Operator(operator) => !matches!(operator.change, AccountChange::Add { .. }),
        Command::Access(DropUser(_) | DropRole(_) | DropGroup(_) | Revoke(_) | SetCondition(_)) => true,
        Command::Access(UpdateUser(update)) => update.password_hash.is_some(),
        Command::Access(RotatePassword(rotate)) => matches!(rotate.step, RotationStep::Replace { .. }),
        // An overlap that has run out does so in a restored cluster too.
        Command::Access(EndOverlap(end)) => !end.only_if_due,
        Command::Access(BindRole(binding)) => !binding.bind,
        Command::Access(ChangeGroup(change)) => !change.add,
        Command::Access(LimitCollections(limited)) => limited.limit.is_some(),
        _ => false,
    }
}

fn collection_id(read: &dyn Read, command: &Command) -> io::Result<Option<i64>> {
    let key = match command {
        Command::Access(AccessCommand::Revoke(revoke)) => &revoke.key,
        Command::Access(AccessCommand::SetCondition(set)) => &set.key,
        _ => return Ok(None),
    };
    let database = database::lookup(read, &key.database)?.filter(|_| key.object_type != ObjectType::User);
    let Some(database) = database else { return Ok(None) };
    Ok(collection::lookup(read, database.id, &key.object)?.map(|row| row.id))
}

/// Deletes the removals that every backup has.
pub(super) fn expire(txn: &mut Txn<'_>) -> io::Result<()> {
    let mut oldest_ms = u64::MAX;
    BACKUPS.for_each(txn, &(), |_, row| oldest_ms = oldest_ms.min(row.begun_ms))?;
    let page = REMOVALS.page(txn, &(), None, EXPIRE_BATCH)?;
    for (number, _) in page.iter().take_while(|(_, row)| row.at_ms < oldest_ms) {
        REMOVALS.delete(txn, number);
    }
    Ok(())
}

/// Applies removals to a restored state. One about something that the backup lacks is rejected, and changes nothing.
pub fn replay(txn: &mut Txn<'_>, removals: &[AccessRemoval]) -> io::Result<()> {
    // The WALs have had these changes already, and their messages could fill the queue of broadcasts.
    let streaming = STREAMING.get(txn, &())?;
    STREAMING.delete_if_exists(txn, &())?;
    let now_ms = View::new(txn).clock_ms()?;
    let mut ctx = CommandContext {
        now_ms,
        index: removals.first().map_or(0, |removal| removal.index),
        rules: View::new(txn).rules()?,
        principal: "",
        source: "",
        events: &mut Vec::new(),
        txn,
    };
    for removal in removals {
        for command in commands(ctx.txn, removal)? {
            let savepoint = ctx.txn.savepoint();
            let result = command.apply(&mut ctx);
            let _ = ctx.finish(savepoint, result)?;
        }
    }
    if let Some(row) = streaming {
        STREAMING.put(ctx.txn, &(), &row);
    }
    Ok(())
}

/// Returns the commands that have the removal's effect in the restored state, where its preconditions may not hold.
fn commands(read: &dyn Read, removal: &AccessRemoval) -> io::Result<Vec<Command>> {
    let mut command: Command = codec::decode(&removal.command).map_err(io::Error::other)?;
    let is_name_in_use = collection_id(read, &command)?.is_some();
    let Command::Access(access) = &mut command else { return Ok(vec![command]) };
    let renamed = |key: &GrantKey| with_restored_name(read, key, removal.collection_id);
    let first = match access {
        AccessCommand::UpdateUser(update) => {
            update.verified_generation = None;
            None
        }
        AccessCommand::RotatePassword(rotate) => {
            Some(AccessCommand::EndOverlap(EndOverlap { user: rotate.user.clone(), only_if_due: false }))
        }
        AccessCommand::DropRole(drop) => {
            drop.force = true;
            None
        }
        AccessCommand::Revoke(revoke) => renamed(&revoke.key)?.map(|key| AccessCommand::Revoke(Revoke { key })),
        // A condition may also widen a grant, so it must not reach another collection that has the name.
        AccessCommand::SetCondition(set) => {
            match renamed(&set.key)? {
                Some(key) => set.key = key,
                None if removal.collection_id != 0 && is_name_in_use => return Ok(Vec::new()),
                None => {}
            }
            None
        }
        // A grant that ended with its collection may keep the group from being dropped.
        AccessCommand::DropGroup(drop) => View::new(read).access().group(&drop.name)?.map(|group| {
            let members = group.privileges.into_iter().map(|name| GroupMember { name, level: None }).collect();
            AccessCommand::ChangeGroup(AlterPrivilegeGroup { name: drop.name.clone(), members, add: false })
        }),
        _ => None,
    };
    Ok(first.map(Command::Access).into_iter().chain([command]).collect())
}

fn with_restored_name(read: &dyn Read, key: &GrantKey, collection_id: i64) -> io::Result<Option<GrantKey>> {
    let view = View::new(read);
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(None) };
    let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
    Ok(Some(GrantKey { database: database.name, object: collection.name, ..key.clone() }))
}
