//! Maps the Milvus keys on which Roost and the Milvus nodes must agree: object store, etcd root path and channel names.
//! Also covers the coordinator process keys for logging, ports and the metastore.

use super::{Format, Key, KeyLookup};
use crate::config::cloud::clean_path;
use crate::config::object_storage::CA_PLACEHOLDER;

const OWN_METASTORE: &str = "Roost keeps the metadata itself";
const UNUSED_TOPIC: &str = "Roost writes only to the channels of rootCoordDml";
const TO_STDERR: &str = "Roost logs to the standard error stream";
const HELM_ONLY: &str = "the Helm chart sets it, but Milvus 2.6 does not read it";
const PROXY_ONLY: &str = "only proxies have a second port";

pub(super) const KEYS: &[Key] = &[
    Key::as_is("common.storageType", "remote", "object_storage.kind"),
    Key::mapped("minio.address", "localhost:9000", "object_storage.address", Format::Custom(address)),
    Key::mapped("minio.port", "9000", "object_storage.address", Format::Custom(port)),
    Key::mapped("minio.bucketName", "a-bucket", "object_storage.bucket", Format::Custom(required)),
    Key::mapped("minio.rootPath", "files", "object_storage.root_path", Format::Custom(remote_root)),
    Key::mapped("localStorage.path", "/var/lib/milvus/data/", "object_storage.root_path", Format::Custom(local_root)),
    Key::as_is("minio.accessKeyID", "minioadmin", "object_storage.access_key_id"),
    Key::as_is("minio.secretAccessKey", "minioadmin", "object_storage.secret_access_key"),
    Key::as_is("minio.gcpCredentialJSON", "", "object_storage.gcp_credential"),
    Key::as_is("minio.useSSL", "false", "object_storage.ssl"),
    Key::mapped("minio.ssl.tlsCACert", CA_PLACEHOLDER, "object_storage.ssl_ca_cert", Format::Custom(certificate)),
    Key::mapped("minio.ssl.tlsMinVersion", "default", "object_storage.ssl_min_version", Format::Custom(tls_version)),
    Key::as_is("minio.ssl.useCRC32C", "false", "object_storage.crc32c"),
    Key::as_is("minio.useIAM", "false", "object_storage.iam"),
    Key::as_is("minio.iamEndpoint", "", "object_storage.iam_endpoint"),
    Key::as_is("minio.cloudProvider", "aws", "object_storage.cloud_provider"),
    Key::as_is("minio.region", "", "object_storage.region"),
    Key::as_is("minio.useVirtualHost", "false", "object_storage.virtual_host"),
    Key::as_is("minio.requestTimeoutMs", "10000", "object_storage.request_timeout_ms"),
    Key::as_is("minio.listObjectsMaxKeys", "0", "object_storage.list_page_keys"),
    Key::mapped("etcd.rootPath", "by-dev", "etcd.root_path", Format::Custom(etcd_root)),
    Key::refused("etcd.metaSubPath", "meta", "Roost looks for the sessions of Milvus' nodes below meta"),
    Key::unused("etcd.kvSubPath", "kv", OWN_METASTORE),
    Key::unused(
        "metastore.type",
        "etcd",
        "Roost keeps the metadata itself, but with tikv the streaming nodes keep their checkpoints outside its backups",
    ),
    Key::unused("metastore.paginationSize", "100000", OWN_METASTORE),
    Key::unused("metastore.readConcurrency", "32", OWN_METASTORE),
    Key::unused("tikv.endpoints", "127.0.0.1:2389", OWN_METASTORE),
    Key::unused("tikv.rootPath", "by-dev", OWN_METASTORE),
    Key::unused("tikv.metaSubPath", "meta", OWN_METASTORE),
    Key::unused("tikv.kvSubPath", "kv", OWN_METASTORE),
    Key::unused("tikv.requestTimeout", "10000", OWN_METASTORE),
    Key::unused("tikv.snapshotScanSize", "256", OWN_METASTORE),
    Key::unused("tikv.ssl.enabled", "false", OWN_METASTORE),
    Key::unused("tikv.ssl.tlsCert", "", OWN_METASTORE),
    Key::unused("tikv.ssl.tlsKey", "", OWN_METASTORE),
    Key::unused("tikv.ssl.tlsCACert", "", OWN_METASTORE),
    Key::mapped("msgChannel.chanNamePrefix.cluster", "by-dev", "milvus.cluster_name", Format::Custom(required))
        .or(&["common.chanNamePrefix.cluster"]),
    Key::mapped(
        "msgChannel.chanNamePrefix.rootCoordDml",
        "rootcoord-dml",
        "milvus.dml_channel_prefix",
        Format::Custom(required),
    )
    .or(&["common.chanNamePrefix.rootCoordDml"]),
    Key::unused("msgChannel.chanNamePrefix.rootCoordTimeTick", "rootcoord-timetick", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.rootCoordTimeTick"]),
    Key::unused("msgChannel.chanNamePrefix.rootCoordStatistics", "rootcoord-statistics", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.rootCoordStatistics"]),
    Key::unused("msgChannel.chanNamePrefix.replicateMsg", "replicate-msg", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.replicateMsg"]),
    Key::unused("msgChannel.chanNamePrefix.queryTimeTick", "queryTimeTick", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.queryTimeTick"]),
    Key::unused("msgChannel.chanNamePrefix.dataCoordTimeTick", "datacoord-timetick-channel", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.dataCoordTimeTick"]),
    Key::unused("msgChannel.chanNamePrefix.dataCoordSegmentInfo", "segment-info-channel", UNUSED_TOPIC)
        .or(&["common.chanNamePrefix.dataCoordSegmentInfo"]),
    Key::unused("msgChannel.subNamePrefix.dataCoordSubNamePrefix", "dataCoord", "Roost subscribes to no channel")
        .or(&["common.subNamePrefix.dataCoordSubNamePrefix"]),
    Key::as_is("proxy.port", "19530", "milvus.proxy_client_port"),
    Key::as_is("proxy.http.port", "", "milvus.proxy_http_port"),
    Key::mapped("log.level", "info", "log.level", Format::Custom(log_level)),
    Key::mapped("log.format", "text", "log.format", Format::Custom(log_format)),
    Key::unused("log.stdout", "true", TO_STDERR),
    Key::unused("log.file.rootPath", "", TO_STDERR),
    Key::unused("mixCoord.enableActiveStandby", "false", "every Roost node can take over"),
    Key::unused("rootCoord.internalPort", "19529", PROXY_ONLY),
    Key::unused("queryCoord.internalPort", "19529", PROXY_ONLY),
    Key::unused("dataCoord.internalPort", "19529", PROXY_ONLY),
    Key::unused("messageQueue", "", HELM_ONLY),
    Key::unused("rootCoord.address", "", HELM_ONLY),
    Key::unused("queryCoord.address", "", HELM_ONLY),
    Key::unused("dataCoord.address", "", HELM_ONLY),
    Key::unused("indexCoord.address", "", HELM_ONLY),
    Key::unused("indexCoord.port", "31000", HELM_ONLY),
    Key::unused("indexCoord.enableActiveStandby", "false", HELM_ONLY),
    Key::unused("indexNode.port", "21121", HELM_ONLY),
    Key::unused("indexNode.enableDisk", "true", HELM_ONLY),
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
