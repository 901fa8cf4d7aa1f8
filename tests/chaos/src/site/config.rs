//! The configuration of Roost's nodes and of Milvus' processes. Timeouts are the shipped ones, except that elections in
//! real time allow for a busy machine.

use std::path::Path;

use super::is_simulated;
use super::login::ROOT_PASSWORD;
use super::node::data_dir;
use crate::plan::Setup;
use crate::support::config::SECRET;
use crate::support::ports::Addresses;

/// Real nodes log in with it: see tests/milvus/controlled_nodes.py. Simulated ones have the secret.
const MILVUS_PASSWORD: &str = "the-password-of-milvus";
const SLOW_ELECTIONS: &str =
    "raft: { heartbeat_ms: 150, election_min_ms: 700, election_max_ms: 1000, quorum_loss_probe_ms: 3000 }";

/// `shared` is the directory with the object store and the backups.
pub fn node(home: &Path, own: &Addresses, all: &[Addresses], proxies: &[String], shared: &Path) -> String {
    let Addresses { client, internal, peer, http } = own;
    let peers = Vec::from_iter(all.iter().map(|addresses| &addresses.peer));
    format!(
        "{elections}\n\
         etcd: {{ enabled: true }}\n\
         node: {{ name: {name:?}, data_dir: {data:?} }}\n\
         listen: {{ client: {client:?}, internal: {internal:?}, peer: {peer:?}, http: {http:?} }}\n\
         advertise: {{ client: {client:?}, internal: {internal:?}, peer: {peer:?} }}\n\
         cluster: {{ secret: {SECRET:?}, join: {peers:?}, trusted_networks: [127.0.0.1] }}\n\
         security: {{ authorization_enabled: true, default_root_password: {ROOT_PASSWORD:?}, bcrypt_cost: 4,\n\
         \x20 super_users: [root] }}\n\
         limits: {{ max_users: 10000, max_roles: 10000 }}\n\
         quota: {{ flush: {{ enabled: false }} }}\n\
         milvus: {{ proxy_addresses: {proxies:?}, password: {MILVUS_PASSWORD} }}\n\
         storage: {{ ballast_bytes: 0, block_cache_bytes: 8388608, write_buffer_bytes: 16777216 }}\n\
         backup: {{ url: {backups:?}, keep: 3 }}\n\
         object_storage: {{ kind: local, root_path: {store:?}, snapshot_locations: [{exports:?}] }}\n",
        elections = if is_simulated() { "" } else { SLOW_ELECTIONS },
        name = home.file_name().unwrap_or_default(),
        data = data_dir(home),
        backups = shared.join("backups"),
        store = shared.join("store"),
        exports = shared.join("exports"),
    )
}

/// Returns the plan's settings as environment variables.
pub fn variables(setup: &Setup) -> Vec<(String, String)> {
    let variable = |key: &str| format!("ROOST_{}", key.replace('.', "_").to_uppercase());
    setup.settings.iter().map(|(key, value)| (variable(key), value.clone())).collect()
}

/// Returns the arguments of `roost-sim run`.
pub fn workers(setup: &Setup, nodes: &[Addresses], first_port: u16, store: &Path) -> Vec<String> {
    let fixed = "--nodes=2 --query-nodes=2 --data-nodes=2 --proxies=2 --register=etcd --ttl=15 --authorization";
    let mut args = Vec::from_iter(fixed.split(' ').map(str::to_owned));
    args.extend([format!("--secret={SECRET}"), format!("--port={first_port}")]);
    args.extend([format!("--milvus-version={}", setup.milvus), format!("--row-bytes={}", setup.row_bytes)]);
    // Half of Milvus' period, because the timer restarts when a channel moves.
    args.push("--sync-period=300".to_owned());
    args.extend(setup.is_unfenced.then(|| "--unfenced".to_owned()));
    args.extend((!setup.wals.is_empty()).then(|| "--wals=woodpecker,kafka,pulsar".to_owned()));
    args.extend(nodes.iter().map(|node| format!("--endpoint={}", node.internal)));
    args.extend(nodes.iter().map(|node| format!("--etcd-endpoint={}", node.client)));
    args.extend(["store", "store-root"].map(|option| format!("--{option}={}", store.display())));
    args
}
