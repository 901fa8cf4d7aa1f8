//! Broadcasts that a coordinator has begun and not finished.
//!
//! Milvus saves a change as a task, appends its message to the logs, and changes its keys only when all logs have
//! acknowledged it. Roost changes its rows first, and the message follows. So an import makes the change of the keys
//! in an overlay, and leaves the rest of the appends to Roost's broadcaster. Each change may be made twice, because the
//! old coordinator may have made it already, or a part of it.
//!
//! Nodes act only on the messages in a collection's vchannels. Those that go only to the control channel are not sent
//! in either direction. Both coordinators accept the acknowledgement of a broadcast that they do not know.

mod access;
mod catalogue;
mod collection;
mod export;
mod overlay;
mod serving;
mod task;
#[cfg(test)]
mod tests;

use roost_core::pb::messages::MessageType;
use roost_core::pb::migration::record::Subject;
use roost_core::pb::migration::streaming_record::Kind as RecordKind;
use roost_core::pb::migration::{Broadcast, StreamingRecord};
use roost_core::pb::streaming::{BroadcastTask, BroadcastTaskState};

use crate::kinds::{Fate, Kind};
use crate::{Meta, Records, Report, Result};

pub(crate) use export::export;
use overlay::Overlay;
use task::Task;

const TASKS: &str = "streamingcoord-meta/broadcast-task/";

pub(crate) const KINDS: &[Kind] =
    &[Kind { prefix: TASKS, fate: Fate::Message("milvus.proto.streaming.BroadcastTask") }];

pub(crate) struct Settled<'a> {
    /// Milvus' keys as they would be after its coordinator had finished its broadcasts.
    pub keys: Overlay<'a>,
    /// The messages that logs may still lack.
    owed: Vec<Broadcast>,
}

/// What becomes of a task. The texts name its subject.
enum Outcome {
    Finished(String),
    /// Finished, and the collection with this id needs the message in its logs.
    Owed(String, i64),
    /// Neither the keys nor a node have changed, and the caller was never told of a success.
    NotDone(String),
    /// The text says why Roost cannot finish the task.
    Refused(&'static str),
}

/// Milvus' locks keep unfinished tasks from touching the same thing, so their order does not matter.
pub(crate) fn settle<'a>(meta: &Meta<'a>, report: &mut Report) -> Result<Settled<'a>> {
    let mut settled = Settled { keys: Overlay::new(*meta), owed: Vec::new() };
    for entry in meta.scan(TASKS) {
        let entry = entry?;
        let stored: BroadcastTask = entry.decode()?;
        if matches!(stored.state(), BroadcastTaskState::Tombstone | BroadcastTaskState::Done) {
            report.leave("broadcasts that are finished");
            continue;
        }
        let task = Task::new(&entry, stored)?;
        let name = task.name();
        match finish(&mut settled.keys, &task, report)? {
            Outcome::Finished(subject) => report.unfinished.add(format!("{name} of {subject} is finished")),
            Outcome::Owed(subject, collection_id) => {
                report.unfinished.add(format!("{name} of {subject} is finished; Roost sends it to logs that lack it"));
                settled.owed.push(task.into_record(collection_id));
            }
            Outcome::NotDone(subject) => {
                report.unfinished.add(format!("{name} of {subject} is not done: repeat the call if it is needed"));
            }
            Outcome::Refused(why) => report
                .refusals
                .add(format!("{name} is unfinished, and {why}: start Milvus again, let it finish, and stop it then")),
        }
    }
    Ok(settled)
}

fn finish(keys: &mut Overlay<'_>, task: &Task, report: &mut Report) -> Result<Outcome> {
    use MessageType::*;
    if let Some(why) = task.obstacle() {
        return Ok(Outcome::Refused(why));
    }
    match task.kind() {
        CreateCollection => collection::create(keys, task),
        DropCollection => collection::drop(keys, task),
        AlterCollection => collection::alter(keys, task, report),
        TruncateCollection => collection::truncate(keys, task),
        CreatePartition => collection::create_partition(keys, task),
        DropPartition => collection::drop_partition(keys, task),
        CreateDatabase => catalogue::create_database(keys, task),
        AlterDatabase => catalogue::alter_database(keys, task, report),
        DropDatabase => catalogue::drop_database(keys, task),
        AlterAlias => catalogue::alter_alias(keys, task),
        DropAlias => catalogue::drop_alias(keys, task),
        CreateIndex => catalogue::create_index(keys, task),
        AlterIndex => catalogue::alter_index(keys, task),
        DropIndex => catalogue::drop_index(keys, task),
        AlterUser => access::alter_user(keys, task),
        DropUser => access::drop_user(keys, task),
        AlterRole => access::alter_role(keys, task),
        DropRole => access::drop_role(keys, task),
        AlterUserRole | DropUserRole => access::change_membership(keys, task),
        AlterPrivilege | DropPrivilege => access::change_grant(keys, task),
        AlterPrivilegeGroup | DropPrivilegeGroup => access::change_group(keys, task),
        RestoreRbac if task.is_acked() => Ok(Outcome::Refused("a part of the users and roles may be restored")),
        RestoreRbac => Ok(Outcome::NotDone("users and roles".to_owned())),
        AlterLoadConfig => serving::load(keys, task),
        DropLoadConfig => serving::release(keys, task),
        AlterResourceGroup => serving::alter_groups(keys, task),
        DropResourceGroup => serving::drop_group(keys, task),
        Import => catalogue::bulk_import(keys, task),
        // A node that has the message only flushes earlier than it would have.
        FlushAll => Ok(Outcome::NotDone("all collections".to_owned())),
        CommitImport | RollbackImport => Ok(Outcome::Refused("it decides on a bulk import")),
        AlterWal => Ok(Outcome::Refused("Roost cannot change the kind of the logs")),
        AlterReplicateConfig => Ok(Outcome::Refused("Roost does not replicate between clusters")),
        _ => Ok(Outcome::Refused("Roost does not know this type of broadcast")),
    }
}

/// Hands the messages that logs may still lack to Roost's broadcaster.
pub(crate) fn import(settled: &Settled<'_>, records: &mut dyn Records) -> Result<()> {
    for broadcast in &settled.owed {
        records.add(Subject::Streaming(StreamingRecord { kind: Some(RecordKind::Broadcast(broadcast.clone())) }))?;
    }
    Ok(())
}
