//! The `tls` section, with a subsection per listener and kind of outgoing call. Unset keys inherit from `tls` itself.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::pki_types::ServerName;

use super::validate::ErrorList;

/// Whether connections use TLS. A node in `prefer` mode interoperates with nodes in any mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    #[default]
    Off,
    /// Accepts both TLS and plaintext connections, but dials in plaintext.
    Allow,
    /// Accepts both, and dials with TLS unless the remote side does not support it.
    Prefer,
    Require,
}

/// TLS settings. All files are in PEM format and are reloaded when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsConfig {
    /// Defaults to `require` for a listener that is configured to verify clients. Otherwise a listener needs a mode
    /// beyond loopback. On loopback it is `allow` for a client or internal listener with a certificate, or else `off`.
    pub mode: Option<TlsMode>,
    /// The node's certificate, followed by the intermediate certificates.
    pub certificate: Option<PathBuf>,
    /// The private key of the certificate.
    pub key: Option<PathBuf>,
    /// The CA certificates used to verify the remote side.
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

/// All keys that a subsection can have. `internal` needs them all, because Roost nodes both serve and dial it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsSection {
    pub mode: Option<TlsMode>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub authority: Option<PathBuf>,
    /// Whether callers with TLS need a certificate. Peers always do.
    pub verify_clients: bool,
    /// If not empty, a client certificate must contain one of these names.
    pub allowed_names: Vec<String>,
    /// The name to expect in a server's certificate, instead of the dialed host.
    pub server_name: Option<String>,
}

/// Declares a section with the mode, the files, these further keys of [`TlsSection`], and any keys of its own.
macro_rules! section {
    ($name:ident { $($key:ident: $type:ty),* } $(and $own:ident: $own_type:ty)?) => {
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $name {
            pub mode: Option<TlsMode>,
            pub certificate: Option<PathBuf>,
            pub key: Option<PathBuf>,
            pub authority: Option<PathBuf>,
            $(pub $key: $type,)*
            $(pub $own: $own_type,)?
        }

        impl $name {
            fn to_section(&self) -> TlsSection {
                let $name { mode, certificate, key, authority, $($key,)* $($own: _)? } = self.clone();
                TlsSection { mode, certificate, key, authority, $($key),*, ..TlsSection::default() }
            }
        }
    };
}

section!(ListenerTls { verify_clients: bool, allowed_names: Vec<String> });
section!(PeerTls { allowed_names: Vec<String>, server_name: Option<String> } and from_secret: Option<bool>);
section!(CallTls { server_name: Option<String> });

/// A kind of connection. Each kind has its own subsection in [`TlsConfig`].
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

    fn has_outgoing(self) -> bool {
        !matches!(self, Self::Client | Self::Http)
    }
}

/// A file, and the setting or option that names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PemFile {
    pub path: PathBuf,
    pub setting: String,
}

/// The effective TLS settings of one kind of connection, after inheritance.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    pub kind: LinkKind,
    pub mode: TlsMode,
    /// Whether the certificate is derived from the cluster secret. The link then has no files.
    pub from_secret: bool,
    /// The certificate and its key.
    pub identity: Option<[PemFile; 2]>,
    pub ca: Option<PemFile>,
    pub verify_clients: bool,
    pub allowed_names: Vec<String>,
    pub server_name: Option<String>,
}

impl LinkSettings {
    pub fn accepts_tls(&self) -> bool {
        self.kind.has_listener() && self.mode >= TlsMode::Allow
    }

    pub fn dials_with_tls(&self) -> bool {
        self.kind.has_outgoing() && self.mode >= TlsMode::Prefer
    }
}

/// Milvus' default `internaltls.sni`. Milvus processes register by IP address, which their certificates rarely contain.
pub const MILVUS_SERVER_NAME: &str = "localhost";

/// The name in the certificates of nodes, and of nobody else.
pub const NODE_SERVER_NAME: &str = "roost-node";

impl TlsConfig {
    pub fn link_settings(&self, kind: LinkKind) -> LinkSettings {
        if kind == LinkKind::Peer
            && let Some(mode) = self.mode_with_secret()
        {
            return LinkSettings {
                kind,
                mode,
                from_secret: true,
                identity: None,
                ca: None,
                verify_clients: true,
                allowed_names: Vec::new(),
                server_name: Some(NODE_SERVER_NAME.to_owned()),
            };
        }
        let section = self.section(kind);
        let file = |name: &str, specific: &Option<PathBuf>, shared: &Option<PathBuf>| match specific {
            Some(path) => Some(PemFile { path: path.clone(), setting: format!("tls.{}.{name}", kind.name()) }),
            None => Some(PemFile { path: shared.clone()?, setting: format!("tls.{name}") }),
        };
        let certificate = file("certificate", &section.certificate, &self.certificate);
        let identity = certificate.zip(file("key", &section.key, &self.key)).map(<[PemFile; 2]>::from);
        let offers_tls = identity.is_some() && matches!(kind, LinkKind::Client | LinkKind::Internal);
        let verifies = section.verify_clients || !section.allowed_names.is_empty();
        let default_mode = if verifies {
            TlsMode::Require
        } else if offers_tls {
            TlsMode::Allow
        } else {
            TlsMode::Off
        };
        let default_name = (!kind.has_listener()).then(|| MILVUS_SERVER_NAME.to_owned());
        LinkSettings {
            kind,
            mode: section.mode.or(self.mode).unwrap_or(default_mode),
            from_secret: false,
            identity,
            ca: file("authority", &section.authority, &self.authority),
            verify_clients: verifies || kind == LinkKind::Peer,
            allowed_names: section.allowed_names,
            server_name: section.server_name.or(default_name),
        }
    }

    /// Returns the mode of the peer link if its certificate is derived from the cluster secret.
    fn mode_with_secret(&self) -> Option<TlsMode> {
        let has_certificate = self.peer.certificate.is_some() || self.certificate.is_some();
        match self.peer.from_secret {
            Some(true) => Some(self.peer.mode.unwrap_or(TlsMode::Require)),
            None if !has_certificate => self.peer.mode.or(self.mode),
            _ => None,
        }
    }

    /// Whether the peer link requires TLS only by default. It must then tolerate members that cannot derive it.
    pub fn is_peer_mode_automatic(&self) -> bool {
        self.peer.from_secret == Some(true) && self.peer.mode.is_none()
    }

    /// Whether the settings say which mode a link has.
    pub(super) fn has_mode(&self, kind: LinkKind) -> bool {
        self.mode.or(self.section(kind).mode).is_some() || self.link_settings(kind).mode == TlsMode::Require
    }

    /// With Milvus' configuration, `allow` offers Milvus' certificate, which exists only if Milvus uses TLS.
    pub(super) fn allow_only_with_certificate(&mut self) {
        let TlsConfig { client, internal, certificate: shared, .. } = self;
        for (mode, own) in [(&mut client.mode, &client.certificate), (&mut internal.mode, &internal.certificate)] {
            if *mode == Some(TlsMode::Allow) && own.is_none() && shared.is_none() {
                *mode = Some(TlsMode::Off);
            }
        }
    }

    fn section(&self, kind: LinkKind) -> TlsSection {
        match kind {
            LinkKind::Client => self.client.to_section(),
            LinkKind::Internal => self.internal.clone(),
            LinkKind::Peer => self.peer.to_section(),
            LinkKind::Http => self.http.to_section(),
            LinkKind::Milvus => self.milvus.to_section(),
            LinkKind::Proxy => self.proxy.to_section(),
        }
    }

    pub(super) fn check(&self, errors: &mut ErrorList) {
        check_pair("tls", &self.certificate, &self.key, errors);
        for kind in LinkKind::ALL {
            self.section(kind).check(kind, errors);
        }
        self.check_required("certificate", |link| link.identity.is_none() && link.accepts_tls(), errors);
        let verifies = |link: &LinkSettings| link.dials_with_tls() || link.accepts_tls() && link.verify_clients;
        self.check_required("authority", |link| link.ca.is_none() && verifies(link), errors);
    }

    fn check_required(&self, file: &str, is_missing: impl Fn(&LinkSettings) -> bool, errors: &mut ErrorList) {
        let links = LinkKind::ALL.into_iter().map(|kind| self.link_settings(kind));
        let missing = links.filter(|link| !link.from_secret && is_missing(link));
        let names: Vec<&str> = missing.map(|link| link.kind.name()).collect();
        errors.check(names.is_empty(), format!("tls.{file}"), || {
            format!("must be set for TLS of {}; `roostctl cert create` makes the files", names.join(", "))
        });
    }
}

impl TlsSection {
    fn check(&self, kind: LinkKind, errors: &mut ErrorList) {
        let section = format!("tls.{}", kind.name());
        check_pair(&section, &self.certificate, &self.key, errors);
        let mut check = |is_valid: bool, key: &str, reason: &str| {
            errors.check(is_valid, format!("{section}.{key}"), || reason.to_owned());
        };
        let is_name = |name: &String| ServerName::try_from(name.as_str()).is_ok();
        check(self.allowed_names.iter().all(is_name), "allowed_names", "must be host names or IP addresses");
        check(self.server_name.iter().all(is_name), "server_name", "must be a host name or an IP address");
    }
}

fn check_pair(section: &str, certificate: &Option<PathBuf>, key: &Option<PathBuf>, errors: &mut ErrorList) {
    let (missing, set) = if key.is_some() { ("certificate", "key") } else { ("key", "certificate") };
    errors.check(certificate.is_some() == key.is_some(), format!("{section}.{missing}"), || {
        format!("must be set where {section}.{set} is")
    });
}
