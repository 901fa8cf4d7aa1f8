//! Maps the Milvus keys on which Roost and the Milvus nodes must agree: object store, etcd root path and channel names.
//! Also covers the coordinator process keys for logging, ports and the metastore.

use super::{Format, KeyLookup, KeySpec};
use crate::cloud::clean_path;
use crate::object_storage::CA_PLACEHOLDER;

const OWN_METASTORE: &str = "Roost keeps the metadata itself";
const UNUSED_TOPIC: &str = "Roost writes only to the channels of rootCoordDml";
const TO_STDERR: &str = "Roost logs to the standard error stream";
const HELM_ONLY: &str = "the Helm chart sets it, but Milvus 2.6 does not read it";
const PROXY_ONLY: &str = "only proxies have a second port";

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::as_is("common.storageType", "remote", "object_storage.kind"),
    KeySpec::mapped("minio.address", "localhost:9000", "object_storage.address", Format::Custom(address)),
    KeySpec::mapped("minio.port", "9000", "object_storage.address", Format::Custom(port)),
    KeySpec::mapped("minio.bucketName", "a-bucket", "object_storage.bucket", Format::Custom(required)),
    KeySpec::mapped("minio.rootPath", "files", "object_storage.root_path", Format::Custom(remote_root)),
    KeySpec::mapped(
        "localStorage.path",
        "/var/lib/milvus/data/",
        "object_storage.root_path",
        Format::Custom(local_root),
    ),
    KeySpec::as_is("minio.accessKeyID", "minioadmin", "object_storage.access_key_id"),
    KeySpec::as_is("minio.secretAccessKey", "minioadmin", "object_storage.secret_access_key"),
    KeySpec::as_is("minio.gcpCredentialJSON", "", "object_storage.gcp_credential"),
    KeySpec::as_is("minio.useSSL", "false", "object_storage.ssl"),
    KeySpec::mapped("minio.ssl.tlsCACert", CA_PLACEHOLDER, "object_storage.ssl_ca_cert", Format::Custom(certificate)),
    KeySpec::mapped(
        "minio.ssl.tlsMinVersion",
        "default",
        "object_storage.ssl_min_version",
        Format::Custom(tls_version),
    ),
    KeySpec::as_is("minio.ssl.useCRC32C", "false", "object_storage.crc32c"),
    KeySpec::as_is("minio.useIAM", "false", "object_storage.iam"),
    KeySpec::as_is("minio.iamEndpoint", "", "object_storage.iam_endpoint"),
    KeySpec::as_is("minio.cloudProvider", "aws", "object_storage.cloud_provider"),
    KeySpec::as_is("minio.region", "", "object_storage.region"),
    KeySpec::as_is("minio.useVirtualHost", "false", "object_storage.virtual_host"),
    KeySpec::as_is("minio.requestTimeoutMs", "10000", "object_storage.request_timeout_ms"),
    KeySpec::as_is("minio.listObjectsMaxKeys", "0", "object_storage.list_page_keys"),
    KeySpec::mapped("etcd.rootPath", "by-dev", "etcd.root_path", Format::Custom(etcd_root)),
    KeySpec::refused("etcd.metaSubPath", "meta", "Roost looks for the sessions of Milvus' nodes below meta"),
    KeySpec::unused("etcd.kvSubPath", "kv", OWN_METASTORE),
    KeySpec::refused("metastore.type", "etcd", "streaming nodes would keep their checkpoints outside Roost's backups"),
    KeySpec::unused("metastore.paginationSize", "100000", OWN_METASTORE),
    KeySpec::unused("metastore.readConcurrency", "32", OWN_METASTORE),
    KeySpec::unused("tikv.endpoints", "127.0.0.1:2389", OWN_METASTORE),
    KeySpec::unused("tikv.rootPath", "by-dev", OWN_METASTORE),
    KeySpec::unused("tikv.metaSubPath", "meta", OWN_METASTORE),
    KeySpec::unused("tikv.kvSubPath", "kv", OWN_METASTORE),
    KeySpec::unused("tikv.requestTimeout", "10000", OWN_METASTORE),
    KeySpec::unused("tikv.snapshotScanSize", "256", OWN_METASTORE),
    KeySpec::unused("tikv.ssl.enabled", "false", OWN_METASTORE),
    KeySpec::unused("tikv.ssl.tlsCert", "", OWN_METASTORE),
    KeySpec::unused("tikv.ssl.tlsKey", "", OWN_METASTORE),
    KeySpec::unused("tikv.ssl.tlsCACert", "", OWN_METASTORE),
    KeySpec::mapped("msgChannel.chanNamePrefix.cluster", "by-dev", "milvus.cluster_name", Format::Custom(required))
        .or(&["common.chanNamePrefix.cluster"]),
    KeySpec::mapped(
        "msgChannel.chanNamePrefix.rootCoordDml",
        "rootcoord-dml",
        "milvus.dml_channel_prefix",
        Format::Custom(required),
    )
    .or(&["common.chanNamePrefix.rootCoordDml"]),
    KeySpec::unused("msgChannel.chanNamePrefix.rootCoordTimeTick", "rootcoord-timetick", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.rootCoordTimeTick"]),
    KeySpec::unused("msgChannel.chanNamePrefix.rootCoordStatistics", "rootcoord-statistics", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.rootCoordStatistics"]),
    KeySpec::unused("msgChannel.chanNamePrefix.replicateMsg", "replicate-msg", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.replicateMsg"]),
    KeySpec::unused("msgChannel.chanNamePrefix.queryTimeTick", "queryTimeTick", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.queryTimeTick"]),
    KeySpec::unused("msgChannel.chanNamePrefix.dataCoordTimeTick", "datacoord-timetick-channel", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.dataCoordTimeTick"]),
    KeySpec::unused("msgChannel.chanNamePrefix.dataCoordSegmentInfo", "segment-info-channel", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.dataCoordSegmentInfo"]),
    KeySpec::unused("msgChannel.subNamePrefix.dataCoordSubNamePrefix", "dataCoord", "Roost subscribes to no channel")
        .or(&["common.subNamePrefix.dataCoordSubNamePrefix"]),
    KeySpec::as_is("proxy.port", "19530", "milvus.proxy_client_port"),
    KeySpec::as_is("proxy.http.port", "", "milvus.proxy_http_port"),
    KeySpec::mapped("log.level", "info", "log.level", Format::Custom(log_level)),
    KeySpec::mapped("log.format", "text", "log.format", Format::Custom(log_format)),
    KeySpec::unused("log.stdout", "true", TO_STDERR),
    KeySpec::unused("log.file.rootPath", "", TO_STDERR),
    KeySpec::unused("mixCoord.enableActiveStandby", "false", "every Roost node can take over"),
    KeySpec::unused("rootCoord.internalPort", "19529", PROXY_ONLY),
    KeySpec::unused("queryCoord.internalPort", "19529", PROXY_ONLY),
    KeySpec::unused("dataCoord.internalPort", "19529", PROXY_ONLY),
    KeySpec::unused("messageQueue", "", HELM_ONLY),
    KeySpec::unused("rootCoord.address", "", HELM_ONLY),
    KeySpec::unused("queryCoord.address", "", HELM_ONLY),
    KeySpec::unused("dataCoord.address", "", HELM_ONLY),
    KeySpec::unused("indexCoord.address", "", HELM_ONLY),
    KeySpec::unused("indexCoord.port", "31000", HELM_ONLY),
    KeySpec::unused("indexCoord.enableActiveStandby", "false", HELM_ONLY),
    KeySpec::unused("indexNode.port", "21121", HELM_ONLY),
    KeySpec::unused("indexNode.enableDisk", "true", HELM_ONLY),
];

type SettingResult = Result<Option<String>, String>;

fn is_local(lookup: &KeyLookup<'_>) -> bool {
    lookup("common.storageType") == "local"
}

fn required(value: &str, _: &KeyLookup<'_>) -> SettingResult {
    if value.is_empty() {
        return Err("Milvus does not start with an empty one".to_owned());
    }
    Ok(Some(value.to_owned()))
}

fn address(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    if value.is_empty() || is_local(lookup) {
        return Ok(None);
    }
    if value.contains(['/', '@']) {
        return Err("must be a host with or without a port, and no URL; minio.useSSL chooses https".to_owned());
    }
    Ok(Some(if value.contains(':') { value.to_owned() } else { format!("{value}:{}", lookup("minio.port")) }))
}

fn port(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    let host = lookup("minio.address");
    if host.is_empty() || host.contains([':', '/', '@']) || is_local(lookup) {
        return Ok(None);
    }
    let port: u16 = value.parse().map_err(|_| "not a port".to_owned())?;
    Ok(Some(format!("{host}:{port}")))
}

fn remote_root(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    Ok((!is_local(lookup)).then(|| value.to_owned()))
}

fn local_root(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    Ok(is_local(lookup).then(|| value.to_owned()))
}

/// The shipped default is a placeholder path, but with TLS it must be passed on unchanged. Given an empty path, the
/// nodes' storage engine would verify the store's certificate in Roost's tasks, although it does so nowhere else.
fn certificate(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    let is_unused = value == CA_PLACEHOLDER && lookup("minio.useSSL") != "true";
    Ok(Some(if is_unused { String::new() } else { value.to_owned() }))
}

fn tls_version(value: &str, _: &KeyLookup<'_>) -> SettingResult {
    Ok(Some(if value == "default" { String::new() } else { value.to_owned() }))
}

/// Normalizes the path, as Milvus does implicitly when it joins the root path with subpaths.
fn etcd_root(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    let prefix = if value.starts_with('/') { "/" } else { "" };
    required(&format!("{prefix}{}", clean_path(value)), lookup)
}

/// As in Milvus, `debug` does not make libraries more verbose. The audit log stays on at every level.
fn log_level(value: &str, _: &KeyLookup<'_>) -> SettingResult {
    let directives = match value.to_lowercase().as_str() {
        "trace" | "debug" => "info,roost=debug",
        "info" | "" => "info",
        "warn" | "warning" => "warn,audit=info",
        "error" | "dpanic" | "panic" | "fatal" => "error,audit=info",
        _ => return Err("must be debug, info, warn, error, panic or fatal".to_owned()),
    };
    Ok(Some(directives.to_owned()))
}

fn log_format(value: &str, _: &KeyLookup<'_>) -> SettingResult {
    match value {
        "text" | "" => Ok(Some("text".to_owned())),
        "json" => Ok(Some("json".to_owned())),
        _ => Err("must be text or json".to_owned()),
    }
}
