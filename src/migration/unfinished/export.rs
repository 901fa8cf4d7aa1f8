//! Exports Roost's pending broadcasts as tasks for Milvus' broadcaster.
//!
//! At startup, Milvus recovers its tasks in no particular order, and stops if two need the same lock. It also reapplies
//! each task's change. A collection can therefore have at most one task, which must be its latest change.

use std::collections::BTreeMap;
use std::io;

use prost::Message as _;
use roost_state_machine::pb::messages::{AlterCollectionMessageHeader, MessageType};
use roost_state_machine::pb::store::{self, BroadcastState};
use roost_state_machine::pb::streaming::{AckedCheckpoint, BroadcastTask, BroadcastTaskState};
use roost_state_machine::state::streaming::broadcast::ResourceKey;
use roost_state_machine::state::streaming::broadcast::message::{self, HEADER, MessageTemplate, VCHANNEL};
use roost_state_machine::state::{View, keyspace};

use super::collection::MASK_SCHEMA;
use super::task::TASKS;
use crate::streaming::control_pchannel;
use crate::{KvSink, MigrationReport, Result};

const PAGE_SIZE: usize = 1024;
const ADVICE: &str = "start the streaming nodes under Roost until `roostctl broadcast list` is empty";

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    let mut pending = pending_by_collection(view, report)?;
    let cchannel = message::control_channel(&control_pchannel(view)?);
    let mut exporter = Exporter { view, sink, report, cchannel };
    for database in view.databases(None, usize::MAX)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            if let Some(row) = view.collection_by_id(id)? {
                exporter.export_live(&database.name, &row, pending.remove(&id).unwrap_or_default())?;
            }
        }
    }
    pending.into_iter().try_for_each(|(id, tasks)| exporter.export_dropped(id, tasks))
}

/// Returns the pending tasks that Roost itself started (`own`) and that nodes act on, in order, by collection id.
fn pending_by_collection(
    view: &View<'_>,
    report: &mut MigrationReport,
) -> io::Result<BTreeMap<i64, Vec<store::BroadcastTask>>> {
    let broadcasts = view.broadcasts();
    let mut pending = BTreeMap::<_, Vec<_>>::new();
    let mut after = None;
    loop {
        let page = broadcasts.ids(BroadcastState::Pending, after, PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(pending) };
        after = Some(*last);
        for id in page {
            let Some(task) = broadcasts.task(id)? else { continue };
            if !task.own {
                report_external(&task, report);
            } else if affects_nodes(view, &task)? {
                pending.entry(task.subject_id).or_default().push(task);
            } else {
                report.skip("pending messages on which no node acts");
            }
        }
    }
}

fn kind(task: &store::BroadcastTask) -> MessageType {
    MessageType::try_from(task.message_type).unwrap_or_default()
}

fn name(task: &store::BroadcastTask) -> String {
    format!("broadcast {} ({})", task.id, kind(task).as_str_name())
}

/// A broadcast from an external caller is not exported: Milvus would apply a catalog change that Roost has not made.
fn report_external(task: &store::BroadcastTask, report: &mut MigrationReport) {
    let name = name(task);
    if task.begun && kind(task) != MessageType::FlushAll {
        report.refusals.add(format!("{name} may have reached only some of its WALs: {ADVICE}"));
    } else {
        report.unfinished.add(format!("{name} is not done: repeat the call if it is needed"));
    }
}

fn affects_nodes(view: &View<'_>, task: &store::BroadcastTask) -> io::Result<bool> {
    use MessageType::*;
    Ok(match kind(task) {
        CreateCollection | DropCollection | TruncateCollection | CreatePartition | DropPartition => true,
        AlterCollection => schema_change(view.broadcasts().message(task.id)?.unwrap_or_default()).is_some(),
        _ => false,
    })
}

/// Reduces an AlterCollection message to its schema change, if any. Its other updates may be stale.
fn schema_change(mut alteration: store::BroadcastMessage) -> Option<store::BroadcastMessage> {
    let property = alteration.properties.iter_mut().find(|property| property.key == HEADER)?;
    let mut header: AlterCollectionMessageHeader = message::decode_header(&property.value)?;
    let paths = &mut header.update_mask.as_mut()?.paths;
    paths.retain(|path| path == MASK_SCHEMA);
    if paths.is_empty() {
        return None;
    }
    property.value = message::encode_header(&header);
    Some(alteration)
}

struct Exporter<'e, 'v, 't> {
    view: &'e View<'v>,
    sink: &'e mut KvSink<'t>,
    report: &'e mut MigrationReport,
    cchannel: String,
}

impl Exporter<'_, '_, '_> {
    fn export_live(&mut self, database: &str, row: &store::Collection, tasks: Vec<store::BroadcastTask>) -> Result<()> {
        let subject = format!("the collection {database}.{}", row.name);
        let locks = [ResourceKey::database(database, true), ResourceKey::collection(database, &row.name)];
        let (creations, changes): (Vec<_>, Vec<_>) =
            tasks.into_iter().partition(|task| kind(task) == MessageType::CreateCollection);
        let unopened = self.unopened_vchannels(row)?;
        // A collection recovered by undrop may have a drop pending on its old vchannels. Milvus would drop it again.
        let has_drop = changes.iter().any(|task| kind(task) == MessageType::DropCollection);
        if unopened.is_empty() && !has_drop && changes.len() <= 1 {
            for _ in &creations {
                self.report.skip("pending messages on which no node acts");
            }
            return changes.into_iter().try_for_each(|task| self.export_task(task, &locks, &subject));
        }
        // If no message can have reached a node (`begun`), one CreateCollection with the current state replaces all.
        let is_untouched = unopened.len() == row.vchannels.len()
            && !creations.iter().chain(&changes).any(|task| task.begun)
            && !self.is_known_to_nodes(row)?;
        if has_drop || !(changes.is_empty() || is_untouched) {
            self.report.refusals.add(format!("several messages about {subject} have not reached its WALs: {ADVICE}"));
        } else if !row.is_safe_for_wal(self.view.as_ref(), self.view.rules()?)? {
            self.report.refusals.add(format!("{subject} has a Text field, which stops streaming nodes: drop it"));
        } else {
            for _ in &changes {
                self.report.skip("pending messages that a collection's creation contains");
            }
            let task = self.create_task(row.id, unopened, creations);
            self.put_task(task, &self.view.broadcasts().create_collection_message(row)?, &locks, &subject)?;
        }
        Ok(())
    }

    /// Returns the vchannels that have no checkpoint, so that no node would know where to start reading.
    fn unopened_vchannels(&self, row: &store::Collection) -> io::Result<Vec<String>> {
        let mut vchannels = Vec::new();
        for vchannel in &row.vchannels {
            if self.view.segments().checkpoint(vchannel)?.is_none() {
                vchannels.push(vchannel.clone());
            }
        }
        Ok(vchannels)
    }

    /// Whether a streaming node knows the collection from its first WAL open, and would ignore its CreateCollection.
    fn is_known_to_nodes(&self, row: &store::Collection) -> io::Result<bool> {
        let root = self.sink.root_path;
        for (pchannel, vchannel) in row.pchannels.iter().zip(&row.vchannels) {
            let key = format!("{root}/meta/streamingnode-meta/wal/{pchannel}/vchannel/{vchannel}");
            if keyspace::get(self.view.as_ref(), key.as_bytes())?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Builds the CreateCollection task, for unopened vchannels only, since Milvus moves their checkpoints to it.
    /// Milvus stops on an ack from a vchannel outside the task, so a task with different vchannels needs a new id.
    fn create_task(&self, id: i64, unopened: Vec<String>, pending: Vec<store::BroadcastTask>) -> store::BroadcastTask {
        let can_reuse = |channel: &store::BroadcastChannel| {
            checkpoint(channel).is_some() || channel.vchannel == self.cchannel || unopened.contains(&channel.vchannel)
        };
        if let Some(task) = pending.into_iter().find(|task| task.channels.iter().all(can_reuse)) {
            return task;
        }
        store::BroadcastTask {
            id,
            message_type: MessageType::CreateCollection.into(),
            channels: unopened.into_iter().map(unacked_channel).collect(),
            ..store::BroadcastTask::default()
        }
    }

    /// Exports only the drop. It takes no lock on the name, which a new collection may have reused.
    fn export_dropped(&mut self, id: i64, mut tasks: Vec<store::BroadcastTask>) -> Result<()> {
        let drops: Vec<_> = tasks.extract_if(.., |task| kind(task) == MessageType::DropCollection).collect();
        for _ in &tasks {
            self.report.skip("pending messages about dropped collections");
        }
        drops.into_iter().try_for_each(|task| self.export_task(task, &[], &format!("the dropped collection {id}")))
    }

    fn export_task(&mut self, task: store::BroadcastTask, locks: &[ResourceKey], subject: &str) -> Result<()> {
        let content = self.view.broadcasts().message(task.id)?;
        let content = match kind(&task) {
            MessageType::AlterCollection => content.and_then(schema_change),
            _ => content,
        };
        let content = content.ok_or_else(|| io::Error::other(format!("broadcast {} has no message", task.id)))?;
        self.put_task(task, &content, locks, subject)
    }

    fn put_task(
        &mut self,
        mut task: store::BroadcastTask,
        content: &store::BroadcastMessage,
        locks: &[ResourceKey],
        subject: &str,
    ) -> Result<()> {
        // Milvus takes a change's timestamp from the control channel.
        if task.channels.iter().all(|channel| channel.vchannel != self.cchannel) {
            task.channels.push(unacked_channel(self.cchannel.clone()));
        }
        let keys = locks.iter().cloned().chain([ResourceKey::cluster(true)]);
        let to_row = |ResourceKey { domain, key, shared }| store::ResourceKey { domain: domain.into(), key, shared };
        task.keys = keys.map(to_row).collect();
        let mut message = MessageTemplate::new(&task, content).copy_for("");
        message.properties.remove(VCHANNEL);
        let checkpoints: Vec<_> = task.channels.iter().map(checkpoint).collect();
        let stored = BroadcastTask {
            message: Some(message),
            state: BroadcastTaskState::Pending.into(),
            acked_vchannel_bitmap: checkpoints.iter().map(|checkpoint| u8::from(checkpoint.is_some())).collect(),
            acked_checkpoints: checkpoints.into_iter().map(Option::unwrap_or_default).collect(),
        };
        self.report.unfinished.add(format!("{} of {subject}: Milvus sends it to WALs that lack it", name(&task)));
        self.sink.put(&format!("{TASKS}{}", task.id), stored.encode_to_vec())
    }
}

fn unacked_channel(vchannel: String) -> store::BroadcastChannel {
    store::BroadcastChannel { vchannel, ..Default::default() }
}

/// Returns the ack checkpoint if it has every field that Milvus needs. Otherwise Milvus appends the message again.
fn checkpoint(channel: &store::BroadcastChannel) -> Option<AckedCheckpoint> {
    let mut checkpoint = AckedCheckpoint::decode(channel.checkpoint.as_slice()).ok()?;
    let id = checkpoint.message_id.clone()?;
    checkpoint.last_confirmed_message_id.get_or_insert(id);
    (channel.acked && checkpoint.time_tick > 0).then_some(checkpoint)
}
