//! The keys that Roost must share with Milvus' nodes: the object store, the place in etcd and the names of channels.
//! Also those of a coordinator's own process: its log, its ports and its store of metadata.

use super::{Form, Key, Lookup};
use crate::config::cloud::cleaned;
use crate::config::object_storage::NO_CERTIFICATE;

const IS_THE_STORE: &str = "Roost keeps the metadata itself";
const OLD_CHANNEL: &str = "Roost writes only to the channels of rootCoordDml";
const TO_STDERR: &str = "Roost logs to the standard error stream";
const OF_THE_CHART: &str = "the Helm chart sets it, but Milvus 2.6 does not read it";
const OF_PROXIES: &str = "only proxies have a second port";

pub(super) const KEYS: &[Key] = &[
    Key::same("common.storageType", "remote", "object_storage.kind"),
    Key::taken("minio.address", "localhost:9000", "object_storage.address", Form::Computed(address)),
    Key::taken("minio.port", "9000", "object_storage.address", Form::Computed(port)),
    Key::taken("minio.bucketName", "a-bucket", "object_storage.bucket", Form::Computed(required)),
    Key::taken("minio.rootPath", "files", "object_storage.root_path", Form::Computed(remote_root)),
    Key::taken("localStorage.path", "/var/lib/milvus/data/", "object_storage.root_path", Form::Computed(local_root)),
    Key::same("minio.accessKeyID", "minioadmin", "object_storage.access_key_id"),
    Key::same("minio.secretAccessKey", "minioadmin", "object_storage.secret_access_key"),
    Key::same("minio.gcpCredentialJSON", "", "object_storage.gcp_credential"),
    Key::same("minio.useSSL", "false", "object_storage.ssl"),
    Key::taken("minio.ssl.tlsCACert", NO_CERTIFICATE, "object_storage.ssl_ca_cert", Form::Computed(certificate)),
    Key::taken("minio.ssl.tlsMinVersion", "default", "object_storage.ssl_min_version", Form::Computed(tls_version)),
    Key::same("minio.ssl.useCRC32C", "false", "object_storage.crc32c"),
    Key::same("minio.useIAM", "false", "object_storage.iam"),
    Key::same("minio.iamEndpoint", "", "object_storage.iam_endpoint"),
    Key::same("minio.cloudProvider", "aws", "object_storage.cloud_provider"),
    Key::same("minio.region", "", "object_storage.region"),
    Key::same("minio.useVirtualHost", "false", "object_storage.virtual_host"),
    Key::same("minio.requestTimeoutMs", "10000", "object_storage.request_timeout_ms"),
    Key::same("minio.listObjectsMaxKeys", "0", "object_storage.list_page_keys"),
    Key::taken("etcd.rootPath", "by-dev", "etcd.root_path", Form::Computed(etcd_root)),
    Key::refused("etcd.metaSubPath", "meta", "Roost looks for the sessions of Milvus' nodes below meta"),
    Key::unused("etcd.kvSubPath", "kv", IS_THE_STORE),
    Key::unused(
        "metastore.type",
        "etcd",
        "Roost keeps the metadata itself, but with tikv the streaming nodes keep their checkpoints outside its backups",
    ),
    Key::unused("metastore.paginationSize", "100000", IS_THE_STORE),
    Key::unused("metastore.readConcurrency", "32", IS_THE_STORE),
    Key::unused("tikv.endpoints", "127.0.0.1:2389", IS_THE_STORE),
    Key::unused("tikv.rootPath", "by-dev", IS_THE_STORE),
    Key::unused("tikv.metaSubPath", "meta", IS_THE_STORE),
    Key::unused("tikv.kvSubPath", "kv", IS_THE_STORE),
    Key::unused("tikv.requestTimeout", "10000", IS_THE_STORE),
    Key::unused("tikv.snapshotScanSize", "256", IS_THE_STORE),
    Key::unused("tikv.ssl.enabled", "false", IS_THE_STORE),
    Key::unused("tikv.ssl.tlsCert", "", IS_THE_STORE),
    Key::unused("tikv.ssl.tlsKey", "", IS_THE_STORE),
    Key::unused("tikv.ssl.tlsCACert", "", IS_THE_STORE),
    Key::taken("msgChannel.chanNamePrefix.cluster", "by-dev", "milvus.cluster_name", Form::Computed(required))
        .or(&["common.chanNamePrefix.cluster"]),
    Key::taken(
        "msgChannel.chanNamePrefix.rootCoordDml",
        "rootcoord-dml",
        "milvus.dml_channel_prefix",
        Form::Computed(required),
    )
    .or(&["common.chanNamePrefix.rootCoordDml"]),
    Key::unused("msgChannel.chanNamePrefix.rootCoordTimeTick", "rootcoord-timetick", OLD_CHANNEL)
        .or(&["common.chanNamePrefix.rootCoordTimeTick"]),
    Key::unused("msgChannel.chanNamePrefix.rootCoordStatistics", "rootcoord-statistics", OLD_CHANNEL)
        .or(&["common.chanNamePrefix.rootCoordStatistics"]),
    Key::unused("msgChannel.chanNamePrefix.replicateMsg", "replicate-msg", OLD_CHANNEL)
        .or(&["common.chanNamePrefix.replicateMsg"]),
    Key::unused("msgChannel.chanNamePrefix.queryTimeTick", "queryTimeTick", OLD_CHANNEL)
        .or(&["common.chanNamePrefix.queryTimeTick"]),
    Key::unused("msgChannel.chanNamePrefix.dataCoordTimeTick", "datacoord-timetick-channel", OLD_CHANNEL)
        .or(&["common.chanNamePrefix.dataCoordTimeTick"]),
    Key::unused("msgChannel.chanNamePrefix.dataCoordSegmentInfo", "segment-info-channel", OLD_CHANNEL)
        .or(&["common.chanNamePrefix.dataCoordSegmentInfo"]),
    Key::unused("msgChannel.subNamePrefix.dataCoordSubNamePrefix", "dataCoord", "Roost subscribes to no channel")
        .or(&["common.subNamePrefix.dataCoordSubNamePrefix"]),
    Key::same("proxy.port", "19530", "milvus.proxy_client_port"),
    Key::same("proxy.http.port", "", "milvus.proxy_http_port"),
    Key::taken("log.level", "info", "log.level", Form::Computed(log_level)),
    Key::taken("log.format", "text", "log.format", Form::Computed(log_format)),
    Key::unused("log.stdout", "true", TO_STDERR),
    Key::unused("log.file.rootPath", "", TO_STDERR),
    Key::unused("mixCoord.enableActiveStandby", "false", "every Roost node can take over"),
    Key::unused("rootCoord.internalPort", "19529", OF_PROXIES),
    Key::unused("queryCoord.internalPort", "19529", OF_PROXIES),
    Key::unused("dataCoord.internalPort", "19529", OF_PROXIES),
    Key::unused("messageQueue", "", OF_THE_CHART),
    Key::unused("rootCoord.address", "", OF_THE_CHART),
    Key::unused("queryCoord.address", "", OF_THE_CHART),
    Key::unused("dataCoord.address", "", OF_THE_CHART),
    Key::unused("indexCoord.address", "", OF_THE_CHART),
    Key::unused("indexCoord.port", "31000", OF_THE_CHART),
    Key::unused("indexCoord.enableActiveStandby", "false", OF_THE_CHART),
    Key::unused("indexNode.port", "21121", OF_THE_CHART),
    Key::unused("indexNode.enableDisk", "true", OF_THE_CHART),
];

type Setting = Result<Option<String>, String>;

fn is_local(other: &Lookup<'_>) -> bool {
    other("common.storageType") == "local"
}

fn required(value: &str, _: &Lookup<'_>) -> Setting {
    if value.is_empty() {
        return Err("Milvus does not start with an empty one".to_owned());
    }
    Ok(Some(value.to_owned()))
}

fn address(value: &str, other: &Lookup<'_>) -> Setting {
    if value.is_empty() || is_local(other) {
        return Ok(None);
    }
    if value.contains(['/', '@']) {
        return Err("must be a host with or without a port, and no URL; minio.useSSL chooses https".to_owned());
    }
    Ok(Some(if value.contains(':') { value.to_owned() } else { format!("{value}:{}", other("minio.port")) }))
}

fn port(value: &str, other: &Lookup<'_>) -> Setting {
    let host = other("minio.address");
    if host.is_empty() || host.contains([':', '/', '@']) || is_local(other) {
        return Ok(None);
    }
    let port: u16 = value.parse().map_err(|_| "not a port".to_owned())?;
    Ok(Some(format!("{host}:{port}")))
}

fn remote_root(value: &str, other: &Lookup<'_>) -> Setting {
    Ok((!is_local(other)).then(|| value.to_owned()))
}

fn local_root(value: &str, other: &Lookup<'_>) -> Setting {
    Ok(is_local(other).then(|| value.to_owned()))
}

/// The shipped value names no file, but with TLS the nodes need it as it is: with an empty one, their engine would
/// verify the store's certificate in Roost's tasks, and nowhere else.
fn certificate(value: &str, other: &Lookup<'_>) -> Setting {
    let is_idle = value == NO_CERTIFICATE && other("minio.useSSL") != "true";
    Ok(Some(if is_idle { String::new() } else { value.to_owned() }))
}

fn tls_version(value: &str, _: &Lookup<'_>) -> Setting {
    Ok(Some(if value == "default" { String::new() } else { value.to_owned() }))
}

/// Milvus joins the path with others, which cleans it.
fn etcd_root(value: &str, other: &Lookup<'_>) -> Setting {
    let start = if value.starts_with('/') { "/" } else { "" };
    required(&format!("{start}{}", cleaned(value)), other)
}

/// The libraries stay at their levels, as they do in Milvus. The audit log stays on.
fn log_level(value: &str, _: &Lookup<'_>) -> Setting {
    let directives = match value.to_lowercase().as_str() {
        "trace" | "debug" => "info,roost=debug",
        "info" | "" => "info",
        "warn" | "warning" => "warn,audit=info",
        "error" | "dpanic" | "panic" | "fatal" => "error,audit=info",
        _ => return Err("must be debug, info, warn, error, panic or fatal".to_owned()),
    };
    Ok(Some(directives.to_owned()))
}

fn log_format(value: &str, _: &Lookup<'_>) -> Setting {
    match value {
        "text" | "" => Ok(Some("text".to_owned())),
        "json" => Ok(Some("json".to_owned())),
        _ => Err("must be text or json".to_owned()),
    }
}
