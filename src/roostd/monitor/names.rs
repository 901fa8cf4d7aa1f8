//! Compares the names in the configuration of Milvus' processes with Roost's. Each name shows in another place:
//!
//! - the store's kind, bucket and root path in ShowConfigurations, which proxies lack;
//! - the channel prefix in the refusal of a call, in either direction;
//! - etcd's root path in sessions, and in the search for a coordinator;
//! - the kind of log in the recovery state of a channel.

use std::collections::BTreeSet;
use std::io;

use roost_core::config::{Config, ObjectStorage, StorageKind};
use roost_core::limits::PROXY_CALL_WAIT;
use roost_core::nodes::milvus_channel::{NodeChannel, dial};
use roost_core::nodes::proxy::SessionFolder;
use roost_core::nodes::wal_kind;
use roost_core::pb::data::data_node_client::DataNodeClient;
use roost_core::pb::internal::ShowConfigurationsRequest;
use roost_core::pb::query::query_node_client::QueryNodeClient;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::state::keyspace;
use roost_core::state::tables::LEASE_KEYS;
use roost_core::state::worker::folder;
use roost_raft::kv::Read;
use tokio::time::timeout;

use super::Monitor;

/// Other users of the etcd API may have many more keys with leases.
const LEASED_KEYS_READ: usize = 4096;
/// What nodes of Milvus 3.0.3 and later show in place of a value that they keep to themselves.
const MASK: &str = "*****";
const WORKER_SESSIONS: [&str; 4] = ["proxy-", "querynode-", "datanode-", "streamingnode-"];

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{key} is {theirs:?}, but Roost's {setting} is {ours:?}")]
pub(super) struct NameMismatch {
    /// Milvus' key, and Roost's.
    pub key: &'static str,
    pub setting: &'static str,
    theirs: String,
    ours: String,
}

impl NameMismatch {
    fn new(key: &'static str, theirs: &str, setting: &'static str, ours: &str) -> Self {
        NameMismatch { key, setting, theirs: theirs.to_owned(), ours: ours.to_owned() }
    }

    fn of_session_folder(theirs: &str, root: &str) -> Self {
        match theirs.strip_suffix(&folder("")) {
            Some(theirs) => NameMismatch::new("etcd.rootPath", theirs, "etcd.root_path", root),
            None => {
                let theirs = theirs.trim_end_matches("/session/");
                NameMismatch::new("etcd.rootPath/etcd.metaSubPath", theirs, "etcd.root_path", &format!("{root}/meta"))
            }
        }
    }
}

impl Monitor {
    /// A Milvus that uses this cluster only as its etcd may have any names.
    pub(super) fn is_coordinator(&self) -> bool {
        let sessions = SessionFolder::under(&self.root);
        let has_another = self
            .replica
            .view()
            .and_then(|view| sessions.has_another_coordinator(view.as_ref(), &self.replica.members()));
        self.metastore.config().etcd.publish_coordinators != Some(false) && has_another.is_ok_and(|has| !has)
    }

    /// Returns the names of the processes that call this node in vain.
    pub(super) fn stray_names(&self) -> Vec<NameMismatch> {
        let folders = self.strays.session_folders.current().into_iter();
        let is_unused = |theirs: &str| {
            self.replica.view().and_then(|view| is_of_another_milvus(view.as_ref(), theirs)).is_ok_and(|is| !is)
        };
        let foreign =
            folders.filter(|theirs| *theirs != folder(&self.root) && self.is_coordinator() && is_unused(theirs));
        let roots = foreign.map(|theirs| NameMismatch::of_session_folder(&theirs, &self.root));
        roots.chain(self.strays.clusters.current().iter().map(|theirs| self.other_cluster(theirs))).collect()
    }

    fn other_cluster(&self, theirs: &str) -> NameMismatch {
        NameMismatch::new("msgChannel.chanNamePrefix.cluster", theirs, "milvus.cluster_name", &self.milvus.name)
    }

    /// Reads the error with which a node has refused a call.
    pub(super) fn cluster_mismatch(&self, error: &str) -> Option<NameMismatch> {
        let (_, rest) = error.split_once("cross cluster routing[expectedCluster=")?;
        Some(self.other_cluster(rest.split_once(']')?.0))
    }

    /// Asks a node until it has answered once, because it keeps its store while it runs.
    pub(super) async fn store_mismatches(&self, worker: &Worker) -> Option<Vec<NameMismatch>> {
        if !self.is_coordinator() {
            return None;
        }
        if let Some(known) = self.watch.roster.lock().store_mismatches.get(&worker.id) {
            return Some(known.clone());
        }
        let channel = dial(&self.milvus, worker.id, &worker.address, PROXY_CALL_WAIT).ok()?;
        let theirs = timeout(PROXY_CALL_WAIT, NodeStore::ask(&channel, worker.role())).await.ok()??;
        let found = theirs.mismatches(&self.metastore.config().object_storage);
        self.watch.roster.lock().store_mismatches.insert(worker.id, found.clone());
        Some(found)
    }
}

/// Returns the differing names that processes have left in the key space.
pub(super) fn recorded_mismatches(read: &dyn Read, config: &Config) -> io::Result<Vec<NameMismatch>> {
    let (root, mut found) = (&config.etcd.root_path, Vec::new());
    let leased = LEASE_KEYS.page(read, &(), None, LEASED_KEYS_READ)?;
    let folders: BTreeSet<String> = leased.iter().filter_map(|((_, key), _)| folder_of_worker(key)).collect();
    for theirs in folders.into_iter().filter(|theirs| *theirs != folder(root)) {
        if !is_of_another_milvus(read, &theirs)? {
            found.push(NameMismatch::of_session_folder(&theirs, root));
        }
    }
    let ours = config.streaming.wal.to_lowercase();
    if !ours.is_empty() {
        let others = wal_kind::in_use(read, root)?.into_keys().filter(|theirs| *theirs != ours);
        found.extend(others.map(|theirs| NameMismatch::new("mq.type", &theirs, "streaming.wal", &ours)));
    }
    Ok(found)
}

/// Whether a coordinator of Milvus uses this folder of sessions. Its counter of ids stays while it restarts.
fn is_of_another_milvus(read: &dyn Read, sessions: &str) -> io::Result<bool> {
    let root = sessions.strip_suffix(&folder("")).unwrap_or(sessions);
    for key in [format!("{sessions}mixcoord"), format!("{sessions}rootcoord"), format!("{root}/kv/gid/idTimestamp")] {
        if keyspace::get(read, key.as_bytes())?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn folder_of_worker(key: &[u8]) -> Option<String> {
    let (meta, name) = str::from_utf8(key).ok()?.rsplit_once("/session/")?;
    WORKER_SESSIONS.iter().any(|role| name.starts_with(role)).then(|| format!("{meta}/session/"))
}

/// A node's settings of the store, as they are written. Those that it masks are unknown.
struct NodeStore {
    kind: Option<String>,
    bucket: Option<String>,
    root_path: Option<String>,
    local_path: Option<String>,
}

impl NodeStore {
    /// Asks for single keys, because their sections have the store's secrets too. A key that no file or variable sets
    /// is not shown, and has its built-in value.
    async fn ask(channel: &NodeChannel, role: WorkerRole) -> Option<Self> {
        Some(NodeStore::of([
            shown(channel, role, "commonstoragetype", "remote").await?,
            shown(channel, role, "miniobucketname", "a-bucket").await?,
            shown(channel, role, "miniorootpath", "").await?,
            shown(channel, role, "localstoragepath", "/var/lib/milvus/data").await?,
        ]))
    }

    fn of(shown: [String; 4]) -> Self {
        let [kind, bucket, root_path, local_path] = shown.map(|value| Some(value).filter(|value| value != MASK));
        NodeStore { kind, bucket, root_path, local_path }
    }

    fn mismatches(&self, ours: &ObjectStorage) -> Vec<NameMismatch> {
        // All other kinds are the same store.
        let is_local = ours.kind == StorageKind::Local;
        if let Some(kind) = self.kind.as_ref().filter(|kind| (*kind == StorageKind::Local.name()) != is_local) {
            return vec![NameMismatch::new("common.storageType", kind, "object_storage.kind", ours.kind.name())];
        }
        let mut found = Vec::new();
        if let Some(bucket) = self.bucket.as_ref().filter(|bucket| !is_local && **bucket != ours.bucket) {
            found.push(NameMismatch::new("minio.bucketName", bucket, "object_storage.bucket", &ours.bucket));
        }
        let (key, root) =
            if is_local { ("localStorage.path", &self.local_path) } else { ("minio.rootPath", &self.root_path) };
        if let Some(root) = root.as_ref().filter(|root| !ours.has_root(root)) {
            found.push(NameMismatch::new(key, root, "object_storage.root_path", &ours.root_path));
        }
        found
    }
}

/// `key` has no dots, because a node knows a key from a variable only in that spelling.
async fn shown(channel: &NodeChannel, role: WorkerRole, key: &str, built_in: &str) -> Option<String> {
    let request = ShowConfigurationsRequest { base: None, pattern: key.to_owned() };
    let answer = match role {
        WorkerRole::QueryNode => QueryNodeClient::new(channel.clone()).show_configurations(request).await,
        WorkerRole::DataNode => DataNodeClient::new(channel.clone()).show_configurations(request).await,
        _ => return None,
    };
    let answer = answer.ok()?.into_inner();
    let pair = answer.configuations.into_iter().find(|pair| pair.key == key);
    (answer.status?.code == 0).then(|| pair.map_or_else(|| built_in.to_owned(), |pair| pair.value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_place_of_the_files_is_a_mismatch() {
        let remote = ObjectStorage::default();
        let local = ObjectStorage { kind: StorageKind::Local, root_path: "/data".into(), ..remote.clone() };
        for (ours, theirs, differing) in [
            (&remote, ["minio", "a-bucket", "/files/", "/cache"], ""),
            (&remote, ["remote", "other", "", "/cache"], "minio.bucketName minio.rootPath"),
            (&remote, ["local", "a-bucket", "files", "/data"], "common.storageType"),
            (&local, ["local", "other", "other", "/data/"], ""),
            (&local, ["local", "a-bucket", "data", "/other"], "localStorage.path"),
            (&remote, ["remote", MASK, MASK, "/cache"], ""),
            (&remote, [MASK, "other", MASK, MASK], "minio.bucketName"),
            (&local, [MASK; 4], ""),
            (&local, ["remote", MASK, MASK, MASK], "common.storageType"),
        ] {
            let found = NodeStore::of(theirs.map(str::to_owned)).mismatches(ours);
            assert_eq!(Vec::from_iter(found.iter().map(|one| one.key)).join(" "), differing);
        }
    }
}
