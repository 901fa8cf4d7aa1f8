//! The settings of a node that finds its cluster by `cluster.join`: its name, its own entry, and their checks.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use super::layers::Layers;
use super::validate::Problems;
use super::{Config, HostPort, Listen, Member};

/// As long as a host name may be.
const NAME_BYTES_MAX: usize = 253;

/// Why a node does not know the addresses at which others reach it.
#[derive(Debug, thiserror::Error)]
pub enum Unlocated {
    #[error("cannot tell whether {0} of cluster.join is this node ({1}); advertise.host would say it")]
    Unresolved(HostPort, io::Error),
    #[error("advertise.host: must be set, because {0} entries of cluster.join lead to listen.peer on this machine")]
    Unlisted(usize),
}

impl Config {
    /// Whether the node gets its id from the cluster.
    pub fn joins(&self) -> bool {
        !self.cluster.join.is_empty()
    }

    /// Returns `node.name`. For a node that joins, the default is the host name.
    pub fn node_name(&self) -> Option<String> {
        let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        self.node.name.clone().or_else(|| self.joins().then(host_name))
    }

    /// Returns `cluster.join` in an order that is the same on all nodes.
    pub fn join_list(&self) -> Vec<HostPort> {
        let mut list = self.cluster.join.clone();
        list.sort();
        list
    }

    /// Returns the nodes of `cluster.join` as the voters of a restored cluster. The result must be the same on all of
    /// them, so it follows from the list alone. A node with other addresses reports them when it starts.
    pub fn listed_members(&self) -> Vec<Member> {
        let usual = Listen::default();
        let member = |(id, peer): (u64, HostPort)| {
            let is_usual = peer.port() == usual.peer.port();
            let beside = |listen: SocketAddr| if is_usual { peer.with_port(listen.port()) } else { peer.clone() };
            Member { id, client: beside(usual.client), internal: beside(usual.internal), peer }
        };
        (1..).zip(self.join_list()).map(member).collect()
    }

    /// Works as [`Config::this_member`], but resolves the names in `cluster.join` if it must. Blocks.
    pub fn locate(&self) -> Result<Member, Unlocated> {
        let configured = self.this_member();
        if !self.joins() || self.advertise.host.is_some() || self.advertise.peer.is_some() {
            return Ok(configured);
        }
        match self.own_entry() {
            Ok(entry) => Ok(self.member_at(Some(&entry))),
            Err(Unlocated::Unlisted(_)) if configured.peer.dialable() => Ok(self.member_at(Some(&configured.peer))),
            Err(error) => Err(error),
        }
    }

    /// Returns the entry of `cluster.join` that has this node's name, or else leads to its peer listener. Blocks.
    pub fn own_entry(&self) -> Result<HostPort, Unlocated> {
        if let Some(entry) = self.named_entry() {
            return Ok(entry.clone());
        }
        let listen = self.listen.peer;
        // Only an address of this machine can be bound.
        let is_own = |at: SocketAddr| {
            at.ip() == listen.ip() || (listen.ip().is_unspecified() && UdpSocket::bind((at.ip(), 0)).is_ok())
        };
        let (mut own, mut unresolved) = (Vec::new(), None);
        for entry in self.cluster.join.iter().filter(|entry| entry.port() == listen.port()) {
            match entry.as_str().to_socket_addrs() {
                Ok(mut addresses) => own.extend(addresses.any(is_own).then_some(entry)),
                Err(error) => unresolved = Some(Unlocated::Unresolved(entry.clone(), error)),
            }
        }
        match (own.as_slice(), unresolved) {
            ([entry], _) => Ok((*entry).clone()),
            ([], Some(unresolved)) => Err(unresolved),
            _ => Err(Unlocated::Unlisted(own.len())),
        }
    }

    /// Returns the only entry whose host is the advertised one or the node's name, with or without a domain.
    pub(super) fn named_entry(&self) -> Option<&HostPort> {
        let name = self.advertise.host.as_ref().map(ToString::to_string).or_else(|| self.node_name())?.to_lowercase();
        let is_named = |entry: &&HostPort| {
            entry.host() == name || (!entry.is_numeric() && entry.host().starts_with(&format!("{name}.")))
        };
        let mut named = self.cluster.join.iter().filter(is_named);
        named.next().filter(|_| named.next().is_none())
    }

    /// Opens the listeners that no layer has set to the nodes of the list.
    pub(super) fn listen_for_join(&mut self, layers: &Layers) {
        let Some(entry) = self.named_entry().or(self.cluster.join.first()) else { return };
        let listener = entry.listener();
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

    pub(super) fn check_join(&self, found: &mut Problems) {
        if let Some(name) = &self.node.name {
            let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
            found.check(is_word && (1..=NAME_BYTES_MAX).contains(&name.len()), "node.name", || {
                format!("must be 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or underscores")
            });
        }
        if !self.joins() {
            return;
        }
        let fixed =
            [("node.id", self.node.id != 0), ("cluster.initial_members", !self.cluster.initial_members.is_empty())];
        for (key, is_set) in fixed {
            found.check(!is_set, key, || {
                "must be left out with cluster.join; a disk keeps the id that it has".to_owned()
            });
        }
        for (position, entry) in self.cluster.join.iter().enumerate() {
            let is_repeated = self.cluster.join[..position].contains(entry);
            found.check(entry.dialable(), "cluster.join", || format!("{entry} cannot be connected to"));
            found.check(!is_repeated, "cluster.join", || format!("{entry} is listed twice"));
        }
        let (wait, lease) = (self.cluster.replace_after_ms, self.raft.election_max_ms);
        found.check(wait >= lease.saturating_mul(2), "cluster.replace_after_ms", || {
            format!("{wait} must be at least twice raft.election_max_ms ({lease})")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::Args;
    use super::*;

    fn load(variables: &str) -> Result<Config, String> {
        let pairs = variables.split(' ').chain(["CLUSTER_SECRET=0123456789abcdef"]).filter_map(|it| it.split_once('='));
        let environment = pairs.map(|(key, value)| (format!("ROOST_{key}"), value.to_owned())).collect();
        Config::resolve(&Args::default(), &environment).map_err(|error| error.to_string())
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
            let own = load(variables).unwrap().locate().unwrap();
            assert_eq!((own.peer.as_str(), own.client.as_str()), (peer, client), "{variables}");
        }
        let unlisted = load("CLUSTER_JOIN=192.0.2.1").unwrap();
        assert!(matches!(unlisted.locate(), Err(Unlocated::Unlisted(0))));
        assert_eq!(unlisted.listen.internal.to_string(), "0.0.0.0:22125");
    }

    #[test]
    fn mistakes_are_named() {
        for (variables, complaint) in [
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
            assert!(error.contains(complaint), "{variables}: {error}");
        }
    }
}
