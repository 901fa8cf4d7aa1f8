//! The keys of TLS. Roost stands where Milvus' coordinator does for the nodes, and where a proxy does for clients.

use super::{Form, Key, Lookup, MilvusConfig};

const INTERNAL: &str = "common.security.internaltlsEnabled";
const EXTERNAL: &str = "common.security.tlsMode";
const CERTIFICATE: &str = "configs/cert/server.pem";
const KEY: &str = "configs/cert/server.key";
const AUTHORITY: &str = "configs/cert/ca.pem";

pub(super) const KEYS: &[Key] = &[
    Key::taken(INTERNAL, "false", "tls.milvus.mode", Form::Computed(|_, other| if_internal("require", other))),
    Key::taken("internaltls.serverPemPath", CERTIFICATE, "tls.internal.certificate", Form::Computed(if_internal)),
    Key::taken("internaltls.serverKeyPath", KEY, "tls.internal.key", Form::Computed(if_internal)),
    Key::taken("internaltls.caPemPath", AUTHORITY, "tls.milvus.authority", Form::Computed(if_internal)),
    Key::same("internaltls.sni", "localhost", "tls.milvus.server_name"),
    Key::taken(EXTERNAL, "0", "tls.proxy.mode", Form::Computed(proxy_mode)),
    Key::taken("tls.serverPemPath", CERTIFICATE, "tls.client.certificate", Form::Computed(if_external)),
    Key::taken("tls.serverKeyPath", KEY, "tls.client.key", Form::Computed(if_external)),
    Key::taken("tls.caPemPath", AUTHORITY, "tls.proxy.authority", Form::Computed(proxy_authority)),
];

type Setting = Result<Option<String>, String>;

fn if_internal(value: &str, other: &Lookup<'_>) -> Setting {
    Ok((other(INTERNAL) == "true").then(|| value.to_owned()))
}

fn if_external(value: &str, other: &Lookup<'_>) -> Setting {
    Ok(matches!(other(EXTERNAL).as_str(), "1" | "2").then(|| value.to_owned()))
}

fn proxy_mode(value: &str, other: &Lookup<'_>) -> Setting {
    match value {
        "" | "0" | "1" | "2" => if_external("require", other),
        _ => Err("must be 0, 1 or 2".to_owned()),
    }
}

/// In mode 1 a proxy reads no authority, so only its own certificate is sure to be there.
fn proxy_authority(value: &str, other: &Lookup<'_>) -> Setting {
    if other(EXTERNAL) == "1" { Ok(Some(other("tls.serverPemPath"))) } else { if_external(value, other) }
}

impl MilvusConfig {
    pub fn proxies_verify_clients(&self) -> bool {
        self.named(EXTERNAL).is_some_and(|entry| entry.value == "2")
    }
}
