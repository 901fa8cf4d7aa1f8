//! Finds this node in `cluster.join`, the peer list through which nodes form or join a cluster, and validates the list.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use super::layers::Layers;
use super::validate::ErrorList;
use super::{Config, HostPort, ListenConfig, MemberConfig};

/// The maximum length of a host name.
const NAME_BYTES_MAX: usize = 253;

/// The node cannot determine its advertised addresses.
#[derive(Debug, thiserror::Error)]
pub enum LocateError {
    #[error("cannot tell whether {0} of cluster.join is this node ({1}); advertise.host would say it")]
    Unresolved(HostPort, io::Error),
    #[error("advertise.host: must be set, because {0} entries of cluster.join lead to listen.peer on this machine")]
    Unlisted(usize),
}

impl Config {
    /// Whether `cluster.join` is set, in which case the cluster assigns the node's id.
    pub fn uses_join(&self) -> bool {
        !self.cluster.join.is_empty()
    }

    /// Returns `node.name`. For a node that joins, the default is the host name.
    pub fn node_name(&self) -> Option<String> {
        let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        self.node.name.clone().or_else(|| self.uses_join().then(host_name))
    }

    /// Returns `cluster.join` in an order that is the same on all nodes.
    pub fn join_list(&self) -> Vec<HostPort> {
        let mut list = self.cluster.join.clone();
        list.sort();
        list
    }

    /// Returns the nodes of `cluster.join` as the voters of a restored cluster. Every node must get the same result, so
    /// it is derived from the list alone. A node whose real addresses differ reports them at startup.
    pub fn join_members(&self) -> Vec<MemberConfig> {
        let default = ListenConfig::default();
        let member = |(id, peer): (u64, HostPort)| {
            let is_default = peer.port() == default.peer.port();
            let address = |listen: SocketAddr| if is_default { peer.with_port(listen.port()) } else { peer.clone() };
            MemberConfig { id, client: address(default.client), internal: address(default.internal), peer }
        };
        (1..).zip(self.join_list()).map(member).collect()
    }

    /// Like [`Config::this_member`], but resolves the host names in `cluster.join` if necessary. Blocks on DNS.
    pub fn locate_self(&self) -> Result<MemberConfig, LocateError> {
        let configured = self.this_member();
        if !self.uses_join() || self.advertise.host.is_some() || self.advertise.peer.is_some() {
            return Ok(configured);
        }
        match self.local_join_entry() {
            Ok(entry) => Ok(self.member_at(Some(&entry))),
            Err(LocateError::Unlisted(_)) if configured.peer.is_dialable() => {
                Ok(self.member_at(Some(&configured.peer)))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the `cluster.join` entry that has this node's name, or else resolves to its peer listener. Blocks.
    pub fn local_join_entry(&self) -> Result<HostPort, LocateError> {
        if let Some(entry) = self.entry_by_name() {
            return Ok(entry.clone());
        }
        let listen = self.listen.peer;
        // Binding succeeds only for a local IP address.
        let is_local = |addr: SocketAddr| {
            addr.ip() == listen.ip() || (listen.ip().is_unspecified() && UdpSocket::bind((addr.ip(), 0)).is_ok())
        };
        let mut local = Vec::new();
        let mut unresolved = None;
        for entry in self.cluster.join.iter().filter(|entry| entry.port() == listen.port()) {
            match entry.as_str().to_socket_addrs() {
                Ok(mut addresses) => local.extend(addresses.any(is_local).then_some(entry)),
                Err(error) => unresolved = Some(LocateError::Unresolved(entry.clone(), error)),
            }
        }
        match (local.as_slice(), unresolved) {
            ([entry], _) => Ok((*entry).clone()),
            ([], Some(unresolved)) => Err(unresolved),
            _ => Err(LocateError::Unlisted(local.len())),
        }
    }

    /// Returns the only entry whose host is the advertised one or the node's name, with or without a domain.
    pub(super) fn entry_by_name(&self) -> Option<&HostPort> {
        let name = self.advertise.host.as_ref().map(ToString::to_string).or_else(|| self.node_name())?.to_lowercase();
        let has_name = |entry: &&HostPort| {
            entry.host() == name || (!entry.is_ip() && entry.host().starts_with(&format!("{name}.")))
        };
        let mut matches = self.cluster.join.iter().filter(has_name);
        matches.next().filter(|_| matches.next().is_none())
    }

    /// Defaults the unset listen addresses so that the other nodes in `cluster.join` can reach this node.
    pub(super) fn apply_join_listeners(&mut self, layers: &Layers) {
        let Some(entry) = self.entry_by_name().or(self.cluster.join.first()) else { return };
        let listener = entry.listen_addr();
        if !layers.is_set("listen.peer") {
            self.listen.peer = listener;
        }
        for (key, listen) in
            [("listen.client", &mut self.listen.client), ("listen.internal", &mut self.listen.internal)]
        {
            if !layers.is_set(key) {
                listen.set_ip(listener.ip());
            }
        }
    }

    pub(super) fn check_join(&self, errors: &mut ErrorList) {
        if let Some(name) = &self.node.name {
            let is_valid = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
            errors.check(is_valid && (1..=NAME_BYTES_MAX).contains(&name.len()), "node.name", || {
                format!("must be 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or underscores")
            });
        }
        if !self.uses_join() {
            return;
        }
        let conflicting =
            [("node.id", self.node.id != 0), ("cluster.initial_members", !self.cluster.initial_members.is_empty())];
        for (key, is_set) in conflicting {
            errors.check(!is_set, key, || {
                "must be left out with cluster.join; a disk keeps the id that it has".to_owned()
            });
        }
        for (position, entry) in self.cluster.join.iter().enumerate() {
            let is_repeated = self.cluster.join[..position].contains(entry);
            errors.check(entry.is_dialable(), "cluster.join", || format!("{entry} cannot be connected to"));
            errors.check(!is_repeated, "cluster.join", || format!("{entry} is listed twice"));
        }
        let delay = self.cluster.replace_after_ms;
        let lease = self.raft.election_max_ms;
        errors.check(delay >= lease.saturating_mul(2), "cluster.replace_after_ms", || {
            format!("{delay} must be at least twice raft.election_max_ms ({lease})")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::RoostdArgs;
    use super::*;

    fn load(variables: &str) -> Result<Config, String> {
        let required = ["CLUSTER_SECRET=0123456789abcdef", "SECURITY_AUTHORIZATION_ENABLED=true", "TLS_MODE=off"];
        let pairs = variables.split(' ').chain(required).filter_map(|it| it.split_once('='));
        let environment = pairs.map(|(key, value)| (format!("ROOST_{key}"), value.to_owned())).collect();
        Config::resolve(&RoostdArgs::default(), &environment).map_err(|error| error.to_string())
    }

    #[test]
    fn a_node_finds_its_addresses() {
        for (variables, peer, client) in [
            ("CLUSTER_JOIN=a.x,B.x:7 NODE_NAME=b NODE_ID=auto", "b.x:7", "b.x:19530"),
            ("CLUSTER_JOIN=a,b ADVERTISE_HOST=c LISTEN_CLIENT=0.0.0.0:5", "c:23125", "c:5"),
            ("CLUSTER_JOIN=a,b ADVERTISE_PEER=c:1", "c:1", "c:19530"),
            ("CLUSTER_JOIN=fd00::1,fd00::2 ADVERTISE_HOST=fd00::2", "[fd00::2]:23125", "[fd00::2]:19530"),
            ("CLUSTER_JOIN=192.0.2.1,127.0.0.1 NODE_NAME=192", "127.0.0.1:23125", "127.0.0.1:19530"),
            ("NODE_ID=4 ADVERTISE_HOST=d", "d:23125", "d:19530"),
        ] {
            let local = load(variables).unwrap().locate_self().unwrap();
            assert_eq!((local.peer.as_str(), local.client.as_str()), (peer, client), "{variables}");
        }
        let unlisted = load("CLUSTER_JOIN=192.0.2.1").unwrap();
        assert!(matches!(unlisted.locate_self(), Err(LocateError::Unlisted(0))));
        assert_eq!(unlisted.listen.internal.to_string(), "0.0.0.0:22125");
    }

    #[test]
    fn mistakes_are_named() {
        for (variables, expected) in [
            ("CLUSTER_JOIN=[]", "cluster.join"),
            ("CLUSTER_JOIN=a,A:23125", "listed twice"),
            ("CLUSTER_JOIN=0.0.0.0", "cannot be connected to"),
            ("CLUSTER_JOIN=a:b", "`a:b` is not"),
            ("CLUSTER_JOIN=a NODE_ID=1", "node.id: must be left out"),
            ("CLUSTER_JOIN=a NODE_NAME=a/b", "node.name"),
            ("CLUSTER_JOIN=a ADVERTISE_HOST=a:1", "without a port"),
            ("CLUSTER_JOIN=a CLUSTER_REPLACE_AFTER_MS=60", "at least twice"),
        ] {
            let error = load(variables).unwrap_err();
            assert!(error.contains(expected), "{variables}: {error}");
        }
    }
}
