//! The cases of certificates.txt on every kind of connection. Each refusal's command must mend it. Needs OpenSSL 3.

use std::io;
use std::process::Command;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::config::ObjectStorage;
use crate::objects::Store;
use crate::tls::chain::Chain;
use crate::tls::verifier::server_name;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tls/tests");
const NAME: &str = "localhost";
const WAIT: Duration = Duration::from_secs(300);

type Verdict = Result<(), String>;

/// A certificate, its key, and the CA's file that others trust for it.
struct Party(TempDir);

impl Party {
    fn new(recipe: &str) -> Self {
        let (party, issuer) = (Party(tempfile::tempdir().unwrap()), authority("ca"));
        let key = KeyPair::generate().unwrap().serialize_pem();
        for (name, text) in [("ca.crt", issuer.pem()), ("ca.key", issuer.key().serialize_pem()), ("tls.key", key)] {
            fs::write(party.file(name).path, text).unwrap();
        }
        party.run(recipe);
        party
    }

    fn run(&self, commands: &str) {
        let script = format!("source '{FOLDER}/recipes.sh'; {commands}");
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

    fn authorities(&self) -> Arc<Authorities> {
        Authorities::of_file(self.file("ca.crt")).unwrap()
    }

    fn links_to(&self, other: &Party) -> Links {
        let ([certificate, key], authority) = (self.pair().map(|file| Some(file.path)), other.file("ca.crt").path);
        let mut tls = Tls { mode: Some(Require), certificate, key, authority: Some(authority), ..Tls::default() };
        (tls.client.verify_clients, tls.internal.verify_clients, tls.http.verify_clients) = (true, true, true);
        Links::load(&tls).unwrap()
    }

    fn mend(&self, refusal: &str) {
        let command = refusal.split('`').nth(1).unwrap_or_else(|| panic!("no command: {refusal}"));
        let file = if refusal.contains("(tls.key)") { "tls.key" } else { "tls.crt" };
        let command = command.replace("OLD -out NEW", &format!("{file} -out new-{file} -passin pass:word"));
        self.run(&command.replace("HOST", NAME));
        self.run("shopt -s nullglob; for file in new-*; do mv $file ${file#new-}; done");
    }
}

fn verdict<T>(outcome: io::Result<T>) -> Verdict {
    outcome.map(drop).map_err(|error| error.to_string())
}

/// Answers each request with 404.
async fn serve(listener: TcpListener, own: Arc<CertifiedKey>, version: &'static SupportedProtocolVersion) {
    let config = ServerConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[version]).unwrap();
    let config = Arc::new(config.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(own))));
    while let Ok((socket, _)) = listener.accept().await {
        if let Ok(mut stream) = TlsAcceptor::from(config.clone()).accept(socket).await {
            let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await;
            let _ = stream.write_all(b"HTTP/1.1 404 -\r\ncontent-length: 0\r\n\r\n").await;
        }
    }
}

/// Returns the verdict of each kind of caller on a server with `shown`.
async fn as_server(party: &Party, shown: &Arc<CertifiedKey>, roost: &Party) -> Vec<Verdict> {
    let Links { internal, peer, milvus, proxy, .. } = roost.links_to(party);
    let of_roostctl = Connector::new(party.file("ca.crt"), Some(roost.pair()), None).unwrap();
    let of_traces = Connector::trusting(party.authorities());
    let connectors = [internal.connector, peer.connector, milvus, proxy.for_http1(), of_roostctl, of_traces];
    let mut verdicts = Vec::new();
    for version in [&TLS12, &TLS13] {
        let listener = TcpListener::bind((HOST, 0)).await.unwrap();
        let address = format!("{NAME}:{}", listener.local_addr().unwrap().port());
        let server = tokio::spawn(serve(listener, shown.clone(), version));
        for connector in &connectors {
            verdicts.push(verdict(connector.connect(&address, WAIT, open_socket).await));
        }
        if version == &TLS13 {
            verdicts.push(as_store(party, &address).await);
        }
        server.abort();
    }
    verdicts
}

async fn as_store(party: &Party, address: &str) -> Verdict {
    let settings = ObjectStorage {
        address: address.parse().unwrap(),
        ssl: true,
        ssl_ca_cert: party.file("ca.crt").path.display().to_string(),
        region: "here".to_owned(),
        request_timeout_ms: 300_000,
        ..ObjectStorage::default()
    };
    Store::connect(&settings).await?.read("file").await.map(drop)
}

/// Returns the verdict of each listener on a client with `shown`.
async fn as_client(party: &Party, shown: &Arc<CertifiedKey>, roost: &Party) -> Vec<Verdict> {
    let Links { client, internal, peer, http, .. } = roost.links_to(party);
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let mut verdicts = Vec::new();
    for version in [&TLS12, &TLS13] {
        let config = ClientConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[version]).unwrap();
        let config = config.dangerous().with_custom_certificate_verifier(roost.authorities());
        let config = Arc::new(config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(shown.clone()))));
        for link in [&client, &internal, &peer, &http] {
            let socket = open_socket(listener.local_addr().unwrap().to_string()).await.unwrap();
            let calling = TlsConnector::from(config.clone()).connect(server_name(NAME).unwrap(), socket);
            let accepting = link.acceptor.as_ref().unwrap().accept(listener.accept().await.unwrap().0);
            verdicts.push(verdict(tokio::join!(accepting, calling).0));
        }
    }
    verdicts
}

async fn in_both_roles(party: &Party, roost: &Party) -> [Vec<Verdict>; 2] {
    match party.identity() {
        Ok(shown) => [as_server(party, &shown, roost).await, as_client(party, &shown, roost).await],
        Err(why) => [vec![Err(why.clone())], vec![Err(why)]],
    }
}

async fn check(heading: &str, recipe: &str, roost: &Party) -> Verdict {
    let columns: Vec<&str> = heading.split(" | ").collect();
    let party = Party::new(recipe);
    let mut verdicts = in_both_roles(&party, roost).await;
    for (of_role, expected) in verdicts.iter().zip([columns[2], columns[columns.len() - 1]]) {
        let fits = |one: &Verdict| {
            one.as_ref().map_or_else(|why| expected != "ok" && why.contains(expected), |()| expected == "ok")
        };
        if let Some(other) = of_role.iter().find(|one| !fits(one)) {
            return Err(format!("{heading}: {other:?}"));
        }
    }
    // roostctl and the records of garbage collection cut a text at 500 bytes.
    if let Some(long) = verdicts.concat().into_iter().filter_map(Result::err).find(|why| why.len() > 450) {
        return Err(format!("{heading}: is too long: {long}"));
    }
    // A case may have a second fault, but none may return.
    let mut mended = Vec::new();
    while let Some(refusal) = verdicts.concat().into_iter().find_map(Result::err) {
        if mended.contains(&refusal) || mended.len() == 2 {
            return Err(format!("{heading}: is not mended: {refusal}"));
        }
        party.mend(&refusal);
        mended.push(refusal);
        verdicts = in_both_roles(&party, roost).await;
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
    let table = fs::read_to_string(format!("{FOLDER}/certificates.txt")).unwrap();
    let lines = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (lines, roost) = (Vec::from_iter(lines), Party::new("leaf"));
    let cases = lines.chunks(2).filter(|case| is_chosen(case[0]));
    let checked = futures::future::join_all(cases.map(|case| check(case[0], case[1], &roost))).await;
    assert!(!checked.is_empty());
    let wrong = Vec::from_iter(checked.into_iter().filter_map(Result::err));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn a_copy_of_a_certificate_is_useless_without_its_key() {
    let (party, roost) = (Party::new("own tls -addext $SAN; pin"), Party::new("leaf"));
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
        let (original, trusted) = (party.identity().unwrap().cert[0].to_vec(), party.authorities().current());
        let is_accepted = |bytes: &[u8]| trusted.verify_client_cert(&bytes.into(), &[], UnixTime::now()).is_ok();
        assert!(is_accepted(&original));
        for (at, byte) in original.iter().enumerate() {
            let overflowing_length = [[0x88].as_slice(), &[0xff; 8]].concat();
            for change in [vec![byte ^ 1], vec![byte ^ 0x80], overflowing_length] {
                let mut changed = original.clone();
                changed[at..].iter_mut().zip(change).for_each(|(old, new)| *old = new);
                assert!(changed == original || !is_accepted(&changed), "{recipe}: byte {at}");
            }
        }
    }
}

#[test]
fn a_wildcard_stands_for_exactly_one_label() {
    let party = Party::new("sign tls ca 'subjectAltName=DNS:*.etcd,DNS:*.minio.svc,DNS:my_etcd_1,DNS:10.0.0.1,IP:::1'");
    let chain = Chain::parse(&CertificateDer::from_pem_file(party.file("tls.crt").path).unwrap(), &[]).unwrap();
    for name in ["etcd-0.etcd", "a.ETCD.", "a.minio.svc", "my_etcd_1", "::1"] {
        assert!(chain.has_name(&server_name(name).unwrap()), "{name}");
    }
    for name in ["etcd", "a.b.etcd", "a.etcd.svc", "a.other", "minio.svc", "10.0.0.1", "tls"] {
        assert!(!chain.has_name(&server_name(name).unwrap()), "{name}");
    }
}
