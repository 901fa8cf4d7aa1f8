//! Tests that errors and warnings name the key, the cause and the source location, and never show a secret.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{MINIMAL, assert_contains, assert_refused, load_error, read, resolve, warnings};
use crate::ConfigError;

/// The underscores keep parts of the secret from matching the random name of a temporary directory.
const SECRET: &str = "Zq_Zq_Zq_Zq_Zq_Zq_";

#[test]
fn all_unknown_keys_and_bad_values_are_reported_together() {
    let yaml = "node: { id: one }\nlisten: { client: '127.0.0.1:1' }\nraft:\n  hartbeat_ms: 5\n  trust_clock: maybe\n\
        tso: { window_ms: 1 }\ncluster: { trusted_networks: [a, 10.0.0.0/8, b] }\n\
        milvus: { proxy_client_port: 70000 }\n";
    let variables = [("ROOST_CACHE_CAPACITY_BYTES", "10s"), ("ROOST_TSO_WINDOWS", "1")];
    let Err(ConfigError::Invalid { problems }) = resolve(yaml, &variables, &["--listen-http", "x"]) else {
        panic!("the configuration must be invalid");
    };
    let expected = [
        ["node.id: `one` is not a whole number", "roost.yaml, line 1)"],
        ["raft.hartbeat_ms: unknown key", "line 4"],
        ["raft.trust_clock: `maybe` is not true or false", "line 5"],
        ["cluster.trusted_networks[0]: `a` is not a network", "line 7"],
        ["cluster.trusted_networks[2]: `b` is not a network", "line 7"],
        ["milvus.proxy_client_port: `70000` must be at most 65535", "line 8"],
        ["cache.capacity_bytes: `10s` is not a size", "(ROOST_CACHE_CAPACITY_BYTES)"],
        ["ROOST_TSO_WINDOWS: unknown variable", "ROOST_TSO_WINDOW_MS"],
        ["listen.http: `x` is not IP:port", "(--listen-http)"],
        ["tso.window_ms: 1 must be from 100", "line 6"],
    ];
    assert_eq!(problems.len(), expected.len(), "{problems:#?}");
    for (problem, parts) in problems.iter().zip(expected) {
        assert_contains(&problem.to_string(), &parts);
    }
}

#[test]
fn an_unknown_key_gets_a_hint() {
    let of_milvus = "Milvus' `minio.bucketName` is `object_storage.bucket` here";
    assert_refused("object_storage: { bucketName: b }", &["object_storage.bucketName: unknown key", of_milvus]);
    assert_refused("minio: { bucketName: b }", &["minio: unknown key", of_milvus, "--milvus-config"]);
    assert_refused("metastore: { type: etcd }", &["`metastore.type` belongs in Milvus' own file"]);
    assert_refused("objectStorage: { bucket: b }", &["did you mean `object_storage`?"]);
    assert_refused("storage: { min_free: 1 }", &["did you mean `storage.min_free_bytes`?"]);
    assert_refused("authorization_enabled: true", &["did you mean `security.authorization_enabled`?"]);
    assert_refused("tso: { colour: red }", &["expected one of `window_ms`, `max_clock_ahead_ms`"]);
    assert_refused("node.id: 3", &["node.id: is given twice"]);
}

#[test]
fn unexpanded_values_are_kept_with_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).display().to_string()
    };
    let password = file("root", &format!("\"{SECRET}\"\n"));
    let key = file("key", "# of June\r\nthe-key\r\n");
    let yaml =
        "node: { id: 2, data_dir: ~/roost }\nobject_storage:\n  access_key_id: ${KEY_ID}\netcd: { root_path: eu }\n";
    let variables = [
        ("ROOST_LISTEN_CLIENT", "127.0.0.1:19540"),
        ("ROOST_SECURITY_DEFAULT_ROOT_PASSWORD_FILE", password.as_str()),
        ("ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY_FILE", key.as_str()),
    ];
    let resolved = resolve(yaml, &variables, &[]).unwrap();
    assert_eq!(resolved.config.object_storage.access_key_id.expose(), "${KEY_ID}");
    assert_eq!(resolved.config.object_storage.secret_access_key.expose(), "the-key");
    let said = warnings(&resolved);
    let expected = [
        "object_storage.access_key_id: looks like a variable",
        "node.data_dir: begins with ~",
        "security.default_root_password: has quotes",
        "milvus.cluster_name: is not set, so it is `eu`",
    ];
    assert_contains(&said, &expected);
    assert!(resolved.warnings.len() == expected.len() && said.contains("line 3") && !said.contains(SECRET), "{said}");
    assert_refused("backup:\n  schedule: */15 * * * *", &["line 4", "begins with * needs quotes"]);
    assert_refused("raft:\n  heartbeat_ms: ${BEAT}", &["is not a time", "Roost expands none"]);
}

#[test]
fn what_a_released_version_accepted_only_warns() {
    let variables = [
        ("ROOST_AUTHORIZATION_ENABLED", "true"),
        ("ROOST_MINIO_BUCKET_NAME", "b"),
        ("ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS", "86400"),
        ("ROOST_OBJECT_STORAGE_PORT", "9000"),
        ("ROOST_OBJECT_STORAGE_REGION", "here\r"),
        ("ROOST_SECURTY_STRICT", "true"),
    ];
    let resolved = resolve(MINIMAL, &variables, &[]).unwrap();
    assert_eq!(resolved.warnings.len(), variables.len(), "{:#?}", resolved.warnings);
    let expected = [
        "ROOST_AUTHORIZATION_ENABLED: unknown variable, which has no effect; did you mean ROOST_SECURITY_AUTHORIZ",
        "did you mean ROOST_OBJECT_STORAGE_BUCKET",
        "object_storage.gc_missing_tolerance_ms: 86400 ms is less than an hour",
        "ROOST_OBJECT_STORAGE_PORT: unknown variable",
        "object_storage.region: ends with a carriage return",
        "did you mean ROOST_SECURITY_STRICT",
    ];
    assert_contains(&warnings(&resolved), &expected);
}

#[test]
fn variables_of_scripts_and_of_kubernetes_cause_no_warning() {
    let variables = [
        ("ROOST_HOME", "/somewhere"),
        ("ROOST_MILVUS_VENV", "/somewhere"),
        ("ROOST_SIM_CONTROL", "127.0.0.1:1"),
        ("ROOSTCTL_ENDPOINTS", "127.0.0.1:1"),
        ("ROOST_SERVICE_HOST", "10.0.0.1"),
        ("ROOST_PORT", "tcp://10.0.0.1:19530"),
        ("ROOST_ETCD_SERVICE_PORT_GRPC", "19530"),
        ("ROOST_PEERS_PORT_23125_TCP_PROTO", "tcp"),
        ("ROOST_MILVUS_PROXY_CLIENT_PORT", "tcp://10.0.0.1:19530"),
    ];
    assert_eq!(warnings(&resolve(MINIMAL, &variables, &[]).unwrap()), "");
}

#[test]
fn copy_paste_artifacts_are_reported() {
    let space = "line 4, column 16: a no-break space after a colon";
    assert_refused("raft:\n  heartbeat_ms:\u{a0}50\n  election_min_ms: 200", &[space]);
    assert_refused("raft:\n  heartbeat_ms:\u{a0}50", &[space]);
    assert_contains(
        &load_error(&format!("```yaml\n{MINIMAL}```\n"), &[], &[]),
        &["line 1, column 1: a fence of Markdown"],
    );
    assert_refused("etcd:\n  root_path: {{ .Values.root }}", &["line 4", "a value that begins with { needs quotes"]);
}

#[test]
fn a_secret_that_cannot_be_read_is_not_shown() {
    for (line, cause) in [
        ("cluster: { secret: [SECRET] }", "cluster.secret: expected one value"),
        ("cluster: { secret: { SECRET } }", "cluster.secret: expected one value"),
        ("cluster: { secret:SECRET }", "cluster: unknown key without a value; a colon needs a space"),
        ("cluster: { secret: 0123456789abcdef,SECRET }", "a value with a comma needs quotes"),
        ("cluster:\n  secret:SECRET", "cluster: expected keys below it"),
        ("cluster:\n  secret: !SECRET", "begins with ! needs quotes"),
        ("cluster:\n  secret: *SECRET", "begins with * needs quotes"),
        ("cluster:\n  secret: !!int SECRET", "does not fit its tag"),
        ("cluster:\n  secret: \"SECRET", "line 4"),
        ("cluster:\n  secrte: SECRET", "did you mean `cluster.secret`?"),
        ("object_storage:\n  ssl: true\n    secret_access_key:SECRET", "runs into the key of a secret"),
        ("object_storage: { address: 'http://me:SECRET@s3:80' }", "an address has no user"),
        ("minio: { secretAccessKey: SECRET }", "`object_storage.secret_access_key`"),
    ] {
        let message = load_error(&format!("{MINIMAL}{}\n", line.replace("SECRET", SECRET)), &[], &[]);
        assert!(message.contains(cause) && !message.contains("Zq_"), "{line}: {message}");
    }
    let message = load_error(MINIMAL, &[("ROOST_CLUSTER_SECRT", SECRET)], &[]);
    assert!(message.contains("ROOST_CLUSTER_SECRET") && !message.contains("Zq_"), "{message}");
}

#[test]
fn no_typo_in_a_file_reveals_a_secret() {
    let yaml = format!(
        "cluster:\n  secret: @\nobject_storage: {{ ssl: no, access_key_id: @, address: 'a:1', secret_access_key: @ }}\n\
         security:\n  bcrypt_cost: 4\n  default_root_password: @\n{MINIMAL}"
    );
    let slips: Vec<char> = " :,{}[]'\"#&*!|>\n\t\u{a0}".chars().collect();
    let mut errors = 0;
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut text: Vec<char> = yaml.chars().collect();
        let at = random.random_range(0..text.len() - MINIMAL.len());
        let slip = slips.choose(&mut random).copied().filter(|_| random.random_bool(0.8));
        text.splice(at..at + random.random_range(0..2usize), slip);
        let text = String::from_iter(text).replace('@', SECRET);
        let outcome = read(&text, &[], &[]).and_then(|sources| {
            assert!(!format!("{sources:?}").contains("Zq_"), "seed {seed}: {text}");
            sources.resolve(&Default::default())
        });
        errors += usize::from(outcome.is_err());
        let told = outcome.map_or_else(|error| format!("{error} {error:?}"), |resolved| warnings(&resolved));
        assert!(!told.contains("Zq_"), "seed {seed}: {text}\n{told}");
    }
    assert!((100..300).contains(&errors), "{errors}");
}
