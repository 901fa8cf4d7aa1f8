//! Tests of merging stored values and of validating changes.

use roost_config::{Config, ConfigSources, Secret};
use roost_state_machine::pb::settings::{Change, ChangeSettingsRequest};
use roost_state_machine::state::cluster::settings::{StoredSetting, StoredSettings};

use super::change::{SettingsPlan, SettingsPlanner};
use super::merge::{BaseConfig, MergedConfig};
use super::report;

type Changes<'a> = &'a [(&'a str, Option<&'a str>)];

fn base() -> BaseConfig {
    BaseConfig { sources: ConfigSources::from_config(Config::default()), extensions: Default::default() }
}

/// Each value is newer than the one before. Names that begin with `config/` are keys of Milvus.
fn stored(values: &[(&str, &str)]) -> StoredSettings {
    let value = |((name, text), revision): (&(&str, &str), i64)| StoredSetting {
        name: name.trim_start_matches("config/").to_owned(),
        text: (*text).to_owned(),
        is_milvus: name.starts_with("config/"),
        revisions: (revision, 0),
    };
    StoredSettings { revision: 3, values: values.iter().zip(1..).map(value).collect() }
}

fn merged(values: &[(&str, &str)]) -> MergedConfig {
    base().merge(&stored(values).values).unwrap()
}

fn plan(values: &[(&str, &str)], changes: Changes<'_>) -> Result<SettingsPlan, String> {
    let change = |(key, value): &(&str, Option<&str>)| Change { key: (*key).into(), value: value.map(str::to_owned) };
    let request = ChangeSettingsRequest { changes: changes.iter().map(change).collect(), milvus_names: false };
    SettingsPlanner { base: &base(), stored: &stored(values), ignored: &merged(values).ignored, root: "by-dev" }
        .plan(&request)
}

#[test]
fn the_newer_of_two_values_wins() {
    let own = ("limits.max_partitions", "100");
    let milvus = ("config/rootCoord/maxPartitionNum", "200");
    assert_eq!(merged(&[own, milvus]).config.limits.max_partitions, 200);
    assert_eq!(merged(&[milvus, own]).config.limits.max_partitions, 100);
    assert_eq!(merged(&[milvus, ("config/rootcoordmaxpartitionnum", "300")]).config.limits.max_partitions, 300);
}

#[test]
fn unusable_values_are_named_and_do_not_block_the_others() {
    let MergedConfig { config, ignored, .. } = merged(&[
        ("limits.max_shards", "many"),
        ("config/minio.secretAccessKey", "hunter2"),
        ("config/minio.bucketName", "a-bucket"),
        ("config/mqtype", "kafka"),
        ("limits.max_partitions", "100"),
        ("streaming.balancer_policy", "none"),
        ("limits.of_a_later_version", "1"),
    ]);
    assert_eq!(config.limits.max_partitions, 100);
    assert_ne!(config.object_storage.secret_access_key, Secret::new("hunter2"));
    let keys: Vec<&str> = ignored.iter().map(|one| one.key.as_str()).collect();
    let unusable =
        ["limits.max_shards", "config/minio.secretAccessKey", "streaming.balancer_policy", "limits.of_a_later_version"];
    assert_eq!(keys, unusable);
    assert!(!format!("{ignored:?}").contains("hunter2"));
}

#[test]
fn a_later_value_makes_an_earlier_one_valid() {
    let values = [("tso.max_clock_ahead_ms", "1000"), ("limits.max_shards", "x"), ("tso.window_ms", "200")];
    let MergedConfig { config, ignored, .. } = merged(&values);
    assert_eq!((config.tso.max_clock_ahead_ms, ignored.len()), (1000, 1));
}

#[test]
fn a_change_warns_of_what_milvus_would_misread_or_ignore() {
    let warnings = |key: &str, value: &str| {
        let changes = vec![Change { key: key.to_owned(), value: Some(value.to_owned()) }];
        let planner = SettingsPlanner { base: &base(), stored: &stored(&[]), ignored: &[], root: "by-dev" };
        planner.plan(&ChangeSettingsRequest { changes, milvus_names: true }).unwrap().warnings.join("\n")
    };
    assert!(warnings("proxy.maxTaskNum", "10s").contains("as 0"));
    assert!(warnings("queryNode.mmap.vectorField", "yes").contains("as false"));
    assert!(warnings("dataCoord.gc.intervall", "1").contains("did you mean dataCoord.gc.interval?"));
    assert_eq!(warnings("proxy.maxTaskNum", "10"), "");
}

#[test]
fn a_change_is_refused_with_its_key() {
    let lowered = [("tso.window_ms", "200"), ("tso.max_clock_ahead_ms", "1000")];
    let twice = [("limits.max_partitions", Some("50")), ("rootCoord.maxPartitionNum", Some("60"))];
    let cases: [(Changes<'_>, &str); 9] = [
        (&[("limits.max_shards", Some("many"))], "limits.max_shards"),
        (&[("limits.max_shard", Some("1"))], "limits.max_shard is no setting"),
        (&[("security", Some("{}"))], "security is a group"),
        (&[("cluster.secret", Some("0123456789abcdef"))], "cluster.secret can be set only"),
        (&[("minio.bucketName", Some("b"))], "object_storage.bucket can be set only"),
        (&[("mq.type", Some("kafka"))], "mq.type: the WAL"),
        (&[("index.auto_float", Some("{index_type: NONE, metric_type: L2}"))], "index.auto_float"),
        (&[("tso.window_ms", None)], "tso.max_clock_ahead_ms"),
        (&twice, "limits.max_partitions is set twice"),
    ];
    for (changes, expected) in cases {
        let reason = plan(&lowered, changes).err().unwrap_or_else(|| panic!("{changes:?} is accepted"));
        assert!(reason.contains(expected) && !reason.contains("0123456789abcdef"), "{reason}");
    }
}

#[test]
fn a_name_of_milvus_replaces_its_other_spellings_beside_an_ignored_value() {
    let values = [("limits.max_shards", "many"), ("config/rootCoord/maxPartitionNum", "200")];
    let SettingsPlan { command, keys, .. } = plan(&values, &[("rootCoord.maxPartitionNum", Some("300"))]).unwrap();
    let expected =
        [("rootCoord/maxPartitionNum".into(), None), ("rootcoordmaxpartitionnum".into(), Some("300".into()))];
    assert_eq!((command.revision, command.milvus), (3, Vec::from(expected)));
    assert!(keys.contains("limits.max_partitions"));
}

#[test]
fn a_changed_secret_is_a_difference_without_its_value() {
    let mut next = Config::default();
    next.object_storage.secret_access_key = Secret::new("hunter2");
    let differences = Vec::from_iter(report::diff(&Config::default(), &next));
    assert_eq!(differences, [("object_storage.secret_access_key".to_owned(), "(secret)".to_owned())]);
}
