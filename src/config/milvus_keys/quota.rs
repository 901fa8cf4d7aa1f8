//! Maps Milvus' rate limit and force-deny keys (`quotaAndLimits`). As in Milvus, out-of-range values are replaced.

use super::{Format, KeyLookup, KeySpec};
use crate::validate::COLLECT_INTERVAL_MS;

const NO_MINIMUM: &str = "Milvus lowers only the rates of a collection's inserts and deletes, and never reads it";

const INSERT: Format = Format::Custom(|value, lookup| scope_rate(value, lookup, "dml.insertRate"));
const DELETE: Format = Format::Custom(|value, lookup| scope_rate(value, lookup, "dml.deleteRate"));
const BULK_LOAD: Format = Format::Custom(|value, lookup| scope_rate(value, lookup, "dml.bulkLoadRate"));
const SEARCH: Format = Format::Custom(|value, lookup| scope_rate(value, lookup, "dql.searchRate"));
const QUERY: Format = Format::Custom(|value, lookup| scope_rate(value, lookup, "dql.queryRate"));

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::mapped("quotaAndLimits.enabled", "true", "quota.enabled", Format::AsIs),
    KeySpec::mapped(
        "quotaAndLimits.quotaCenterCollectInterval",
        "3",
        "quota.collect_interval_ms",
        Format::Custom(collect_interval),
    ),
    KeySpec::mapped(
        "quotaAndLimits.factorChangeThreshold",
        "0.05",
        "quota.factor_change_threshold",
        Format::Custom(|value, _| ratio(value, 0.05)),
    ),
    KeySpec::as_is("quotaAndLimits.forceDenyAllDDL", "false", "quota.force_deny_ddl"),
    KeySpec::as_is("quotaAndLimits.limitWriting.forceDeny", "false", "quota.force_deny_writing"),
    KeySpec::as_is("quotaAndLimits.limitReading.forceDeny", "false", "quota.force_deny_reading"),
    KeySpec::as_is("quotaAndLimits.ddl.enabled", "false", "quota.ddl.enabled"),
    KeySpec::as_is("quotaAndLimits.ddl.collectionRate", "-1", "quota.ddl.collection.cluster"),
    KeySpec::as_is("quotaAndLimits.ddl.db.collectionRate", "-1", "quota.ddl.collection.database"),
    KeySpec::as_is("quotaAndLimits.ddl.partitionRate", "-1", "quota.ddl.partition.cluster"),
    KeySpec::as_is("quotaAndLimits.ddl.db.partitionRate", "-1", "quota.ddl.partition.database"),
    KeySpec::as_is("quotaAndLimits.indexRate.enabled", "false", "quota.index.enabled"),
    KeySpec::as_is("quotaAndLimits.indexRate.max", "-1", "quota.index.cluster"),
    KeySpec::as_is("quotaAndLimits.indexRate.db.max", "-1", "quota.index.database"),
    KeySpec::as_is("quotaAndLimits.flushRate.enabled", "true", "quota.flush.enabled"),
    KeySpec::as_is("quotaAndLimits.flushRate.max", "-1", "quota.flush.cluster"),
    KeySpec::as_is("quotaAndLimits.flushRate.db.max", "-1", "quota.flush.database"),
    KeySpec::as_is("quotaAndLimits.flushRate.collection.max", "0.1", "quota.flush.collection"),
    KeySpec::as_is("quotaAndLimits.compactionRate.enabled", "false", "quota.compaction.enabled"),
    KeySpec::as_is("quotaAndLimits.compactionRate.max", "-1", "quota.compaction.cluster"),
    KeySpec::as_is("quotaAndLimits.compactionRate.db.max", "-1", "quota.compaction.database"),
    KeySpec::as_is("quotaAndLimits.dbRate.enabled", "false", "quota.database.enabled"),
    KeySpec::as_is("quotaAndLimits.dbRate.max", "-1", "quota.database.cluster"),
    KeySpec::as_is("quotaAndLimits.dml.enabled", "false", "quota.dml.enabled"),
    KeySpec::as_is("quotaAndLimits.dml.insertRate.max", "-1", "quota.dml.insert.cluster"),
    KeySpec::mapped("quotaAndLimits.dml.insertRate.db.max", "-1", "quota.dml.insert.database", INSERT),
    KeySpec::mapped("quotaAndLimits.dml.insertRate.collection.max", "-1", "quota.dml.insert.collection", INSERT),
    KeySpec::mapped("quotaAndLimits.dml.insertRate.partition.max", "-1", "quota.dml.insert.partition", INSERT),
    KeySpec::unused("quotaAndLimits.dml.insertRate.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dml.insertRate.db.min", "0", NO_MINIMUM),
    KeySpec::mapped(
        "quotaAndLimits.dml.insertRate.collection.min",
        "0",
        "quota.dml.insert_min",
        Format::Custom(|value, lookup| min_rate(value, lookup, "insertRate")),
    ),
    KeySpec::unused("quotaAndLimits.dml.insertRate.partition.min", "0", NO_MINIMUM),
    KeySpec::as_is("quotaAndLimits.dml.deleteRate.max", "-1", "quota.dml.delete.cluster"),
    KeySpec::mapped("quotaAndLimits.dml.deleteRate.db.max", "-1", "quota.dml.delete.database", DELETE),
    KeySpec::mapped("quotaAndLimits.dml.deleteRate.collection.max", "-1", "quota.dml.delete.collection", DELETE),
    KeySpec::mapped("quotaAndLimits.dml.deleteRate.partition.max", "-1", "quota.dml.delete.partition", DELETE),
    KeySpec::unused("quotaAndLimits.dml.deleteRate.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dml.deleteRate.db.min", "0", NO_MINIMUM),
    KeySpec::mapped(
        "quotaAndLimits.dml.deleteRate.collection.min",
        "0",
        "quota.dml.delete_min",
        Format::Custom(|value, lookup| min_rate(value, lookup, "deleteRate")),
    ),
    KeySpec::unused("quotaAndLimits.dml.deleteRate.partition.min", "0", NO_MINIMUM),
    KeySpec::as_is("quotaAndLimits.dml.bulkLoadRate.max", "-1", "quota.dml.bulk_load.cluster"),
    KeySpec::mapped("quotaAndLimits.dml.bulkLoadRate.db.max", "-1", "quota.dml.bulk_load.database", BULK_LOAD),
    KeySpec::mapped(
        "quotaAndLimits.dml.bulkLoadRate.collection.max",
        "-1",
        "quota.dml.bulk_load.collection",
        BULK_LOAD,
    ),
    KeySpec::mapped("quotaAndLimits.dml.bulkLoadRate.partition.max", "-1", "quota.dml.bulk_load.partition", BULK_LOAD),
    KeySpec::unused("quotaAndLimits.dml.bulkLoadRate.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dml.bulkLoadRate.db.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dml.bulkLoadRate.collection.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dml.bulkLoadRate.partition.min", "0", NO_MINIMUM),
    KeySpec::as_is("quotaAndLimits.dql.enabled", "false", "quota.dql.enabled"),
    KeySpec::as_is("quotaAndLimits.dql.searchRate.max", "-1", "quota.dql.search.cluster"),
    KeySpec::mapped("quotaAndLimits.dql.searchRate.db.max", "-1", "quota.dql.search.database", SEARCH),
    KeySpec::mapped("quotaAndLimits.dql.searchRate.collection.max", "-1", "quota.dql.search.collection", SEARCH),
    KeySpec::mapped("quotaAndLimits.dql.searchRate.partition.max", "-1", "quota.dql.search.partition", SEARCH),
    KeySpec::unused("quotaAndLimits.dql.searchRate.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dql.searchRate.db.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dql.searchRate.collection.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dql.searchRate.partition.min", "0", NO_MINIMUM),
    KeySpec::as_is("quotaAndLimits.dql.queryRate.max", "-1", "quota.dql.query.cluster"),
    KeySpec::mapped("quotaAndLimits.dql.queryRate.db.max", "-1", "quota.dql.query.database", QUERY),
    KeySpec::mapped("quotaAndLimits.dql.queryRate.collection.max", "-1", "quota.dql.query.collection", QUERY),
    KeySpec::mapped("quotaAndLimits.dql.queryRate.partition.max", "-1", "quota.dql.query.partition", QUERY),
    KeySpec::unused("quotaAndLimits.dql.queryRate.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dql.queryRate.db.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dql.queryRate.collection.min", "0", NO_MINIMUM),
    KeySpec::unused("quotaAndLimits.dql.queryRate.partition.min", "0", NO_MINIMUM),
];

pub(super) fn parse_number(text: &str) -> Result<f64, String> {
    let parsed = text.trim().parse::<f64>().ok().filter(|number| number.is_finite());
    parsed.ok_or_else(|| format!("`{text}` is not a number"))
}

/// Parses a fraction. Returns `default` for a number outside (0, 1].
pub(super) fn parse_fraction(text: &str, default: f64) -> Result<f64, String> {
    parse_number(text).map(|number| if 0.0 < number && number <= 1.0 { number } else { default })
}

pub(super) fn ratio(text: &str, default: f64) -> Result<Option<String>, String> {
    Ok(Some(parse_fraction(text, default)?.to_string()))
}

/// Milvus accepts only whole seconds.
fn collect_interval(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let seconds = parse_number(text)?;
    let is_valid = seconds.fract() == 0.0 && (1.0..65_536.0).contains(&seconds);
    let ms = if is_valid { seconds as u64 * 1000 } else { 3000 };
    let (_, max_ms) = COLLECT_INTERVAL_MS;
    Ok(Some(ms.min(max_ms).to_string()))
}

fn scope_rate(text: &str, lookup: &KeyLookup<'_>, kind: &str) -> Result<Option<String>, String> {
    Ok(Some(inherited_rate(text, lookup, kind)?.to_string()))
}

/// A scope without its own rate inherits the cluster's. This matters because throttling lowers only finite rates.
fn inherited_rate(text: &str, lookup: &KeyLookup<'_>, kind: &str) -> Result<f64, String> {
    let rate = parse_number(text)?;
    // An invalid cluster rate is reported under its own key.
    let cluster_rate = || parse_number(&lookup(&format!("quotaAndLimits.{kind}.max"))).unwrap_or(-1.0);
    Ok(if rate < 0.0 { cluster_rate() } else { rate })
}

/// A minimum that is negative or above the collection's maximum rate becomes 0.
fn min_rate(text: &str, lookup: &KeyLookup<'_>, kind: &str) -> Result<Option<String>, String> {
    let min = parse_number(text)?;
    let kind = format!("dml.{kind}");
    let max = inherited_rate(&lookup(&format!("quotaAndLimits.{kind}.collection.max")), lookup, &kind).unwrap_or(-1.0);
    let is_valid = min >= 0.0 && (max < 0.0 || min <= max);
    Ok(Some(if is_valid { min } else { 0.0 }.to_string()))
}
