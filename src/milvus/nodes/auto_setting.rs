//! Resolves `function.enableWriteBeforeMaterialization`, which Milvus ships as `auto`. Nodes keep the feature off until
//! the coordinator has seen that all of them can read the data it produces, and has stored `true` in etcd.

use std::io;
use std::time::Duration;

use prost::Message;
use roost_config::WRITE_BEFORE_KEY;
use roost_config::milvus_keys::normalize;
use roost_raft::kv::Read;
use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::cluster::worker::{self, PatchChange};
use roost_state_machine::state::keyspace::{self, RunTxn};
use roost_state_machine::state::{View, parse_bool};
use tokio::time::Instant;

use super::publish::put_if_unchanged;

/// Older nodes crash at the rows that streaming nodes write once the setting is on. All of 3.0 can read them.
pub(super) const OLDEST_READER: [u32; 3] = [2, 6, 23];
/// How long all nodes must have supported the feature, as in Milvus. An older node may merely be restarting.
const STABLE_PERIOD: Duration = Duration::from_secs(60);

/// Tracks, on the leader, how long all nodes have supported the feature.
#[derive(Default)]
pub(super) struct MaterializationGate {
    all_ready_since: Option<Instant>,
}

impl MaterializationGate {
    /// Returns the command that enables the setting once it is due. A stored value other than `auto` is left alone.
    pub fn poll(&mut self, read: &dyn Read, root: &str, now: Instant) -> io::Result<Option<RunTxn>> {
        let key = config_key(root);
        let row = keyspace::get(read, &key)?;
        let is_auto = row.as_ref().is_none_or(|row| row.value == b"auto");
        if !is_auto || !all_nodes_support(read)? {
            self.all_ready_since = None;
            return Ok(None);
        }
        if now.duration_since(*self.all_ready_since.get_or_insert(now)) < STABLE_PERIOD {
            return Ok(None);
        }
        let txn = put_if_unchanged(PutRequest { key, value: b"true".to_vec(), ..PutRequest::default() }, row.as_ref());
        Ok(Some(RunTxn { request: txn.encode_to_vec() }))
    }
}

fn config_key(root: &str) -> Vec<u8> {
    format!("{root}/config/{}", normalize(WRITE_BEFORE_KEY)).into_bytes()
}

/// Whether the setting is stored as on, whoever has stored it.
pub(super) fn is_on(view: &View<'_>) -> io::Result<bool> {
    let prefix = view.worker_meta()?.session_prefix;
    let Some(root) = prefix.strip_suffix(&worker::session_prefix("")) else { return Ok(false) };
    let row = keyspace::get(view.as_ref(), &config_key(root))?;
    Ok(row.is_some_and(|row| parse_bool(&String::from_utf8_lossy(&row.value)) == Some(true)))
}

/// Returns whether all nodes support the feature. Proxies alone are not enough, since all older nodes may be down.
fn all_nodes_support(read: &dyn Read) -> io::Result<bool> {
    let workers = worker::all(read)?;
    let all_support = workers.iter().all(|worker| PatchChange::WriteBeforeMaterialization.is_in(&worker.version));
    Ok(all_support && workers.iter().any(|worker| worker.role() != WorkerRole::Proxy))
}
