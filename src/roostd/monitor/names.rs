//! Detects Milvus processes whose storage locations or prefixes differ from Roost's. Roost learns:
//!
//! - the storage type, bucket and root path through ShowConfigurations, which proxies lack;
//! - the channel prefix through rejected calls, in either direction;
//! - the etcd root path through sessions and coordinator lookups;
//! - the WAL kind through a channel's recovery state.

use std::collections::BTreeSet;
use std::io;

use roost_config::{Config, ObjectStoreConfig, StorageKind};
use roost_milvus::nodes::milvus_channel::{NodeChannel, dial};
use roost_milvus::nodes::proxy::SessionPrefix;
use roost_milvus::nodes::wal_kind;
use roost_raft::kv::Read;
use roost_state_machine::limits::PROXY_CALL_TIMEOUT;
use roost_state_machine::pb::data::data_node_client::DataNodeClient;
use roost_state_machine::pb::internal::ShowConfigurationsRequest;
use roost_state_machine::pb::query::query_node_client::QueryNodeClient;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::cluster::worker::session_prefix;
use roost_state_machine::state::engine::tables::LEASE_KEYS;
use roost_state_machine::state::keyspace;
use tokio::time::timeout;

use super::Monitor;

/// Bounds the scan, because other etcd clients may hold many more leased keys.
const LEASED_KEYS_MAX: usize = 4096;
/// The placeholder that Milvus 3.0.3 and later return for a redacted value.
const MASK: &str = "*****";
const WORKER_SESSIONS: [&str; 4] = ["proxy-", "querynode-", "datanode-", "streamingnode-"];

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{key} is {theirs:?}, but Roost's {setting} is {ours:?}")]
pub(super) struct NameMismatch {
    /// Milvus' configuration key; `setting` is the Roost equivalent.
    pub key: &'static str,
    pub setting: &'static str,
    theirs: String,
    ours: String,
}

impl NameMismatch {
    fn new(key: &'static str, theirs: &str, setting: &'static str, ours: &str) -> Self {
        NameMismatch { key, setting, theirs: theirs.to_owned(), ours: ours.to_owned() }
    }

    fn from_session_prefix(theirs: &str, root: &str) -> Self {
        match theirs.strip_suffix(&session_prefix("")) {
            Some(theirs) => NameMismatch::new("etcd.rootPath", theirs, "etcd.root_path", root),
            None => {
                let theirs = theirs.trim_end_matches("/session/");
                NameMismatch::new("etcd.rootPath/etcd.metaSubPath", theirs, "etcd.root_path", &format!("{root}/meta"))
            }
        }
    }
}

impl Monitor {
    /// Whether Roost acts as Milvus' coordinator. A Milvus that uses this cluster only as its etcd may use any names.
    pub(super) fn is_coordinator(&self) -> bool {
        let sessions = SessionPrefix::new(&self.root);
        let has_another = self.raft.view().and_then(|view| sessions.has_another_coordinator(view.as_ref()));
        self.metastore.config().etcd.publish_coordinators != Some(false) && has_another.is_ok_and(|has| !has)
    }

    /// Returns the mismatches of processes that called this node with a wrong root path or cluster name.
    pub(super) fn stray_mismatches(&self) -> Vec<NameMismatch> {
        let prefixes = self.strays.session_prefixes.recurring().into_iter();
        let is_unused = |theirs: &str| {
            self.raft.view().and_then(|view| is_other_milvus(view.as_ref(), theirs)).is_ok_and(|used| !used)
        };
        let foreign = prefixes
            .filter(|theirs| *theirs != session_prefix(&self.root) && self.is_coordinator() && is_unused(theirs));
        let roots = foreign.map(|theirs| NameMismatch::from_session_prefix(&theirs, &self.root));
        roots.chain(self.strays.clusters.recurring().iter().map(|theirs| self.name_mismatch(theirs))).collect()
    }

    fn name_mismatch(&self, theirs: &str) -> NameMismatch {
        NameMismatch::new("msgChannel.chanNamePrefix.cluster", theirs, "milvus.cluster_name", &self.milvus.name)
    }

    /// Parses Milvus' cross-cluster routing error.
    pub(super) fn cluster_mismatch(&self, error: &str) -> Option<NameMismatch> {
        let (_, rest) = error.split_once("cross cluster routing[expectedCluster=")?;
        Some(self.name_mismatch(rest.split_once(']')?.0))
    }

    /// Caches the first successful result, because a node's storage settings do not change while it runs.
    pub(super) async fn store_mismatches(&self, worker: &Worker) -> Option<Vec<NameMismatch>> {
        if !self.is_coordinator() {
            return None;
        }
        if let Some(cached) = self.cache.tracker.lock().store_mismatches.get(&worker.id) {
            return Some(cached.clone());
        }
        let channel = dial(&self.milvus, worker.id, &worker.address, PROXY_CALL_TIMEOUT).ok()?;
        let theirs = timeout(PROXY_CALL_TIMEOUT, NodeStorageConfig::fetch(&channel, worker.role())).await.ok()??;
        let mismatches = theirs.mismatches(&self.metastore.config().object_storage);
        self.cache.tracker.lock().store_mismatches.insert(worker.id, mismatches.clone());
        Some(mismatches)
    }
}

/// Returns the mismatches that are visible in keys that Milvus processes have written.
pub(super) fn recorded_mismatches(read: &dyn Read, config: &Config) -> io::Result<Vec<NameMismatch>> {
    let root = &config.etcd.root_path;
    let mut mismatches = Vec::new();
    let leased = LEASE_KEYS.page(read, &(), None, LEASED_KEYS_MAX)?;
    let prefixes: BTreeSet<String> = leased.iter().filter_map(|((_, key), _)| worker_session_prefix(key)).collect();
    for theirs in prefixes.into_iter().filter(|theirs| *theirs != session_prefix(root)) {
        if !is_other_milvus(read, &theirs)? {
            mismatches.push(NameMismatch::from_session_prefix(&theirs, root));
        }
    }
    let ours = config.streaming.wal.to_lowercase();
    if !ours.is_empty() && !wal_kind::is_overridden(read, &ours)? {
        let others = wal_kind::kinds_in_use(read, root)?.into_keys().filter(|theirs| *theirs != ours);
        mismatches.extend(others.map(|theirs| NameMismatch::new("mq.type", &theirs, "streaming.wal", &ours)));
    }
    Ok(mismatches)
}

/// Whether a Milvus coordinator uses this session prefix. Its ID allocator key reveals it even during a restart.
fn is_other_milvus(read: &dyn Read, sessions: &str) -> io::Result<bool> {
    let root = sessions.strip_suffix(&session_prefix("")).unwrap_or(sessions);
    for key in [format!("{sessions}mixcoord"), format!("{sessions}rootcoord"), format!("{root}/kv/gid/idTimestamp")] {
        if keyspace::get(read, key.as_bytes())?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn worker_session_prefix(key: &[u8]) -> Option<String> {
    let (meta, name) = str::from_utf8(key).ok()?.rsplit_once("/session/")?;
    WORKER_SESSIONS.iter().any(|role| name.starts_with(role)).then(|| format!("{meta}/session/"))
}

/// A Milvus node's raw object storage settings. Redacted values are `None`.
struct NodeStorageConfig {
    kind: Option<String>,
    bucket: Option<String>,
    root_path: Option<String>,
    local_path: Option<String>,
}

impl NodeStorageConfig {
    /// Queries individual keys, because whole sections would include the storage credentials. The node omits a key that
    /// no file or environment variable sets, in which case Milvus' default applies.
    async fn fetch(channel: &NodeChannel, role: WorkerRole) -> Option<Self> {
        Some(NodeStorageConfig::new([
            fetch_value(channel, role, "commonstoragetype", "remote").await?,
            fetch_value(channel, role, "miniobucketname", "a-bucket").await?,
            fetch_value(channel, role, "miniorootpath", "").await?,
            fetch_value(channel, role, "localstoragepath", "/var/lib/milvus/data").await?,
        ]))
    }

    fn new(values: [String; 4]) -> Self {
        let [kind, bucket, root_path, local_path] = values.map(|value| Some(value).filter(|value| value != MASK));
        NodeStorageConfig { kind, bucket, root_path, local_path }
    }

    fn mismatches(&self, ours: &ObjectStoreConfig) -> Vec<NameMismatch> {
        // Only local versus remote matters: all remote kinds address the same store.
        let is_local = ours.kind == StorageKind::Local;
        if let Some(kind) = self.kind.as_ref().filter(|kind| (*kind == StorageKind::Local.name()) != is_local) {
            return vec![NameMismatch::new("common.storageType", kind, "object_storage.kind", ours.kind.name())];
        }
        let mut mismatches = Vec::new();
        if let Some(bucket) = self.bucket.as_ref().filter(|bucket| !is_local && **bucket != ours.bucket) {
            mismatches.push(NameMismatch::new("minio.bucketName", bucket, "object_storage.bucket", &ours.bucket));
        }
        let (key, root) =
            if is_local { ("localStorage.path", &self.local_path) } else { ("minio.rootPath", &self.root_path) };
        if let Some(root) = root.as_ref().filter(|root| !ours.has_root(root)) {
            mismatches.push(NameMismatch::new(key, root, "object_storage.root_path", &ours.root_path));
        }
        mismatches
    }
}

/// `key` has no dots, because a node stores keys from environment variables only in that form.
async fn fetch_value(channel: &NodeChannel, role: WorkerRole, key: &str, default: &str) -> Option<String> {
    let request = ShowConfigurationsRequest { base: None, pattern: key.to_owned() };
    let response = match role {
        WorkerRole::QueryNode => QueryNodeClient::new(channel.clone()).show_configurations(request).await,
        WorkerRole::DataNode => DataNodeClient::new(channel.clone()).show_configurations(request).await,
        _ => return None,
    };
    let response = response.ok()?.into_inner();
    let pair = response.configuations.into_iter().find(|pair| pair.key == key);
    (response.status?.code == 0).then(|| pair.map_or_else(|| default.to_owned(), |pair| pair.value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_different_storage_location_is_a_mismatch() {
        let remote = ObjectStoreConfig::default();
        let local = ObjectStoreConfig { kind: StorageKind::Local, root_path: "/data".into(), ..remote.clone() };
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
            let mismatches = NodeStorageConfig::new(theirs.map(str::to_owned)).mismatches(ours);
            assert_eq!(Vec::from_iter(mismatches.iter().map(|item| item.key)).join(" "), differing);
        }
    }
}
