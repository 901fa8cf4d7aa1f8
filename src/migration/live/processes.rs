//! The processes of a running Milvus, and the work between them that a cut must not interrupt.

use std::collections::BTreeSet;

use roost_state_machine::pb::streaming::{PChannelMeta, PChannelMetaState};
use roost_state_machine::state::cluster::worker::{self, SessionValue};

use super::mirror::Mirror;
use crate::streaming::PCHANNELS;
use crate::{Result, data, unfinished};

/// The session of the active coordinator. Each coordinator also has one with its server id after this name.
const COORDINATOR: &str = "mixcoord";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The name of its session, such as `querynode-7`.
    pub name: String,
    pub address: String,
    pub lease: i64,
}

impl Mirror {
    fn sessions(&self) -> impl Iterator<Item = Process> {
        let prefix = worker::session_prefix(&self.root_path).into_bytes();
        let rows = self.keys.range(prefix.clone()..);
        let named = rows.map_while(move |(key, row)| Some((key.strip_prefix(prefix.as_slice())?, row)));
        named.filter(|(_, row)| row.lease != 0).map(|(name, row)| {
            let SessionValue { address, .. } = serde_json::from_slice(&row.value).unwrap_or_default();
            Process { name: String::from_utf8_lossy(name).into_owned(), address, lease: row.lease }
        })
    }

    /// Leaves out the further names of the active coordinator.
    pub fn processes(&self) -> Vec<Process> {
        let active = self.coordinator().map(|coordinator| coordinator.lease);
        self.sessions().filter(|process| process.name == COORDINATOR || Some(process.lease) != active).collect()
    }

    pub fn coordinator(&self) -> Option<Process> {
        self.sessions().find(|process| process.name == COORDINATOR)
    }

    /// Returns the leases of the active coordinator and its standbys, which do not move.
    pub fn coordinator_leases(&self) -> BTreeSet<i64> {
        self.sessions().filter(|process| process.name.starts_with(COORDINATOR)).map(|process| process.lease).collect()
    }

    /// Describes what the coordinator must finish first. Roost would begin it again, on nodes that have done a part.
    pub fn open_work(&self) -> Result<Vec<String>> {
        let meta = self.meta();
        let broadcasts = unfinished::open_broadcasts(&meta)?;
        let mut work: Vec<String> = broadcasts.into_iter().map(|name| format!("{name} is under way")).collect();
        work.extend(data::running_imports(&meta)?.iter().map(|id| format!("the bulk import {id} has not ended")));
        let names: BTreeSet<String> = self.sessions().map(|process| process.name).collect();
        for entry in meta.scan(PCHANNELS) {
            let entry = entry?;
            let pchannel: PChannelMeta = entry.decode()?;
            let owner = pchannel.node.as_ref().map(|node| format!("streamingnode-{}", node.server_id));
            let is_moving = match pchannel.state() {
                PChannelMetaState::PchannelMetaStateAssigning => true,
                PChannelMetaState::PchannelMetaStateAssigned => owner.is_none_or(|owner| !names.contains(&owner)),
                _ => false,
            };
            work.extend(is_moving.then(|| format!("the pchannel {} waits for a streaming node", entry.suffix())));
        }
        Ok(work)
    }
}
