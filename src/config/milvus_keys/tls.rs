//! Maps Milvus' TLS keys. Roost acts as the coordinator towards Milvus nodes, and as a proxy towards clients.

use super::{Format, KeyLookup, KeySpec, MilvusConfig};

const INTERNAL: &str = "common.security.internaltlsEnabled";
const EXTERNAL: &str = "common.security.tlsMode";
const CERTIFICATE: &str = "configs/cert/server.pem";
const KEY: &str = "configs/cert/server.key";
const CA_CERT: &str = "configs/cert/ca.pem";

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::mapped(INTERNAL, "false", "tls.milvus.mode", Format::Custom(|_, lookup| if_internal("require", lookup))),
    KeySpec::mapped("internaltls.serverPemPath", CERTIFICATE, "tls.internal.certificate", Format::Custom(if_internal)),
    KeySpec::mapped("internaltls.serverKeyPath", KEY, "tls.internal.key", Format::Custom(if_internal)),
    KeySpec::mapped("internaltls.caPemPath", CA_CERT, "tls.milvus.authority", Format::Custom(if_internal)),
    KeySpec::as_is("internaltls.sni", "localhost", "tls.milvus.server_name"),
    KeySpec::mapped(EXTERNAL, "0", "tls.proxy.mode", Format::Custom(proxy_mode)),
    KeySpec::mapped("tls.serverPemPath", CERTIFICATE, "tls.client.certificate", Format::Custom(if_external)),
    KeySpec::mapped("tls.serverKeyPath", KEY, "tls.client.key", Format::Custom(if_external)),
    KeySpec::mapped("tls.caPemPath", CA_CERT, "tls.proxy.authority", Format::Custom(proxy_ca)),
];

type SettingResult = Result<Option<String>, String>;

fn if_internal(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    Ok((lookup(INTERNAL) == "true").then(|| value.to_owned()))
}

fn if_external(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    Ok(matches!(lookup(EXTERNAL).as_str(), "1" | "2").then(|| value.to_owned()))
}

fn proxy_mode(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    match value {
        "" | "0" | "1" | "2" => if_external("require", lookup),
        _ => Err("must be 0, 1 or 2".to_owned()),
    }
}

/// With `tlsMode` 1, a proxy reads no CA file, so only its server certificate is guaranteed to exist.
fn proxy_ca(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    if lookup(EXTERNAL) == "1" { Ok(Some(lookup("tls.serverPemPath"))) } else { if_external(value, lookup) }
}

impl MilvusConfig {
    pub fn proxies_verify_clients(&self) -> bool {
        self.entry_by_name(EXTERNAL).is_some_and(|entry| entry.value == "2")
    }
}
