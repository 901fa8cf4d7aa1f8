//! Tests of the Milvus key table, its copy in the manual, and Milvus' precedence rules for files and variables.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::built_in::BUILT_IN;
use super::convert::{default_value, to_setting};
use super::*;
use crate::{Config, ConfigOverrides, ConfigProblem, ConfigSources, RoostdArgs, ValueOrigin};

type Pairs<'a> = &'a [(&'a str, &'a str)];

fn map(pairs: Pairs) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Reads `path` in a directory that contains `files`.
fn read_at(path: &str, files: Pairs, variables: Pairs) -> Result<MilvusConfig, String> {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::write(folder.path().join(name), text).unwrap();
    }
    MilvusConfig::read(&folder.path().join(path), &map(variables)).map_err(|error| error.to_string())
}

fn read_user_yaml(text: &str, variables: Pairs) -> MilvusConfig {
    read_at("", &[("user.yaml", text)], variables).unwrap()
}

fn setting(translated: &TranslatedSettings, key: &str) -> Option<String> {
    translated.values.iter().find(|given| given.key == key).map(|given| given.text.clone())
}

#[track_caller]
fn assert_one(problems: &[ConfigProblem], parts: &[&str]) {
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(parts.iter().all(|part| problems[0].to_string().contains(part)), "{problems:?}");
}

#[test]
fn each_key_has_one_row() {
    let mut names = BTreeSet::new();
    let repeated: Vec<&str> = all().map(|key| key.name).filter(|name| !names.insert(normalize(name))).collect();
    assert!(repeated.is_empty(), "{repeated:?}");
    for (name, value) in BUILT_IN {
        assert!(find(name).is_some_and(|key| key.name == *name && key.shipped != *value), "{name}");
    }
    assert_eq!(find("MINIO_BUCKET_NAME").unwrap().name, "minio.bucketName");
    assert_eq!(find("common/chanNamePrefix/cluster").unwrap().name, "msgChannel.chanNamePrefix.cluster");
    assert_eq!(find("kafka.producer.linger.ms").unwrap().name, "kafka.producer.*");
}

/// The fixture lists the keys that each Milvus version adds in its code or its milvus.yaml.
#[test]
fn table_covers_every_key_of_supported_versions() {
    let (versions, keys): (Vec<&str>, Vec<&str>) =
        include_str!("served_keys.txt").lines().partition(|line| line.starts_with('#'));
    let newest = Config::default().milvus.newest_version.replace('v', "# Milvus ");
    assert_eq!(versions.last(), Some(&newest.as_str()));
    let unknown: Vec<&str> = keys.into_iter().filter(|name| find(name).is_none()).collect();
    assert!(unknown.is_empty(), "{unknown:?}");
}

#[test]
fn shipped_values_give_the_defaults() {
    let shipped = |name: &str| find(name).map_or("", |key| key.shipped).to_owned();
    let sections = serde_json::to_value(Config::default()).unwrap();
    let mut own = BTreeMap::new();
    for key in all() {
        let KeyEffect::Mapped { setting, format: form } = key.effect else { continue };
        assert!(sections.pointer(&format!("/{}", setting.replace('.', "/"))).is_some(), "{}: no {setting}", key.name);
        let text =
            to_setting(key, setting, form, key.shipped, &shipped).unwrap_or_else(|reason| panic!("{key:?}: {reason}"));
        if let Some(text) = text.filter(|_| group_prefix(key).is_none() && !default_value(setting).is_null()) {
            let other = own.insert(setting.to_owned(), text.clone());
            assert!(other.is_none_or(|other| other == text), "two rows differ about {setting}");
        }
    }
    let base = Config::dev(None).unwrap();
    let overrides = ConfigOverrides { roost: own, ..ConfigOverrides::default() };
    let config = ConfigSources::from_config(base.clone()).resolve(&overrides).unwrap().config;
    let defaults = base.settings();
    let mut differing = config.settings();
    differing.retain(|key, value| defaults.get(key) != Some(&*value));
    assert_eq!(differing, BTreeMap::new());
    assert_eq!(config.object_storage, base.object_storage, "with its secrets");
}

#[test]
fn later_files_win_and_variables_win_over_all() {
    let files = [
        ("milvus.yaml", "minio: {bucketName: a, region: a, rootPath: a, iamEndpoint: a, cloudProvider: gcp}"),
        ("_test.yaml", "minio: {bucketName: b, region: b, rootPath: b, iamEndpoint: b}"),
        ("default.yaml", "MINIO: {bucket_name: c, region: c, rootPath: c}"),
        ("user.yaml", "minio.bucketName: d\nminio/region: d"),
    ];
    let config = read_at("", &files, &[("MINIO_BUCKETNAME", "e"), ("PATH", "/bin")]).unwrap();
    for (name, value, source) in [
        ("minio.cloudProvider", "gcp", "milvus.yaml"),
        ("minio.iamEndpoint", "b", "_test.yaml"),
        ("minio.rootPath", "c", "default.yaml"),
        ("minio.region", "d", "user.yaml"),
        ("minio.bucketName", "e", "MINIO_BUCKETNAME"),
    ] {
        let found = config.value(name).unwrap();
        assert!(found.0 == value && found.1.ends_with(source), "{name}: {found:?}");
    }
    assert_eq!(config.value("PATH"), None);
    let both = read_user_yaml("", &[("MILVUS_CONF_MINIO_REGION", "a"), ("MINIO_REGION", "b")]).settings();
    assert_eq!(setting(&both, "object_storage.region").unwrap(), "a");
    assert_one(&both.warnings, &["MILVUS_CONF_MINIO_REGION", "differs from the variable MINIO_REGION"]);
}

#[test]
fn custom_milvus_yaml_falls_back_to_built_in_defaults() {
    let text = "minio: {address: store}";
    let own = read_at("", &[("milvus.yaml", text)], &[]).unwrap().settings();
    assert_eq!(setting(&own, "object_storage.root_path").unwrap(), "");
    assert_one(&own.warnings, &["minio.rootPath", "user.yaml"]);
    assert_eq!(setting(&read_user_yaml(text, &[]).settings(), "object_storage.root_path"), None);
}

#[test]
fn an_older_name_counts_while_the_key_has_its_default() {
    let name = |text: &str| setting(&read_user_yaml(text, &[]).settings(), "milvus.cluster_name").unwrap();
    assert_eq!(name("etcd.rootPath: other"), "by-dev", "the name does not follow the root path");
    assert_eq!(name("common.chanNamePrefix.cluster: old\nmsgChannel.chanNamePrefix.cluster: by-dev"), "old");
    assert_eq!(name("common.chanNamePrefix.cluster: old\nmsgChannel.chanNamePrefix.cluster: new"), "new");
}

#[test]
fn the_address_gets_its_port_as_in_milvus() {
    let address = |translated: &TranslatedSettings| setting(translated, "object_storage.address").unwrap();
    assert_eq!(address(&read_user_yaml("minio: {address: s3, port: 443}", &[]).settings()), "s3:443");
    let ignored = read_user_yaml("minio: {address: 's3:80', port: 443}", &[]).settings();
    assert_eq!(address(&ignored), "s3:80");
    assert_one(&ignored.warnings, &["minio.port", "ignores"]);
    let linked = read_user_yaml("minio: {address: minio}", &[("MINIO_PORT", "tcp://10.0.0.7:9000")]).settings();
    assert_eq!(address(&linked), "minio:9000");
    assert_one(&linked.warnings, &["MINIO_PORT", "enableServiceLinks"]);
}

#[test]
fn what_milvus_would_misread_is_reported() {
    for (text, parts) in [
        ("minio.useSSL: 'yes'", ["minio.useSSL", "user.yaml", "as false"]),
        ("minio.requestTimeoutMs: 10s", ["minio.requestTimeoutMs", "\"10s\"", "as 0"]),
        ("minio.address: https://s3", ["minio.address", "user.yaml", "no URL"]),
        ("minio.region: a\nminio: {region: b}", ["minio.region", "user.yaml", "by chance"]),
        ("common.security.tlsMode: 3", ["tlsMode", "\"3\"", "must be 0, 1 or 2"]),
    ] {
        assert_one(&read_user_yaml(text, &[]).settings().errors, &parts);
    }
    for (text, parts) in [
        ("minio.secretAccessKey: 0123", ["minio.secretAccessKey", "(secret)", "in quotes"]),
        ("minio: {region: a}\nminio: {useSSL: true}", ["minio", "user.yaml", "twice"]),
        ("pulsar.maxMessageSize: 5MB", ["pulsar.maxMessageSize", "user.yaml", "as 0"]),
        ("minio.region: a\nbucketName: b", ["bucketName", "unknown to Roost", "minio.bucketName?"]),
        ("minio.region: a\n---\nminio.region: b", ["user.yaml", "---", "one document"]),
    ] {
        let translated = read_user_yaml(text, &[]).settings();
        assert!(translated.errors.is_empty(), "{text}");
        assert_one(&translated.warnings, &parts);
    }
}

#[test]
fn a_security_key_is_followed_or_refused() {
    let followed = read_user_yaml("common.security.adminAuthEnabled: true", &[]).settings();
    assert_eq!(setting(&followed, "security.admin_auth_enabled").unwrap(), "true");
    let errors =
        |text: &str, variables| read_user_yaml(&format!("minio.region: a\n{text}"), variables).settings().errors;
    assert_one(&errors("common.security.newGuard: true", &[]), &["newGuard", "refused", "unknown to Roost"]);
    assert_one(&errors("", &[("COMMON_SECURITY_NEWGUARD", "true")]), &["NEWGUARD", "refused"]);
    for text in [
        "common:\n  security:\n    authorizationEnabled:true",
        "common:\n  security:\n    authorizationEnabled:\u{a0}true",
        "common:\n  security:\n    authorizationEnabled：true",
        "common: { security: { defaultRootPassword:hidden } }",
    ] {
        let errors = errors(text, &[]);
        assert_one(&errors, &["common.security", "user.yaml", "a plain colon and a plain space"]);
        assert!(!format!("{errors:?}").contains("hidden"));
    }
    let other = read_user_yaml("minio.region: a\nmq:\n  type:kafka", &[]).settings();
    assert_one(&other.warnings, &["mq", "a plain colon"]);
}

#[test]
fn the_security_keys_that_patch_releases_ship_are_accepted() {
    let read = |keys: &str| read_user_yaml(&format!("common: {{ security: {{ {keys} }} }}"), &[]).settings();
    let shipped =
        r#"passwordHashAlgorithm: bcrypt, credentialBrokerAllowedEndpoints: "[]", managementMetricsOnly: false"#;
    let settings = read(shipped);
    assert!(settings.errors.is_empty() && settings.warnings.is_empty(), "{:?}", (settings.errors, settings.warnings));
    assert_one(&read("passwordHashAlgorithm: pbkdf2-sha512").errors, &["refused", "only bcrypt"]);
}

#[test]
fn keys_of_the_cluster_give_only_the_settings_that_they_affect() {
    let config = read_user_yaml("minio: {address: s3, bucketName: b}", &[]);
    let changed = config.translate_overrides(&map(&[("minioport", "443"), ("unknown", "1")]));
    assert_eq!(changed.values.len(), 1);
    assert_eq!(setting(&changed, "object_storage.address").unwrap(), "s3:443");
    assert_one(
        &MilvusConfig::default().translate_overrides(&map(&[("minio/useSSL", "maybe")])).errors,
        &["minio.useSSL"],
    );
    assert!(MilvusConfig::default().settings().values.is_empty());
}

#[test]
fn a_config_map_is_found_among_manifests() {
    let rendered = "---\n# nothing\n---\napiVersion: v1\nkind: ConfigMap\ndata: {other.conf: a}\n---\n\
        apiVersion: v1\nkind: ConfigMap\ndata:\n  user.yaml: 'minio: {bucketName: b}'\n  default.yaml: |+\n    \
        minio: {bucketName: a, useSSL: yes}\n---\napiVersion: apps/v1\nkind: Deployment\n\
        spec: {template: {spec: {containers: [{args: [milvus, run], env: [{name: MINIO_ACCESS_KEY_ID}]}]}}}\n";
    let read = |variables: Pairs| read_at("all.yaml", &[("all.yaml", rendered)], variables).unwrap().settings();
    let translated = read(&[]);
    assert_eq!(setting(&translated, "object_storage.bucket").unwrap(), "b");
    assert_eq!(setting(&translated, "object_storage.ssl").unwrap(), "true");
    assert_one(&translated.warnings, &["MINIO_ACCESS_KEY_ID", "same variable"]);
    assert!(read(&[("MINIO_ACCESS_KEY_ID", "key")]).warnings.is_empty());
}

#[test]
fn other_files_are_rejected_with_a_hint() {
    assert!(read_at("", &[], &[]).unwrap_err().contains("none of Milvus' files"));
    assert!(read_at("missing", &[], &[]).unwrap_err().contains("missing"));
    for (text, part) in [
        ("extraConfigFiles: {user.yaml: ''}", "helm template"),
        ("apiVersion: milvus.io/v1beta1\nkind: Milvus", "kubectl get configmap"),
        ("node: {id: 1}", "no key of Milvus"),
        ("minio:\n\taddress: a", "line 2"),
    ] {
        let error = read_at("file.yaml", &[("file.yaml", text)], &[]).unwrap_err();
        assert!(error.contains(part) && error.contains("file.yaml"), "{error}");
    }
}

#[test]
fn a_node_gets_the_settings_of_milvus() {
    let folder = tempfile::tempdir().unwrap();
    let text = "minio: {rootPath: /a//b/, accessKeyID: '', secretAccessKey: hidden}\netcd: {rootPath: eu/}\n\
                common: {security: {superUsers: [ann, bob]}}";
    fs::write(folder.path().join("user.yaml"), text).unwrap();
    let args = RoostdArgs { dev: true, milvus_config: Some(folder.path().to_owned()), ..RoostdArgs::default() };
    let sources = ConfigSources::read(&args, &BTreeMap::new()).unwrap();
    let config = sources.resolve(&ConfigOverrides::default()).unwrap().config;
    let sent = config.object_storage.to_proto();
    assert_eq!([sent.root_path, sent.access_key_id, sent.secret_access_key], ["a/b", "", "hidden"]);
    assert_eq!(config.etcd.root_path, "eu");
    assert_eq!(config.names().channel_prefix, "by-dev-rootcoord-dml");
    assert_eq!(config.security.super_users, ["ann", "bob"]);
    assert!(!format!("{sources:?} {:?}", sources.milvus().changed_keys()).contains("hidden"));
}

/// The keys that Roost takes are in the tables of settings.
#[test]
fn the_manual_has_the_keys_that_are_refused() {
    const REFUSED_HEAD: &str = "| Milvus' key | Why a change is refused |\n| --- | --- |\n";
    let mut refused = String::new();
    for key in all() {
        if let KeyEffect::Refused(reason) = key.effect {
            refused += &format!("| {} | {reason} |\n", key.name);
        }
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/milvus-yaml.md");
    let page = fs::read_to_string(&path).unwrap();
    let (rules, _) = page.split_once(REFUSED_HEAD).unwrap();
    let expected = format!("{rules}{REFUSED_HEAD}{refused}");
    if std::env::var_os("UPDATE_MANUAL").is_some() {
        fs::write(&path, expected).unwrap();
    } else {
        assert!(page == expected, "run this test with UPDATE_MANUAL=1 to rewrite {}", path.display());
    }
}

#[test]
fn an_empty_address_of_the_store_is_a_warning() {
    let translated = read_user_yaml("minio:\n  address:\n", &[]).settings();
    assert_eq!(setting(&translated, "object_storage.address"), None);
    assert_one(&translated.warnings, &["minio.address", "no address"]);
}

#[test]
fn a_metastore_other_than_etcd_is_refused() {
    assert_one(&read_user_yaml("metastore.type: tikv", &[]).settings().errors, &["metastore.type", "refused"]);
}

#[test]
fn the_placeholder_of_the_certificate_is_for_nodes_with_tls() {
    let certificate = |text: &str| setting(&read_user_yaml(text, &[]).settings(), "object_storage.ssl_ca_cert");
    assert_eq!(certificate("minio: {useSSL: false}"), None);
    assert_eq!(certificate("minio: {useSSL: true, ssl: {tlsCACert: ''}}").unwrap(), "");
    let mut storage = Config::default().object_storage;
    storage.ssl_ca_cert = certificate("minio: {useSSL: true}").unwrap();
    assert_eq!(storage.to_proto().ssl_ca_cert, "/path/to/public.crt");
    assert_eq!(storage.ca_file(), None);
}

#[test]
fn an_enabled_autoindex_has_its_own_ratios_for_diskann() {
    let translated = |enable: &str, extra: &str| {
        let variables = [("AUTOINDEX_ENABLE", enable), ("AUTOINDEX_PARAMS_EXTRA", extra)];
        read_user_yaml("common: {DiskIndex: {SearchCacheBudgetGBRatio: 0.3}}", &variables).settings()
    };
    let ratios = |enable: &str, extra: &str| {
        let translated = translated(enable, extra);
        let names = ["pq_code_ratio", "build_threads_ratio", "search_cache_ratio"];
        names.map(|name| setting(&translated, &format!("index.diskann.{name}")).unwrap_or_default())
    };
    let build = r#""build_ratio": "{\"pq_code_budget_gb\": 0.25, \"num_threads\": 2}""#;
    let both = format!(r#"{{{build}, "prepare_ratio": "{{\"search_cache_budget_gb\": 0.5}}"}}"#);
    assert_eq!(ratios("true", &both), ["0.25", "2", "0.5"]);
    assert_eq!(ratios("true", &format!("{{{build}}}")), ["0.25", "2", "0.1"]);
    assert_eq!(ratios("false", &both), ["", "", "0.3"]);
    assert_one(&translated("true", r#"{"build_ratio": 1}"#).errors, &["autoIndex.params.extra", "object in JSON"]);
}

#[test]
fn a_ratio_that_milvus_does_not_read_is_without_effect() {
    let file = "common: {DiskIndex: {PQCodeBudgetGBRatio: 0.3}}";
    let config = read_user_yaml(file, &[("AUTOINDEX_ENABLE", "true"), ("AUTOINDEX_PARAMS_EXTRA", "{}")]);
    let changed = config.changed_keys().into_iter().find(|key| key.name.ends_with("PQCodeBudgetGBRatio")).unwrap();
    assert_eq!(changed.outcome, KeyOutcome::NoEffect("Milvus prefers autoIndex.params.extra".to_owned()));
    let given = config.settings().values.into_iter().find(|given| given.key.ends_with("pq_code_ratio")).unwrap();
    assert!(matches!(given.origin, ValueOrigin::Milvus { key, .. } if key == "autoIndex.params.extra"));
    assert_one(
        &read_user_yaml(&file.replace("0.3", "a"), &[]).settings().errors,
        &["PQCodeBudgetGBRatio", "not a number"],
    );
}
