//! A mock S3 bucket on loopback that imitates one quirk of real stores. It does not check signatures. Every component
//! that uses the object store has a test that runs [`with_every_store`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::join_all;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use roost_config::ObjectStoreConfig;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::objects::xml::element;

const PAGE_KEYS: usize = 4;
/// More attempts than `object_store` makes by itself.
const FAILED_ATTEMPTS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreQuirk {
    Usual,
    /// Uses a self-signed CA certificate, as created by `openssl req -x509`.
    SelfSigned,
    DemandsChecksums,
    RefusesChecksums,
    LacksBulkDeletion,
    /// This quirk and the next affect the first attempts of each kind of request.
    Throttles,
    DropsConnections,
    /// Lists keys that are not valid paths under every prefix, on a separate page.
    HasInvalidKeys,
    /// Starts each listing with an empty page, as a versioned bucket does after many deletions.
    EmptyPages,
    /// Returns 1000 keys per page instead of just a few.
    FullPages,
    /// This quirk and the next two affect the first attempts at the second page of a listing.
    TimesOutMidListing,
    FailsMidListing,
    HangsUp,
    /// Never answers a request for more than 500 keys.
    SlowPages,
    DeniesAll,
    /// Like a gateway that has lost its route.
    FindsNothing,
    /// Like Azure, accepts a copy, and shows an empty, pending target for some requests.
    CopiesLate,
    /// Accepts a copy, and leaves its target empty.
    AbandonsCopies,
    TruncatesWrites,
}

/// Runs a test against an empty bucket for each quirk that all users of the store must tolerate.
pub async fn with_every_store(test: impl AsyncFn(Arc<MockBucket>)) {
    use StoreQuirk::*;
    let habits = [
        Usual,
        SelfSigned,
        DemandsChecksums,
        RefusesChecksums,
        LacksBulkDeletion,
        Throttles,
        DropsConnections,
        HasInvalidKeys,
        EmptyPages,
        FullPages,
    ];
    let test = &test;
    join_all(habits.map(|quirk| async move { test(MockBucket::start(quirk).await).await })).await;
}

pub struct MockBucket {
    pub quirk: StoreQuirk,
    /// The modification time reported for all files.
    created: String,
    /// Request counts, keyed by HTTP method and by whether the request is a listing.
    requests: Mutex<BTreeMap<(String, bool), usize>>,
    /// The page size of each list request.
    pub page_sizes: Mutex<Vec<usize>>,
    pub files: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The continuation token of each list request.
    pub tokens: Mutex<Vec<String>>,
    pub last_headers: Mutex<String>,
    /// The content of each target that is not copied yet, and the number of requests until it is.
    pending_copies: Mutex<BTreeMap<String, (Vec<u8>, usize)>>,
    pub settings: ObjectStoreConfig,
    certificate: NamedTempFile,
}

pub(super) struct Request {
    pub method: String,
    pub url: reqwest::Url,
    pub head: String,
    pub body: Vec<u8>,
}

impl Request {
    pub async fn read(stream: impl AsyncRead + Unpin) -> io::Result<Self> {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while stream.read_line(&mut head).await? > "\r\n".len() {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await?;
        let [method, target, ..] = head.split(' ').collect::<Vec<_>>()[..] else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        Ok(Request { method: method.to_owned(), url: format!("http://bucket{target}").parse().unwrap(), head, body })
    }

    fn key(&self) -> String {
        key_of(self.url.path())
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub fn query(&self, name: &str) -> Option<String> {
        self.url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }
}

impl MockBucket {
    pub async fn start(quirk: StoreQuirk) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let certificate = NamedTempFile::new().unwrap();
        let settings = ObjectStoreConfig {
            address: listener.local_addr().unwrap().to_string().parse().unwrap(),
            ssl: quirk == StoreQuirk::SelfSigned,
            ssl_ca_cert: certificate.path().display().to_string(),
            request_timeout_ms: 60_000,
            ..ObjectStoreConfig::default()
        };
        let bucket = Arc::new(MockBucket {
            quirk,
            created: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            requests: Mutex::default(),
            page_sizes: Mutex::default(),
            files: Mutex::default(),
            tokens: Mutex::default(),
            last_headers: Mutex::default(),
            pending_copies: Mutex::default(),
            settings,
            certificate,
        });
        tokio::spawn(bucket.clone().accept(listener, bucket.tls_acceptor()));
        bucket
    }

    /// Adds empty files below the root path.
    pub fn add(&self, names: impl IntoIterator<Item = impl std::fmt::Display>) {
        self.files.lock().extend(names.into_iter().map(|name| (format!("files/{name}"), Vec::new())));
    }

    fn tls_acceptor(&self) -> TlsAcceptor {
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
            let bucket = self.clone();
            let tls = tls.clone();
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
        self.last_headers.lock().clone_from(&request.head);
        let kind = (request.method.clone(), request.query("list-type").is_some());
        let number = *self.requests.lock().entry(kind).and_modify(|count| *count += 1).or_insert(1);
        let mut headers = self.advance_copy(&request.key()).to_owned();
        let is_ranged = request.header("range").is_some();
        let answer = match request.query("list-type") {
            _ if request.query("location").is_some() => Some(error_response(404, "NoSuchKey")),
            _ if self.quirk == StoreQuirk::Throttles && number <= FAILED_ATTEMPTS => {
                Some(error_response(503, "SlowDown"))
            }
            _ if self.quirk == StoreQuirk::DropsConnections && number == 1 => None,
            _ if self.quirk == StoreQuirk::DeniesAll => Some(error_response(403, "AccessDenied")),
            _ if self.quirk == StoreQuirk::FindsNothing => Some(error_response(404, "NoSuchBucket")),
            Some(_) => self.list(&request).await,
            None => Some(self.respond(request)),
        };
        let Some((mut status, body)) = answer else { return Ok(()) };
        // Only ranges that cover the whole file are supported.
        if is_ranged && status == 200 {
            status = 206;
            headers += &format!("content-range: bytes 0-{}/{}\r\n", body.len() - 1, body.len());
        }
        let fixed = "connection: close\r\netag: \"1\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
        let head = format!("HTTP/1.1 {status} -\r\n{headers}{fixed}\r\ncontent-length: {}\r\n\r\n", body.len());
        stream.write_all(&[head.as_bytes(), &body].concat()).await?;
        stream.shutdown().await
    }

    /// Returns the header with the status of a copy to this key.
    fn advance_copy(&self, key: &str) -> &'static str {
        let mut copies = self.pending_copies.lock();
        let Some((content, requests)) = copies.get_mut(key) else { return "" };
        if *requests > 0 {
            *requests -= 1;
            return "x-ms-copy-status: pending\r\n";
        }
        if self.quirk == StoreQuirk::AbandonsCopies {
            copies.remove(key);
            return "x-ms-copy-status: failed\r\n";
        }
        self.files.lock().insert(key.to_owned(), content.clone());
        "x-ms-copy-status: success\r\n"
    }

    async fn list(&self, request: &Request) -> Option<(u16, Vec<u8>)> {
        let token = request.query("continuation-token").unwrap_or_default();
        self.tokens.lock().push(token.clone());
        let is_troubled = (2..2 + FAILED_ATTEMPTS).contains(&self.tokens.lock().len());
        let most: usize = request.query("max-keys").map_or(1000, |most| most.parse().unwrap());
        self.page_sizes.lock().push(most);
        match self.quirk {
            StoreQuirk::TimesOutMidListing if is_troubled => return Some(error_response(504, "GatewayTimeout")),
            StoreQuirk::FailsMidListing if is_troubled => return Some(error_response(500, "InternalError")),
            StoreQuirk::HangsUp if is_troubled => return None,
            StoreQuirk::SlowPages if most > 500 => std::future::pending().await,
            _ => {}
        }
        let prefix = request.query("prefix").unwrap_or_default();
        let size = if self.quirk == StoreQuirk::FullPages { most } else { most.min(PAGE_KEYS) };
        let (keys, next) = match self.quirk {
            StoreQuirk::EmptyPages if token.is_empty() => (Vec::new(), Some("!".to_owned())),
            StoreQuirk::HasInvalidKeys if token.is_empty() => {
                (["", "/x", "../x", "&#x1;"].map(|odd| format!("{prefix}{odd}")).into(), Some("!".to_owned()))
            }
            _ => self.page(&prefix, &token, size),
        };
        let has_folders = request.query("delimiter").is_some();
        let facts = format!("<Size>1</Size><LastModified>{}</LastModified>", self.created);
        let mut files = Vec::new();
        let mut folders = Vec::new();
        for key in &keys {
            match key.strip_prefix(&prefix)?.split_once('/').filter(|_| has_folders) {
                Some((name, _)) => {
                    folders.push(format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"))
                }
                None => files.push(format!("<Contents><Key>{key}</Key>{facts}</Contents>")),
            }
        }
        folders.dedup();
        let next = next.map(|last| format!("<NextContinuationToken>{last}</NextContinuationToken>"));
        let content: String = files.into_iter().chain(folders).chain(next).collect();
        Some((200, format!("<ListBucketResult>{content}</ListBucketResult>").into()))
    }

    /// Returns the keys after a token, and the next token.
    fn page(&self, prefix: &str, token: &str, size: usize) -> (Vec<String>, Option<String>) {
        let files = self.files.lock();
        let later = files.range(prefix.max(token).to_owned()..).map(|(key, _)| key).filter(|key| *key != token);
        let keys: Vec<String> = later.take_while(|key| key.starts_with(prefix)).take(size).cloned().collect();
        let next = keys.get(size - 1).cloned();
        (keys, next)
    }

    fn respond(&self, request: Request) -> (u16, Vec<u8>) {
        let key = request.key();
        if let Some(source) = request.header("x-ms-copy-source") {
            let content = self.files.lock()[&key_of(source)].clone();
            self.pending_copies.lock().insert(key.clone(), (content, 2));
        }
        let has_checksum = request.head.contains("\nx-amz-checksum-");
        let mut files = self.files.lock();
        match (request.method.as_str(), self.quirk) {
            ("PUT", StoreQuirk::DemandsChecksums) if !has_checksum => {
                error_response(400, "Content-MD5 OR x-amz-checksum- HTTP header is required")
            }
            ("PUT", StoreQuirk::RefusesChecksums) if has_checksum => error_response(400, "Unsupported header"),
            ("PUT", StoreQuirk::TruncatesWrites) => {
                files.insert(key, request.body[..request.body.len() / 2].to_vec());
                (200, Vec::new())
            }
            ("PUT", _) => {
                files.insert(key, request.body);
                (200, Vec::new())
            }
            ("POST", StoreQuirk::LacksBulkDeletion) => error_response(501, "NotImplemented"),
            ("POST", _) => {
                let body = String::from_utf8(request.body).unwrap();
                let keys: Vec<_> = body.split("<Object>").filter_map(|entry| element(entry, "Key")).collect();
                for key in keys.iter() {
                    files.remove(&**key);
                }
                let deleted: String = keys.iter().map(|key| format!("<Deleted><Key>{key}</Key></Deleted>")).collect();
                (200, format!("<DeleteResult>{deleted}</DeleteResult>").into())
            }
            ("DELETE", _) => {
                files.remove(&key);
                (204, Vec::new())
            }
            _ => match files.get(&key) {
                Some(content) => (200, content.clone()),
                None => error_response(404, "NoSuchKey"),
            },
        }
    }
}

/// Azure has the account before the bucket.
fn key_of(url: &str) -> String {
    url.split_once("/a-bucket/").map_or(url, |(_, key)| key).to_owned()
}

fn error_response(status: u16, reason: &str) -> (u16, Vec<u8>) {
    (status, format!("<Error><Code>{reason}</Code></Error>").into())
}
