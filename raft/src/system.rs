//! The host's own replicated facts: the disk of each node, the apply version that all nodes can execute, and alarms.
//! They are stored in `Space::SYSTEM`, are part of snapshots and count towards the state hash.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::ops::ControlFlow;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::apply::StateHash;
use crate::codec;
use crate::kv::{Read, Space, Txn};
use crate::lineage::Lineage;
use crate::types::NodeId;

/// A condition that needs attention until an operator or the node itself clears it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AlarmKind {
    /// A member's disk is nearly full. If the other voters are no majority, only urgent proposals are accepted.
    NoSpace,
    /// A member's state hash differed from that of most voters at an equal applied index. With node 0, no majority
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
pub struct NodeFacts {
    /// The disk that the node runs on. Another disk under this id is rejected.
    pub incarnation: u64,
    /// The highest apply version that the node's binary can execute.
    pub apply_version: u32,
    /// The node was removed for good, and its id is never used again.
    pub retired: bool,
}

/// The name of a node, and the terms on which it joined. It stays after the node's removal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    pub name: String,
    pub peer: String,
    /// The members whose place it takes.
    pub replaces: BTreeSet<NodeId>,
    /// The leader makes it a voter once it has caught up.
    pub awaits_vote: bool,
}

/// A change to these facts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemCommand {
    /// A node announces its disk and its binary.
    Announce {
        node: NodeId,
        incarnation: u64,
        apply_version: u32,
    },
    /// Every member has announced this version, so commands may rely on it from now on.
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
    /// Needs the apply version [`ENROLMENT_SINCE`].
    Enrol {
        node: NodeId,
        enrolment: Enrolment,
    },
    /// Needs the apply version [`crate::lineage::LINEAGE_SINCE`]. The first one stays.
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

/// The answer to a [`SystemCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemReply {
    Done,
    /// The node id belongs to another disk, or is retired.
    Refused(String),
}

/// The apply version of a cluster before it is raised for the first time.
pub const FIRST_APPLY_VERSION: u32 = 1;
/// The first apply version that records whether a cluster began with it.
const FOUNDING_SINCE: u32 = 10;
/// The first apply version in which nodes have names.
pub const ENROLMENT_SINCE: u32 = 10;
const VERSION: &[u8] = b"apply-version";
const FOUNDING_VERSION: &[u8] = b"founding-version";
const NODE: &[u8] = b"node/";
const ENROLMENT: &[u8] = b"enrolment/";
const ALARM: &[u8] = b"alarm/";

fn node_key(node: NodeId) -> Vec<u8> {
    [NODE, &node.to_be_bytes()].concat()
}

fn alarm_key(alarm: Alarm) -> Vec<u8> {
    [ALARM, &[alarm.kind as u8], &alarm.node.to_be_bytes()].concat()
}

/// Returns the version with which entries are executed.
pub fn apply_version(read: &dyn Read) -> io::Result<u32> {
    match read.get(Space::SYSTEM, VERSION)? {
        Some(bytes) => codec::decode(&bytes),
        None => Ok(FIRST_APPLY_VERSION),
    }
}

/// Whether the cluster began with this apply version or a later one, and was not upgraded to it. A cluster that has not
/// raised its version yet is just beginning.
pub fn is_founded_since(read: &dyn Read, version: u32) -> io::Result<bool> {
    match read.get(Space::SYSTEM, FOUNDING_VERSION)? {
        Some(bytes) => Ok(codec::decode::<u32>(&bytes)? >= version),
        None => Ok(apply_version(read)? == FIRST_APPLY_VERSION),
    }
}

/// Returns the cluster's record of `node`.
pub fn node_facts(read: &dyn Read, node: NodeId) -> io::Result<Option<NodeFacts>> {
    read.get(Space::SYSTEM, &node_key(node))?.map(|bytes| codec::decode(&bytes)).transpose()
}

/// Returns the records of all present and former nodes.
pub(crate) fn all_node_facts(read: &dyn Read) -> io::Result<BTreeMap<NodeId, NodeFacts>> {
    by_node(read, NODE)
}

pub(crate) fn enrolments(read: &dyn Read) -> io::Result<BTreeMap<NodeId, Enrolment>> {
    by_node(read, ENROLMENT)
}

fn by_node<T: DeserializeOwned>(read: &dyn Read, prefix: &[u8]) -> io::Result<BTreeMap<NodeId, T>> {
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
    for prefix in [NODE, ENROLMENT, ALARM] {
        let mut keys = Vec::new();
        txn.scan_prefix(Space::SYSTEM, prefix, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        keys.into_iter().for_each(|key| txn.delete(Space::SYSTEM, key));
    }
    Ok(())
}

/// Returns every raised alarm.
pub fn alarms(read: &dyn Read) -> io::Result<Vec<Alarm>> {
    let mut found = Vec::new();
    read.scan_prefix(Space::SYSTEM, ALARM, &mut |_, value| {
        found.push(codec::decode(value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Executes one system command.
pub fn apply(command: &SystemCommand, txn: &mut Txn<'_>) -> io::Result<SystemReply> {
    match command {
        SystemCommand::Announce { node, incarnation, apply_version } => {
            announce(txn, *node, *incarnation, *apply_version)
        }
        SystemCommand::RaiseApplyVersion { version } => {
            let before = apply_version(txn)?;
            if before == FIRST_APPLY_VERSION && *version >= FOUNDING_SINCE {
                txn.put(Space::SYSTEM, FOUNDING_VERSION, codec::encode(version)?);
            }
            txn.put(Space::SYSTEM, VERSION, codec::encode(&before.max(*version))?);
            Ok(SystemReply::Done)
        }
        SystemCommand::Retire { node } => {
            let known = node_facts(txn, *node)?;
            let facts = known.unwrap_or(NodeFacts { incarnation: 0, apply_version: 0, retired: true });
            txn.put(Space::SYSTEM, node_key(*node), codec::encode(&NodeFacts { retired: true, ..facts })?);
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
            txn.put(Space::SYSTEM, [ENROLMENT, &node.to_be_bytes()].concat(), codec::encode(enrolment)?);
            Ok(SystemReply::Done)
        }
    }
}

fn announce(txn: &mut Txn<'_>, node: NodeId, incarnation: u64, apply_version: u32) -> io::Result<SystemReply> {
    match node_facts(txn, node)? {
        Some(known) if known.retired => {
            Ok(SystemReply::Refused(format!("node id {node} was removed and is never reused")))
        }
        Some(known) if known.incarnation != incarnation => Ok(SystemReply::Refused(format!(
            "node {node} is on record with disk {:016x}, not {incarnation:016x}; use `roostctl member replace` for a \
             new disk",
            known.incarnation
        ))),
        _ => {
            let facts = NodeFacts { incarnation, apply_version, retired: false };
            txn.put(Space::SYSTEM, node_key(node), codec::encode(&facts)?);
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
    fn a_cluster_knows_whether_it_began_with_a_version_or_was_upgraded_to_it() {
        for (raises, is_founded) in
            [(&[][..], true), (&[10], true), (&[10, 11], true), (&[9], false), (&[9, 10], false)]
        {
            let mut tables = MemTables::default();
            for version in raises {
                run(&mut tables, SystemCommand::RaiseApplyVersion { version: *version });
            }
            assert_eq!(is_founded_since(&tables, 10).unwrap(), is_founded, "{raises:?}");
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
