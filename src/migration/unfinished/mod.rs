//! Migrates the broadcasts that a coordinator has started but not finished.
//!
//! Milvus saves a change as a task, appends its message to the WALs, and updates its keys only after all WALs have
//! acknowledged. Roost updates its state first and appends afterwards. An import therefore replays each change on an
//! overlay of the keys, and leaves the remaining appends to Roost's broadcaster. Replays are idempotent, because the
//! old coordinator may already have applied all or part of the change.
//!
//! Nodes act only on messages in a collection's vchannels, so messages for the control channel alone are not resent
//! after an import or export. Both coordinators accept acknowledgements for unknown broadcasts.

mod access;
mod catalog;
mod collection;
mod export;
mod overlay;
mod serving;
mod task;
#[cfg(test)]
mod tests;

use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::streaming_record::Kind as RecordKind;
use roost_state_machine::pb::migration::{Broadcast, StreamingRecord};
use roost_state_machine::pb::streaming::{BroadcastTask, BroadcastTaskState};

use crate::kinds::{Action, KeyKind};
use crate::{MetaKv, MigrationReport, RecordSink, Result};

pub(crate) use export::export;
pub(crate) use overlay::Overlay;
use task::{Outcome, TASKS, Task};

pub(crate) const KINDS: &[KeyKind] =
    &[KeyKind { prefix: TASKS, action: Action::Decode("milvus.proto.streaming.BroadcastTask") }];

pub(crate) struct ReplayState<'a> {
    /// Milvus' keys as they would be after its coordinator had finished its broadcasts.
    pub keys: Overlay<'a>,
    /// The broadcasts that may not have reached all their WALs.
    pending: Vec<Broadcast>,
}

/// Replays all unfinished tasks. Milvus' resource locks keep them from conflicting, so the order does not matter.
pub(crate) fn replay<'a>(meta: &MetaKv<'a>, report: &mut MigrationReport) -> Result<ReplayState<'a>> {
    let mut state = ReplayState { keys: Overlay::new(*meta), pending: Vec::new() };
    for entry in meta.scan(TASKS) {
        let entry = entry?;
        let stored: BroadcastTask = entry.decode()?;
        if is_finished(&stored) {
            report.skip("broadcasts that are finished");
            continue;
        }
        let task = Task::new(&entry, stored)?;
        let name = task.name();
        match replay_task(&mut state.keys, &task, report)? {
            Outcome::Finished(subject) => report.unfinished.add(format!("{name} of {subject} is finished")),
            Outcome::NeedsAppend(subject, collection_id) => {
                report.unfinished.add(format!("{name} of {subject} is finished; Roost sends it to WALs that lack it"));
                state.pending.push(task.into_record(collection_id));
            }
            Outcome::Discarded(subject) => {
                report.unfinished.add(format!("{name} of {subject} is not done: repeat the call if it is needed"));
            }
            Outcome::Refused(reason) => report.refusals.add(format!(
                "{name} is unfinished, and {reason}: start Milvus again, let it finish, and stop it then"
            )),
        }
    }
    Ok(state)
}

fn is_finished(task: &BroadcastTask) -> bool {
    matches!(task.state(), BroadcastTaskState::Tombstone | BroadcastTaskState::Done)
}

/// Names the broadcasts that the coordinator has not finished.
pub(crate) fn open_broadcasts(meta: &MetaKv<'_>) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in meta.scan(TASKS) {
        let entry = entry?;
        let stored: BroadcastTask = entry.decode()?;
        if !is_finished(&stored) {
            names.push(Task::new(&entry, stored)?.name());
        }
    }
    Ok(names)
}

fn replay_task(keys: &mut Overlay<'_>, task: &Task, report: &mut MigrationReport) -> Result<Outcome> {
    use MessageType::*;
    if let Some(reason) = task.blocker() {
        return Ok(Outcome::Refused(reason));
    }
    match task.kind() {
        CreateCollection => collection::create(keys, task),
        DropCollection => collection::drop(keys, task),
        AlterCollection => collection::alter(keys, task, report),
        TruncateCollection => collection::truncate(keys, task),
        CreatePartition => collection::create_partition(keys, task),
        DropPartition => collection::drop_partition(keys, task),
        CreateDatabase => catalog::create_database(keys, task),
        AlterDatabase => catalog::alter_database(keys, task, report),
        DropDatabase => catalog::drop_database(keys, task),
        AlterAlias => catalog::alter_alias(keys, task),
        DropAlias => catalog::drop_alias(keys, task),
        CreateIndex => catalog::create_index(keys, task),
        AlterIndex => catalog::alter_index(keys, task),
        DropIndex => catalog::drop_index(keys, task),
        AlterUser => access::alter_user(keys, task),
        DropUser => access::drop_user(keys, task),
        AlterRole => access::alter_role(keys, task),
        DropRole => access::drop_role(keys, task),
        AlterUserRole | DropUserRole => access::change_membership(keys, task),
        AlterPrivilege | DropPrivilege => access::change_grant(keys, task),
        AlterPrivilegeGroup | DropPrivilegeGroup => access::change_group(keys, task),
        RestoreRbac if task.is_acked() => Ok(Outcome::Refused("a part of the users and roles may be restored")),
        RestoreRbac => Ok(Outcome::Discarded("users and roles".to_owned())),
        AlterLoadConfig => serving::load(keys, task),
        DropLoadConfig => serving::release(keys, task),
        AlterResourceGroup => serving::alter_groups(keys, task),
        DropResourceGroup => serving::drop_group(keys, task),
        Import => catalog::bulk_import(keys, task),
        // A node that has received the message merely flushes early.
        FlushAll => Ok(Outcome::Discarded("all collections".to_owned())),
        CommitImport | RollbackImport => Ok(Outcome::Refused("it commits or rolls back a bulk import")),
        AlterWal => Ok(Outcome::Refused("Roost cannot switch the WAL type")),
        AlterReplicateConfig => Ok(Outcome::Refused("Roost does not replicate between clusters")),
        _ => Ok(Outcome::Refused("Roost does not know this type of broadcast")),
    }
}

/// Passes the broadcasts that may not have reached all their WALs to Roost's broadcaster.
pub(crate) fn import(state: &ReplayState<'_>, records: &mut dyn RecordSink) -> Result<()> {
    for broadcast in &state.pending {
        records.add(Subject::Streaming(StreamingRecord { kind: Some(RecordKind::Broadcast(broadcast.clone())) }))?;
    }
    Ok(())
}
