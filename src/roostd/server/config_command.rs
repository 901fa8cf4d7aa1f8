//! `roostd config`: checks and prints the configuration without starting a node. It opens no port and no data
//! directory, so it does not know the settings that a running cluster has replicated.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use roost_config::milvus_keys::{ChangedKey, KeyOutcome};
use roost_config::{
    Config, ConfigCommand, ConfigError, ConfigOverrides, ConfigProblem, ConfigSources, PemFile, ResolvedConfig,
    RoostdArgs, StorageKind, ValueOrigin, is_secret,
};
use roost_platform::tls::{CaBundle, TlsError, TlsLinks};
use serde_json::{Map, Value};

use super::Extensions;
use super::process::EXIT_CONFIG;
use crate::settings::BaseConfig;

const EXAMPLE: &str = r#"# The file of all three nodes of Roost. Start each with `roostd --config FILE`.
node:
  data_dir: /var/lib/roost
listen:
  client: 0.0.0.0:19530           # Milvus' clients; also the etcd.endpoints of Milvus' processes
  internal: 0.0.0.0:22125         # Milvus' processes and roostctl
  peer: 0.0.0.0:23125             # the other nodes
cluster:
  secret_file: /etc/roost/secret  # write each of the three files with `openssl rand -hex 24`
  trusted_networks: [10.0.1.0/24] # the addresses of Milvus' processes
  join: [roost-1, roost-2, roost-3]
milvus:
  password_file: /etc/roost/milvus-password # Milvus' etcd.auth.password, for the user root
  config_dir: /etc/milvus/configs # the files of Milvus' nodes; all other settings come from there
security:
  authorization_enabled: true
  default_root_password_file: /etc/roost/root-password
tls:                              # the nodes use TLS between them, with keys from the secret
  client: { mode: allow }         # accepts cleartext, and offers Milvus' certificate if there is one
  internal: { mode: allow }
"#;

const NO_NODE_NOTICE: &str = "No node is configured, so its id, folder and addresses are those of --dev.";
const LINES_TO_ADD: &str = "Lines to add, if this node is to stay open; true and require would close it";
const HEADINGS: [&str; 5] =
    ["Taken by Roost", "Overridden by Roost's own settings", "For Milvus' nodes only", "Without effect", "Refused"];

/// A section of the report, in the order of [`HEADINGS`].
enum Section {
    Taken,
    Overridden,
    ForNodes,
    NoEffect,
    Refused,
}

struct Report {
    text: String,
    error: Option<ConfigError>,
}

pub(super) fn run(command: ConfigCommand, args: &RoostdArgs, extensions: &Extensions) -> ExitCode {
    let variables = std::env::vars_os();
    let environment = variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let Report { text, error } = build_report(command, args, &environment.collect(), extensions);
    // A reader such as `head` may close the pipe early.
    let written = std::io::stdout().write_all(text.as_bytes());
    match (error, written) {
        (Some(error), _) => {
            eprintln!("roostd: {error}");
            ExitCode::from(EXIT_CONFIG)
        }
        (None, Err(error)) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("roostd: cannot print: {error}");
            ExitCode::FAILURE
        }
        (None, _) => ExitCode::SUCCESS,
    }
}

fn build_report(
    command: ConfigCommand,
    args: &RoostdArgs,
    environment: &BTreeMap<String, String>,
    extensions: &Extensions,
) -> Report {
    let member_vars = ["ROOST_CLUSTER_JOIN", "ROOST_CLUSTER_INITIAL_MEMBERS"];
    let has_node = args.config.is_some() || args.dev || member_vars.iter().any(|name| environment.contains_key(*name));
    let read = || ConfigSources::read(&RoostdArgs { dev: args.dev || !has_node, ..args.clone() }, environment);
    let report = match command {
        ConfigCommand::Example => return Report { text: EXAMPLE.to_owned(), error: None },
        ConfigCommand::Check => read().map(|sources| check(&BaseConfig { sources, extensions: extensions.clone() })),
        ConfigCommand::Print => read()
            .and_then(|sources| sources.resolve(&ConfigOverrides::default()))
            .map(|resolved| Report { text: format_config(&resolved), error: None }),
    };
    match report {
        Ok(report) if has_node => report,
        Ok(report) => Report { text: format!("# {NO_NODE_NOTICE}\n{}", report.text), ..report },
        Err(error) => Report { text: String::new(), error: Some(error) },
    }
}

fn check(base: &BaseConfig) -> Report {
    let milvus = base.sources.milvus();
    let (mut warnings, error) = match base.resolve(&ConfigOverrides::default()) {
        Ok(mut resolved) => {
            resolved.warnings.extend(ca_file_warnings(&resolved.config));
            match TlsLinks::load_with_secrets(&resolved.config.tls, resolved.config.cluster.secret.as_slice()) {
                Ok(links) => (Vec::from_iter(resolved.warnings.into_iter().chain(peer_tls_warning(&links))), None),
                Err(error) => (resolved.warnings, Some(tls_config_error(error))),
            }
        }
        Err(error) => (milvus.settings().warnings, Some(error)),
    };
    let mut groups: [Vec<String>; HEADINGS.len()] = Default::default();
    for changed in milvus.changed_keys() {
        let (group, line) = describe(&changed, &base.sources);
        groups[group as usize].push(line);
    }
    let mut text: String = HEADINGS.iter().zip(&groups).map(|(heading, lines)| section(heading, lines)).collect();
    let ineffective = milvus.no_effect_warnings();
    warnings.retain(|warning| !ineffective.contains(warning));
    text += &section("Warnings", &warnings.iter().map(ConfigProblem::to_string).collect::<Vec<_>>());
    // Not indented, so that they can be appended to the file as they are.
    let missing: String = base.sources.missing_settings().iter().map(|setting| format!("{setting}\n")).collect();
    if !missing.is_empty() {
        text += &format!("# {LINES_TO_ADD}:\n{missing}");
    }
    if error.is_none() {
        text += "The configuration is valid.\n";
    }
    Report { text, error }
}

/// Warns if peers would reject this node's certificate. This is no error, because they may trust more CAs.
fn peer_tls_warning(links: &TlsLinks) -> Option<ConfigProblem> {
    let reason = format!("the other nodes will refuse this node: {}", links.peer.connector.own_cert_error()?);
    Some(ConfigProblem { key: "tls.peer".to_owned(), reason })
}

/// A node starts without these files, but then reaches no object store, or no collector of traces.
fn ca_file_warnings(config: &Config) -> Vec<ConfigProblem> {
    let file = |setting: &str, path: PathBuf| PemFile { path, setting: setting.to_owned() };
    let problem = |key: &str, error: TlsError| ConfigProblem { key: key.to_owned(), reason: error.to_string() };
    let mut problems = Vec::new();
    if let Some(path) = config.object_storage.ca_file().filter(|_| config.object_storage.kind != StorageKind::Local) {
        let key = "object_storage.ssl_ca_cert";
        problems.extend(CaBundle::from_system_and_file(file(key, path.into())).err().map(|error| problem(key, error)));
    }
    if let Some(path) = config.trace.authority.clone().filter(|_| config.trace.tls) {
        let key = "trace.authority";
        problems.extend(CaBundle::from_file(file(key, path)).err().map(|error| problem(key, error)));
    }
    problems
}

fn tls_config_error(error: TlsError) -> ConfigError {
    ConfigError::Invalid { problems: vec![ConfigProblem { key: "tls".to_owned(), reason: error.to_string() }] }
}

/// Returns the key's section and its output line.
fn describe(changed: &ChangedKey, sources: &ConfigSources) -> (Section, String) {
    let ChangedKey { name, value, source, outcome } = changed;
    let key = match value {
        Some(value) => format!("{name} = {value} ({source})"),
        None => format!("{name} ({source})"),
    };
    match outcome {
        KeyOutcome::Mapped(setting) => match sources.local_origin(setting) {
            None => (Section::Taken, format!("{key}: {setting}")),
            Some(origin) => (Section::Overridden, format!("{key}: {setting} comes from {origin}")),
        },
        KeyOutcome::ForNodes => (Section::ForNodes, key),
        KeyOutcome::NoEffect(reason) => (Section::NoEffect, format!("{key}: {reason}")),
        KeyOutcome::Refused => (Section::Refused, key),
    }
}

fn section(heading: &str, lines: &[String]) -> String {
    if lines.is_empty() {
        return String::new();
    }
    format!("{heading}:\n  {}\n\n", lines.join("\n  "))
}

fn format_config(resolved: &ResolvedConfig) -> String {
    let mut lines: Vec<String> = resolved.warnings.iter().map(|warning| format!("# Warning: {warning}")).collect();
    // Plain data always converts to JSON.
    if let Ok(Value::Object(sections)) = serde_json::to_value(&resolved.config) {
        format_keys(&sections, &[], &resolved.origins, &mut lines);
    }
    lines.iter().map(|line| line.replace('\n', " ") + "\n").collect()
}

/// Writes values as JSON, which is valid YAML. Secrets are commented out, so a placeholder is never read as a secret.
fn format_keys(
    keys: &Map<String, Value>,
    parents: &[&str],
    origins: &BTreeMap<String, ValueOrigin>,
    lines: &mut Vec<String>,
) {
    let indentation = "  ".repeat(parents.len());
    for (key, value) in keys {
        let path = [parents, &[key.as_str()]].concat();
        let setting = path.join(".");
        let origin = origins.get(&setting).map(|origin| format!("  # {origin}")).unwrap_or_default();
        let is_plain = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let key = if is_plain { key.clone() } else { Value::from(key.as_str()).to_string() };
        match value {
            Value::Object(children) if !children.is_empty() => {
                lines.push(format!("{indentation}{key}:{origin}"));
                format_keys(children, &path, origins, lines);
            }
            Value::Null => lines.push(format!("{indentation}# {key}: not set{origin}")),
            _ if is_secret(&setting) => lines.push(format!("{indentation}# {key}: (secret){origin}")),
            _ => lines.push(format!("{indentation}{key}: {value}{origin}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use clap::Parser;
    use roost_config::RoostdCommand;

    use super::*;

    /// Runs a command line with this `user.yaml` of Milvus.
    fn command(dir: &Path, user: &str, args: &[&str]) -> Report {
        fs::write(dir.join("user.yaml"), user).unwrap();
        let line = [&["roostd", "config"], args, &["--milvus-config", dir.to_str().unwrap()]].concat();
        let args = RoostdArgs::try_parse_from(line).unwrap();
        let Some(RoostdCommand::Config(command)) = args.command else { panic!("no command") };
        build_report(command, &args, &BTreeMap::new(), &Extensions::default())
    }

    /// Returns the example, after writing its secrets into `dir`.
    fn example(dir: &Path) -> String {
        for name in ["secret", "milvus-password", "root-password"] {
            fs::write(dir.join(name), format!("a long enough {name}")).unwrap();
        }
        EXAMPLE.replace("/etc/roost", dir.to_str().unwrap())
    }

    #[test]
    fn the_check_prints_the_lines_that_make_an_open_node_valid() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("roost.yaml");
        let check = |settings: &str| {
            fs::write(&file, settings).unwrap();
            command(
                dir.path(),
                "common.security.authorizationEnabled: false",
                &["check", "--config", file.to_str().unwrap()],
            )
        };
        let settings = "cluster: { join: [a, b, c], secret: 0123456789abcdef }\ntls: { http: { mode: off } }\n";
        let Report { text, error } = check(settings);
        assert!(error.unwrap().to_string().contains("security.authorization_enabled: must be set"));
        let (_, lines) = text.split_once(&format!("{LINES_TO_ADD}:\n")).unwrap();
        let keys: Vec<&str> = lines.lines().filter_map(|line| line.split("  #").next()).collect();
        assert_eq!(keys, ["security.authorization_enabled: false", "tls.client.mode: off", "tls.internal.mode: off"]);
        assert!(check(&format!("{settings}{lines}")).error.is_none());
    }

    #[test]
    fn the_check_names_a_store_certificate_that_cannot_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("store.pem");
        fs::write(&file, "  -----BEGIN CERTIFICATE-----\n").unwrap();
        let report = command(
            dir.path(),
            &format!("common.storageType: remote\nminio.ssl.tlsCACert: {}", file.display()),
            &["check"],
        );
        assert!(report.text.contains("-----BEGIN"), "{}", report.text);
    }

    #[test]
    fn the_check_sorts_changed_keys_by_their_effect() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("roost.yaml");
        fs::write(&file, example(dir.path()) + "object_storage: { region: west }\n").unwrap();
        let user = "minio: { bucketName: b, region: east, useSSL: false, secretAccessKey: hidden, bucketNam: c }\n\
                    pulsar: { tenant: t }\n";
        let Report { text, error } = command(dir.path(), user, &["check", "--config", file.to_str().unwrap()]);
        assert!(error.is_none(), "{error:?}");
        let under = |heading: &str| text.split("\n\n").find(|part| part.starts_with(heading)).unwrap();
        assert!(under("Taken").contains("minio.bucketName = \"b\""), "{text}");
        assert!(under("Taken").contains(": object_storage.bucket"), "{text}");
        assert!(under("Overridden").contains("minio.region"), "{text}");
        assert!(under("For Milvus' nodes").contains("pulsar.tenant"), "{text}");
        assert!(under("Without effect").contains("did you mean minio.bucketName?"), "{text}");
        assert!(!text.contains("hidden") && !text.contains("minio.useSSL ="), "{text}");
    }

    #[test]
    fn an_overridden_key_is_never_listed_as_taken() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("roost.yaml");
        // An empty string selects Roost's default.
        for (lines, fails) in [("{ region: west, regoin: 1 }", true), ("{ region: '' }", false)] {
            fs::write(&file, format!("{}object_storage: {lines}\n", example(dir.path()))).unwrap();
            let args = ["check", "--config", file.to_str().unwrap()];
            let Report { text, error } = command(dir.path(), "minio: { region: east }", &args);
            assert_eq!(error.is_some(), fails, "{error:?}");
            assert!(text.starts_with("Overridden by Roost's own settings:\n  minio.region"), "{text}");
        }
    }

    #[test]
    fn the_check_needs_no_file_of_roost_and_fails_only_for_errors() {
        let dir = tempfile::tempdir().unwrap();
        let error = |user: &str| command(dir.path(), user, &["check"]).error.map(|error| error.to_string());
        assert_eq!(error("minio: { bucketName: b, unheardOf: 1 }"), None);
        assert!(error("minio: { useSSL: 'yes' }").unwrap().contains("minio.useSSL"));
        let index = r#"autoIndex.params.build: '{"index_type": "NONE", "metric_type": "L2"}'"#;
        assert!(error(index).unwrap().contains("index.auto_float"));
    }

    #[test]
    fn printed_settings_have_origins_and_can_be_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let Report { text, error } =
            command(dir.path(), "minio: { bucketName: b, secretAccessKey: hidden }", &["print"]);
        assert!(error.is_none() && !text.contains("hidden"), "{error:?} {text}");
        assert!(text.lines().any(|line| line.starts_with("  bucket: \"b\"  # ") && line.contains("minio.bucketName")));
        let file = dir.path().join("roost.yaml");
        fs::write(&file, text).unwrap();
        let config =
            Config::resolve(&RoostdArgs { config: Some(file), ..RoostdArgs::default() }, &BTreeMap::new()).unwrap();
        assert_eq!(config.object_storage.bucket, "b");
    }
}
