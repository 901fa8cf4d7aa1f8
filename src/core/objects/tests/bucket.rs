//! A bucket of S3 on loopback, with one habit of real stores. It checks no signatures.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::config::ObjectStorage;
use crate::objects::xml::element;

const PAGE_KEYS: usize = 4;
/// More than the library's own attempts.
const FAILED_ATTEMPTS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    Usual,
    /// Has a certificate that is its own authority, as `openssl req -x509` makes it.
    SelfSigned,
    DemandsChecksums,
    RefusesChecksums,
    LacksBulkDeletion,
    /// These two concern the first attempts for the second page of a listing.
    Throttles,
    HangsUp,
    /// Never answers a request for more than 500 keys.
    SlowPages,
    DeniesAll,
    /// Like a gateway that has lost its route.
    FindsNothing,
}

pub struct Bucket {
    habit: Habit,
    pub files: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The token of each request for a page.
    pub tokens: Mutex<Vec<String>>,
    pub settings: ObjectStorage,
    certificate: NamedTempFile,
}

struct Request {
    method: String,
    url: reqwest::Url,
    head: String,
    body: Vec<u8>,
}

impl Request {
    async fn read(stream: impl AsyncRead + Unpin) -> io::Result<Self> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).await? > "\r\n".len() {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await?;
        let [method, target, ..] = head.split(' ').collect::<Vec<_>>()[..] else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        Ok(Request { method: method.to_owned(), url: format!("http://bucket{target}").parse().unwrap(), head, body })
    }

    fn query(&self, name: &str) -> Option<String> {
        self.url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }
}

impl Bucket {
    pub async fn start(habit: Habit) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let certificate = NamedTempFile::new().unwrap();
        let settings = ObjectStorage {
            address: listener.local_addr().unwrap().to_string().parse().unwrap(),
            ssl: habit == Habit::SelfSigned,
            ssl_ca_cert: certificate.path().display().to_string(),
            request_timeout_ms: 60_000,
            ..ObjectStorage::default()
        };
        let bucket =
            Arc::new(Bucket { habit, files: Mutex::default(), tokens: Mutex::default(), settings, certificate });
        tokio::spawn(bucket.clone().accept(listener, bucket.certify()));
        bucket
    }

    fn certify(&self) -> TlsAcceptor {
        let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        std::fs::write(&self.certificate, certificate.pem()).unwrap();
        let config = ServerConfig::builder_with_provider(crate::tls::PROVIDER.clone());
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let key = key.serialize_der().try_into().unwrap();
        Arc::new(config.with_single_cert(vec![certificate.der().clone()], key).unwrap()).into()
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, tls: TlsAcceptor) {
        while let Ok((socket, _)) = listener.accept().await {
            let (bucket, tls) = (self.clone(), tls.clone());
            tokio::spawn(async move {
                if bucket.settings.ssl {
                    bucket.serve(tls.accept(socket).await?).await
                } else {
                    bucket.serve(socket).await
                }
            });
        }
    }

    async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let request = Request::read(&mut stream).await?;
        let answer = match request.query("list-type") {
            _ if self.habit == Habit::DeniesAll => Some(refusal(403, "AccessDenied")),
            _ if self.habit == Habit::FindsNothing => Some(refusal(404, "NoSuchBucket")),
            Some(_) => self.list(&request).await,
            None => Some(self.answer(request)),
        };
        let Some((status, body)) = answer else { return Ok(()) };
        let fixed = "connection: close\r\netag: \"1\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
        let head = format!("HTTP/1.1 {status} -\r\n{fixed}\r\ncontent-length: {}\r\n\r\n", body.len());
        stream.write_all((head + &body).as_bytes()).await?;
        stream.shutdown().await
    }

    async fn list(&self, request: &Request) -> Option<(u16, String)> {
        let token = request.query("continuation-token").unwrap_or_default();
        self.tokens.lock().push(token.clone());
        let is_troubled = (2..2 + FAILED_ATTEMPTS).contains(&self.tokens.lock().len());
        let most: usize = request.query("max-keys").map_or(1000, |most| most.parse().unwrap());
        match self.habit {
            Habit::Throttles if is_troubled => return Some(refusal(503, "SlowDown")),
            Habit::HangsUp if is_troubled => return None,
            Habit::SlowPages if most > 500 => std::future::pending().await,
            _ => {}
        }
        let (prefix, size) = (request.query("prefix").unwrap_or_default(), most.min(PAGE_KEYS));
        let files = self.files.lock();
        let keys: Vec<_> = files.keys().filter(|key| key.starts_with(&prefix) && **key > token).take(size).collect();
        let facts = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
        let entries: String = keys.iter().map(|key| format!("<Contents><Key>{key}</Key>{facts}</Contents>")).collect();
        let next = keys.get(size - 1).map(|last| format!("<NextContinuationToken>{last}</NextContinuationToken>"));
        Some((200, format!("<ListBucketResult>{entries}{}</ListBucketResult>", next.unwrap_or_default())))
    }

    fn answer(&self, request: Request) -> (u16, String) {
        let key = request.url.path().trim_start_matches("/a-bucket/").to_owned();
        let has_checksum = request.head.contains("\nx-amz-checksum-");
        let mut files = self.files.lock();
        match (request.method.as_str(), self.habit) {
            ("PUT", Habit::DemandsChecksums) if !has_checksum => {
                refusal(400, "Content-MD5 OR x-amz-checksum- HTTP header is required")
            }
            ("PUT", Habit::RefusesChecksums) if has_checksum => refusal(400, "Unsupported header"),
            ("PUT", _) => {
                files.insert(key, request.body);
                (200, String::new())
            }
            ("POST", Habit::LacksBulkDeletion) => refusal(501, "NotImplemented"),
            ("POST", _) => {
                let body = String::from_utf8(request.body).unwrap();
                let keys: Vec<&str> = body.split("<Object>").filter_map(|entry| element(entry, "Key")).collect();
                files.retain(|key, _| !keys.contains(&key.as_str()));
                let deleted: String = keys.iter().map(|key| format!("<Deleted><Key>{key}</Key></Deleted>")).collect();
                (200, format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            ("DELETE", _) => {
                files.remove(&key);
                (204, String::new())
            }
            _ => match files.get(&key) {
                Some(content) => (200, String::from_utf8_lossy(content).into_owned()),
                None => refusal(404, "NoSuchKey"),
            },
        }
    }
}

fn refusal(status: u16, why: &str) -> (u16, String) {
    (status, format!("<Error><Code>{why}</Code></Error>"))
}
