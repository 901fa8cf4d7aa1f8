//! Tests that a node beyond loopback is closed unless its settings open it by name.

use std::fs;

use super::{MINIMAL, assert_contains, assert_refused, load, load_error};
use crate::{LinkKind, TlsMode};

const CLUSTER: &str = "cluster: { join: [a, b, c], secret: 0123456789abcdef }\n";
const CLEARTEXT: &str = "tls: { client: { mode: off }, internal: { mode: off } }\n";

#[test]
fn passwords_and_tls_must_be_named_beyond_loopback() {
    let error = load_error(CLUSTER, &[("ROOST_LISTEN_HTTP", "0.0.0.0:9091")], &[]);
    let keys = ["security.authorization_enabled", "tls.client.mode", "tls.internal.mode", "tls.http.mode"];
    for key in keys.iter() {
        assert_contains(&error, &[&format!("{key}: must be set because")]);
    }
    let with_certificate = load_error(&format!("{CLUSTER}tls: {{ certificate: c, key: k }}"), &[], &[]);
    assert_contains(&with_certificate, &["tls.client.mode: must be set", "or allow to accept cleartext"]);
    load(&format!("{CLUSTER}{CLEARTEXT}security: {{ authorization_enabled: false }}"), &[], &[]).unwrap();
    load("cluster: { join: [127.0.0.1] }", &[], &[]).unwrap();
}

#[test]
fn nodes_require_tls_between_them_unless_a_mode_says_otherwise() {
    let peer = |tls: &str| {
        let config = load(&format!("{CLUSTER}security.authorization_enabled: true\n{tls}"), &[], &[]).unwrap();
        let link = config.tls.link_settings(LinkKind::Peer);
        (link.mode, link.from_secret, config.tls.is_peer_mode_automatic())
    };
    assert_eq!(peer(CLEARTEXT), (TlsMode::Require, true, true));
    assert_eq!(peer(&format!("{CLEARTEXT}tls.peer.mode: prefer")), (TlsMode::Prefer, true, false));
    assert_eq!(peer("tls: { mode: off }").0, TlsMode::Off);
    let files = "tls: { mode: prefer, certificate: c, key: k, authority: a }\n";
    assert_eq!(peer(files), (TlsMode::Prefer, false, false));
    assert_eq!(peer(&format!("{files}tls.peer.from_secret: true")), (TlsMode::Require, true, true));
}

#[test]
fn published_and_unexpanded_secrets_are_errors() {
    assert_refused("cluster.secret: choose-your-own-secret", &["cluster.secret: is that of an example"]);
    for key in ["cluster.secret", "milvus.password", "security.default_root_password"] {
        assert_refused(&format!("{key}: ${{ROOST_CLUSTER_SECRET}}"), &[&format!("{key}: looks like a variable")]);
        assert_refused(&format!("{key}: <your own secret here>"), &[&format!("{key}: looks like a placeholder")]);
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    fs::write(&file, "0123456789abcdef\n${ROOST_CLUSTER_SECRET}").unwrap();
    assert_refused(&format!("cluster.secret_file: {file:?}"), &["line 2 looks like a variable"]);
    let published = "security: { authorization_enabled: true, default_root_password: Milvus }";
    assert_contains(&load_error(&format!("{CLUSTER}{CLEARTEXT}{published}"), &[], &[]), &["Milvus publishes"]);
    assert!(!load(&format!("{MINIMAL}{published}"), &[], &[]).unwrap().security.refuses_published_password);
}

#[test]
fn milvus_needs_a_password_of_its_own() {
    let settings = format!("{CLUSTER}{CLEARTEXT}security.authorization_enabled: true\netcd.enabled: true");
    let trusted = ("ROOST_CLUSTER_TRUSTED_NETWORKS", "10.0.0.0/8");
    assert_contains(&load_error(&settings, &[trusted], &[]), &["milvus.password: must be set"]);
    let same = ("ROOST_MILVUS_PASSWORD", "0123456789abcdef");
    assert_contains(&load_error(&settings, &[trusted, same], &[]), &["milvus.password: must differ"]);
    load(&settings, &[trusted, ("ROOST_MILVUS_PASSWORD", "fedcba9876543210")], &[]).unwrap();
}
