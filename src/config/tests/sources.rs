//! Tests of layer precedence, from Milvus' configuration up to the cluster's replicated settings.

use std::collections::BTreeMap;
use std::fs;

use super::{MINIMAL, assert_contains, environment, read, warnings};
use crate::{Config, ConfigOverrides, ConfigSources, RoostdArgs, Secret, ValueOrigin};

/// Reads Roost's file together with Milvus' user.yaml. Both temporary files are deleted before this returns.
fn with_milvus(user: &str, roost: &str, variables: &[(&str, &str)]) -> ConfigSources {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("user.yaml"), user).unwrap();
    read(roost, variables, &["--milvus-config", dir.path().to_str().unwrap()]).unwrap()
}

fn roost_overrides(pairs: &[(&str, &str)]) -> ConfigOverrides {
    ConfigOverrides { roost: environment(pairs), ..ConfigOverrides::default() }
}

#[test]
fn each_layer_wins_over_those_before_it() {
    const KEY: &str = "limits.max_partitions";
    let user = "rootCoord: { maxPartitionNum: 11 }\n";
    let file = format!("{MINIMAL}limits: {{ max_partitions: 13 }}\n");
    let in_force = |sources: &ConfigSources, overrides: &ConfigOverrides| {
        let resolved = sources.resolve(overrides).unwrap();
        (resolved.config.limits.max_partitions, resolved.origins[KEY].to_string())
    };
    let mut overrides = ConfigOverrides::default();
    let all = with_milvus(user, &file, &[("ROOST_LIMITS_MAX_PARTITIONS", "14")]);
    for (sources, value, origin) in [
        (&with_milvus(user, MINIMAL, &[]), 11, "user.yaml"),
        (&with_milvus(user, MINIMAL, &[("ROOTCOORD_MAXPARTITIONNUM", "12")]), 12, "rootCoord.maxPartitionNum"),
        (&with_milvus(user, &file, &[]), 13, "roost.yaml"),
        (&all, 14, "ROOST_LIMITS_MAX_PARTITIONS"),
    ] {
        let (found, from) = in_force(sources, &overrides);
        assert!(found == value && from.contains(origin), "{found} from {from}");
    }
    overrides.milvus = environment(&[("rootcoord/maxpartitionnum", "15")]);
    assert_eq!(in_force(&all, &overrides).0, 15);
    overrides.roost = environment(&[(KEY, "16")]);
    assert_eq!(in_force(&all, &overrides), (16, "cluster".to_owned()));
}

#[test]
fn overriding_a_changed_value_of_milvus_warns() {
    let user = "minio: { bucketName: theirs, rootPath: /a/, secretAccessKey: Zq7Zq7, useIAM: false }\n";
    let file = format!("{MINIMAL}object_storage: {{ bucket: ours, root_path: a, iam: true }}\n");
    let sources = with_milvus(user, &file, &[("ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY", "Zq8Zq8")]);
    let told = warnings(&sources.resolve(&ConfigOverrides::default()).unwrap());
    let bucket = ["object_storage.bucket: `ours` from ", "line 3 overrides `theirs` from minio.bucketName in "];
    assert_contains(&told, &bucket);
    assert_contains(&told, &["secret_access_key: the value from ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY overrides"]);
    for silent in ["Zq7Zq7", "Zq8Zq8", "object_storage.root_path", "object_storage.iam"] {
        assert!(!told.contains(silent), "{silent}: {told}");
    }
}

#[test]
fn another_bucket_than_the_default_of_milvus_warns() {
    let file = format!("{MINIMAL}object_storage: {{ bucket: ours }}\n");
    let sources = with_milvus("minio: { bucketName: a-bucket }\n", &file, &[]);
    assert_contains(
        &warnings(&sources.resolve(&ConfigOverrides::default()).unwrap()),
        &["`ours`", "overrides `a-bucket`"],
    );
}

#[test]
fn cluster_override_enables_quotas() {
    let sources = with_milvus("minio: { port: 9000 }\n", &format!("{MINIMAL}quota: {{ enabled: false }}\n"), &[]);
    let overrides =
        ConfigOverrides { milvus: environment(&[("quotaAndLimits.enabled", "true")]), ..ConfigOverrides::default() };
    assert!(sources.resolve(&overrides).unwrap().config.quota.enabled);
}

#[test]
fn an_expiration_that_milvus_reads_as_none_is_refused() {
    let sources = with_milvus("common: { entityExpiration: '2.592e+06' }\n", MINIMAL, &[]);
    let refusal = sources.resolve(&ConfigOverrides::default()).unwrap_err().to_string();
    assert_contains(&refusal, &["common.entityExpiration", "not a whole number"]);
}

#[test]
fn min_password_length_does_not_apply_to_the_default_root_password() {
    let sources = with_milvus("proxy: { minPasswordLength: 8 }\n", MINIMAL, &[]);
    assert_eq!(sources.resolve(&ConfigOverrides::default()).unwrap().config.limits.min_password_bytes, 8);
}

#[test]
fn with_milvus_a_node_listens_at_its_entry_in_the_list() {
    let resolve = |host: &str, variables: &[(&str, &str)]| {
        let file = format!(
            "security.authorization_enabled: false\ntls.mode: off\n\
             node: {{ id: 2, data_dir: /data }}\ncluster:\n  secret: 0123456789abcdef\n  initial_members:\n  \
             - {{ id: 1, peer: 'a:11', client: 'a:12', internal: 'a:13' }}\n  \
             - {{ id: 2, peer: '{host}:1', client: '{host}:2', internal: '{host}:3' }}\n"
        );
        with_milvus("minio: { bucketName: b }\n", &file, variables).resolve(&ConfigOverrides::default()).unwrap()
    };
    for (host, ip, is_warned) in [
        ("127.0.0.2", "127.0.0.2", false),
        ("localhost", "127.0.0.1", false),
        ("roost-2", "0.0.0.0", true),
        ("[fd00::2]", "[::]", true),
    ] {
        let resolved = resolve(host, &[]);
        let listen = &resolved.config.listen;
        let found = [listen.peer, listen.client, listen.internal].map(|address| address.to_string());
        assert_eq!(found, [1, 2, 3].map(|port| format!("{ip}:{port}")));
        assert!(resolved.config.etcd.enabled);
        assert_eq!(warnings(&resolved).contains("cluster.trusted_networks: is empty"), is_warned, "{host}");
    }
    let variables = [
        ("ROOST_LISTEN_PEER", "10.0.0.2:9"),
        ("ROOST_ETCD_ENABLED", "no"),
        ("ROOST_CLUSTER_TRUSTED_NETWORKS", "10.0.0.0/8"),
    ];
    let resolved = resolve("10.0.0.2", &variables);
    assert_eq!(resolved.config.listen.peer.to_string(), "10.0.0.2:9");
    assert!(!resolved.config.etcd.enabled && !warnings(&resolved).contains("cluster.trusted_networks: is empty"));
}

#[test]
fn resolve_is_repeatable_and_reads_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    fs::write(&file, "from-a-file\n").unwrap();
    let variables = environment(&[("ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY_FILE", file.to_str().unwrap())]);
    let sources = ConfigSources::read(&RoostdArgs { dev: true, ..RoostdArgs::default() }, &variables).unwrap();
    fs::remove_file(&file).unwrap();
    let [first, second] = [0, 1].map(|_| sources.resolve(&ConfigOverrides::default()).unwrap().config);
    assert_eq!(first.object_storage.secret_access_key.expose(), "from-a-file");
    assert_eq!(first.values(), second.values());
}

#[test]
fn a_given_configuration_is_kept_and_only_its_overrides_are_checked() {
    let mut config = Config { dev: true, ..Config::default() };
    config.cluster.secret = Some(Secret::new("short"));
    config.quota.collect_interval_ms = 20;
    let sources = ConfigSources::from_config(config.clone());
    let same = sources.resolve(&ConfigOverrides::default()).unwrap();
    assert!(same.config.dev && same.origins.is_empty());
    assert_eq!(same.config.values(), config.values());
    let changed = sources.resolve(&roost_overrides(&[("tso.window_ms", "5s")])).unwrap();
    assert_eq!(changed.config.tso.window_ms, 5000);
    assert_eq!(changed.origins, BTreeMap::from([("tso.window_ms".to_owned(), ValueOrigin::Cluster)]));
    let refused =
        sources.resolve(&roost_overrides(&[("tso.window_ms", "1"), ("tso.windows", "1")])).unwrap_err().to_string();
    assert_contains(&refused, &["tso.window_ms: 1 must be from 100 to 60000 (cluster)", "tso.windows: unknown key"]);
}
