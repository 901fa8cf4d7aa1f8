//! Validates the configuration of cross-cluster replication. The error messages match Milvus.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Rejection;
use crate::pb::common::{MilvusCluster, ReplicateConfiguration};

pub(super) fn is_target(configuration: &ReplicateConfiguration, cluster: &str) -> bool {
    configuration.cross_cluster_topology.iter().any(|edge| edge.target_cluster_id == cluster)
}

/// Validates a configuration in isolation. `local_id` and `pchannels` describe this cluster.
pub(super) fn check(
    configuration: &ReplicateConfiguration,
    local_id: &str,
    pchannels: &[String],
) -> Result<(), Rejection> {
    let reject = |detail: String| Err(Rejection::invalid(detail));
    let clusters = &configuration.clusters;
    let Some(first) = clusters.first() else { return reject("clusters list cannot be empty".to_owned()) };
    let mut ids = BTreeMap::new();
    let mut uris = BTreeMap::new();
    for (i, cluster) in clusters.iter().enumerate() {
        let MilvusCluster { cluster_id: id, connection_param, pchannels } = cluster;
        if id.is_empty() {
            return reject(format!("cluster at index {i} has empty clusterID"));
        }
        if id.contains([' ', '\t', '\n', '\r']) {
            return reject(format!("cluster at index {i} has clusterID '{id}' containing whitespace characters"));
        }
        let Some(connection) = connection_param else {
            return reject(format!("cluster '{id}' has nil connection_param"));
        };
        let uri = connection.uri.as_str();
        if uri.is_empty() {
            return reject(format!("cluster '{id}' has empty URI"));
        }
        if !is_uri(uri) {
            return reject(format!("cluster '{id}' has invalid URI format: '{uri}'"));
        }
        if let Some(other) = uris.insert(uri, id) {
            return reject(format!(
                "duplicate URI found: '{uri}' is used by both cluster '{other}' and cluster '{id}'"
            ));
        }
        check_pchannels(id, pchannels)?;
        if pchannels.len() != first.pchannels.len() {
            let count = pchannels.len();
            let expected = first.pchannels.len();
            let first_id = &first.cluster_id;
            return reject(format!(
                "cluster '{id}' has {count} pchannels, but expected {expected} (same as cluster '{first_id}')"
            ));
        }
        if ids.insert(id.as_str(), cluster).is_some() {
            return reject(format!("duplicate clusterID found: '{id}'"));
        }
    }
    let Some(local) = ids.get(local_id) else {
        return reject(format!("current Milvus cluster '{local_id}' must be included in the clusters list"));
    };
    let names = |list: &[String]| list.iter().cloned().collect::<BTreeSet<String>>();
    if names(&local.pchannels) != names(pchannels) {
        return reject(format!(
            "current pchannels do not match the pchannels in the config, current pchannels: [{}], config pchannels: \
             [{}]",
            pchannels.join(" "),
            local.pchannels.join(" ")
        ));
    }
    check_topology(configuration, &ids)
}

fn check_pchannels(cluster: &str, pchannels: &[String]) -> Result<(), Rejection> {
    if pchannels.is_empty() {
        return Err(Rejection::invalid(format!("cluster '{cluster}' has empty pchannels")));
    }
    let mut seen = BTreeSet::new();
    for (i, name) in pchannels.iter().enumerate() {
        if name.is_empty() {
            return Err(Rejection::invalid(format!("cluster '{cluster}' has empty pchannel at index {i}")));
        }
        if !seen.insert(name) {
            return Err(Rejection::invalid(format!("cluster '{cluster}' has duplicate pchannel: '{name}'")));
        }
    }
    Ok(())
}

/// Checks that the topology is a star: one cluster is replicated to all others, and nothing else.
fn check_topology(
    configuration: &ReplicateConfiguration,
    clusters: &BTreeMap<&str, &MilvusCluster>,
) -> Result<(), Rejection> {
    let reject = |detail: String| Err(Rejection::invalid(detail));
    let edges = &configuration.cross_cluster_topology;
    if edges.is_empty() {
        return Ok(());
    }
    let mut seen = BTreeSet::new();
    // The out-degree and in-degree of each cluster.
    let mut degrees: BTreeMap<&str, (usize, usize)> = clusters.keys().map(|id| (*id, (0, 0))).collect();
    for (i, edge) in edges.iter().enumerate() {
        let source = edge.source_cluster_id.as_str();
        let target = edge.target_cluster_id.as_str();
        match degrees.get_mut(source) {
            Some((out_degree, _)) => *out_degree += 1,
            None => {
                return reject(format!("topology at index {i} references non-existent source cluster: '{source}'"));
            }
        }
        match degrees.get_mut(target) {
            Some((_, in_degree)) => *in_degree += 1,
            None => {
                return reject(format!("topology at index {i} references non-existent target cluster: '{target}'"));
            }
        }
        if !seen.insert((source, target)) {
            return reject(format!("duplicate topology relationship found: '{source}->{target}'"));
        }
    }
    let is_center = |degree: &(usize, usize)| *degree == (clusters.len() - 1, 0);
    let mut centers = degrees.iter().filter(|(_, degree)| is_center(degree)).map(|(id, _)| *id);
    let Some(center) = centers.next() else {
        return reject("no center node found, star topology must have exactly one center node".to_owned());
    };
    if centers.next().is_some() {
        return reject("multiple center nodes found, only one center node is allowed in star topology".to_owned());
    }
    let invalid = degrees.iter().find(|(id, degree)| **id != center && **degree != (0, 1));
    match invalid {
        Some((id, (out_degree, in_degree))) => reject(format!(
            "cluster '{id}' does not follow star topology pattern (in-degree={in_degree}, out-degree={out_degree})"
        )),
        None => Ok(()),
    }
}

/// Checks that the clusters in both configurations are unchanged, apart from additional pchannels.
pub(super) fn check_unchanged(old: &ReplicateConfiguration, new: &ReplicateConfiguration) -> Result<(), Rejection> {
    let old_clusters: BTreeMap<&str, &MilvusCluster> =
        old.clusters.iter().map(|cluster| (cluster.cluster_id.as_str(), cluster)).collect();
    for cluster in &new.clusters {
        let id = cluster.cluster_id.as_str();
        let Some(previous) = old_clusters.get(id) else { continue };
        let pchannels: BTreeSet<&String> = cluster.pchannels.iter().collect();
        if !previous.pchannels.iter().all(|name| pchannels.contains(name)) {
            return Err(Rejection::invalid(format!(
                "cluster '{id}' pchannels cannot be changed: current=[{}], incoming=[{}]",
                previous.pchannels.join(" "),
                cluster.pchannels.join(" ")
            )));
        }
        let connection = |cluster: &MilvusCluster| cluster.connection_param.clone().unwrap_or_default();
        let old = connection(previous);
        let new = connection(cluster);
        if old.uri != new.uri {
            return Err(Rejection::invalid(format!(
                "cluster '{id}' connection_param.uri cannot be changed: current={}, incoming={}",
                old.uri, new.uri
            )));
        }
        if old.token != new.token {
            return Err(Rejection::invalid(format!("cluster '{id}' connection_param.token cannot be changed")));
        }
    }
    Ok(())
}

/// Whether the text has a scheme and something after it, or is an absolute path, as Milvus' parser requires.
fn is_uri(text: &str) -> bool {
    if text.chars().any(|ch| ch.is_control() || ch == ' ') {
        return false;
    }
    let is_scheme = |scheme: &str| {
        let is_scheme_char = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
        scheme.starts_with(|first: char| first.is_ascii_alphabetic()) && scheme.bytes().all(is_scheme_char)
    };
    text.starts_with('/') || text.split_once(':').is_some_and(|(scheme, rest)| is_scheme(scheme) && !rest.is_empty())
}
