//! Random commands about the key space, workers, pchannels, broadcasts, backups and settings.

use prost::Message;

use super::dice::Dice;
use crate::pb::etcd::api;
use crate::pb::store::{Backup, BroadcastTask, WorkerRole};
use crate::pb::streaming::AckedCheckpoint;
use crate::state::backup::{BACKUPS, BackupCommand};
use crate::state::broadcast::{Acked, ResourceKey, Submit};
use crate::state::keyspace::KeyspaceCommand;
use crate::state::operator::{self, ChangeOperator};
use crate::state::settings::ChangeSettings;
use crate::state::tables::*;
use crate::state::testing::*;
use crate::state::tests::keyspace::support::{delete_command, delete_op, put_command, put_of, txn_command};
use crate::state::tests::worker::{ROOT, found, milvus_session, registration, session_key};
use crate::state::*;

/// Gives all pchannels to a streaming node. `run` returns `None` if its apply version has no workers.
pub fn set_up(mut run: impl FnMut(Command) -> Option<Reply>) {
    run(found(ROOT));
    let register = WorkerCommand::Register(registration("first", WorkerRole::StreamingNode));
    let Some(registered) = run(Command::Worker(register)) else { return };
    let Reply::Worker(WorkerReply::Registered { server_id: node, .. }) = registered else { panic!("{registered:?}") };
    let names: Vec<String> = (0..3).map(pchannel_name).collect();
    let orders = names.iter().map(|name| AssignOrder { name: name.clone(), term: 1, node }).collect();
    let taken = names.iter().map(|name| (name.clone(), 2)).collect();
    for command in
        [PChannelCommand::Add { names }, PChannelCommand::Assign { orders }, PChannelCommand::AssignDone { taken }]
    {
        run(Command::PChannel(command));
    }
}

pub fn keys(dice: &mut Dice<'_>) -> Option<Command> {
    let (id, key) = (i64::from(dice.below(3)), dice.name(&["a", "b", "c", "d"]));
    let put = api::PutRequest { key: key.clone().into(), value: "v".into(), lease: id, ..Default::default() };
    Some(Command::Keyspace(match dice.below(14) {
        0..=3 => put_command(&put),
        4 => {
            let (key, value) =
                (session_key("streamingnode", id + 1), milvus_session(id + 1, "streamingnode", "n:1", ""));
            put_command(&api::PutRequest { key: key.into(), value: value.into(), ..put })
        }
        5 => delete_command(&api::DeleteRangeRequest { key: key.into(), range_end: "d".into(), ..Default::default() }),
        6 => txn_command(&api::TxnRequest { success: vec![put_of(put), delete_op("d", "")], ..Default::default() }),
        7 | 8 => KeyspaceCommand::GrantLease { id, ttl_s: 10 },
        9 => KeyspaceCommand::RevokeLease { id: dice.row(&LEASES)?.0 },
        10 => {
            let (id, lease) = dice.row(&LEASES)?;
            KeyspaceCommand::ExpireLeases { leases: vec![(id, lease.generation)] }
        }
        11 => KeyspaceCommand::Compact { revision: dice.row(&KEY_SPACE)?.1.revision - id },
        _ => KeyspaceCommand::ReclaimHistory,
    }))
}

pub fn workers(dice: &mut Dice<'_>) -> Option<Command> {
    let id = dice.row(&WORKERS).map_or(1, |((id, _), _)| id);
    let role = dice.pick(&[WorkerRole::StreamingNode, WorkerRole::StreamingNode, WorkerRole::QueryNode])?;
    Some(match dice.below(12) {
        0..=3 => Command::Worker(WorkerCommand::Register(registration(&dice.name(&["a", "b", "c"]), role))),
        4 => Command::Worker(WorkerCommand::Drain { id, draining: dice.one_in(2) }),
        5 => Command::Worker(WorkerCommand::Freeze { ids: vec![id], frozen: dice.one_in(2) }),
        6 | 7 => Command::Worker(WorkerCommand::Leave { id }),
        8 => found(&dice.name(&[ROOT, ROOT, ROOT, "other"])),
        9 => alloc(3),
        _ => extend(dice.world.view().clock_ms().unwrap() + 3000),
    })
}

pub fn pchannels(dice: &mut Dice<'_>) -> Option<Command> {
    let ((name, row), ((node, _), _)) = (dice.row(&PCHANNEL_ROWS)?, dice.row(&WORKERS)?);
    let term = dice.attempt(row.term);
    Some(Command::PChannel(match dice.below(9) {
        0..=2 => PChannelCommand::Assign { orders: vec![AssignOrder { name, term, node }] },
        3..=5 => PChannelCommand::AssignDone { taken: vec![(name, term)] },
        6 => PChannelCommand::MarkUnavailable { lost: vec![(name, term)] },
        7 => PChannelCommand::Pin { name, node: dice.one_in(2).then_some(node) },
        _ => PChannelCommand::Add { names: vec![pchannel_name(3)] },
    }))
}

pub fn broadcasts(dice: &mut Dice<'_>) -> Option<Command> {
    let ids = dice.keys(&BROADCASTS, 3);
    Some(Command::Broadcast(match dice.below(24) {
        0 => BroadcastCommand::Submit(Submit {
            message_type: 5,
            payload: vec![1],
            properties: Vec::new(),
            vchannels: dice.collection()?.vchannels,
            keys: vec![ResourceKey::database("default", dice.one_in(2))],
            ack_sync_up: false,
        }),
        1 => BroadcastCommand::Abandon { id: *ids.first()? },
        2 => BroadcastCommand::Sweep { ids },
        3 => BroadcastCommand::Announce { ids: dice.keys(&COLLECTIONS, 2), is_all: dice.one_in(4) },
        _ => return deliver(dice),
    }))
}

/// Takes the next step of a pending broadcast, as the leader does.
pub fn deliver(dice: &mut Dice<'_>) -> Option<Command> {
    let pending: Vec<_> =
        dice.rows(&BROADCASTS).into_iter().map(|(_, task)| task).filter(BroadcastTask::is_pending).collect();
    pending.first()?;
    // After a restore, nodes acknowledge tasks that have not begun.
    let is_replayed = dice.one_in(16);
    let Some(BroadcastTask { id, channels, .. }) = pending.iter().find(|task| task.begun || is_replayed) else {
        return Some(Command::Broadcast(BroadcastCommand::Begin { ids: pending.iter().map(|task| task.id).collect() }));
    };
    let checkpoint = AckedCheckpoint { time_tick: dice.ts, ..Default::default() }.encode_to_vec();
    let left = channels.iter().filter(|channel| !channel.acked);
    let most = if dice.one_in(8) { 1 } else { usize::MAX };
    let checkpoints: Vec<_> = left.take(most).map(|channel| (channel.vchannel.clone(), checkpoint.clone())).collect();
    Some(Command::Broadcast(match checkpoints.is_empty() {
        true => BroadcastCommand::Finish { id: *id },
        false => BroadcastCommand::Acked(Acked { id: *id, checkpoints, finish: !dice.one_in(8) }),
    }))
}

pub fn backups(dice: &mut Dice<'_>) -> Option<Command> {
    Some(Command::Backup(match dice.below(8) {
        0 => BackupCommand::Ask,
        1 | 2 => BackupCommand::Begin { series: 7 },
        3 => BackupCommand::Fail { reason: "r".into() },
        4 => BackupCommand::Remove { name: dice.row(&BACKUPS)?.0 },
        _ => BackupCommand::Keep(Backup { ended_ms: 1, ..dice.row(&BACKUPS)?.1 }.encode_to_vec()),
    }))
}

pub fn settings(dice: &mut Dice<'_>) -> Option<Command> {
    let revision = dice.row(&SETTING_BOOK).map_or(0, |(_, book)| book.revision) + u64::from(dice.one_in(8));
    let mut change = || (dice.name(&["a", "b", "c", "d"]), (!dice.one_in(3)).then(|| "v".to_owned()));
    let own = vec![change(), change()];
    Some(Command::Settings(ChangeSettings { revision, root: ROOT.into(), own, milvus: vec![change()] }))
}

pub fn operators(dice: &mut Dice<'_>) -> Option<Command> {
    let role = i32::from(!dice.one_in(4));
    let change = match (dice.one_in(2), dice.one_in(2)) {
        (true, _) => operator::Change::Add { role, password_hash: "h".into() },
        (false, true) => operator::Change::Role(role),
        (false, false) => operator::Change::Remove,
    };
    Some(Command::Operator(ChangeOperator { name: dice.name(&["a", "b"]), change }))
}
