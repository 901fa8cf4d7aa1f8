//! Tests of the accepted value syntaxes, including compatibility with earlier releases.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{MINIMAL, assert_contains, assert_refused, environment, load, load_error, resolve, warnings};
use crate::layers::Layers;
use crate::schema::SECRETS;
use crate::variables::variable_name;
use crate::{Config, is_secret};

/// `(key, displayed value, equivalent YAML spellings)`.
const FORMS: &[(&str, &str, &[&str])] = &[
    ("tso.window_ms", "10000", &["10000", "10s", "10 S", "\"10000\"", "1e4", "0x2710", "9s1000ms"]),
    ("storage.block_cache_bytes", "67108864", &["64MiB", "64 MiB", "64m", "64Mi", "6.7108864e+07"]),
    ("raft.max_proposal_bytes_in_flight", "1073741824", &["1GiB", "1024MB"]),
    ("limits.max_text_length", "1048576", &["1 MiB"]),
    ("limits.max_fields", "32", &["32", "\"32\"", "32.0", "+32"]),
    ("quota.protections.deleted_bytes.low", "1048576", &["1MiB"]),
    ("quota.protections.disk.cluster", "2048.0", &["2048", "2GiB", "\"2048\""]),
    ("quota.dml.insert.collection", "0.5", &["0.5", "512KiB", "512KiB/s"]),
    ("quota.dml.enabled", "true", &["true", "yes", "on", "\"true\"", "True", "1"]),
    ("raft.trust_clock", "false", &["no", "OFF", "'false'"]),
    ("log.format", "json", &["json", "JSON", "Json"]),
    ("log.level", "warn", &["warn", "warning", "WARNING", "' warn '"]),
    ("object_storage.bucket", "007", &["007", "\"007\""]),
    ("object_storage.ssl_min_version", "1.10", &["1.10"]),
    ("object_storage.region", "no", &["no"]),
    ("object_storage.address", "minio:9000", &["minio:9000", "http://minio:9000", "HTTP://minio:9000/", "minio:9000/"]),
    ("listen.http", "127.0.0.1:9", &["127.0.0.1:9", "http://127.0.0.1:9/"]),
    ("cluster.trusted_networks", r#"["10.0.0.0/8"]"#, &["10.0.0.0/8", "[10.0.0.0/8]", "'[\"10.0.0.0/8\"]'"]),
    ("security.super_users", r#"["a","007"]"#, &["a,007", "a, 007,", "[a, 007]"]),
    ("milvus.proxy_addresses", r#"["[::1]:1","b:2"]"#, &["'[::1]:1,b:2'", "['[::1]:1', 'http://b:2']"]),
    ("streaming.balancer_preferred_labels", r#"{"rack":"07"}"#, &["{rack: 07}", "'{\"rack\": \"07\"}'"]),
];
const NODE: [(&str, &str); 2] = [("ROOST_NODE_ID", "1"), ("ROOST_LISTEN_CLIENT", "127.0.0.1:1")];

#[test]
fn every_form_is_read_from_a_file_and_from_a_variable() {
    for (key, shown, forms) in FORMS {
        for form in *forms {
            let of_file = load(&format!("{key}: {form}\n"), &NODE, &[]).unwrap();
            assert_eq!(of_file.settings()[*key], *shown, "{key}: {form}");
            let of_variable = load(MINIMAL, &[(&variable_name(key), form)], &[]).unwrap();
            assert_eq!(of_variable.settings()[*key], *shown, "{key}={form}");
        }
    }
}

/// Appends a key below the sections that the previous key has left open.
fn append(yaml: &mut String, previous: &str, key: &str, value: &str) {
    let shared = previous.split('.').zip(key.split('.')).take_while(|(before, name)| before == name).count();
    for (depth, name) in key.split('.').enumerate().skip(shared) {
        yaml.push_str(&format!("\n{}{name}:", "  ".repeat(depth)));
    }
    yaml.push_str(&format!(" {value}"));
}

#[test]
fn any_mix_of_forms_and_layers_gives_the_same_settings() {
    let mut rows = FORMS.to_vec();
    rows.sort();
    let plain = load("", &NODE, &[]).unwrap().settings();
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut expected = plain.clone();
        let mut yaml = String::new();
        let mut previous = "";
        let mut variables = Vec::new();
        for &(key, shown, forms) in &rows {
            let in_file = if random.random_bool(0.5) { *forms.choose(&mut random).unwrap() } else { "" };
            append(&mut yaml, previous, key, in_file);
            previous = key;
            let variable = [None, Some(""), forms.choose(&mut random).copied()][random.random_range(0..3usize)];
            variables.extend(variable.map(|text| (variable_name(key), text)));
            if !variable.unwrap_or(in_file).is_empty() {
                expected.insert(key.to_owned(), shown.to_owned());
            }
        }
        // An empty bucket is refused.
        variables.retain(|(name, _)| name != "ROOST_OBJECT_STORAGE_BUCKET");
        variables.push(("ROOST_OBJECT_STORAGE_BUCKET".to_owned(), "b"));
        expected.insert("object_storage.bucket".to_owned(), "b".to_owned());
        let variables: Vec<_> = variables.iter().map(|(name, text)| (name.as_str(), *text)).chain(NODE).collect();
        let yaml = if random.random_bool(0.5) { yaml.replace('\n', "\r\n") } else { yaml };
        let config = load(&yaml, &variables, &[]).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(config.settings(), expected, "seed {seed}");
    }
}

#[test]
fn every_key_is_set_by_its_variable() {
    let member = "{id: 1, peer: 'a:1', client: 'a:2', internal: 'a:3'}";
    let samples = [
        "77",
        "true",
        "false",
        "127.0.0.1:7",
        "10.0.0.0/8",
        "json",
        "local",
        "scorebased",
        "vortex",
        "prefer",
        "http",
        "::1",
        member,
    ];
    let add = |layers: &mut Layers, key: &str, text: &str| {
        layers.add_variables(&environment(&[(&variable_name(key), text)]));
    };
    let defaults = Config::default();
    let mut all = Layers::default();
    for (key, default) in defaults.settings() {
        let fits = |sample: &&str| {
            let mut alone = Layers::default();
            add(&mut alone, &key, sample);
            *sample != default && alone.is_set(&key)
        };
        let sample = samples.into_iter().find(fits).unwrap_or_else(|| panic!("no sample fits {key}"));
        add(&mut all, &key, sample);
    }
    assert!(all.problems.is_empty() && all.warnings.is_empty(), "{all:?}");
    let changed = all.apply(&defaults).unwrap().values();
    assert!(changed.contains_key("quota.protections.memory.data_node_low"));
    for (key, default) in defaults.values() {
        assert_ne!(changed[key], default, "{key}");
    }
}

#[test]
fn every_secret_is_known() {
    let mut config = Config::dev(None).unwrap();
    config.milvus.password.clone_from(&config.cluster.secret);
    let settings = config.settings();
    let hidden: Vec<&String> = settings.keys().filter(|key| settings[*key] == "(secret)").collect();
    assert!(hidden.iter().all(|key| is_secret(key)), "{hidden:?}");
    assert_eq!(hidden.len(), SECRETS.len());
}

#[test]
fn digits_are_text_and_empty_values_are_unset() {
    let digits = "1234567890".repeat(3);
    let yaml = format!(
        "{MINIMAL}cluster: {{ secret: {digits} }}\nsecurity: {{ default_root_password: 123456789 }}\n\
         object_storage:\n  region:\n  iam_endpoint:\n  root_path:\n  request_timeout_ms: ''\n  bucket: 20250101\n  \
         secret_access_key: 12345678\n  ssl_min_version: 1.2\ntls: {{ certificate: '', key: \"\" }}\n"
    );
    let config = load(&yaml, &[], &[]).unwrap();
    assert_eq!(config.cluster_secret(), digits);
    assert_eq!(config.security.default_root_password.expose(), "123456789");
    assert_eq!(config.tls, crate::TlsConfig::default());
    let wire = config.object_storage.to_proto();
    let texts = [wire.region, wire.root_path, wire.bucket_name, wire.secret_access_key, wire.ssl_tls_min_version];
    assert_eq!(texts, ["", "files", "20250101", "12345678", "1.2"]);
    assert_eq!(wire.request_timeout_ms, 10_000);
}

#[test]
fn location_key_without_a_value_warns() {
    let forgotten = resolve(&format!("{MINIMAL}object_storage:\n  bucket:\n  region:\n"), &[], &[]).unwrap();
    assert_eq!(forgotten.warnings.len(), 1);
    assert_contains(&warnings(&forgotten), &["object_storage.bucket: has no value", "line 4"]);
}

#[test]
fn an_empty_text_never_chooses_a_well_known_password() {
    let empty = load_error(MINIMAL, &[("ROOST_SECURITY_DEFAULT_ROOT_PASSWORD", "")], &[]);
    assert_contains(&empty, &["security.default_root_password: must have from 1 to 72 bytes"]);
    let comment = resolve(&format!("{MINIMAL}security:\n  default_root_password: #word\n"), &[], &[]).unwrap();
    assert_contains(&warnings(&comment), &["security.default_root_password: has no value", "line 4"]);
    let anonymous = load(MINIMAL, &[("ROOST_OBJECT_STORAGE_ACCESS_KEY_ID", "")], &[]).unwrap();
    assert_eq!(anonymous.object_storage.access_key_id.expose(), "");
}

#[test]
fn variables_are_read_as_in_released_versions() {
    let yaml = format!(
        "{MINIMAL}quota: {{ flush: {{ cluster: 5 }}, dml: {{ enabled: true }} }}\n\
         raft: {{ trust_clock: true, heartbeat_ms: &fast 50, batch_wait_max_ms: *fast }}\n\
         advertise: {{ peer: 'a:1' }}\n"
    );
    let variables = [
        ("ROOST_QUOTA_FLUSH", "{enabled: false}"),
        ("ROOST_RAFT_TRUST_CLOCK", "null"),
        ("ROOST_ADVERTISE_PEER", ""),
        ("ROOST_tso_window_ms", "200 # short"),
        ("ROOST_CLUSTER_SECRET", "[not: yaml} # at all "),
        ("ROOST_OBJECT_STORAGE_REGION", "null"),
    ];
    let config = load(&yaml, &variables, &[]).unwrap();
    assert_eq!(config.cluster_secret(), "[not: yaml} # at all ");
    let settings = config.settings();
    for (key, value) in [
        ("quota.flush.enabled", "false"),
        ("quota.flush.cluster", "-1.0"),
        ("quota.dml.enabled", "true"),
        ("raft.trust_clock", ""),
        ("raft.batch_wait_max_ms", "50"),
        ("advertise.peer", ""),
        ("tso.window_ms", "200"),
        ("object_storage.region", "null"),
    ] {
        assert_eq!(settings[key], value, "{key}");
    }
}

#[test]
fn store_url_scheme_must_match_the_ssl_setting() {
    assert_refused("object_storage: { address: 'https://s3:443' }", &["begins with https://", "ssl is false"]);
    assert_refused("object_storage: { address: 'http://s3:80', ssl: on }", &["begins with http://", "ssl is true"]);
    let config = load(&format!("{MINIMAL}object_storage: {{ address: 'https://s3:443', ssl: on }}\n"), &[], &[]);
    assert_eq!(config.unwrap().object_storage.address.as_str(), "s3:443");
}

#[test]
fn misspelt_level_does_not_silence_logging() {
    for (given, level, is_warned) in [
        ("Fatal", "error", false),
        ("panic", "error", false),
        ("info\r", "info", false),
        ("INFO, h2=Warning", "info,h2=warn", false),
        ("roost_raft", "roost_raft", false),
        ("roost::datacoord=debug", "roost::datacoord=debug", false),
        ("verbose", "info,verbose", true),
        ("inf,h2=debug", "info,inf,h2=debug", true),
        ("error,h2", "error,h2", true),
    ] {
        let resolved = resolve(MINIMAL, &[], &["--log-level", given]).unwrap();
        assert_eq!(resolved.config.log.level, level);
        let warnings = warnings(&resolved);
        assert_eq!(warnings.contains("is not a level") && warnings.contains("--log-level"), is_warned, "{warnings}");
    }
}

#[test]
fn a_fraction_above_one_is_refused() {
    const MULTIPLES: [&str; 4] =
        ["expansion_ratio", "clustering_preferred_ratio", "clustering_max_ratio", "build_threads_ratio"];
    let settings = load(MINIMAL, &[], &[]).unwrap().settings();
    let ratios = settings.keys().filter(|key| key.ends_with("_ratio") || key.ends_with("_fraction"));
    let fractions: Vec<&String> = ratios.filter(|key| !MULTIPLES.iter().any(|name| key.ends_with(name))).collect();
    assert!(fractions.len() >= 9, "{fractions:?}");
    for key in fractions {
        let accepts = |value| load(MINIMAL, &[(&variable_name(key), value)], &[]).is_ok();
        assert!(accepts("1") && !accepts("1.01") && !accepts("-0.1"), "{key}");
    }
}
