//! What a node must be told before it listens beyond loopback: whether clients need passwords, and whether each
//! listener uses TLS. Neither can be guessed, because turning it on locks callers out, and leaving it off leaks.

use std::fmt;
use std::net::SocketAddr;

use super::layers::Layers;
use super::variables::variable_name;
use super::{Config, ConfigProblem, LinkKind, PUBLISHED_ROOT_PASSWORD, TlsMode};

const AUTHORIZATION: &str = "security.authorization_enabled";
const ROOT_PASSWORD: &str = "security.default_root_password";

/// A setting that has no default beyond loopback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingSetting {
    key: String,
    /// The value that the setting has by default on loopback.
    open_value: &'static str,
    reason: String,
}

/// Writes a line for the end of a configuration file.
impl fmt::Display for MissingSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MissingSetting { key, open_value, .. } = self;
        write!(f, "{key}: {open_value}  # or {}={open_value}", variable_name(key))
    }
}

impl Config {
    fn listeners(&self) -> [(LinkKind, SocketAddr); 4] {
        let listen = &self.listen;
        [
            (LinkKind::Client, listen.client),
            (LinkKind::Internal, listen.internal),
            (LinkKind::Peer, listen.peer),
            (LinkKind::Http, listen.http),
        ]
    }

    /// Closes what can be closed without the operator's help.
    pub(super) fn close_by_default(&mut self) {
        if is_exposed(self.listen.peer) && !self.tls.has_mode(LinkKind::Peer) && self.tls.peer.certificate.is_none() {
            self.tls.peer.from_secret.get_or_insert(true);
        }
        let security = &mut self.security;
        security.refuses_published_password = security.authorization_enabled && is_exposed(self.listen.client)
            || security.admin_auth_enabled && is_exposed(self.listen.http);
    }

    /// `own` are the node's own settings. Milvus' files cannot open Roost, because their default is `false`.
    pub(super) fn missing_settings(&self, own: &Layers) -> Vec<MissingSetting> {
        let mut missing = Vec::new();
        if is_exposed(self.listen.client) && !self.security.authorization_enabled && !own.is_set(AUTHORIZATION) {
            let reason = format!(
                "{}: true, as Milvus' proxies must have it too, or false to admit clients without a password",
                must_be_set(LinkKind::Client, self.listen.client)
            );
            missing.push(MissingSetting { key: AUTHORIZATION.to_owned(), open_value: "false", reason });
        }
        for (kind, address) in self.listeners() {
            if is_exposed(address) && !self.tls.has_mode(kind) {
                let offers_tls = self.tls.link_settings(kind).mode == TlsMode::Allow;
                let open_value = if offers_tls { "allow" } else { "off" };
                let reason = format!("{}: require, or {open_value} to accept cleartext", must_be_set(kind, address));
                missing.push(MissingSetting { key: format!("tls.{}.mode", kind.name()), open_value, reason });
            }
        }
        missing
    }

    pub(super) fn check_exposure(&self, own: &Layers) -> Vec<ConfigProblem> {
        let missing = self.missing_settings(own).into_iter();
        let mut problems =
            Vec::from_iter(missing.map(|MissingSetting { key, reason, .. }| ConfigProblem { key, reason }));
        let mut refuse =
            |key: &str, reason: &str| problems.push(ConfigProblem { key: key.into(), reason: reason.into() });
        let is_published = self.security.default_root_password.expose() == PUBLISHED_ROOT_PASSWORD;
        if self.security.refuses_published_password && is_published && own.is_set(ROOT_PASSWORD) {
            refuse(ROOT_PASSWORD, "is the one that Milvus publishes, which works only on loopback");
        }
        let serves_milvus = self.etcd.enabled && !self.cluster.trusted_networks.is_empty();
        if serves_milvus && is_exposed(self.listen.internal) && self.milvus.password.is_none() {
            let reason = "must be set for the processes in cluster.trusted_networks; they cannot use cluster.secret, \
                          because Milvus logs its etcd.auth.password";
            refuse("milvus.password", reason);
        }
        problems
    }
}

fn is_exposed(address: SocketAddr) -> bool {
    !address.ip().is_loopback()
}

fn must_be_set(kind: LinkKind, address: SocketAddr) -> String {
    format!("must be set because listen.{} ({address}) is reachable from other machines", kind.name())
}
