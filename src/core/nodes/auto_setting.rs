//! Milvus ships `function.enableWriteBeforeMaterialization` as `auto`. Its nodes then wait until the coordinator has
//! seen that all of them can read what the switch makes them write, and has stored `true` in etcd.

use std::io;
use std::time::Duration;

use prost::Message;
use roost_raft::kv::Read;
use tokio::time::Instant;

use super::publish::put_if_unchanged;
use crate::config::WRITE_BEFORE_KEY;
use crate::config::milvus_keys::normalized;
use crate::pb::etcd::api::PutRequest;
use crate::pb::store::WorkerRole;
use crate::state::Command;
use crate::state::keyspace::{self, KeyspaceCommand};
use crate::state::worker::{self, PatchChange};

/// As in Milvus. An older node may only be restarting.
const STABLE_FOR: Duration = Duration::from_secs(60);

/// The leader's wait for the switch.
#[derive(Default)]
pub(super) struct AutoSetting {
    all_ready_since: Option<Instant>,
}

impl AutoSetting {
    /// Returns the command that turns the switch on, once that is due. A stored decision stays.
    pub fn due(&mut self, read: &dyn Read, root: &str, now: Instant) -> io::Result<Option<Command>> {
        let key = format!("{root}/config/{}", normalized(WRITE_BEFORE_KEY)).into_bytes();
        let row = keyspace::get(read, &key)?;
        let is_open = row.as_ref().is_none_or(|row| row.value == b"auto");
        if !is_open || !are_all_ready(read)? {
            self.all_ready_since = None;
            return Ok(None);
        }
        if now.duration_since(*self.all_ready_since.get_or_insert(now)) < STABLE_FOR {
            return Ok(None);
        }
        let txn = put_if_unchanged(PutRequest { key, value: b"true".to_vec(), ..PutRequest::default() }, row.as_ref());
        Ok(Some(Command::Keyspace(KeyspaceCommand::Txn(txn.encode_to_vec()))))
    }
}

/// While all older nodes are down, a new proxy alone must not decide.
fn are_all_ready(read: &dyn Read) -> io::Result<bool> {
    let workers = worker::all(read)?;
    let has_it = workers.iter().all(|worker| PatchChange::WriteBeforeMaterialization.is_in(&worker.version));
    Ok(has_it && workers.iter().any(|worker| worker.role() != WorkerRole::Proxy))
}
