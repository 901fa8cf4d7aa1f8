//! TLS of each listener and each kind of outgoing call. A section inherits what it does not set from the top.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::pki_types::ServerName;

use super::validate::Problems;

/// How much of the traffic is encrypted. A node in `prefer` works with nodes in every mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    #[default]
    Off,
    /// Accepts both kinds of connections, and calls without TLS.
    Allow,
    /// Accepts both kinds, and calls with TLS unless the other side has none.
    Prefer,
    Require,
}

/// The files are PEM, and are read again when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// Unset: `require` for a listener that is told to verify its callers, `allow` for a client or internal listener
    /// that has a certificate, and else `off`.
    pub mode: Option<TlsMode>,
    /// The node's certificate, followed by the intermediate certificates.
    pub certificate: Option<PathBuf>,
    /// The private key of the certificate.
    pub key: Option<PathBuf>,
    /// The certificates by which the other side is verified.
    pub authority: Option<PathBuf>,
    pub client: ListenerTls,
    pub internal: TlsSection,
    pub peer: PeerTls,
    pub http: ListenerTls,
    /// Calls to the internal ports of Milvus' processes.
    pub milvus: CallTls,
    /// Calls to the client ports of Milvus' proxies.
    pub proxy: CallTls,
}

/// All keys that a section can have. The internal listener needs them all, because the nodes call it too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsSection {
    pub mode: Option<TlsMode>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub authority: Option<PathBuf>,
    /// Whether callers with TLS need a certificate. Peers always do.
    pub verify_clients: bool,
    /// A caller's certificate must hold one of these names, unless there are none.
    pub allowed_names: Vec<String>,
    /// The name that the certificate of a called server must hold, in place of its host.
    pub server_name: Option<String>,
}

/// Declares a section with the mode, the files, and only these further keys of [`TlsSection`].
macro_rules! section {
    ($name:ident { $($key:ident: $type:ty),* }) => {
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $name {
            pub mode: Option<TlsMode>,
            pub certificate: Option<PathBuf>,
            pub key: Option<PathBuf>,
            pub authority: Option<PathBuf>,
            $(pub $key: $type),*
        }

        impl $name {
            fn widened(&self) -> TlsSection {
                let $name { mode, certificate, key, authority, $($key),* } = self.clone();
                TlsSection { mode, certificate, key, authority, $($key),*, ..TlsSection::default() }
            }
        }
    };
}

section!(ListenerTls { verify_clients: bool, allowed_names: Vec<String> });
section!(PeerTls { allowed_names: Vec<String>, server_name: Option<String> });
section!(CallTls { server_name: Option<String> });

/// A kind of connection, and so a section of [`Tls`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    Client,
    Internal,
    Peer,
    Http,
    Milvus,
    Proxy,
}

impl LinkKind {
    pub const ALL: [LinkKind; 6] = [Self::Client, Self::Internal, Self::Peer, Self::Http, Self::Milvus, Self::Proxy];

    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Internal => "internal",
            Self::Peer => "peer",
            Self::Http => "http",
            Self::Milvus => "milvus",
            Self::Proxy => "proxy",
        }
    }

    fn has_listener(self) -> bool {
        !matches!(self, Self::Milvus | Self::Proxy)
    }

    fn has_calls(self) -> bool {
        !matches!(self, Self::Client | Self::Http)
    }
}

/// A file, and the setting or option that names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PemFile {
    pub path: PathBuf,
    pub setting: String,
}

/// A section with all that it inherits.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    pub kind: LinkKind,
    pub mode: TlsMode,
    /// The certificate and its key.
    pub identity: Option<[PemFile; 2]>,
    pub authority: Option<PemFile>,
    pub verify_clients: bool,
    pub allowed_names: Vec<String>,
    pub server_name: Option<String>,
}

impl LinkSettings {
    pub fn accepts_tls(&self) -> bool {
        self.kind.has_listener() && self.mode >= TlsMode::Allow
    }

    pub fn calls_with_tls(&self) -> bool {
        self.kind.has_calls() && self.mode >= TlsMode::Prefer
    }
}

/// `internaltls.sni` as Milvus ships it. Its processes register by IP address, which their certificates rarely hold.
pub const MILVUS_SERVER_NAME: &str = "localhost";

impl Tls {
    pub fn of(&self, kind: LinkKind) -> LinkSettings {
        let section = self.section(kind);
        let file = |name: &str, own: &Option<PathBuf>, shared: &Option<PathBuf>| match own {
            Some(path) => Some(PemFile { path: path.clone(), setting: format!("tls.{}.{name}", kind.name()) }),
            None => Some(PemFile { path: shared.clone()?, setting: format!("tls.{name}") }),
        };
        let certificate = file("certificate", &section.certificate, &self.certificate);
        let identity = certificate.zip(file("key", &section.key, &self.key)).map(<[PemFile; 2]>::from);
        let is_offered = identity.is_some() && matches!(kind, LinkKind::Client | LinkKind::Internal);
        let verifies = section.verify_clients || !section.allowed_names.is_empty();
        let default_mode = match (verifies, is_offered) {
            (true, _) => TlsMode::Require,
            (false, true) => TlsMode::Allow,
            (false, false) => TlsMode::Off,
        };
        let default_name = (!kind.has_listener()).then(|| MILVUS_SERVER_NAME.to_owned());
        LinkSettings {
            kind,
            mode: section.mode.or(self.mode).unwrap_or(default_mode),
            identity,
            authority: file("authority", &section.authority, &self.authority),
            verify_clients: verifies || kind == LinkKind::Peer,
            allowed_names: section.allowed_names,
            server_name: section.server_name.or(default_name),
        }
    }

    fn section(&self, kind: LinkKind) -> TlsSection {
        match kind {
            LinkKind::Client => self.client.widened(),
            LinkKind::Internal => self.internal.clone(),
            LinkKind::Peer => self.peer.widened(),
            LinkKind::Http => self.http.widened(),
            LinkKind::Milvus => self.milvus.widened(),
            LinkKind::Proxy => self.proxy.widened(),
        }
    }

    pub(super) fn check(&self, found: &mut Problems) {
        check_pair("tls", &self.certificate, &self.key, found);
        LinkKind::ALL.into_iter().for_each(|kind| self.section(kind).check(kind, found));
        self.check_needed("certificate", |link| link.identity.is_none() && link.accepts_tls(), found);
        let verifies = |link: &LinkSettings| link.calls_with_tls() || link.accepts_tls() && link.verify_clients;
        self.check_needed("authority", |link| link.authority.is_none() && verifies(link), found);
    }

    fn check_needed(&self, file: &str, lacks_it: impl Fn(&LinkSettings) -> bool, found: &mut Problems) {
        let lacking = LinkKind::ALL.into_iter().filter(|kind| lacks_it(&self.of(*kind)));
        let names: Vec<&str> = lacking.map(LinkKind::name).collect();
        found.check(names.is_empty(), format!("tls.{file}"), || {
            format!("must be set for TLS of {}; `roostctl cert create` makes the files", names.join(", "))
        });
    }
}

impl TlsSection {
    fn check(&self, kind: LinkKind, found: &mut Problems) {
        let section = format!("tls.{}", kind.name());
        check_pair(&section, &self.certificate, &self.key, found);
        let mut check = |holds: bool, key: &str, reason: &str| {
            found.check(holds, format!("{section}.{key}"), || reason.to_owned());
        };
        let is_name = |name: &String| ServerName::try_from(name.as_str()).is_ok();
        check(self.allowed_names.iter().all(is_name), "allowed_names", "must be host names or IP addresses");
        check(self.server_name.iter().all(is_name), "server_name", "must be a host name or an IP address");
    }
}

fn check_pair(section: &str, certificate: &Option<PathBuf>, key: &Option<PathBuf>, found: &mut Problems) {
    let (missing, set) = if key.is_some() { ("certificate", "key") } else { ("key", "certificate") };
    found.check(certificate.is_some() == key.is_some(), format!("{section}.{missing}"), || {
        format!("must be set where {section}.{set} is")
    });
}
