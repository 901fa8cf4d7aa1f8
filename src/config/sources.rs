//! Reads all configuration sources at startup and resolves them into a [`Config`]. In increasing precedence: defaults,
//! Milvus' configuration, Roost's file, environment variables, flags, and the cluster's replicated settings.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::PathBuf;

use super::layers::{Entry, Layers};
use super::milvus_keys::MilvusConfig;
use super::schema::SECRETS;
use super::tree::Yaml;
use super::variables::ENV_PREFIX;
use super::{
    ClusterNames, Config, ConfigError, ConfigProblem, HostPort, ListenConfig, MissingSetting, RawSetting, RoostdArgs,
    Secret, ValueOrigin, is_secret, log_level,
};

/// A lower `gc_missing_tolerance_ms` gets a warning: GC could delete files that a node has not reported yet, and the
/// value may have been copied from Milvus, which uses seconds.
const MISSING_TOLERANCE_WARN_MS: u64 = 60 * 60 * 1000;
/// Settings that locate Milvus' data. Disagreeing with Milvus on them is dangerous even if Milvus uses the default.
const LOCATION_KEYS: [&str; 7] = [
    "etcd.root_path",
    "milvus.cluster_name",
    "milvus.dml_channel_prefix",
    "object_storage.address",
    "object_storage.bucket",
    "object_storage.kind",
    "object_storage.root_path",
];

#[derive(Clone, Debug)]
pub struct ConfigSources {
    base: Config,
    /// Problems in a configuration passed to `from_config`. They are the caller's choice and are not reported.
    tolerated: Option<Vec<ConfigProblem>>,
    milvus: MilvusConfig,
    /// The settings imported from Milvus' configuration, if one was read.
    imported: Option<Layers>,
    local: Layers,
    dev: Option<DevDefaults>,
}

/// Random values for `--dev`, generated once per process.
#[derive(Clone, Debug)]
struct DevDefaults {
    data_dir: PathBuf,
    secret: Secret,
}

/// The cluster's replicated settings, which win over the node's own.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConfigOverrides {
    /// Milvus' dynamic configuration, from the etcd keys under `config/`. Case and separators in names are ignored.
    pub milvus: BTreeMap<String, String>,
    /// Roost's keys. They win over Milvus' keys.
    pub roost: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
pub struct ResolvedConfig {
    pub config: Config,
    /// The origin of each explicitly set key. A Milvus key that only repeats the default is omitted.
    pub origins: BTreeMap<String, ValueOrigin>,
    /// Values that are accepted but look like mistakes.
    pub warnings: Vec<ConfigProblem>,
}

impl ConfigSources {
    /// Reads all files. Invalid keys and values do not fail here; [`ConfigSources::resolve`] reports them together.
    pub fn read(args: &RoostdArgs, environment: &BTreeMap<String, String>) -> Result<ConfigSources, ConfigError> {
        let base = if args.dev && args.config.is_none() { DevDefaults::base() } else { Config::default() };
        let mut local = Layers::default();
        if let Some(path) = &args.config {
            local.add_file(path)?;
        }
        local.add_variables(environment);
        local.add_flags(args);
        let mut config = local.apply(&base)?;
        read_secret_files(&mut config, &mut local);
        let mut milvus = MilvusConfig::default();
        let mut imported = None;
        if let Some(path) = &config.milvus.config_dir {
            milvus = MilvusConfig::read(path, environment)?;
            imported = Some(Layers::from_milvus(milvus.settings()));
        }
        Ok(ConfigSources { base, tolerated: None, milvus, imported, local, dev: args.dev.then(DevDefaults::random) })
    }

    /// Reads all files, and the environment of this process.
    pub fn from_process(args: &RoostdArgs) -> Result<ConfigSources, ConfigError> {
        let mut environment = BTreeMap::new();
        let mut non_utf8 = Vec::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            if let Ok(value) = value.into_string() {
                environment.insert(name, value);
            } else if name.starts_with(ENV_PREFIX) {
                non_utf8.push(ConfigProblem { key: name, reason: "is not UTF-8, and has no effect".to_owned() });
            }
        }
        let mut sources = ConfigSources::read(args, &environment)?;
        sources.local.warnings.extend(non_utf8);
        Ok(sources)
    }

    /// For tests and embedded servers: this configuration takes the place of the defaults. Only overrides are checked.
    pub fn from_config(config: Config) -> ConfigSources {
        let mut normalized = config.clone();
        normalized.normalize();
        ConfigSources {
            base: config,
            tolerated: Some(normalized.validate()),
            milvus: MilvusConfig::default(),
            imported: None,
            local: Layers::default(),
            dev: None,
        }
    }

    /// Updates the cached contents of the secret files with the secrets in `config`.
    pub fn update_file_secrets(&mut self, config: &Config) {
        insert_secrets(config, &mut self.local);
    }

    /// Milvus' configuration. It is empty if none was read.
    pub fn milvus(&self) -> &MilvusConfig {
        &self.milvus
    }

    /// Merges and validates all layers. Does no I/O, so the same overrides always give the same result.
    pub fn resolve(&self, overrides: &ConfigOverrides) -> Result<ResolvedConfig, ConfigError> {
        let mut layers = self.layers(overrides);
        let mut config = self.merge(&layers)?;
        let mut warnings = config.normalize();
        warnings.extend(self.lint(&config));
        warnings.extend(layers.lint().chain(lint_cluster_name(&config)));
        let mut problems = config.validate();
        match &self.tolerated {
            Some(tolerated) => problems.retain(|problem| !tolerated.contains(problem)),
            None => problems.extend(config.check_exposure(&self.local)),
        }
        problems.extend(check_scheme(&config, &layers));
        problems.extend(self.check_mtls_bypass());
        layers.report(problems, warnings);
        if !layers.problems.is_empty() {
            return Err(ConfigError::Invalid { problems: layers.problems });
        }
        let conflicts = self.conflicts(&config, &layers)?;
        let origins = self.origins(&config, &layers);
        Ok(ResolvedConfig { config, origins, warnings: [layers.warnings, conflicts].concat() })
    }

    /// Applies the layers, and the defaults that depend on other settings.
    fn merge(&self, layers: &Layers) -> Result<Config, ConfigError> {
        let mut config = layers.apply(&self.base)?;
        config.apply_join_listeners(layers);
        let ttl = layers.entries.get("compaction.default_ttl_ms").filter(|_| config.compaction.default_ttl_ms > 0);
        config.compaction.ttl_from_milvus_2_6 =
            ttl.is_some_and(|entry| matches!(entry.location.origin, ValueOrigin::Milvus { .. }));
        if let Some(dev) = &self.dev {
            dev.apply(&mut config);
        } else if self.imported.is_some() {
            apply_milvus_defaults(&mut config, layers);
        }
        if self.imported.is_some() {
            config.tls.allow_only_with_certificate();
        }
        config.close_by_default();
        Ok(config)
    }

    /// Returns the settings that the node needs to listen beyond loopback, and that no source has.
    pub fn missing_settings(&self) -> Vec<MissingSetting> {
        let merged = self.merge(&self.layers(&ConfigOverrides::default()));
        merged.map(|config| config.missing_settings(&self.local)).unwrap_or_default()
    }

    /// Returns where the node's own file, variables or flags set a key, even if the configuration is invalid.
    pub fn local_origin(&self, key: &str) -> Option<&ValueOrigin> {
        self.local.entries.get(key).map(|entry| &entry.location.origin)
    }

    fn layers(&self, overrides: &ConfigOverrides) -> Layers {
        let mut layers = self.imported.clone().unwrap_or_default();
        layers.entries.retain(|key, _| !self.inherits_local_tls(key));
        layers.overlay(self.local.clone());
        if !overrides.milvus.is_empty() {
            layers.overlay(Layers::from_milvus(self.milvus.translate_overrides(&overrides.milvus)));
        }
        for (key, text) in &overrides.roost {
            layers.add(RawSetting { key: key.clone(), text: text.clone(), origin: ValueOrigin::Cluster });
        }
        layers
    }

    /// Whether `tls.<section>.<name>` inherits a locally set `tls.<name>`, which an imported value must not shadow.
    fn inherits_local_tls(&self, key: &str) -> bool {
        let name = key.strip_prefix("tls.").and_then(|rest| rest.rsplit('.').next());
        name.is_some_and(|name| self.local.is_set(&format!("tls.{name}")))
    }

    /// If proxies require mTLS, `verify_clients` must be set explicitly: Roost forwards requests with its own
    /// certificate, so its clients could otherwise bypass mTLS.
    fn check_mtls_bypass(&self) -> Option<ConfigProblem> {
        let key = "tls.client.verify_clients";
        let reason = "must be set, as Milvus has tlsMode 2; with false, clients of Roost's port need no certificate";
        let is_undecided = self.milvus.proxies_verify_clients() && !self.local.is_set(key);
        is_undecided.then(|| ConfigProblem { key: key.to_owned(), reason: reason.to_owned() })
    }

    fn origins(&self, config: &Config, layers: &Layers) -> BTreeMap<String, ValueOrigin> {
        let defaults = LazyCell::new(|| self.base.values());
        let values = LazyCell::new(|| config.values());
        let repeats_default = |key: &str, entry: &Entry| {
            matches!(entry.location.origin, ValueOrigin::Milvus { .. }) && values.get(key) == defaults.get(key)
        };
        let explicit = layers.entries.iter().filter(|(key, entry)| layers.is_set(key) && !repeats_default(key, entry));
        explicit.map(|(key, entry)| (key.clone(), entry.location.origin.clone())).collect()
    }

    fn lint(&self, config: &Config) -> Vec<ConfigProblem> {
        let mut warnings = Vec::new();
        let tolerance_ms = config.object_storage.gc_missing_tolerance_ms;
        if tolerance_ms < MISSING_TOLERANCE_WARN_MS {
            let reason = format!(
                "{tolerance_ms} ms is less than an hour, so files that a node has not reported yet may be deleted"
            );
            warnings.push(ConfigProblem { key: "object_storage.gc_missing_tolerance_ms".to_owned(), reason });
        }
        let internal = config.listen.internal;
        if self.imported.is_some() && !internal.ip().is_loopback() && config.cluster.trusted_networks.is_empty() {
            let reason = format!(
                "is empty, so Milvus' processes cannot call the coordinators at {internal}; list their networks"
            );
            warnings.push(ConfigProblem { key: "cluster.trusted_networks".to_owned(), reason });
        }
        warnings
    }

    /// Warns about each changed Milvus setting that the node's file, variables or flags override with another value.
    fn conflicts(&self, config: &Config, layers: &Layers) -> Result<Vec<ConfigProblem>, ConfigError> {
        let Some(imported) = &self.imported else { return Ok(Vec::new()) };
        let mut milvus_config = imported.apply(&self.base)?;
        milvus_config.normalize();
        let [defaults, milvus, effective] = [&self.base, &milvus_config, config].map(Config::values);
        let [milvus_texts, texts] = [&milvus_config, config].map(Config::settings);
        let mut conflicts = Vec::new();
        for (key, overridden) in &imported.entries {
            let Some(Entry { location, .. }) = layers.entries.get(key) else { continue };
            let is_local =
                matches!(location.origin, ValueOrigin::File(_) | ValueOrigin::Variable(_) | ValueOrigin::Flag(_));
            let value = milvus.get(key.as_str());
            let matters = LOCATION_KEYS.contains(&key.as_str()) || value != defaults.get(key.as_str());
            if is_local && matters && value != effective.get(key.as_str()) {
                let ours = quote_value(key, &texts);
                let theirs = quote_value(key, &milvus_texts);
                let reason = format!("{ours} from {location} overrides {theirs} from {}", overridden.location);
                conflicts.push(ConfigProblem { key: key.clone(), reason });
            }
        }
        Ok(conflicts)
    }
}

fn quote_value(key: &str, settings: &BTreeMap<String, String>) -> String {
    match settings.get(key) {
        Some(text) if !is_secret(key) => format!("`{text}`"),
        _ => "the value".to_owned(),
    }
}

/// Loads the secrets from the files named by keys such as `object_storage.secret_access_key_file`.
fn read_secret_files(config: &mut Config, local: &mut Layers) {
    let problems = config.read_secret_files();
    local.report(problems, Vec::new());
    insert_secrets(config, local);
}

fn insert_secrets(config: &Config, local: &mut Layers) {
    for (key, get) in SECRETS {
        let file = local.entries.get(&format!("{key}_file")).filter(|file| file.node != Yaml::Null);
        if let Some(location) = file.map(|file| file.location.clone())
            && let Some(secret) = get(config)
        {
            local.entries.insert(key.to_owned(), Entry { node: Yaml::Scalar(secret.expose().to_owned()), location });
        }
    }
}

/// Defaults for serving Milvus: enables the etcd API and listens on this node's `initial_members` addresses.
fn apply_milvus_defaults(config: &mut Config, layers: &Layers) {
    config.etcd.enabled |= !layers.is_set("etcd.enabled");
    let Some(member) = config.cluster.initial_members.iter().find(|member| member.id == config.node.id) else { return };
    for (key, listen, address) in [
        ("listen.client", &mut config.listen.client, &member.client),
        ("listen.internal", &mut config.listen.internal, &member.internal),
        ("listen.peer", &mut config.listen.peer, &member.peer),
    ] {
        if !layers.is_set(key) {
            *listen = address.listen_addr();
        }
    }
}

/// Warns if the cluster name is derived from a custom root path. Milvus does not do that, so users do not expect it.
fn lint_cluster_name(config: &Config) -> Option<ConfigProblem> {
    let name = config.names().cluster;
    let default = ClusterNames::default().cluster;
    let reason = format!(
        "is not set, so it is `{name}`, like etcd.root_path. Milvus' processes are refused unless it is their \
         msgChannel.chanNamePrefix.cluster, by default `{default}`; set it to that name"
    );
    let is_suspect = config.milvus.cluster_name.is_none() && name != default;
    is_suspect.then(|| ConfigProblem { key: "milvus.cluster_name".to_owned(), reason })
}

/// A URL scheme in the store's address is ignored, so it must not contradict `object_storage.ssl`.
fn check_scheme(config: &Config, layers: &Layers) -> Option<ConfigProblem> {
    let key = "object_storage.address";
    let Yaml::Scalar(address) = &layers.entries.get(key)?.node else { return None };
    let ssl = config.object_storage.ssl;
    let scheme = if ssl { "http://" } else { "https://" };
    let reason = format!("begins with {scheme}, but object_storage.ssl is {ssl}");
    address.trim().to_ascii_lowercase().starts_with(scheme).then(|| ConfigProblem { key: key.to_owned(), reason })
}

impl Config {
    /// Converts values to their canonical form, and returns warnings.
    fn normalize(&mut self) -> Vec<ConfigProblem> {
        self.object_storage.normalize();
        log_level::normalize(&mut self.log.level)
    }
}

impl DevDefaults {
    fn random() -> DevDefaults {
        DevDefaults {
            data_dir: std::env::temp_dir().join(format!("roost-dev-{:016x}", rand::random::<u64>())),
            secret: Secret::new(format!("{:032x}", rand::random::<u128>())),
        }
    }

    fn base() -> Config {
        let mut config = Config::default();
        config.node.id = 1;
        config.node.data_dir = PathBuf::new();
        config.listen.client.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
        config.etcd.enabled = true;
        config
    }

    /// Fills in the settings that no layer has set.
    fn apply(&self, config: &mut Config) {
        config.dev = true;
        if config.node.data_dir.as_os_str().is_empty() {
            config.node.data_dir = self.data_dir.clone();
            config.ephemeral = true;
        }
        if config.cluster.secret.is_none() {
            config.random_secret = true;
            config.cluster.secret = Some(self.secret.clone());
        }
        let ListenConfig { client, internal, peer, .. } = config.listen;
        let advertise = &mut config.advertise;
        for (advertised, listen) in
            [(&mut advertise.client, client), (&mut advertise.internal, internal), (&mut advertise.peer, peer)]
        {
            // Others cannot connect to a wildcard address, but on one machine loopback works.
            if advertised.is_none() && listen.ip().is_unspecified() {
                *advertised = Some(HostPort::loopback(listen.port()));
            }
        }
        if config.cluster.initial_members.is_empty() {
            config.cluster.initial_members.push(config.this_member());
        }
    }
}
