//! Tests of layering, defaults and each validation error. The environment is passed in, so the real one is untouched.

mod damaged;
mod exposure;
mod forms;
mod messages;
mod sources;

use std::collections::BTreeMap;
use std::fs;

use clap::Parser;

use super::{Config, ConfigError, ConfigOverrides, ConfigSources, HostPort, LogFormat, ResolvedConfig, RoostdArgs};

const MINIMAL: &str = "node: { id: 2 }\nlisten: { client: '127.0.0.1:19540' }\n";

fn environment(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// Reads `yaml` from a temporary file, which is deleted before this returns.
fn read(yaml: &str, variables: &[(&str, &str)], flags: &[&str]) -> Result<ConfigSources, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("roost.yaml");
    fs::write(&path, yaml).unwrap();
    let line = ["roostd", "--config", path.to_str().unwrap()];
    let args = RoostdArgs::try_parse_from(line.iter().chain(flags)).unwrap();
    ConfigSources::read(&args, &environment(variables))
}

fn resolve(yaml: &str, variables: &[(&str, &str)], flags: &[&str]) -> Result<ResolvedConfig, ConfigError> {
    read(yaml, variables, flags)?.resolve(&ConfigOverrides::default())
}

fn load(yaml: &str, variables: &[(&str, &str)], flags: &[&str]) -> Result<Config, ConfigError> {
    Ok(resolve(yaml, variables, flags)?.config)
}

/// Returns the warnings, one per line.
fn warnings(resolved: &ResolvedConfig) -> String {
    resolved.warnings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// The error message of an invalid configuration.
fn load_error(yaml: &str, variables: &[(&str, &str)], flags: &[&str]) -> String {
    load(yaml, variables, flags).unwrap_err().to_string()
}

#[track_caller]
fn assert_contains(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "expected `{part}` in: {message}");
    }
}

/// Asserts that a minimal file plus `line` is rejected with a message that contains all `parts`.
#[track_caller]
fn assert_refused(line: &str, parts: &[&str]) {
    assert_contains(&load_error(&format!("{MINIMAL}{line}\n"), &[], &[]), parts);
}

#[test]
fn defaults_fill_what_the_file_leaves_out() {
    let config = load(MINIMAL, &[], &[]).unwrap();
    assert_eq!(config.node.id, 2);
    assert_eq!(config.node.data_dir.to_str(), Some("/var/lib/roost"));
    assert_eq!(config.listen.internal.to_string(), "127.0.0.1:22125");
    assert_eq!((config.raft.heartbeat_ms, config.raft.election_max_ms), (100, 500));
    assert_eq!((config.limits.max_collections, config.limits.max_partitions), (65_536, 1024));
    assert_eq!(config.log.format, LogFormat::Text);
    assert!(config.cluster.secret.is_none() && !config.dev && !config.internal_needs_secret());
}

#[test]
fn flag_wins_over_environment_which_wins_over_file() {
    let yaml = "node: { id: 1, data_dir: /file }\nlog: { level: warn }\nlisten: { client: '127.0.0.1:1' }\n";
    let variables = [("ROOST_NODE_DATA_DIR", "/env"), ("ROOST_LOG_LEVEL", "debug"), ("ROOST_NODE_ID", "7")];
    let config = load(yaml, &variables, &["--node-id", "9", "--data-dir", "/flag"]).unwrap();
    assert_eq!(config.node.id, 9);
    assert_eq!(config.node.data_dir.to_str(), Some("/flag"));
    assert_eq!(config.log.level, "debug");
    assert_eq!(config.listen.client.port(), 1);
}

#[test]
fn every_kind_of_key_can_come_from_the_environment() {
    let variables = [
        ("ROOST_LISTEN_CLIENT", "127.0.0.1:1234"),
        ("ROOST_RAFT_HEARTBEAT_MS", "50"),
        ("ROOST_LIMITS_MAX_COLLECTIONS", "10"),
        ("ROOST_LOG_FORMAT", "json"),
        // Digits stay a string if the key expects one.
        ("ROOST_CLUSTER_SECRET", "12345678901234567890"),
        ("ROOST_CLUSTER_INITIAL_MEMBERS", "[{id: 2, peer: 'a:1', client: 'a:2', internal: 'a:3'}]"),
        ("ROOST_ADVERTISE_PEER", ""),
        // Used by the scripts.
        ("ROOST_HOME", "/somewhere"),
        ("ROOST_PORT_OFFSET", "100"),
        // Set by Kubernetes for a service named `roost-cluster`.
        ("ROOST_CLUSTER_SERVICE_HOST", "10.0.0.1"),
        ("ROOST_CLUSTER_PORT_19530_TCP", "tcp://10.0.0.1:19530"),
    ];
    let config = load(MINIMAL, &variables, &[]).unwrap();
    assert_eq!(config.listen.client.port(), 1234);
    assert_eq!(config.raft.heartbeat_ms, 50);
    assert_eq!(config.limits.max_collections, 10);
    assert_eq!(config.log.format, LogFormat::Json);
    assert_eq!(config.cluster.secret.as_ref().unwrap().expose(), "12345678901234567890");
    assert_eq!(config.this_member().peer.as_str(), "a:1");
    assert!(!format!("{config:?}").contains("1234567890"), "a secret must not be printed");
}

#[test]
fn a_section_with_everything_commented_out_means_the_defaults() {
    let config = load(&format!("{MINIMAL}raft:\ntso:\n"), &[("ROOST_TSO_WINDOW_MS", "200")], &[]).unwrap();
    assert_eq!((config.raft.heartbeat_ms, config.tso.window_ms), (100, 200));
}

#[test]
fn this_member_prefers_advertise_then_the_member_list_then_listen() {
    let yaml = format!(
        "{MINIMAL}advertise: {{ client: 'public:7' }}\n\
         cluster: {{ initial_members: [{{id: 2, peer: 'n:1', client: 'n:2', internal: 'n:3'}}] }}\n"
    );
    let member = load(&yaml, &[], &[]).unwrap().this_member();
    assert_eq!((member.client.as_str(), member.peer.as_str()), ("public:7", "n:1"));
    let member = load(MINIMAL, &[], &[]).unwrap().this_member();
    assert_eq!((member.client.as_str(), member.internal.as_str()), ("127.0.0.1:19540", "127.0.0.1:22125"));
}

#[test]
fn dev_is_one_complete_node_on_loopback() {
    let config = Config::dev(None).unwrap();
    assert!(config.dev && config.ephemeral && config.node.id == 1);
    assert!(config.etcd.enabled && !config.etcd_needs_secret(), "open, because it is on loopback");
    assert_eq!(config.listen.client.to_string(), "127.0.0.1:19530");
    assert_eq!(config.cluster.initial_members, [config.this_member()]);
    assert_ne!(config.cluster.secret, Config::dev(None).unwrap().cluster.secret);
    assert_ne!(config.node.data_dir, Config::dev(None).unwrap().node.data_dir);
    let kept = Config::dev(Some("/somewhere".into())).unwrap();
    assert!(!kept.ephemeral && kept.node.data_dir.to_str() == Some("/somewhere"));
}

#[test]
fn dev_obeys_flags_and_advertises_loopback_for_a_wildcard() {
    let args =
        RoostdArgs::try_parse_from(["roostd", "--dev", "--listen-client", "0.0.0.0:5", "--listen-peer", "0.0.0.0:6"]);
    let open = [("ROOST_SECURITY_AUTHORIZATION_ENABLED", "false"), ("ROOST_TLS_MODE", "off")];
    let variables = environment(&[("ROOST_LISTEN_HTTP", "127.0.0.1:8"), open[0], open[1]]);
    let config = Config::resolve(&args.unwrap(), &variables).unwrap();
    assert_eq!((config.listen.client.port(), config.listen.http.port()), (5, 8));
    assert_eq!(config.cluster.initial_members[0].client.as_str(), "127.0.0.1:5");
    assert_eq!(config.cluster.initial_members[0].peer.as_str(), "127.0.0.1:6");
}

#[test]
fn dev_and_config_exclude_each_other() {
    let error = RoostdArgs::try_parse_from(["roostd", "--dev", "--config", "x"]).unwrap_err().to_string();
    assert_contains(&error, &["--dev", "cannot be used with", "--config"]);
}

#[test]
fn an_unreadable_file_is_named() {
    let args = RoostdArgs { config: Some("/nonexistent/roost.yaml".into()), ..RoostdArgs::default() };
    let message = Config::resolve(&args, &BTreeMap::new()).unwrap_err().to_string();
    assert_contains(&message, &["/nonexistent/roost.yaml", "cannot read"]);
}

#[test]
fn a_wrong_file_names_key_and_line() {
    assert_refused("raft: { hartbeat_ms: 5 }", &["raft.hartbeat_ms: unknown key", "`raft.heartbeat_ms`", "line 3"]);
    assert_refused("rfat: {}", &["rfat: unknown key", "`raft`"]);
    assert_refused("raft: { heartbeat_ms: often }", &["raft.heartbeat_ms: `often` is not a time", "line 3"]);
    assert_refused("raft: { heartbeat_ms: -1 }", &["raft.heartbeat_ms: `-1` must be 0 or more"]);
    assert_refused("log: { format: xml }", &["log.format: `xml` is not one of", "`text`", "`json`"]);
    assert_refused("tso: [1]", &["tso: expected keys below it"]);
    let member = "cluster: { initial_members: [{id: 1, peer: 'a:1', client: 'a:2'}] }";
    assert_refused(member, &["cluster.initial_members[0]", "missing field `internal`"]);
    assert_refused("advertise: { peer: 'a:b:c' }", &["advertise.peer: `a:b:c` is not host:port"]);
    assert_refused("node: { id: 1 }", &["node: is given twice", "line 3"]);
    assert_contains(&load_error("- 1", &[], &[]), &["expected sections"]);
    let listen = "node: { id: 1 }\nlisten: { http: localhost }\n";
    assert_contains(&load_error(listen, &[], &[]), &["listen.http: `localhost` is not IP:port"]);
}

#[test]
fn a_wrong_variable_or_flag_is_named_with_the_key_it_sets() {
    let of = |name, value| load_error(MINIMAL, &[(name, value)], &[]);
    let unknown = of("ROOST_RAFT_HARTBEAT_MS", "5");
    assert_contains(
        &unknown,
        &["ROOST_RAFT_HARTBEAT_MS: unknown variable", "ROOST_RAFT_HEARTBEAT_MS", "`raft.heartbeat_ms`"],
    );
    assert_contains(
        &of("ROOST_RAFT_HEARTBEAT_MS", "often"),
        &["ROOST_RAFT_HEARTBEAT_MS", "a time", "raft.heartbeat_ms"],
    );
    assert_contains(&of("ROOST_LISTEN_PEER", "9"), &["ROOST_LISTEN_PEER", "listen.peer"]);
    let flag = load_error(MINIMAL, &[], &["--listen-http", "nowhere"]);
    assert_contains(&flag, &["--listen-http", "`nowhere` is not IP:port", "listen.http"]);
}

#[test]
fn identity_must_be_given() {
    assert_contains(&load_error("", &[], &[]), &["node.id: must be set"]);
    assert_contains(&load_error(MINIMAL, &[("ROOST_NODE_DATA_DIR", "")], &[]), &["node.data_dir: must not be empty"]);
}

#[test]
fn a_secret_is_required_beyond_loopback_and_has_a_length() {
    let peer = load_error(MINIMAL, &[], &["--listen-peer", "10.0.0.1:1"]);
    assert_contains(&peer, &["cluster.secret: must be set because listen.peer (10.0.0.1:1)"]);
    let internal = load_error(MINIMAL, &[("ROOST_ADVERTISE_INTERNAL", "n:1")], &["--listen-internal", "0.0.0.0:1"]);
    assert_contains(&internal, &["cluster.secret: must be set because listen.internal (0.0.0.0:1)"]);
    let etcd = load_error("node: { id: 2 }\nlisten: { client: '0.0.0.0:1' }\netcd: { enabled: true }\n", &[], &[]);
    assert_contains(&etcd, &["cluster.secret: must be set because listen.client with etcd.enabled (0.0.0.0:1)"]);
    assert_refused("etcd: { auto_compaction_revisions: 2000000000000 }", &["etcd.auto_compaction_revisions"]);
    assert_refused("cluster: { secret: short }", &["cluster.secret: has 5 bytes, expected 16 to 1024"]);
}

#[test]
fn members_are_unique_and_dialable() {
    let members = |list: &str| load_error(&format!("{MINIMAL}cluster: {{ initial_members: [{list}] }}\n"), &[], &[]);
    let first = "{id: 2, peer: 'a:1', client: 'a:2', internal: 'a:3'}";
    let twice = members(&format!("{first}, {{id: 2, peer: 'b:1', client: 'b:2', internal: 'b:3'}}"));
    assert_contains(&twice, &["cluster.initial_members[1].id: 2 is listed twice"]);
    let shared = members(&format!("{first}, {{id: 3, peer: 'b:1', client: 'b:2', internal: 'a:1'}}"));
    assert_contains(&shared, &["cluster.initial_members[1].internal: a:1 is listed twice"]);
    let zero = members("{id: 0, peer: '0.0.0.0:1', client: 'a:0', internal: 'a:3'}");
    let wildcard = "cluster.initial_members[0].peer: 0.0.0.0:1 cannot be connected to";
    assert_contains(&zero, &["cluster.initial_members[0].id: must be 1 or more", wildcard, "client: a:0 cannot be"]);
}

#[test]
fn addresses_do_not_clash_and_can_be_advertised() {
    let clash = load_error(MINIMAL, &[], &["--listen-http", "127.0.0.1:19540"]);
    assert_contains(&clash, &["listen.http: 127.0.0.1:19540 is already taken by listen.client (127.0.0.1:19540)"]);
    let wildcard = load_error("node: { id: 1 }", &[], &[]);
    assert_contains(&wildcard, &["advertise.client: must be set", "0.0.0.0:19530"]);
}

#[test]
fn raft_timers_are_checked_together() {
    assert_refused("raft: { heartbeat_ms: 1 }", &["raft.heartbeat_ms: 1 must be at least 10"]);
    let election = "raft.election_min_ms: 50 must be more than twice raft.heartbeat_ms (100)";
    assert_refused("raft: { election_min_ms: 50 }", &[election]);
    let order = "raft.election_max_ms: 300 must be more than raft.election_min_ms (300)";
    assert_refused("raft: { election_max_ms: 300 }", &[order]);
    assert_refused("raft: { election_max_ms: 100000 }", &["raft.election_max_ms: 100000 must be at most 60000"]);
    let probe = "raft.quorum_loss_probe_ms: 999 must be at least twice raft.election_max_ms (500)";
    assert_refused("raft: { quorum_loss_probe_ms: 999 }", &[probe]);
}

#[test]
fn sizes_windows_limits_and_levels_are_sane() {
    let keep = "raft.keep_log_bytes: 100000 must be at least raft.snapshot_log_bytes (268435456)";
    assert_refused("raft: { keep_log_bytes: 100000 }", &[keep]);
    assert_refused("raft: { snapshot_log_bytes: 5 }", &["raft.snapshot_log_bytes: 5 must be from 65536"]);
    let flight = "raft: { max_proposal_bytes_in_flight: 1000 }";
    assert_refused(flight, &["raft.max_proposal_bytes_in_flight: 1000 must be from 4194304"]);
    assert_refused("raft: { apply_version_max: 11 }", &["raft.apply_version_max: 11 must be at least 12"]);
    assert_refused("raft: { batch_commands_max: 0 }", &["raft.batch_commands_max: 0 must be from 1 to 4096"]);
    let wait = "raft.batch_wait_max_ms: 300 must be less than raft.election_min_ms (300)";
    assert_refused("raft: { batch_wait_max_ms: 300 }", &[wait]);
    assert_refused("storage: { block_cache_bytes: 0 }", &["storage.block_cache_bytes: 0 must be from 1048576"]);
    assert_refused("storage: { ballast_bytes: 9999999999999 }", &["storage.ballast_bytes: 9999999999999"]);
    assert_refused("tso: { window_ms: 99 }", &["tso.window_ms: 99 must be from 100 to 60000"]);
    assert_refused("tso: { max_clock_ahead_ms: 1 }", &["tso.max_clock_ahead_ms: 1 must be from tso.window_ms (3000)"]);
    assert_refused("etcd: { publish_coordinators: true }", &["etcd.publish_coordinators: needs etcd.enabled"]);
    assert_refused("etcd: { root_path: 'a/' }", &["etcd.root_path: `a/` must be letters"]);
    assert_refused("limits: { max_fields: 0 }", &["limits.max_fields: 0 must be from 1 to 268435456"]);
    assert_refused("limits: { max_dimension: -1 }", &["limits.max_dimension: -1 must be from 1"]);
    assert_refused("limits: { max_vector_fields: 65 }", &["limits.max_vector_fields: 65 must be at most"]);
    assert_refused("quota: { index: { database: .nan } }", &["quota.index.database: must be a number of 0 or more"]);
    assert_refused("quota: { collect_interval_ms: 1 }", &["quota.collect_interval_ms: 1 must be from 100"]);
    assert_refused("quota: { flush: { partition: 1 } }", &["quota.flush.partition: unknown key"]);
    assert_refused("broadcast: { sweep_interval_ms: 1 }", &["broadcast.sweep_interval_ms: 1 must be from 100"]);
    assert_refused("compaction: { segment_bytes: 1024 }", &["compaction.segment_bytes: 1024 must be from 1048576"]);
    let kept = "broadcast: { tombstone_max_count: 70000 }";
    assert_refused(kept, &["broadcast.tombstone_max_count: 70000 must be at most 65536"]);
    assert_refused("log: { level: 'roost=loud' }", &["log.level: `roost=loud` is not a level"]);
}

#[test]
fn keys_of_the_object_store_come_from_files_and_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    fs::write(&file, "from-a-file\n").unwrap();
    let yaml = format!("{MINIMAL}object_storage: {{ bucket: b, secret_access_key_file: '{}' }}\n", file.display());
    let variables = [("ROOST_OBJECT_STORAGE_ACCESS_KEY_ID", "12345"), ("ROOST_OBJECT_STORAGE_ADDRESS", "s3:443")];
    let config = load(&yaml, &variables, &[]).unwrap();
    let wire = config.object_storage.to_proto();
    assert_eq!((wire.access_key_id.as_str(), wire.secret_access_key.as_str()), ("12345", "from-a-file"));
    assert_eq!(
        (wire.address.as_str(), wire.bucket_name.as_str(), wire.storage_type.as_str()),
        ("s3:443", "b", "remote")
    );
    let told = format!("{config:?} {:?}", config.list_settings());
    assert!(!told.contains("12345") && !told.contains("from-a-file"));
    assert_refused("object_storage: { kind: local }", &["object_storage.root_path: must be the nodes'"]);
    assert_refused("object_storage: { bucket: '' }", &["object_storage.bucket: must not be empty"]);
    assert_refused("object_storage: { gcp_credential_file: /none }", &["gcp_credential_file: cannot read /none"]);
}

#[test]
fn all_problems_are_reported_at_once() {
    let message = load_error(&format!("{MINIMAL}raft: {{ heartbeat_ms: 1 }}\ntso: {{ window_ms: 1 }}\n"), &[], &[]);
    assert_contains(&message, &["invalid configuration:\n", "\n  raft.heartbeat_ms", "\n  tso.window_ms"]);
}

#[test]
fn host_and_port_are_parsed() {
    for good in ["a:1", "127.0.0.1:65535", "[::1]:1", "node-1.zone_a.example:23125"] {
        let parsed: HostPort = good.parse().unwrap();
        assert!(parsed.is_dialable(), "{good}");
        assert_eq!(parsed.to_string(), good);
    }
    for bad in ["", "a", ":1", "a:", "a:65536", "::1:1", "[a]:1", "a b:1", "http://a:1"] {
        assert!(bad.parse::<HostPort>().is_err(), "{bad}");
    }
    assert!(!"[::]:1".parse::<HostPort>().unwrap().is_dialable());
    assert_eq!("h:23125".parse::<HostPort>().unwrap().port(), 23125);
}

/// `docker run --env-file` keeps the quotes of its file.
#[test]
fn a_variable_loses_its_quotes() {
    let variables = [
        ("ROOST_NODE_DATA_DIR", "\"/data\""),
        ("ROOST_NODE_ID", "'7'"),
        ("ROOST_CLUSTER_SECRET", "\"0123456789abcdef\""),
        ("ROOST_CLUSTER_TRUSTED_NETWORKS", "'[\"10.0.0.0/8\"]'"),
    ];
    let config = load(MINIMAL, &variables, &[]).unwrap();
    assert_eq!((config.node.data_dir.to_str(), config.node.id), (Some("/data"), 7));
    assert_eq!(config.cluster.secret.unwrap().expose(), "0123456789abcdef");
    assert_eq!(config.cluster.trusted_networks.len(), 1);
}

#[test]
fn authorization_requires_a_configured_secret_even_on_loopback() {
    let needs = |variables: &[(&str, &str)]| {
        let config =
            Config::resolve(&RoostdArgs { dev: true, ..RoostdArgs::default() }, &environment(variables)).unwrap();
        (config.internal_needs_secret(), config.etcd_needs_secret())
    };
    let users = ("ROOST_SECURITY_AUTHORIZATION_ENABLED", "true");
    let secret = ("ROOST_CLUSTER_SECRET", "0123456789abcdef");
    assert_eq!(needs(&[users, secret]), (true, true));
    assert_eq!(needs(&[secret]), (false, false));
    assert_eq!(needs(&[users]), (false, false), "no caller knows the random secret of --dev");
}
