//! The Raft host's own replicated state: each node's disk id, the apply version (cluster-wide feature version), and
//! alarms. It is stored in `Space::SYSTEM`, included in snapshots and covered by the state hash.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::ops::ControlFlow;

use roost_machine::system::{INITIAL_VERSION_KEY, VERSION_KEY};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::apply::StateHash;
use crate::codec;
use crate::kv::{Read, Space, Txn};
use crate::lineage::Lineage;
use crate::types::NodeId;

pub use roost_machine::system::{FIRST_APPLY_VERSION, apply_version};

/// A condition that needs attention until an operator or the node itself clears it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AlarmKind {
    /// A member's disk is nearly full. Unless the other voters form a majority, only urgent proposals are accepted.
    NoSpace,
    /// A member's state hash differed from the majority's at the same applied index. Node id 0 means that no majority
    /// agrees on a hash.
    Corrupt,
}

impl AlarmKind {
    pub const ALL: [AlarmKind; 2] = [AlarmKind::NoSpace, AlarmKind::Corrupt];
}

impl fmt::Display for AlarmKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        })
    }
}

/// One raised alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alarm {
    pub kind: AlarmKind,
    pub node: NodeId,
}

/// The cluster's record of a node, except its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The random id of the node's disk. Any other disk under this node id is rejected.
    pub incarnation: u64,
    /// The highest apply version that the node's binary can execute.
    pub apply_version: u32,
    /// The node was removed permanently, and its id is never reused.
    pub retired: bool,
}

/// A node's name and how it joined the cluster. The record is kept after the node is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    pub name: String,
    pub peer: String,
    /// The members that this node replaces.
    pub replaces: BTreeSet<NodeId>,
    /// Whether the node is waiting to be promoted to voter, which the leader does once it has caught up.
    pub awaits_vote: bool,
}

/// A change to the host's replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemCommand {
    /// A node announces its disk and the highest apply version that it supports.
    Announce {
        node: NodeId,
        incarnation: u64,
        apply_version: u32,
    },
    /// Later entries are executed by this version, unless the current one is higher.
    RaiseApplyVersion {
        version: u32,
    },
    /// A removed node's id is retired.
    Retire {
        node: NodeId,
    },
    RaiseAlarm(Alarm),
    ClearAlarm(Alarm),
    /// The leader's state hash at an earlier index at which every node ended a batch. This command changes nothing. A
    /// node with another hash at that index compares it with those of the voters.
    CompareHash {
        at: u64,
        hash: StateHash,
    },
    /// Stores a node's enrolment.
    Enrol {
        node: NodeId,
        enrolment: Enrolment,
    },
    /// Stores, once, what tells this cluster from restored copies of it.
    RecordLineage(Lineage),
}

impl fmt::Display for SystemCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SystemCommand::Announce { node, incarnation, apply_version } => {
                write!(f, "Announce(node {node}, disk {incarnation:016x}, apply version {apply_version})")
            }
            SystemCommand::RaiseApplyVersion { version } => write!(f, "RaiseApplyVersion({version})"),
            SystemCommand::Retire { node } => write!(f, "Retire(node {node})"),
            SystemCommand::RaiseAlarm(alarm) => write!(f, "RaiseAlarm({}, node {})", alarm.kind, alarm.node),
            SystemCommand::ClearAlarm(alarm) => write!(f, "ClearAlarm({}, node {})", alarm.kind, alarm.node),
            SystemCommand::CompareHash { at, hash } => write!(f, "CompareHash(index {at}, {hash})"),
            SystemCommand::Enrol { node, enrolment } => write!(f, "Enrol(node {node}, {})", enrolment.name),
            SystemCommand::RecordLineage(lineage) => write!(f, "RecordLineage(epoch {:016x})", lineage.epoch),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemReply {
    Done,
    /// The node id belongs to another disk, or is retired.
    Refused(String),
}

/// From this apply version on, a new cluster records the version that it began with. The row is in the state hash.
const INITIAL_VERSION_SINCE: u32 = 10;
const NODE_PREFIX: &[u8] = b"node/";
const ENROLMENT_PREFIX: &[u8] = b"enrolment/";
const ALARM_PREFIX: &[u8] = b"alarm/";

fn node_key(node: NodeId) -> Vec<u8> {
    [NODE_PREFIX, &node.to_be_bytes()].concat()
}

fn alarm_key(alarm: Alarm) -> Vec<u8> {
    [ALARM_PREFIX, &[alarm.kind as u8], &alarm.node.to_be_bytes()].concat()
}

pub fn member_record(read: &dyn Read, node: NodeId) -> io::Result<Option<MemberRecord>> {
    read.get(Space::SYSTEM, &node_key(node))?.map(|bytes| codec::decode(&bytes)).transpose()
}

/// Returns the records of all present and former nodes.
pub(crate) fn member_records(read: &dyn Read) -> io::Result<BTreeMap<NodeId, MemberRecord>> {
    scan_by_node(read, NODE_PREFIX)
}

pub(crate) fn enrolments(read: &dyn Read) -> io::Result<BTreeMap<NodeId, Enrolment>> {
    scan_by_node(read, ENROLMENT_PREFIX)
}

fn scan_by_node<T: DeserializeOwned>(read: &dyn Read, prefix: &[u8]) -> io::Result<BTreeMap<NodeId, T>> {
    let mut rows = BTreeMap::new();
    read.scan_prefix(Space::SYSTEM, prefix, &mut |key, value| {
        let node = key.last_chunk().ok_or_else(|| codec::corrupt("the key of a node has no id"))?;
        rows.insert(NodeId::from_be_bytes(*node), codec::decode(value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(rows)
}

/// Deletes the disks, names and alarms of all nodes, as the first step of creating a new cluster.
pub(crate) fn delete_nodes(txn: &mut Txn<'_>) -> io::Result<()> {
    for prefix in [NODE_PREFIX, ENROLMENT_PREFIX, ALARM_PREFIX] {
        let mut keys = Vec::new();
        txn.scan_prefix(Space::SYSTEM, prefix, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        for key in keys {
            txn.delete(Space::SYSTEM, key);
        }
    }
    Ok(())
}

pub fn alarms(read: &dyn Read) -> io::Result<Vec<Alarm>> {
    let mut alarms = Vec::new();
    read.scan_prefix(Space::SYSTEM, ALARM_PREFIX, &mut |_, value| {
        alarms.push(codec::decode(value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(alarms)
}

pub fn apply(command: &SystemCommand, txn: &mut Txn<'_>) -> io::Result<SystemReply> {
    match command {
        SystemCommand::Announce { node, incarnation, apply_version } => {
            announce(txn, *node, *incarnation, *apply_version)
        }
        SystemCommand::RaiseApplyVersion { version } => {
            let previous = apply_version(txn)?;
            if previous == FIRST_APPLY_VERSION && *version >= INITIAL_VERSION_SINCE {
                txn.put(Space::SYSTEM, INITIAL_VERSION_KEY, codec::encode(version)?);
            }
            txn.put(Space::SYSTEM, VERSION_KEY, codec::encode(&previous.max(*version))?);
            Ok(SystemReply::Done)
        }
        SystemCommand::Retire { node } => {
            let stored = member_record(txn, *node)?;
            let record = stored.unwrap_or(MemberRecord { incarnation: 0, apply_version: 0, retired: true });
            txn.put(Space::SYSTEM, node_key(*node), codec::encode(&MemberRecord { retired: true, ..record })?);
            for kind in AlarmKind::ALL {
                txn.delete(Space::SYSTEM, alarm_key(Alarm { kind, node: *node }));
            }
            Ok(SystemReply::Done)
        }
        SystemCommand::RaiseAlarm(alarm) => {
            txn.put(Space::SYSTEM, alarm_key(*alarm), codec::encode(alarm)?);
            Ok(SystemReply::Done)
        }
        SystemCommand::ClearAlarm(alarm) => {
            txn.delete(Space::SYSTEM, alarm_key(*alarm));
            Ok(SystemReply::Done)
        }
        SystemCommand::CompareHash { .. } => Ok(SystemReply::Done),
        SystemCommand::RecordLineage(lineage) => lineage.record(txn).map(|()| SystemReply::Done),
        SystemCommand::Enrol { node, enrolment } => {
            txn.put(Space::SYSTEM, [ENROLMENT_PREFIX, &node.to_be_bytes()].concat(), codec::encode(enrolment)?);
            Ok(SystemReply::Done)
        }
    }
}

fn announce(txn: &mut Txn<'_>, node: NodeId, incarnation: u64, apply_version: u32) -> io::Result<SystemReply> {
    match member_record(txn, node)? {
        Some(stored) if stored.retired => {
            Ok(SystemReply::Refused(format!("node id {node} was removed and is never reused")))
        }
        Some(stored) if stored.incarnation != incarnation => Ok(SystemReply::Refused(format!(
            "node {node} is on record with disk {:016x}, not {incarnation:016x}; use `roostctl member replace` for a \
             new disk",
            stored.incarnation
        ))),
        _ => {
            let record = MemberRecord { incarnation, apply_version, retired: false };
            txn.put(Space::SYSTEM, node_key(node), codec::encode(&record)?);
            Ok(SystemReply::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemTables;

    fn run(tables: &mut MemTables, command: SystemCommand) -> SystemReply {
        let snapshot = tables.clone();
        let mut txn = Txn::new(&snapshot);
        let reply = apply(&command, &mut txn).unwrap();
        tables.commit(txn.into_rows());
        reply
    }

    fn announce(node: NodeId, incarnation: u64) -> SystemCommand {
        SystemCommand::Announce { node, incarnation, apply_version: 1 }
    }

    #[test]
    fn a_node_keeps_its_disk_and_a_retired_id_is_never_reused() {
        let mut tables = MemTables::default();
        assert_eq!(run(&mut tables, announce(1, 7)), SystemReply::Done);
        assert_eq!(run(&mut tables, announce(1, 7)), SystemReply::Done);
        assert!(matches!(run(&mut tables, announce(1, 8)), SystemReply::Refused(_)));
        run(&mut tables, SystemCommand::Retire { node: 1 });
        assert!(matches!(run(&mut tables, announce(1, 7)), SystemReply::Refused(_)));
    }

    #[test]
    fn a_cluster_records_whether_it_began_with_a_version_or_was_upgraded_to_it() {
        for (raises, expected) in [(&[][..], false), (&[10], true), (&[10, 11], true), (&[9], false), (&[9, 10], false)]
        {
            let mut tables = MemTables::default();
            for version in raises {
                run(&mut tables, SystemCommand::RaiseApplyVersion { version: *version });
            }
            assert_eq!(tables.get(Space::SYSTEM, INITIAL_VERSION_KEY).unwrap().is_some(), expected, "{raises:?}");
        }
    }

    #[test]
    fn the_apply_version_never_goes_back() {
        let mut tables = MemTables::default();
        assert_eq!(apply_version(&tables).unwrap(), FIRST_APPLY_VERSION);
        run(&mut tables, SystemCommand::RaiseApplyVersion { version: 3 });
        run(&mut tables, SystemCommand::RaiseApplyVersion { version: 2 });
        assert_eq!(apply_version(&tables).unwrap(), 3);
    }

    #[test]
    fn alarms_are_raised_once_and_cleared() {
        let mut tables = MemTables::default();
        let alarm = Alarm { kind: AlarmKind::NoSpace, node: 2 };
        run(&mut tables, SystemCommand::RaiseAlarm(alarm));
        run(&mut tables, SystemCommand::RaiseAlarm(alarm));
        assert_eq!(alarms(&tables).unwrap(), [alarm]);
        run(&mut tables, SystemCommand::ClearAlarm(alarm));
        assert!(alarms(&tables).unwrap().is_empty());
    }
}
