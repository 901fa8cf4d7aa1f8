//! Runs the cases in certificates.txt on every kind of connection. The command that each error suggests must fix the
//! certificate. Requires OpenSSL 3.

use std::io;
use std::process::Command;

use roost_config::ObjectStoreConfig;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::objects::StorageClient;
use crate::tls::chain::CertChain;
use crate::tls::verifier::server_name;

const TEST_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tls/tests");
const NAME: &str = "localhost";
const TIMEOUT: Duration = Duration::from_secs(300);

type Outcome = Result<(), String>;

/// A certificate, its key, and the CA file with which others verify it.
struct Party(TempDir);

impl Party {
    fn new(recipe: &str) -> Self {
        let party = Party(tempfile::tempdir().unwrap());
        let issuer = new_ca("ca");
        let key = KeyPair::generate().unwrap().serialize_pem();
        for (name, text) in [("ca.crt", issuer.pem()), ("ca.key", issuer.key().serialize_pem()), ("tls.key", key)] {
            fs::write(party.file(name).path, text).unwrap();
        }
        party.run(recipe);
        party
    }

    fn run(&self, commands: &str) {
        let script = format!("source '{TEST_DIR}/recipes.sh'; {commands}");
        let output = Command::new("bash").args(["-c", &script]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn file(&self, name: &str) -> PemFile {
        PemFile { path: self.0.path().join(name), setting: name.to_owned() }
    }

    fn pair(&self) -> [PemFile; 2] {
        [self.file("tls.crt"), self.file("tls.key")]
    }

    fn identity(&self) -> Result<Arc<CertifiedKey>, String> {
        Ok(identity::load(self.pair()).map_err(|error| error.to_string())?.current())
    }

    fn ca_bundle(&self) -> Arc<CaBundle> {
        CaBundle::from_file(self.file("ca.crt")).unwrap()
    }

    fn links_to(&self, other: &Party) -> TlsLinks {
        let [certificate, key] = self.pair().map(|file| Some(file.path));
        let authority = other.file("ca.crt").path;
        let mut tls =
            TlsConfig { mode: Some(Require), certificate, key, authority: Some(authority), ..TlsConfig::default() };
        (tls.client.verify_clients, tls.internal.verify_clients, tls.http.verify_clients) = (true, true, true);
        TlsLinks::load(&tls).unwrap()
    }

    fn apply_fix(&self, error: &str) {
        let command = error.split('`').nth(1).unwrap_or_else(|| panic!("no command: {error}"));
        let file = if error.contains("(tls.key)") { "tls.key" } else { "tls.crt" };
        let command = command.replace("OLD -out NEW", &format!("{file} -out new-{file} -passin pass:word"));
        self.run(&command.replace("HOST", NAME));
        self.run("shopt -s nullglob; for file in new-*; do mv $file ${file#new-}; done");
    }
}

fn to_outcome<T>(outcome: io::Result<T>) -> Outcome {
    outcome.map(drop).map_err(|error| error.to_string())
}

/// Answers each request with 404.
async fn serve(listener: TcpListener, identity: Arc<CertifiedKey>, version: &'static SupportedProtocolVersion) {
    let config = ServerConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[version]).unwrap();
    let config = Arc::new(config.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(identity))));
    while let Ok((socket, _)) = listener.accept().await {
        if let Ok(mut stream) = TlsAcceptor::from(config.clone()).accept(socket).await {
            let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await;
            let _ = stream.write_all(b"HTTP/1.1 404 -\r\ncontent-length: 0\r\n\r\n").await;
        }
    }
}

/// Returns the outcome for each kind of client that connects to a server with the `presented` certificate.
async fn as_server(party: &Party, presented: &Arc<CertifiedKey>, roost: &Party) -> Vec<Outcome> {
    let TlsLinks { internal, peer, milvus, proxy, .. } = roost.links_to(party);
    let of_roostctl = Connector::new(party.file("ca.crt"), Some(roost.pair()), None).unwrap();
    let of_traces = Connector::trusting(party.ca_bundle());
    let connectors = [internal.connector, peer.connector, milvus, proxy.for_http1(), of_roostctl, of_traces];
    let mut outcomes = Vec::new();
    for version in [&TLS12, &TLS13] {
        let listener = TcpListener::bind((HOST, 0)).await.unwrap();
        let address = format!("{NAME}:{}", listener.local_addr().unwrap().port());
        let server = tokio::spawn(serve(listener, presented.clone(), version));
        for connector in &connectors {
            outcomes.push(to_outcome(connector.connect(&address, TIMEOUT, open_socket).await));
        }
        if version == &TLS13 {
            outcomes.push(as_store(party, &address).await);
        }
        server.abort();
    }
    outcomes
}

async fn as_store(party: &Party, address: &str) -> Outcome {
    let settings = ObjectStoreConfig {
        address: address.parse().unwrap(),
        ssl: true,
        ssl_ca_cert: party.file("ca.crt").path.display().to_string(),
        region: "here".to_owned(),
        request_timeout_ms: 300_000,
        ..ObjectStoreConfig::default()
    };
    StorageClient::connect(&settings).await?.read("file").await.map(drop)
}

/// Returns the outcome for each listener when a client connects with the `presented` certificate.
async fn as_client(party: &Party, presented: &Arc<CertifiedKey>, roost: &Party) -> Vec<Outcome> {
    let TlsLinks { client, internal, peer, http, .. } = roost.links_to(party);
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let mut outcomes = Vec::new();
    for version in [&TLS12, &TLS13] {
        let config = ClientConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[version]).unwrap();
        let config = config.dangerous().with_custom_certificate_verifier(roost.ca_bundle());
        let config = Arc::new(config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(presented.clone()))));
        for link in [&client, &internal, &peer, &http] {
            let socket = open_socket(listener.local_addr().unwrap().to_string()).await.unwrap();
            let calling = TlsConnector::from(config.clone()).connect(server_name(NAME).unwrap(), socket);
            let accepting = link.acceptor.as_ref().unwrap().accept(listener.accept().await.unwrap().0);
            outcomes.push(to_outcome(tokio::join!(accepting, calling).0));
        }
    }
    outcomes
}

async fn in_both_roles(party: &Party, roost: &Party) -> [Vec<Outcome>; 2] {
    match party.identity() {
        Ok(presented) => [as_server(party, &presented, roost).await, as_client(party, &presented, roost).await],
        Err(reason) => [vec![Err(reason.clone())], vec![Err(reason)]],
    }
}

async fn check(heading: &str, recipe: &str, roost: &Party) -> Outcome {
    let columns: Vec<&str> = heading.split(" | ").collect();
    let party = Party::new(recipe);
    let mut outcomes = in_both_roles(&party, roost).await;
    for (of_role, expected) in outcomes.iter().zip([columns[2], columns[columns.len() - 1]]) {
        let fits = |one: &Outcome| {
            one.as_ref().map_or_else(|reason| expected != "ok" && reason.contains(expected), |()| expected == "ok")
        };
        if let Some(other) = of_role.iter().find(|one| !fits(one)) {
            return Err(format!("{heading}: {other:?}"));
        }
    }
    // roostctl and the garbage collection records truncate messages at 500 bytes.
    if let Some(long) = outcomes.concat().into_iter().filter_map(Result::err).find(|reason| reason.len() > 450) {
        return Err(format!("{heading}: is too long: {long}"));
    }
    // A case may have a second fault, but a fixed fault must not reappear.
    let mut fixed = Vec::new();
    while let Some(error) = outcomes.concat().into_iter().find_map(Result::err) {
        if fixed.contains(&error) || fixed.len() == 2 {
            return Err(format!("{heading}: is not mended: {error}"));
        }
        party.apply_fix(&error);
        fixed.push(error);
        outcomes = in_both_roles(&party, roost).await;
    }
    Ok(())
}

#[tokio::test]
async fn the_commonest_certificates_work_everywhere_or_are_mended() {
    check_cases(|heading| heading.starts_with('*')).await;
}

#[tokio::test]
#[ignore = "takes a minute"]
async fn all_certificates_work_everywhere_or_are_mended() {
    check_cases(|_| true).await;
}

async fn check_cases(is_chosen: fn(&str) -> bool) {
    let table = fs::read_to_string(format!("{TEST_DIR}/certificates.txt")).unwrap();
    let lines = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines = Vec::from_iter(lines);
    let roost = Party::new("leaf");
    let cases = lines.chunks(2).filter(|case| is_chosen(case[0]));
    let checked = futures::future::join_all(cases.map(|case| check(case[0], case[1], &roost))).await;
    assert!(!checked.is_empty());
    let wrong = Vec::from_iter(checked.into_iter().filter_map(Result::err));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn a_copy_of_a_certificate_is_useless_without_its_key() {
    let party = Party::new("own tls -addext $SAN; pin");
    let roost = Party::new("leaf");
    let copy =
        Arc::new(CertifiedKey::new(party.identity().unwrap().cert.clone(), roost.identity().unwrap().key.clone()));
    for verdict in [as_server(&party, &copy, &roost).await, as_client(&party, &copy, &roost).await].concat() {
        assert!(verdict.unwrap_err().contains("has not proved"));
    }
}

#[test]
fn no_byte_of_a_certificate_can_be_changed_even_where_the_normal_form_omits_it() {
    for recipe in ["sign tls ca ''", "leaf \"$CA certificatePolicies=critical,1.2.3.4\""] {
        let party = Party::new(recipe);
        let original = party.identity().unwrap().cert[0].to_vec();
        let trusted = party.ca_bundle().current();
        let is_accepted = |bytes: &[u8]| trusted.verify_client_cert(&bytes.into(), &[], UnixTime::now()).is_ok();
        assert!(is_accepted(&original));
        for (at, byte) in original.iter().enumerate() {
            let overflowing_length = [[0x88].as_slice(), &[0xff; 8]].concat();
            for change in [vec![byte ^ 1], vec![byte ^ 0x80], overflowing_length] {
                let mut changed = original.clone();
                for (old, new) in changed[at..].iter_mut().zip(change) {
                    *old = new;
                }
                assert!(changed == original || !is_accepted(&changed), "{recipe}: byte {at}");
            }
        }
    }
}

#[test]
fn a_wildcard_stands_for_exactly_one_label() {
    let party = Party::new("sign tls ca 'subjectAltName=DNS:*.etcd,DNS:*.minio.svc,DNS:my_etcd_1,DNS:10.0.0.1,IP:::1'");
    let chain = CertChain::parse(&CertificateDer::from_pem_file(party.file("tls.crt").path).unwrap(), &[]).unwrap();
    for name in ["etcd-0.etcd", "a.ETCD.", "a.minio.svc", "my_etcd_1", "::1"] {
        assert!(chain.has_name(&server_name(name).unwrap()), "{name}");
    }
    for name in ["etcd", "a.b.etcd", "a.etcd.svc", "a.other", "minio.svc", "10.0.0.1", "tls"] {
        assert!(!chain.has_name(&server_name(name).unwrap()), "{name}");
    }
}
