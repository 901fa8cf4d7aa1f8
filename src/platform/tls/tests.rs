//! Handshakes on real sockets: all pairs of modes, wrong certificates, and files that change or are damaged.

mod table;

use std::cell::RefCell;
use std::fs;
use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use roost_config::TlsMode::{self, Allow, Off, Prefer, Require};
use roost_config::{Config, RoostdArgs};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

type Issuer = CertifiedIssuer<'static, KeyPair>;

const HOST: &str = "127.0.0.1";

fn new_ca_until(name: &str, year: i32) -> Issuer {
    let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
    CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

fn new_ca(name: &str) -> Issuer {
    new_ca_until(name, 4000)
}

/// The TLS files of one node, and the links that reload them.
struct CertDir(TempDir, RefCell<Vec<TlsLinks>>);

impl CertDir {
    fn new(issuer: &Issuer, name: &str) -> Self {
        let dir = CertDir(tempfile::tempdir().unwrap(), RefCell::default());
        dir.write("ca", issuer.pem());
        dir.renew(issuer, name);
        dir
    }

    fn renew(&self, issuer: &Issuer, name: &str) {
        let key = KeyPair::generate().unwrap();
        self.write("crt", CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, issuer).unwrap().pem());
        self.write("key", key.serialize_pem());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.path(name), bytes).unwrap();
        for links in self.1.borrow().iter() {
            links.files.refresh();
        }
    }

    fn settings(&self, mode: TlsMode) -> TlsConfig {
        let [certificate, key, authority] = ["crt", "key", "ca"].map(|name| Some(self.path(name)));
        TlsConfig { mode: Some(mode), certificate, key, authority, ..TlsConfig::default() }
    }

    fn links(&self, mode: TlsMode) -> TlsLinks {
        let links = TlsLinks::load(&self.settings(mode)).unwrap();
        self.1.borrow_mut().push(links.clone());
        links
    }
}

/// Returns "tls", "plain", or why the call was not answered.
async fn call(connector: &Connector, server: &TlsLink) -> String {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let calling = async {
        let mut stream = connector.connect(&address, Duration::from_secs(30), open_socket).await?;
        std::io::Result::Ok(match (stream.write_u8(b'?').await, stream.read_u8().await?, stream) {
            (Ok(()), b'!', MaybeTlsStream::Tls(_)) => "tls",
            (Ok(()), b'!', MaybeTlsStream::Plain(_)) => "plain",
            _ => "refused",
        })
    };
    tokio::select! {
        outcome = calling => outcome.map_or_else(|error| format!("refused: {error}"), str::to_owned),
        () = serve(listener, server) => unreachable!(),
    }
}

async fn serve(listener: TcpListener, server: &TlsLink) {
    while let Ok((socket, _)) = listener.accept().await {
        let accepted = match &server.acceptor {
            Some(acceptor) => acceptor.accept(socket).await,
            None => Ok(MaybeTlsStream::Plain(socket)),
        };
        if let Ok(mut stream) = accepted
            && stream.read_u8().await.is_ok_and(|byte| byte == b'?')
        {
            stream.write_u8(b'!').await.unwrap();
        }
    }
}

async fn assert_call(caller: &TlsLink, server: &TlsLink, expected: &str) {
    let outcome = call(&caller.connector, server).await;
    match expected {
        "tls" | "plain" => assert_eq!(outcome, expected),
        cause => assert!(outcome.contains(cause), "{outcome}"),
    }
}

#[tokio::test]
async fn each_pair_of_modes_connects_as_the_manual_says() {
    let dir = CertDir::new(&new_ca("a"), HOST);
    for (caller, outcomes) in [
        (Off, ["plain", "plain", "plain", "refused"]),
        (Allow, ["plain", "plain", "plain", "refused"]),
        (Prefer, ["plain", "tls", "tls", "tls"]),
        (Require, ["does not answer with TLS", "tls", "tls", "tls"]),
    ] {
        for (server, expected) in [Off, Allow, Prefer, Require].into_iter().zip(outcomes) {
            assert_call(&dir.links(caller).peer, &dir.links(server).peer, expected).await;
        }
    }
}

#[tokio::test]
async fn a_wrong_certificate_is_no_reason_to_call_without_tls() {
    let ours = new_ca("a");
    let theirs = new_ca("b");
    let own = CertDir::new(&ours, HOST);
    for (server, cause) in [(CertDir::new(&theirs, HOST), "not signed by"), (CertDir::new(&ours, "x"), "not valid for")]
    {
        assert_call(&own.links(Prefer).peer, &server.links(Prefer).peer, cause).await;
    }
}

#[tokio::test]
async fn a_peer_needs_a_certificate_of_the_authority_with_an_allowed_name() {
    let ours = new_ca("a");
    let own = CertDir::new(&ours, HOST);
    let other = CertDir::new(&ours, "milvus");
    let server = own.links(Require);
    let caller = other.links(Require).peer;
    let connector = Connector::new(PemFile { path: own.path("ca"), setting: String::new() }, None, None).unwrap();
    let anonymous = TlsLink { acceptor: None, connector };
    assert_call(&anonymous, &server.internal, "tls").await;
    assert_call(&anonymous, &server.peer, "demands a client's certificate").await;
    assert_call(&caller, &server.peer, "tls").await;

    let mut settings = own.settings(Require);
    settings.peer.allowed_names = vec!["roost-node".to_owned()];
    let strict = TlsLinks::load(&settings).unwrap().peer;
    assert!(strict.acceptor.as_ref().unwrap().check_own_certificate().is_err());
    assert_call(&caller, &strict, "refused").await;
    other.renew(&ours, "roost-node");
    assert_call(&caller, &strict, "tls").await;
    other.renew(&new_ca("b"), "roost-node");
    assert_call(&caller, &strict, "refused").await;
}

#[tokio::test]
async fn a_ca_is_rotated_in_three_steps_and_then_distrusted() {
    let old = new_ca("old");
    let new = new_ca("new");
    let folders = [(); 3].map(|()| CertDir::new(&old, HOST));
    let [one, two, left] = folders.each_ref().map(|dir| dir.links(Require).peer);
    let trust_both = |dir: &CertDir| dir.write("ca", old.pem() + &new.pem());
    trust_both(&folders[2]);
    assert_call(&left, &one, "tls").await;
    let steps: [&dyn Fn(&CertDir); 4] =
        [&trust_both, &|dir| dir.write("key", "-----BEGIN PRIV"), &|dir| dir.renew(&new, HOST), &|dir| {
            dir.write("ca", new.pem())
        }];
    for step in steps {
        for dir in &folders[..2] {
            step(dir);
            assert_call(&one, &two, "tls").await;
            assert_call(&two, &one, "tls").await;
        }
    }
    assert_call(&left, &one, "refused").await;
    assert_call(&one, &left, "not signed by").await;
}

#[tokio::test]
async fn a_self_signed_certificate_counts_if_it_is_listed_current_and_for_the_host() {
    for (name, year, expected) in [(HOST, 4000, "tls"), (HOST, 2001, "expired"), ("x", 4000, "not valid for")] {
        let own = new_ca_until(name, year);
        let dir = CertDir::new(&own, HOST);
        dir.write("crt", own.pem());
        dir.write("key", own.key().serialize_pem());
        let link = dir.links(Require).internal;
        assert_call(&link, &link, expected).await;
        dir.write("ca", new_ca(name).pem());
        assert_call(&link, &link, "refused").await;
    }
}

#[test]
fn the_issuing_cas_expiry_is_reported_even_if_another_expires_later() {
    let expired = new_ca_until("a", 1999);
    let dir = CertDir::new(&expired, HOST);
    dir.write("ca", expired.pem() + &new_ca("b").pem());
    let links = dir.links(Require);
    assert_eq!(links.earliest_expiry(), Some(("tls.authority".to_owned(), 915_148_800)));
    assert!(links.peer.connector.own_cert_error().unwrap().contains("CA expired at 1999"));
}

#[test]
fn files_are_read_as_people_save_them() {
    let issuer = new_ca("a");
    let dir = CertDir::new(&issuer, HOST);
    let pem = issuer.pem();
    let other = new_ca("b").pem();
    for bytes in [
        format!("\u{feff}{}", pem.replace('\n', "\r\n")).into_bytes(),
        format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        format!("{other}{}", pem.trim()).into_bytes(),
        pem.replace('\n', " \n\n").into_bytes(),
        format!("# {}\n{pem}", other.replace('\n', "\n# ")).into_bytes(),
        [b"subject=M\xfcller\n", pem.as_bytes()].concat(),
    ] {
        dir.write("ca", bytes);
        dir.links(Require).peer.connector.check_own("127.0.0.1:23125").unwrap();
    }
}

#[test]
fn a_file_that_cannot_be_used_is_refused_with_the_cause() {
    let pem = |label: &str, body: &str| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
    let traditional = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA";
    let ca = new_ca("b").pem();
    let misplaced = "ca (tls.authority): has a -----BEGIN that does not start its line";
    for (name, text, cause) in [
        ("key", pem("ENCRYPTED PRIVATE KEY", "AAAA"), "(tls.key): is encrypted"),
        ("key", pem("RSA PRIVATE KEY", traditional), "(tls.key): is encrypted"),
        ("key", pem("CERTIFICATE", "AAAA"), "(tls.key): holds no private key"),
        ("key", "-----BEGIN PRIVATE KEY----- AAAA".to_owned(), "(tls.key): is not valid PEM"),
        ("key", KeyPair::generate().unwrap().serialize_pem(), "(tls.key): is not the key of"),
        ("crt", "no certificate\n".to_owned(), "crt (tls.certificate): holds no certificate"),
        ("ca", pem("CERTIFICATE", "AAAA"), "ca (tls.authority): "),
        ("ca", format!("{}{ca}", ca.trim()), misplaced),
        ("ca", format!("{ca}\u{feff}{ca}"), misplaced),
        ("ca", format!("  {}", ca.replace('\n', "\n  ")), misplaced),
    ] {
        let dir = CertDir::new(&new_ca("a"), HOST);
        dir.write(name, text);
        let error = || TlsLinks::load(&dir.settings(Allow)).err().unwrap().to_string();
        assert!(error().contains(cause), "{}", error());
        fs::remove_file(dir.path(name)).unwrap();
        assert!(error().contains("No such file"), "{}", error());
    }
}

fn load_settings(variables: &[(&str, &str)], milvus_yaml: &str) -> Result<TlsConfig, String> {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("user.yaml"), milvus_yaml).unwrap();
    let milvus_config = (!milvus_yaml.is_empty()).then(|| dir.path().to_owned());
    let variables = variables.iter().map(|(name, value)| (format!("ROOST_TLS_{name}"), value.to_string())).collect();
    let config = Config::resolve(&RoostdArgs { dev: true, milvus_config, ..RoostdArgs::default() }, &variables);
    config.map(|config| config.tls).map_err(|error| error.to_string())
}

#[tokio::test]
async fn certificates_from_the_secret_admit_only_those_who_share_one() {
    let mut settings = TlsConfig::default();
    settings.peer.from_secret = Some(true);
    let [old, new] = ["the old secret", "the new secret"].map(Secret::new);
    let node = |secret: &Secret| TlsLinks::load_with_secrets(&settings, std::slice::from_ref(secret)).unwrap();
    let caller = node(&new);
    let server = node(&old);
    assert_ne!(call(&caller.peer.connector, &server.peer).await, "tls");
    assert_ne!(call(&Connector::default(), &server.peer).await, "plain");
    caller.update_secrets(&[new.clone(), old.clone()]).unwrap();
    assert_ne!(call(&caller.peer.connector, &server.peer).await, "tls", "the server verifies its caller too");
    server.update_secrets(&[old, new]).unwrap();
    assert_eq!(call(&caller.peer.connector, &server.peer).await, "tls");
}

#[test]
fn sections_inherit_from_the_top_and_then_from_milvus() {
    let modes = |tls: &TlsConfig| LinkKind::ALL.map(|kind| tls.link_settings(kind).mode);
    let own = [("CERTIFICATE", "c"), ("KEY", "k"), ("MODE", "Prefer"), ("AUTHORITY", "a"), ("HTTP_MODE", "off")];
    assert_eq!(modes(&load_settings(&own[..2], "").unwrap()), [Allow, Allow, Off, Off, Off, Off]);
    let error = load_settings(&own[..3], "").unwrap_err();
    assert!(error.contains("tls.authority") && error.contains("internal, peer, milvus, proxy"), "{error}");

    let milvus_yaml = "common.security: { internaltlsEnabled: true, tlsMode: 1 }\ninternaltls.sni: m.example";
    let taken = load_settings(&[], milvus_yaml).unwrap();
    assert_eq!(modes(&taken), [Allow, Allow, Off, Off, Require, Require]);
    assert_eq!(taken.milvus.authority, Some("configs/cert/ca.pem".into()));
    assert_eq!(taken.proxy.authority, Some("configs/cert/server.pem".into()));
    let both = load_settings(&own, milvus_yaml).unwrap();
    assert_eq!(modes(&both), [Prefer, Prefer, Prefer, Off, Prefer, Prefer]);
    assert_eq!((both.internal.certificate, both.milvus.server_name), (None, Some("m.example".to_owned())));
}

#[test]
fn the_client_port_is_no_silent_way_around_a_proxy_that_verifies_its_callers() {
    let own = [("CERTIFICATE", "c"), ("KEY", "k"), ("AUTHORITY", "a"), ("CLIENT_VERIFY_CLIENTS", "true")];
    let milvus_yaml = "common.security.tlsMode: 2";
    assert!(load_settings(&own[..3], milvus_yaml).unwrap_err().contains("tls.client.verify_clients"));
    assert_eq!(load_settings(&own, milvus_yaml).unwrap().link_settings(LinkKind::Client).mode, Require);
}
