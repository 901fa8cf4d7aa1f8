//! Hands the messages that Roost still owes to the logs to Milvus' broadcaster.
//!
//! Milvus keeps no order among the tasks that it finds at its start, and stops if two of them need the same lock. It
//! also makes the change of each task once more. So a collection gets at most one task, which must be its last change.

use std::collections::BTreeMap;
use std::io;

use prost::Message as _;
use roost_core::pb::messages::{AlterCollectionMessageHeader, MessageType};
use roost_core::pb::schema::DataType;
use roost_core::pb::store::{self, BroadcastState};
use roost_core::pb::streaming::{AckedCheckpoint, BroadcastTask, BroadcastTaskState};
use roost_core::state::broadcast::ResourceKey;
use roost_core::state::broadcast::message::{self, HEADER, Original, VCHANNEL};
use roost_core::state::{View, keyspace};

use super::TASKS;
use super::collection::MASK_SCHEMA;
use crate::streaming::control_pchannel;
use crate::{Report, Result, Target};

const PAGE: usize = 1024;
const DRAIN: &str = "start the streaming nodes under Roost until `roostctl broadcast list` is empty";

pub(crate) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    let mut pending = pending_by_collection(view, report)?;
    let control = message::control_channel(&control_pchannel(view)?);
    let mut export = Export { view, target, report, control };
    for database in view.databases(None, usize::MAX)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            if let Some(row) = view.collection_by_id(id)? {
                export.collection(&database.name, &row, pending.remove(&id).unwrap_or_default())?;
            }
        }
    }
    pending.into_iter().try_for_each(|(id, tasks)| export.dropped(id, tasks))
}

/// Returns the pending tasks on which nodes act, in their order.
fn pending_by_collection(view: &View<'_>, report: &mut Report) -> io::Result<BTreeMap<i64, Vec<store::BroadcastTask>>> {
    let broadcasts = view.broadcasts();
    let mut found = BTreeMap::<_, Vec<_>>::new();
    let mut after = None;
    loop {
        let page = broadcasts.ids(BroadcastState::Pending, after, PAGE)?;
        let Some(last) = page.last() else { return Ok(found) };
        after = Some(*last);
        for id in page {
            let Some(task) = broadcasts.task(id)? else { continue };
            if !task.own {
                note_foreign(&task, report);
            } else if nodes_act_on(view, &task)? {
                found.entry(task.subject_id).or_default().push(task);
            } else {
                report.leave("pending messages on which no node acts");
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

/// Milvus would take a caller's message for a change of its catalogue, which Roost has not made.
fn note_foreign(task: &store::BroadcastTask, report: &mut Report) {
    let name = name(task);
    if task.begun && kind(task) != MessageType::FlushAll {
        report.refusals.add(format!("{name} may be in some of its logs and not in others: {DRAIN}"));
    } else {
        report.unfinished.add(format!("{name} is not done: repeat the call if it is needed"));
    }
}

fn nodes_act_on(view: &View<'_>, task: &store::BroadcastTask) -> io::Result<bool> {
    use MessageType::*;
    Ok(match kind(task) {
        CreateCollection | DropCollection | TruncateCollection | CreatePartition | DropPartition => true,
        AlterCollection => schema_change(view.broadcasts().message(task.id)?.unwrap_or_default()).is_some(),
        _ => false,
    })
}

/// Reduces an alteration to its change of the schema. Its other parts may be outdated.
fn schema_change(mut alteration: store::BroadcastMessage) -> Option<store::BroadcastMessage> {
    let property = alteration.properties.iter_mut().find(|property| property.key == HEADER)?;
    let mut header: AlterCollectionMessageHeader = message::decoded(&property.value)?;
    let paths = &mut header.update_mask.as_mut()?.paths;
    paths.retain(|path| path == MASK_SCHEMA);
    if paths.is_empty() {
        return None;
    }
    property.value = message::encoded(&header);
    Some(alteration)
}

struct Export<'e, 'v, 't> {
    view: &'e View<'v>,
    target: &'e mut Target<'t>,
    report: &'e mut Report,
    control: String,
}

impl Export<'_, '_, '_> {
    fn collection(&mut self, database: &str, row: &store::Collection, tasks: Vec<store::BroadcastTask>) -> Result<()> {
        let subject = format!("the collection {database}.{}", row.name);
        let locks = [ResourceKey::database(database, true), ResourceKey::collection(database, &row.name)];
        let (creations, changes): (Vec<_>, Vec<_>) =
            tasks.into_iter().partition(|task| kind(task) == MessageType::CreateCollection);
        let unopened = self.unopened(row)?;
        // A collection that has returned may still owe its drop to its old vchannels. Milvus would drop it again.
        let owes_drop = changes.iter().any(|task| kind(task) == MessageType::DropCollection);
        if unopened.is_empty() && !owes_drop && changes.len() <= 1 {
            creations.iter().for_each(|_| self.report.leave("pending messages on which no node acts"));
            return changes.into_iter().try_for_each(|task| self.hand_over(task, &locks, &subject));
        }
        let is_unseen = unopened.len() == row.vchannels.len()
            && !creations.iter().chain(&changes).any(|task| task.begun)
            && !self.is_known_to_nodes(row)?;
        if owes_drop || !(changes.is_empty() || is_unseen) {
            self.report.refusals.add(format!("several messages about {subject} have not reached its logs: {DRAIN}"));
        } else if row.decoded_schema()?.fields.iter().any(|field| field.data_type() == DataType::Text) {
            self.report.refusals.add(format!("{subject} has a Text field, which stops streaming nodes: drop it"));
        } else {
            changes.iter().for_each(|_| self.report.leave("pending messages that a collection's creation contains"));
            let task = self.creation(row.id, unopened, creations);
            self.write(task, &self.view.broadcasts().creation(row)?, &locks, &subject)?;
        }
        Ok(())
    }

    /// Returns the vchannels without a checkpoint, for which no node could find a place to begin reading.
    fn unopened(&self, row: &store::Collection) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for vchannel in &row.vchannels {
            if self.view.segments().checkpoint(vchannel)?.is_none() {
                found.push(vchannel.clone());
            }
        }
        Ok(found)
    }

    /// A node that opens a log for the first time asks for its collections, and then ignores their creation.
    fn is_known_to_nodes(&self, row: &store::Collection) -> io::Result<bool> {
        let root = self.target.root_path;
        for (pchannel, vchannel) in row.pchannels.iter().zip(&row.vchannels) {
            let key = format!("{root}/meta/streamingnode-meta/wal/{pchannel}/vchannel/{vchannel}");
            if keyspace::get(self.view.as_ref(), key.as_bytes())?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Milvus moves a checkpoint forward to the creation, so no other vchannel may get it. It also stops at the
    /// acknowledgement of a vchannel that the task lacks, so a task with other vchannels needs another id.
    fn creation(&self, id: i64, unopened: Vec<String>, pending: Vec<store::BroadcastTask>) -> store::BroadcastTask {
        let may_stay = |channel: &store::BroadcastChannel| {
            checkpoint(channel).is_some() || channel.vchannel == self.control || unopened.contains(&channel.vchannel)
        };
        if let Some(task) = pending.into_iter().find(|task| task.channels.iter().all(may_stay)) {
            return task;
        }
        store::BroadcastTask {
            id,
            message_type: MessageType::CreateCollection.into(),
            channels: unopened.into_iter().map(unacknowledged).collect(),
            ..store::BroadcastTask::default()
        }
    }

    /// Only the drop matters, and it locks no name: a new collection may have it.
    fn dropped(&mut self, id: i64, mut tasks: Vec<store::BroadcastTask>) -> Result<()> {
        let drops: Vec<_> = tasks.extract_if(.., |task| kind(task) == MessageType::DropCollection).collect();
        tasks.iter().for_each(|_| self.report.leave("pending messages about dropped collections"));
        drops.into_iter().try_for_each(|task| self.hand_over(task, &[], &format!("the dropped collection {id}")))
    }

    fn hand_over(&mut self, task: store::BroadcastTask, locks: &[ResourceKey], subject: &str) -> Result<()> {
        let carried = self.view.broadcasts().message(task.id)?;
        let carried = match kind(&task) {
            MessageType::AlterCollection => carried.and_then(schema_change),
            _ => carried,
        };
        let carried = carried.ok_or_else(|| io::Error::other(format!("broadcast {} has no message", task.id)))?;
        self.write(task, &carried, locks, subject)
    }

    fn write(
        &mut self,
        mut task: store::BroadcastTask,
        carried: &store::BroadcastMessage,
        locks: &[ResourceKey],
        subject: &str,
    ) -> Result<()> {
        // Milvus takes the time of a change from the control channel.
        if task.channels.iter().all(|channel| channel.vchannel != self.control) {
            task.channels.push(unacknowledged(self.control.clone()));
        }
        let keys = locks.iter().cloned().chain([ResourceKey::cluster(true)]);
        let row = |ResourceKey { domain, key, shared }| store::ResourceKey { domain: domain.into(), key, shared };
        task.keys = keys.map(row).collect();
        let mut message = Original::new(&task, carried).copy_for("");
        message.properties.remove(VCHANNEL);
        let checkpoints: Vec<_> = task.channels.iter().map(checkpoint).collect();
        let stored = BroadcastTask {
            message: Some(message),
            state: BroadcastTaskState::Pending.into(),
            acked_vchannel_bitmap: checkpoints.iter().map(|checkpoint| u8::from(checkpoint.is_some())).collect(),
            acked_checkpoints: checkpoints.into_iter().map(Option::unwrap_or_default).collect(),
        };
        self.report.unfinished.add(format!("{} of {subject}: Milvus sends it to logs that lack it", name(&task)));
        self.target.put(&format!("{TASKS}{}", task.id), stored.encode_to_vec())
    }
}

fn unacknowledged(vchannel: String) -> store::BroadcastChannel {
    store::BroadcastChannel { vchannel, ..Default::default() }
}

/// Returns the acknowledgement if it has all that Milvus needs. Otherwise the message is appended once more.
fn checkpoint(channel: &store::BroadcastChannel) -> Option<AckedCheckpoint> {
    let mut checkpoint = AckedCheckpoint::decode(channel.checkpoint.as_slice()).ok()?;
    let id = checkpoint.message_id.clone()?;
    checkpoint.last_confirmed_message_id.get_or_insert(id);
    (channel.acked && checkpoint.time_tick > 0).then_some(checkpoint)
}
