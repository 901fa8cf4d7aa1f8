//! Random commands about the key space, workers, pchannels, broadcasts, backups and settings.

use prost::Message;

use super::picker::Picker;
use crate::pb::etcd::api;
use crate::pb::store::{Backup, BroadcastTask, WorkerRole};
use crate::pb::streaming::AckedCheckpoint;
use crate::state::access::operator::{self, ChangeOperator};
use crate::state::cluster::backup::{BACKUPS, BackupCommand};
use crate::state::cluster::backup::{BeginBackup, FailBackup, KeepBackup, RemoveBackup, RequestBackup};
use crate::state::cluster::settings::ChangeSettings;
use crate::state::cluster::worker::{DeregisterWorker, DrainWorker, FreezeWorkers};
use crate::state::engine::tables::*;
use crate::state::keyspace::KeyspaceCommand;
use crate::state::keyspace::{CompactHistory, ExpireLeases, GrantLease, ReclaimHistory, RevokeLease};
use crate::state::streaming::broadcast::{
    AbandonBroadcast, AnnounceCollections, BeginBroadcasts, FinishBroadcast, SweepBroadcasts,
};
use crate::state::streaming::broadcast::{AckBroadcast, ResourceKey, SubmitBroadcast};
use crate::state::streaming::pchannel::{
    AddPChannels, AssignPChannels, FinishAssignments, MarkUnavailable, PinPChannel,
};
use crate::state::testing::*;
use crate::state::tests::keyspace::support::{delete_command, delete_op, put_command, to_put_op, txn_command};
use crate::state::tests::worker::{ROOT, milvus_session, registration, session_key, set_root};
use crate::state::*;

/// Assigns all pchannels to a streaming node. `run` returns `None` if its apply version has no workers.
pub fn set_up(mut run: impl FnMut(Command) -> Option<Reply>) {
    run(set_root(ROOT));
    let register = WorkerCommand::Register(registration("first", WorkerRole::StreamingNode));
    let Some(registered) = run(Command::Worker(register)) else { return };
    let Reply::Worker(WorkerReply::Registered { server_id: node, .. }) = registered else { panic!("{registered:?}") };
    let names: Vec<String> = (0..3).map(pchannel_name).collect();
    let orders = names.iter().map(|name| AssignPChannel { name: name.clone(), term: 1, node }).collect();
    let taken = names.iter().map(|name| (name.clone(), 2)).collect();
    for command in [
        PChannelCommand::Add(AddPChannels { names }),
        PChannelCommand::Assign(AssignPChannels { assignments: orders }),
        PChannelCommand::AssignDone(FinishAssignments { accepted: taken }),
    ] {
        run(Command::PChannel(command));
    }
}

pub fn keys(picker: &mut Picker<'_>) -> Option<Command> {
    let id = i64::from(picker.below(3));
    let key = picker.name(&["a", "b", "c", "d"]);
    let put = api::PutRequest { key: key.clone().into(), value: "v".into(), lease: id, ..Default::default() };
    Some(Command::Keyspace(match picker.below(14) {
        0..=3 => put_command(&put),
        4 => {
            let key = session_key("streamingnode", id + 1);
            let value = milvus_session(id + 1, "streamingnode", "n:1", "");
            put_command(&api::PutRequest { key: key.into(), value: value.into(), ..put })
        }
        5 => delete_command(&api::DeleteRangeRequest { key: key.into(), range_end: "d".into(), ..Default::default() }),
        6 => txn_command(&api::TxnRequest { success: vec![to_put_op(put), delete_op("d", "")], ..Default::default() }),
        7 | 8 => KeyspaceCommand::GrantLease(GrantLease { id, ttl_s: 10 }),
        9 => KeyspaceCommand::RevokeLease(RevokeLease { id: picker.row(&LEASES)?.0 }),
        10 => {
            let (id, lease) = picker.row(&LEASES)?;
            KeyspaceCommand::ExpireLeases(ExpireLeases { leases: vec![(id, lease.generation)] })
        }
        11 => KeyspaceCommand::Compact(CompactHistory { revision: picker.row(&KEY_SPACE)?.1.revision - id }),
        _ => KeyspaceCommand::ReclaimHistory(ReclaimHistory),
    }))
}

pub fn workers(picker: &mut Picker<'_>) -> Option<Command> {
    let id = picker.row(&WORKERS).map_or(1, |((id, _), _)| id);
    let role = picker.pick(&[WorkerRole::StreamingNode, WorkerRole::StreamingNode, WorkerRole::QueryNode])?;
    Some(match picker.below(12) {
        0..=3 => Command::Worker(WorkerCommand::Register(registration(&picker.name(&["a", "b", "c"]), role))),
        4 => Command::Worker(WorkerCommand::Drain(DrainWorker { id, draining: picker.one_in(2) })),
        5 => Command::Worker(WorkerCommand::Freeze(FreezeWorkers { ids: vec![id], frozen: picker.one_in(2) })),
        6 | 7 => Command::Worker(WorkerCommand::Leave(DeregisterWorker { id })),
        8 => set_root(&picker.name(&[ROOT, ROOT, ROOT, "other"])),
        9 => alloc(3),
        _ => extend(picker.world.view().clock_ms().unwrap() + 3000),
    })
}

pub fn pchannels(picker: &mut Picker<'_>) -> Option<Command> {
    let (name, row) = picker.row(&PCHANNEL_ROWS)?;
    let ((node, _), _) = picker.row(&WORKERS)?;
    let term = picker.attempt(row.term);
    Some(Command::PChannel(match picker.below(9) {
        0..=2 => PChannelCommand::Assign(AssignPChannels { assignments: vec![AssignPChannel { name, term, node }] }),
        3..=5 => PChannelCommand::AssignDone(FinishAssignments { accepted: vec![(name, term)] }),
        6 => PChannelCommand::MarkUnavailable(MarkUnavailable { lost: vec![(name, term)] }),
        7 => PChannelCommand::Pin(PinPChannel { name, node: picker.one_in(2).then_some(node) }),
        _ => PChannelCommand::Add(AddPChannels { names: vec![pchannel_name(3)] }),
    }))
}

pub fn broadcasts(picker: &mut Picker<'_>) -> Option<Command> {
    let ids = picker.keys(&BROADCASTS, 3);
    Some(Command::Broadcast(match picker.below(24) {
        0 => BroadcastCommand::Submit(SubmitBroadcast {
            message_type: 5,
            payload: vec![1],
            properties: Vec::new(),
            vchannels: picker.collection()?.vchannels,
            keys: vec![ResourceKey::database("default", picker.one_in(2))],
            ack_sync_up: false,
        }),
        1 => BroadcastCommand::Abandon(AbandonBroadcast { id: *ids.first()? }),
        2 => BroadcastCommand::Sweep(SweepBroadcasts { ids }),
        3 => BroadcastCommand::Announce(AnnounceCollections {
            ids: picker.keys(&COLLECTIONS, 2),
            is_all: picker.one_in(4),
        }),
        _ => return deliver(picker),
    }))
}

/// Takes the next step of a pending broadcast, as the leader does.
pub fn deliver(picker: &mut Picker<'_>) -> Option<Command> {
    let pending: Vec<_> =
        picker.rows(&BROADCASTS).into_iter().map(|(_, task)| task).filter(BroadcastTask::is_pending).collect();
    pending.first()?;
    // After a restore, nodes acknowledge tasks that have not begun.
    let is_replayed = picker.one_in(16);
    let Some(BroadcastTask { id, channels, .. }) = pending.iter().find(|task| task.begun || is_replayed) else {
        return Some(Command::Broadcast(BroadcastCommand::Begin(BeginBroadcasts {
            ids: pending.iter().map(|task| task.id).collect(),
        })));
    };
    let checkpoint = AckedCheckpoint { time_tick: picker.ts, ..Default::default() }.encode_to_vec();
    let left = channels.iter().filter(|channel| !channel.acked);
    let most = if picker.one_in(8) { 1 } else { usize::MAX };
    let checkpoints: Vec<_> = left.take(most).map(|channel| (channel.vchannel.clone(), checkpoint.clone())).collect();
    Some(Command::Broadcast(if checkpoints.is_empty() {
        BroadcastCommand::Finish(FinishBroadcast { id: *id })
    } else {
        BroadcastCommand::Acked(AckBroadcast { id: *id, checkpoints, finish: !picker.one_in(8) })
    }))
}

pub fn backups(picker: &mut Picker<'_>) -> Option<Command> {
    Some(Command::Backup(match picker.below(8) {
        0 => BackupCommand::Request(RequestBackup),
        1 | 2 => BackupCommand::Begin(BeginBackup { series: 7 }),
        3 => BackupCommand::Fail(FailBackup { reason: "r".into() }),
        4 => BackupCommand::Remove(RemoveBackup { name: picker.row(&BACKUPS)?.0 }),
        _ => BackupCommand::Keep(KeepBackup {
            backup: Backup { ended_ms: 1, ..picker.row(&BACKUPS)?.1 }.encode_to_vec(),
        }),
    }))
}

pub fn settings(picker: &mut Picker<'_>) -> Option<Command> {
    let revision = picker.row(&SETTINGS_META).map_or(0, |(_, book)| book.revision) + u64::from(picker.one_in(8));
    let mut change = || (picker.name(&["a", "b", "c", "d"]), (!picker.one_in(3)).then(|| "v".to_owned()));
    let own = vec![change(), change()];
    Some(Command::Settings(ChangeSettings { revision, root: ROOT.into(), own, milvus: vec![change()] }))
}

pub fn operators(picker: &mut Picker<'_>) -> Option<Command> {
    let role = i32::from(!picker.one_in(4));
    let adds = picker.one_in(2);
    let changes_role = picker.one_in(2);
    let change = if adds {
        operator::AccountChange::Add { role, password_hash: "h".into() }
    } else if changes_role {
        operator::AccountChange::Role(role)
    } else {
        operator::AccountChange::Remove
    };
    Some(Command::Operator(ChangeOperator { name: picker.name(&["a", "b"]), change }))
}
