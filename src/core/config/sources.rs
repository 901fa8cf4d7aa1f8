//! Everything that a node reads at its start, and the configuration that follows from it. The layers, weakest first:
//! the defaults, Milvus' configuration, Roost's file, its variables, its flags, and the cluster's settings.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::PathBuf;

use super::layers::{Entry, Layers};
use super::milvus_keys::MilvusConfig;
use super::schema::SECRETS;
use super::tree::Node;
use super::variables::PREFIX;
use super::{Args, Config, ConfigError, Given, HostPort, Listen, Names, Origin, Problem, Secret, is_secret, log_level};

/// A node may report a file long after it has written it. A smaller number is probably Milvus' number of seconds.
const MISSING_TOLERANCE_MS_LOW: u64 = 60 * 60 * 1000;
/// Where Milvus' processes keep their data. Another value than theirs is dangerous even if theirs is the default.
const PLACES: [&str; 7] = [
    "etcd.root_path",
    "milvus.cluster_name",
    "milvus.dml_channel_prefix",
    "object_storage.address",
    "object_storage.bucket",
    "object_storage.kind",
    "object_storage.root_path",
];

/// The files, variables and flags of a node.
#[derive(Clone, Debug)]
pub struct Sources {
    base: Config,
    /// What is wrong with a configuration that a program has given. That is the program's own decision.
    tolerated: Vec<Problem>,
    milvus: MilvusConfig,
    /// What follows from Milvus' configuration, if one was read.
    of_milvus: Option<Layers>,
    own: Layers,
    dev: Option<Dev>,
}

/// What `--dev` chooses at random, once for the process.
#[derive(Clone, Debug)]
struct Dev {
    data_dir: PathBuf,
    secret: Secret,
}

/// The cluster's replicated settings, which win over the node's own.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Overrides {
    /// Milvus' `config/` keys, in any spelling.
    pub milvus: BTreeMap<String, String>,
    /// Roost's keys. They win over Milvus' keys.
    pub own: BTreeMap<String, String>,
}

/// A valid configuration.
#[derive(Clone, Debug)]
pub struct Resolved {
    pub config: Config,
    /// The keys that are set. A key of Milvus that repeats the default does not count.
    pub origins: BTreeMap<String, Origin>,
    /// What is accepted, but probably not meant.
    pub warnings: Vec<Problem>,
}

impl Sources {
    /// Reads all files. Wrong keys and values are no error yet: [`Sources::resolve`] reports them together.
    pub fn read(args: &Args, environment: &BTreeMap<String, String>) -> Result<Sources, ConfigError> {
        let base = if args.dev && args.config.is_none() { Dev::base() } else { Config::default() };
        let mut own = Layers::default();
        if let Some(path) = &args.config {
            own.add_file(path)?;
        }
        own.add_variables(environment);
        own.add_flags(args);
        let mut config = own.apply(&base)?;
        read_secret_files(&mut config, &mut own);
        let mut milvus = MilvusConfig::default();
        let mut of_milvus = None;
        if let Some(path) = &config.milvus.config_dir {
            milvus = MilvusConfig::read(path, environment)?;
            of_milvus = Some(Layers::of_milvus(milvus.settings()));
        }
        Ok(Sources { base, tolerated: Vec::new(), milvus, of_milvus, own, dev: args.dev.then(Dev::random) })
    }

    /// Reads all files, and the environment of this process.
    pub fn of_process(args: &Args) -> Result<Sources, ConfigError> {
        let mut environment = BTreeMap::new();
        let mut unread = Vec::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            if let Ok(value) = value.into_string() {
                environment.insert(name, value);
            } else if name.starts_with(PREFIX) {
                unread.push(Problem { key: name, reason: "is not UTF-8, and has no effect".to_owned() });
            }
        }
        let mut sources = Sources::read(args, &environment)?;
        sources.own.warnings.extend(unread);
        Ok(sources)
    }

    /// For tests and embedded servers: this configuration takes the place of the defaults. Only overrides are checked.
    pub fn of(config: Config) -> Sources {
        let mut cleaned = config.clone();
        cleaned.clean();
        Sources {
            base: config,
            tolerated: cleaned.problems(),
            milvus: MilvusConfig::default(),
            of_milvus: None,
            own: Layers::default(),
            dev: None,
        }
    }

    /// Takes the secrets of `config` as what their files hold now.
    pub fn take_file_secrets_of(&mut self, config: &Config) {
        enter_secrets(config, &mut self.own);
    }

    /// Milvus' configuration. It is empty if none was read.
    pub fn milvus(&self) -> &MilvusConfig {
        &self.milvus
    }

    /// Merges and checks all layers. It reads nothing, so the same overrides always give the same result.
    pub fn resolve(&self, overrides: &Overrides) -> Result<Resolved, ConfigError> {
        let mut layers = self.layers(overrides);
        let mut config = layers.apply(&self.base)?;
        config.listen_for_join(&layers);
        let ttl = layers.entries.get("compaction.default_ttl_ms").filter(|_| config.compaction.default_ttl_ms > 0);
        config.compaction.default_ttl_is_of_2_6 =
            ttl.is_some_and(|it| matches!(it.place.origin, Origin::Milvus { .. }));
        if let Some(dev) = &self.dev {
            dev.complete(&mut config);
        } else if self.of_milvus.is_some() {
            complete_for_milvus(&mut config, &layers);
        }
        let mut doubts = config.clean();
        doubts.extend(self.doubts(&config));
        doubts.extend(layers.doubts().chain(unnamed_cluster(&config)));
        let mut problems = config.problems();
        problems.retain(|problem| !self.tolerated.contains(problem));
        problems.extend(contradicted_scheme(&config, &layers));
        problems.extend(self.way_around_proxies());
        layers.report(problems, doubts);
        if !layers.problems.is_empty() {
            return Err(ConfigError::Invalid { problems: layers.problems });
        }
        let conflicts = self.conflicts(&config, &layers)?;
        let origins = self.origins(&config, &layers);
        Ok(Resolved { config, origins, warnings: [layers.warnings, conflicts].concat() })
    }

    /// Returns where the node's own file, variables or flags set a key, even if the configuration is invalid.
    pub fn own_origin(&self, key: &str) -> Option<&Origin> {
        self.own.entries.get(key).map(|entry| &entry.place.origin)
    }

    fn layers(&self, overrides: &Overrides) -> Layers {
        let mut layers = self.of_milvus.clone().unwrap_or_default();
        layers.entries.retain(|key, _| !self.inherits_own_tls(key));
        layers.overlay(self.own.clone());
        if !overrides.milvus.is_empty() {
            layers.overlay(Layers::of_milvus(self.milvus.overridden(&overrides.milvus)));
        }
        for (key, text) in &overrides.own {
            layers.add(Given { key: key.clone(), text: text.clone(), origin: Origin::Cluster });
        }
        layers
    }

    /// Whether this key of a section of `tls` is set at the top by the node itself. Milvus' value must not hide that.
    fn inherits_own_tls(&self, key: &str) -> bool {
        let name = key.strip_prefix("tls.").and_then(|below| below.rsplit('.').next());
        name.is_some_and(|name| self.own.is_set(&format!("tls.{name}")))
    }

    /// Roost shows the proxies its own certificate for all its clients, so the operator must decide about theirs.
    fn way_around_proxies(&self) -> Option<Problem> {
        let key = "tls.client.verify_clients";
        let reason = "must be set, as Milvus has tlsMode 2; with false, clients of Roost's port need no certificate";
        let is_open = self.milvus.proxies_verify_clients() && !self.own.is_set(key);
        is_open.then(|| Problem { key: key.to_owned(), reason: reason.to_owned() })
    }

    fn origins(&self, config: &Config, layers: &Layers) -> BTreeMap<String, Origin> {
        let defaults = LazyCell::new(|| self.base.values());
        let values = LazyCell::new(|| config.values());
        let repeats_default = |key: &str, entry: &Entry| {
            matches!(entry.place.origin, Origin::Milvus { .. }) && values.get(key) == defaults.get(key)
        };
        let set = layers.entries.iter().filter(|(key, entry)| layers.is_set(key) && !repeats_default(key, entry));
        set.map(|(key, entry)| (key.clone(), entry.place.origin.clone())).collect()
    }

    fn doubts(&self, config: &Config) -> Vec<Problem> {
        let mut doubts = Vec::new();
        let tolerance_ms = config.object_storage.gc_missing_tolerance_ms;
        if tolerance_ms < MISSING_TOLERANCE_MS_LOW {
            let reason = format!(
                "{tolerance_ms} ms is less than an hour, so files that a node has not reported yet may be deleted"
            );
            doubts.push(Problem { key: "object_storage.gc_missing_tolerance_ms".to_owned(), reason });
        }
        let internal = config.listen.internal;
        if self.of_milvus.is_some() && !internal.ip().is_loopback() && config.cluster.trusted_networks.is_empty() {
            let reason = format!(
                "is empty, so Milvus' processes cannot call the coordinators at {internal}; list their networks"
            );
            doubts.push(Problem { key: "cluster.trusted_networks".to_owned(), reason });
        }
        doubts
    }

    /// Names each changed setting of Milvus for which the node's own file, variables or flags have another value.
    fn conflicts(&self, config: &Config, layers: &Layers) -> Result<Vec<Problem>, ConfigError> {
        let Some(of_milvus) = &self.of_milvus else { return Ok(Vec::new()) };
        let mut theirs = of_milvus.apply(&self.base)?;
        theirs.clean();
        let [defaults, weaker, stronger] = [&self.base, &theirs, config].map(Config::values);
        let [weaker_texts, stronger_texts] = [&theirs, config].map(Config::settings);
        let mut conflicts = Vec::new();
        for (key, overridden) in &of_milvus.entries {
            let Some(Entry { place, .. }) = layers.entries.get(key) else { continue };
            let is_own = matches!(place.origin, Origin::File(_) | Origin::Variable(_) | Origin::Flag(_));
            let value = weaker.get(key.as_str());
            let matters = PLACES.contains(&key.as_str()) || value != defaults.get(key.as_str());
            if is_own && matters && value != stronger.get(key.as_str()) {
                let ours = quoted(key, &stronger_texts);
                let other = quoted(key, &weaker_texts);
                let reason = format!("{ours} from {place} overrides {other} from {}", overridden.place);
                conflicts.push(Problem { key: key.clone(), reason });
            }
        }
        Ok(conflicts)
    }
}

fn quoted(key: &str, settings: &BTreeMap<String, String>) -> String {
    match settings.get(key) {
        Some(text) if !is_secret(key) => format!("`{text}`"),
        _ => "the value".to_owned(),
    }
}

/// Turns the contents of the files that keys such as `object_storage.secret_access_key_file` name into values.
fn read_secret_files(config: &mut Config, own: &mut Layers) {
    let problems = config.read_secret_files();
    own.report(problems, Vec::new());
    enter_secrets(config, own);
}

fn enter_secrets(config: &Config, own: &mut Layers) {
    for (key, of) in SECRETS {
        let file = own.entries.get(&format!("{key}_file")).filter(|file| file.node != Node::Null);
        if let Some(place) = file.map(|file| file.place.clone())
            && let Some(secret) = of(config)
        {
            own.entries.insert(key.to_owned(), Entry { node: Node::Scalar(secret.expose().to_owned()), place });
        }
    }
}

/// With Milvus' configuration, the node serves Milvus' processes at its addresses in the list of members.
fn complete_for_milvus(config: &mut Config, layers: &Layers) {
    config.etcd.enabled |= !layers.is_set("etcd.enabled");
    let Some(member) = config.cluster.initial_members.iter().find(|member| member.id == config.node.id) else { return };
    for (key, listen, listed) in [
        ("listen.client", &mut config.listen.client, &member.client),
        ("listen.internal", &mut config.listen.internal, &member.internal),
        ("listen.peer", &mut config.listen.peer, &member.peer),
    ] {
        if !layers.is_set(key) {
            *listen = listed.listener();
        }
    }
}

/// In Milvus the name does not follow the root path, so a user who changes only that path does not expect it to.
fn unnamed_cluster(config: &Config) -> Option<Problem> {
    let (ours, usual) = (config.names().cluster, Names::default().cluster);
    let reason = format!(
        "is not set, so it is `{ours}`, like etcd.root_path. Milvus' processes are refused unless it is their \
         msgChannel.chanNamePrefix.cluster, by default `{usual}`; set it to that name"
    );
    let is_doubtful = config.milvus.cluster_name.is_none() && ours != usual;
    is_doubtful.then(|| Problem { key: "milvus.cluster_name".to_owned(), reason })
}

/// The scheme before an address is dropped, so it must not say anything else than `object_storage.ssl`.
fn contradicted_scheme(config: &Config, layers: &Layers) -> Option<Problem> {
    let key = "object_storage.address";
    let Node::Scalar(address) = &layers.entries.get(key)?.node else { return None };
    let ssl = config.object_storage.ssl;
    let scheme = if ssl { "http://" } else { "https://" };
    let reason = format!("begins with {scheme}, but object_storage.ssl is {ssl}");
    address.trim().to_ascii_lowercase().starts_with(scheme).then(|| Problem { key: key.to_owned(), reason })
}

impl Config {
    /// Brings values into the one form that Roost uses, and returns warnings.
    fn clean(&mut self) -> Vec<Problem> {
        self.object_storage.clean();
        log_level::clean(&mut self.log.level)
    }
}

impl Dev {
    fn random() -> Dev {
        Dev {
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

    /// Completes the settings that no layer has set.
    fn complete(&self, config: &mut Config) {
        config.dev = true;
        if config.node.data_dir.as_os_str().is_empty() {
            config.node.data_dir = self.data_dir.clone();
            config.ephemeral = true;
        }
        if config.cluster.secret.is_none() {
            config.random_secret = true;
            config.cluster.secret = Some(self.secret.clone());
        }
        let Listen { client, internal, peer, .. } = config.listen;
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
