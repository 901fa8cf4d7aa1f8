//! Maps Milvus' RootCoord keys, RBAC keys and the proxy's catalog limits to Roost settings.

use roost_state_machine::limits::BCRYPT_BYTES_MAX;

use super::{Format, KeyLookup, KeySpec, convert};
use crate::milvus::WRITE_BEFORE_KEY;
use crate::validate::LIMIT_MAX;

/// A limit on a number of objects or bytes.
const LIMIT: Format = Format::Custom(|text, _| Ok(Some(parse_limit(text)?.to_string())));
const GROUP: Format = Format::Custom(privilege_group);
const V1_GROUP: Format = Format::Custom(v1_privilege_group);

/// A placeholder for the privilege list that is hard-coded in Milvus.
const BUILT_IN: &str = "(built in)";

const FIXED_GRPC_LIMITS: &str = "Roost's servers and clients have fixed limits for messages";
const FIXED_DESCRIPTION: &str = "proxies check it, but Roost allows at most 1024 bytes";

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::mapped("rootCoord.maxPartitionNum", "1024", "limits.max_partitions", LIMIT),
    KeySpec::mapped("rootCoord.maxDatabaseNum", "64", "limits.max_databases", LIMIT),
    KeySpec::mapped("rootCoord.maxGeneralCapacity", "65536", "limits.max_general_capacity", Format::Custom(capacity)),
    KeySpec::unused("rootCoord.minSegmentSizeToEnableIndex", "1024", "Milvus only shows it in its metrics"),
    KeySpec::unused("rootCoord.enableActiveStandby", "false", "every Roost node can take over"),
    KeySpec::unused("rootCoord.gracefulStopTimeout", "5", "Milvus 2.6 has no RootCoord of its own to stop"),
    KeySpec::unused("rootCoord.useLockScheduler", "true", "the Raft log orders all changes"),
    KeySpec::unused("rootCoord.defaultDBProperties", "{}", "set the default database's properties with AlterDatabase"),
    KeySpec::unused("rootCoord.ip", "", "Milvus' processes reach Roost at advertise.internal"),
    KeySpec::unused("rootCoord.port", "22125", "Roost listens at listen.internal, and publishes that port"),
    KeySpec::unused("rootCoord.grpc.serverMaxSendSize", "536870912", FIXED_GRPC_LIMITS),
    KeySpec::unused("rootCoord.grpc.serverMaxRecvSize", "268435456", FIXED_GRPC_LIMITS),
    KeySpec::as_is("common.defaultPartitionName", "_default", "milvus.default_partition_name"),
    KeySpec::mapped("common.entityExpiration", "-1", "compaction.default_ttl_ms", Format::Custom(expiration)),
    KeySpec::unused("common.namespace.enabled", "false", "Roost rejects collections with namespaces"),
    KeySpec::unused("common.cluster.name", "", "Milvus passes it to its catalogue, which ignores it"),
    KeySpec::unused("common.enablePosixMode", "false", "Roost does not delete the cache folders of departed nodes"),
    KeySpec::mapped(WRITE_BEFORE_KEY, "auto", "milvus.write_before_materialization", Format::Custom(auto_bool)),
    // Limits
    KeySpec::mapped("quotaAndLimits.limits.maxCollectionNum", "65536", "limits.max_collections", LIMIT),
    KeySpec::mapped(
        "quotaAndLimits.limits.maxCollectionNumPerDB",
        "65536",
        "limits.max_collections_per_database",
        LIMIT,
    ),
    KeySpec::unused(
        "quotaAndLimits.limits.maxResourceGroupNumOfQueryNode",
        "1024",
        "Roost allows 1024 resource groups",
    ),
    KeySpec::as_is("proxy.maxNameLength", "255", "limits.max_name_bytes"),
    KeySpec::mapped("proxy.maxCollectionDescriptionLength", "1024", "limits.max_description_bytes", LIMIT),
    KeySpec::mapped("proxy.maxFieldNum", "64", "limits.max_fields", LIMIT),
    KeySpec::mapped("proxy.maxVectorFieldNum", "10", "limits.max_vector_fields", Format::Custom(vector_fields)),
    KeySpec::mapped("proxy.maxShardNum", "16", "limits.max_shards", LIMIT),
    KeySpec::mapped("proxy.maxDimension", "32768", "limits.max_dimension", LIMIT),
    KeySpec::mapped("proxy.maxVarCharLength", "65535", "limits.max_varchar_length", LIMIT),
    KeySpec::mapped("proxy.maxTextLength", "2097152", "limits.max_text_length", LIMIT),
    KeySpec::mapped("proxy.maxArrayCapacity", "4096", "limits.max_array_capacity", Format::Custom(array_capacity)),
    KeySpec::mapped("proxy.maxUserNum", "100", "limits.max_users", LIMIT),
    KeySpec::mapped("proxy.maxRoleNum", "10", "limits.max_roles", LIMIT),
    KeySpec::as_is("proxy.maxUsernameLength", "32", "limits.max_username_bytes"),
    KeySpec::as_is("proxy.minPasswordLength", "6", "limits.min_password_bytes"),
    KeySpec::mapped("proxy.maxPasswordLength", "72", "limits.max_password_bytes", Format::Custom(max_password)),
    KeySpec::as_is("proxy.roleNameValidation.allowedChars", "$", "limits.role_name_chars"),
    KeySpec::as_is("proxy.nameValidation.allowedChars", "$", "limits.name_chars"),
    KeySpec::mapped("proxy.mustUsePartitionKey", "false", "limits.require_partition_key", Format::Custom(lenient_bool)),
    KeySpec::unused("proxy.maxUserDescriptionLength", "1024", FIXED_DESCRIPTION),
    KeySpec::unused("proxy.maxRoleDescriptionLength", "1024", FIXED_DESCRIPTION),
    // Users, roles and grants
    KeySpec::as_is("common.security.authorizationEnabled", "false", "security.authorization_enabled"),
    KeySpec::as_is("common.security.adminAuthEnabled", "false", "security.admin_auth_enabled"),
    KeySpec::as_is("common.security.superUsers", "", "security.super_users"),
    KeySpec::as_is("common.security.defaultRootPassword", "Milvus", "security.default_root_password"),
    KeySpec::as_is("common.security.rootShouldBindRole", "false", "security.root_should_bind_role"),
    KeySpec::as_is("common.security.enablePublicPrivilege", "true", "security.public_privileges_enabled")
        .or(&["proxy.enablePublicPrivilege"]),
    KeySpec::mapped(
        "common.security.rbac.cluster.readonly.privileges",
        BUILT_IN,
        "security.privilege_groups.cluster_read_only",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.cluster.readwrite.privileges",
        BUILT_IN,
        "security.privilege_groups.cluster_read_write",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.cluster.admin.privileges",
        BUILT_IN,
        "security.privilege_groups.cluster_admin",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.database.readonly.privileges",
        BUILT_IN,
        "security.privilege_groups.database_read_only",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.database.readwrite.privileges",
        BUILT_IN,
        "security.privilege_groups.database_read_write",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.database.admin.privileges",
        BUILT_IN,
        "security.privilege_groups.database_admin",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.collection.readonly.privileges",
        BUILT_IN,
        "security.privilege_groups.collection_read_only",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.collection.readwrite.privileges",
        BUILT_IN,
        "security.privilege_groups.collection_read_write",
        GROUP,
    ),
    KeySpec::mapped(
        "common.security.rbac.collection.admin.privileges",
        BUILT_IN,
        "security.privilege_groups.collection_admin",
        GROUP,
    ),
    KeySpec::mapped("common.security.readonly.privileges", "", "security.privilege_groups.read_only", V1_GROUP),
    KeySpec::mapped("common.security.readwrite.privileges", "", "security.privilege_groups.read_write", V1_GROUP),
    KeySpec::mapped("common.security.admin.privileges", "", "security.privilege_groups.admin", V1_GROUP),
    KeySpec::refused("common.security.passwordHashAlgorithm", "bcrypt", "Roost stores and verifies only bcrypt hashes"),
    KeySpec::refused(
        "builtinRoles.enable",
        "false",
        "Roost creates no roles from settings: create and grant them once",
    ),
    KeySpec::unused("builtinRoles.roles", "{}", "it counts only with builtinRoles.enable"),
];

/// Operators write huge numbers to mean "unlimited", so clamp them to Roost's maximum, which has the same effect.
fn parse_limit(text: &str) -> Result<i128, String> {
    Ok(convert::parse_int(text)?.min(LIMIT_MAX.into()))
}

fn capacity(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    Ok(Some(parse_limit(text)?.max(512).to_string()))
}

/// Caps the vector field limit at the total field limit.
fn vector_fields(text: &str, lookup: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let vectors = parse_limit(text)?;
    let fields = parse_limit(&lookup("proxy.maxFieldNum")).unwrap_or(vectors);
    Ok(Some(vectors.min(fields).to_string()))
}

fn array_capacity(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let value = parse_limit(text)?;
    Ok(Some(if value > 0 { value } else { 4096 }.to_string()))
}

fn max_password(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let value = usize::try_from(convert::parse_int(text)?).ok().filter(|bytes| (1..=BCRYPT_BYTES_MAX).contains(bytes));
    Ok(Some(value.unwrap_or(BCRYPT_BYTES_MAX).to_string()))
}

/// Converts seconds to milliseconds. With 0 or less, rows never expire.
fn expiration(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let ms = convert::parse_int(text)?.saturating_mul(1000);
    Ok(Some(ms.clamp(0, i64::MAX.into()).to_string()))
}

/// As in Milvus, an unparsable value means false.
fn lenient_bool(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    Ok(Some(convert::parse_bool(text).unwrap_or(false).to_string()))
}

fn auto_bool(text: &str, lookup: &KeyLookup<'_>) -> Result<Option<String>, String> {
    lenient_bool(if text == "auto" { "true" } else { text }, lookup)
}

fn privilege_group(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    match text.trim() {
        BUILT_IN => Ok(Some(to_json_list(Vec::new()))),
        // Roost would treat an empty list as unset and give the group all its default privileges.
        "" => Err("a built-in group needs at least one privilege".to_owned()),
        names => Ok(Some(to_json_list(names.split(',').map(str::trim).collect()))),
    }
}

/// Converts a group for v1 grants (by object type). Milvus lists its members with the `Privilege` prefix.
fn v1_privilege_group(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let mut names = Vec::new();
    for stored in text.split(',').map(str::trim).filter(|name| !name.is_empty()) {
        let name = stored.strip_prefix("Privilege");
        names.push(name.ok_or_else(|| format!("`{stored}` is not a name such as PrivilegeSearch"))?);
    }
    Ok(Some(to_json_list(names)))
}

fn to_json_list(names: Vec<&str>) -> String {
    serde_json::Value::from(names).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{Config, ConfigOverrides, ConfigSources};

    /// Returns the settings that result from these Milvus keys, or the error.
    fn resolve(base: Config, keys: &[(&str, &str)]) -> Result<Value, String> {
        let milvus = keys.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let resolve =
            ConfigSources::from_config(base).resolve(&ConfigOverrides { milvus, ..ConfigOverrides::default() });
        resolve.map(|resolve| serde_json::to_value(resolve.config).unwrap()).map_err(|error| error.to_string())
    }

    fn base() -> Config {
        Config::dev(Some("/nowhere".into())).unwrap()
    }

    #[track_caller]
    fn assert_maps_to(keys: &[(&str, &str)], pointer: &str, expected: Value) {
        assert_eq!(resolve(base(), keys).unwrap().pointer(pointer), Some(&expected), "{keys:?}");
    }

    #[test]
    fn limits_are_cleaned_as_in_milvus() {
        for (name, value, pointer, expected) in [
            ("rootCoord.maxGeneralCapacity", "7", "/limits/max_general_capacity", json!(512)),
            ("rootCoord.maxPartitionNum", "9999999999", "/limits/max_partitions", json!(1 << 28)),
            ("proxy.maxFieldNum", "8", "/limits/max_vector_fields", json!(8)),
            ("proxy.maxPasswordLength", "256", "/limits/max_password_bytes", json!(72)),
            ("proxy.maxArrayCapacity", "0", "/limits/max_array_capacity", json!(4096)),
            ("proxy.roleNameValidation.allowedChars", "$-", "/limits/role_name_chars", json!("$-")),
            ("proxy.nameValidation.allowedChars", "-.", "/limits/name_chars", json!("-.")),
            ("proxy.mustUsePartitionKey", "true", "/limits/require_partition_key", json!(true)),
            ("proxy.mustUsePartitionKey", "yes", "/limits/require_partition_key", json!(false)),
            (
                "function.enableWriteBeforeMaterialization",
                "false",
                "/milvus/write_before_materialization",
                json!(false),
            ),
            ("common.entityExpiration", "60", "/compaction/default_ttl_ms", json!(60_000)),
            ("common.entityExpiration", "-5", "/compaction/default_ttl_ms", json!(0)),
        ] {
            assert_maps_to(&[(name, value)], pointer, expected);
        }
    }

    #[test]
    fn quotas_are_cleaned_as_in_milvus() {
        for (name, value, pointer, expected) in [
            ("enabled", "true", "enabled", json!(true)),
            ("enabled", "false", "enabled", json!(false)),
            ("quotaCenterCollectInterval", "0.5", "collect_interval_ms", json!(3000)),
            ("quotaCenterCollectInterval", "5", "collect_interval_ms", json!(5000)),
            ("dml.insertRate.max", "8", "dml/insert/collection", json!(8.0)),
            ("dml.insertRate.collection.min", "-1", "dml/insert_min", json!(0.0)),
        ] {
            assert_maps_to(&[(&format!("quotaAndLimits.{name}"), value)], &format!("/quota/{pointer}"), expected);
        }
        let above = [("quotaAndLimits.dml.insertRate.max", "8"), ("quotaAndLimits.dml.insertRate.collection.min", "9")];
        assert_maps_to(&above, "/quota/dml/insert_min", json!(0.0));
    }

    #[test]
    fn one_key_of_a_protection_is_enough() {
        for (name, value, pointer, expected) in [
            ("deleteBufferSizeProtection.enabled", "true", "deleted_bytes/high", json!(256 << 20)),
            ("l0SegmentsRowCountProtection.lowWaterLevel", "60000000", "level0_rows/high", json!(60_000_001)),
            ("memProtection.dataNodeMemoryLowWaterLevel", "85", "memory/data_node_low", json!(0.85)),
            ("memProtection.dataNodeMemoryHighWaterLevel", "0.5", "memory/data_node_high", json!(0.95)),
            ("memProtection.queryNodeMemoryLowWaterLevel", "1", "memory/query_node_high", json!(1.0)),
            ("diskProtection.diskQuota", "100", "disk/database", json!(100.0)),
            ("ttProtection.maxTimeTickDelay", "300", "time_tick/max_delay_ms", json!(300_000)),
        ] {
            let name = format!("quotaAndLimits.limitWriting.{name}");
            assert_maps_to(&[(&name, value)], &format!("/quota/protections/{pointer}"), expected);
        }
    }

    #[test]
    fn a_key_leaves_a_setting_alone_that_it_does_not_change() {
        let mut own = base();
        own.limits.max_vector_fields = 4;
        let settings = resolve(own, &[("proxy.maxFieldNum", "100")]).unwrap();
        assert_eq!(settings["limits"]["max_vector_fields"], 4);
    }

    #[test]
    fn groups_get_only_real_privileges() {
        const GROUP: &str = "common.security.rbac.database.admin.privileges";
        assert_maps_to(
            &[(GROUP, "Load, Flush")],
            "/security/privilege_groups/database_admin",
            json!(["Load", "Flush"]),
        );
        let old = [("common.security.readonly.privileges", "PrivilegeQuery")];
        assert_maps_to(&old, "/security/privilege_groups/read_only", json!(["Query"]));
        for (name, value, reason) in [
            (GROUP, "", "at least one privilege"),
            (GROUP, "Serch", "`Serch` is not a single privilege"),
            (GROUP, "All", "`All` is not a single privilege"),
            ("builtinRoles.enable", "true", "creates no roles"),
            ("proxy.maxNameLength", "256", "must be at most 255"),
            ("common.defaultPartitionName", "a b", "must have 1 to 240"),
        ] {
            let error = resolve(base(), &[(name, value)]).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
