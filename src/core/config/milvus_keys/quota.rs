//! Milvus' rate limits and denials (quotaAndLimits). Like Milvus, these rows replace values that are out of range.

use super::{Form, Key, Lookup};
use crate::config::validate::COLLECT_INTERVAL_MS;
use crate::config::value;

const NO_MINIMUM: &str = "Milvus lowers only the rates of a collection's inserts and deletes, and never reads it";

const INSERT: Form = Form::Computed(|value, other| rate_of_scope(value, other, "dml.insertRate"));
const DELETE: Form = Form::Computed(|value, other| rate_of_scope(value, other, "dml.deleteRate"));
const BULK_LOAD: Form = Form::Computed(|value, other| rate_of_scope(value, other, "dml.bulkLoadRate"));
const SEARCH: Form = Form::Computed(|value, other| rate_of_scope(value, other, "dql.searchRate"));
const QUERY: Form = Form::Computed(|value, other| rate_of_scope(value, other, "dql.queryRate"));

pub(super) const KEYS: &[Key] = &[
    Key::taken("quotaAndLimits.enabled", "true", "quota.enabled", Form::Computed(main_switch)),
    Key::taken(
        "quotaAndLimits.quotaCenterCollectInterval",
        "3",
        "quota.collect_interval_ms",
        Form::Computed(collect_interval),
    ),
    Key::taken(
        "quotaAndLimits.factorChangeThreshold",
        "0.05",
        "quota.factor_change_threshold",
        Form::Computed(|value, _| ratio(value, 0.05)),
    ),
    Key::same("quotaAndLimits.forceDenyAllDDL", "false", "quota.force_deny_ddl"),
    Key::same("quotaAndLimits.limitWriting.forceDeny", "false", "quota.force_deny_writing"),
    Key::same("quotaAndLimits.limitReading.forceDeny", "false", "quota.force_deny_reading"),
    Key::same("quotaAndLimits.ddl.enabled", "false", "quota.ddl.enabled"),
    Key::same("quotaAndLimits.ddl.collectionRate", "-1", "quota.ddl.collection.cluster"),
    Key::same("quotaAndLimits.ddl.db.collectionRate", "-1", "quota.ddl.collection.database"),
    Key::same("quotaAndLimits.ddl.partitionRate", "-1", "quota.ddl.partition.cluster"),
    Key::same("quotaAndLimits.ddl.db.partitionRate", "-1", "quota.ddl.partition.database"),
    Key::same("quotaAndLimits.indexRate.enabled", "false", "quota.index.enabled"),
    Key::same("quotaAndLimits.indexRate.max", "-1", "quota.index.cluster"),
    Key::same("quotaAndLimits.indexRate.db.max", "-1", "quota.index.database"),
    Key::same("quotaAndLimits.flushRate.enabled", "true", "quota.flush.enabled"),
    Key::same("quotaAndLimits.flushRate.max", "-1", "quota.flush.cluster"),
    Key::same("quotaAndLimits.flushRate.db.max", "-1", "quota.flush.database"),
    Key::same("quotaAndLimits.flushRate.collection.max", "0.1", "quota.flush.collection"),
    Key::same("quotaAndLimits.compactionRate.enabled", "false", "quota.compaction.enabled"),
    Key::same("quotaAndLimits.compactionRate.max", "-1", "quota.compaction.cluster"),
    Key::same("quotaAndLimits.compactionRate.db.max", "-1", "quota.compaction.database"),
    Key::same("quotaAndLimits.dbRate.enabled", "false", "quota.database.enabled"),
    Key::same("quotaAndLimits.dbRate.max", "-1", "quota.database.cluster"),
    Key::same("quotaAndLimits.dml.enabled", "false", "quota.dml.enabled"),
    Key::same("quotaAndLimits.dml.insertRate.max", "-1", "quota.dml.insert.cluster"),
    Key::taken("quotaAndLimits.dml.insertRate.db.max", "-1", "quota.dml.insert.database", INSERT),
    Key::taken("quotaAndLimits.dml.insertRate.collection.max", "-1", "quota.dml.insert.collection", INSERT),
    Key::taken("quotaAndLimits.dml.insertRate.partition.max", "-1", "quota.dml.insert.partition", INSERT),
    Key::unused("quotaAndLimits.dml.insertRate.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dml.insertRate.db.min", "0", NO_MINIMUM),
    Key::taken(
        "quotaAndLimits.dml.insertRate.collection.min",
        "0",
        "quota.dml.insert_min",
        Form::Computed(|value, other| least_rate(value, other, "insertRate")),
    ),
    Key::unused("quotaAndLimits.dml.insertRate.partition.min", "0", NO_MINIMUM),
    Key::same("quotaAndLimits.dml.deleteRate.max", "-1", "quota.dml.delete.cluster"),
    Key::taken("quotaAndLimits.dml.deleteRate.db.max", "-1", "quota.dml.delete.database", DELETE),
    Key::taken("quotaAndLimits.dml.deleteRate.collection.max", "-1", "quota.dml.delete.collection", DELETE),
    Key::taken("quotaAndLimits.dml.deleteRate.partition.max", "-1", "quota.dml.delete.partition", DELETE),
    Key::unused("quotaAndLimits.dml.deleteRate.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dml.deleteRate.db.min", "0", NO_MINIMUM),
    Key::taken(
        "quotaAndLimits.dml.deleteRate.collection.min",
        "0",
        "quota.dml.delete_min",
        Form::Computed(|value, other| least_rate(value, other, "deleteRate")),
    ),
    Key::unused("quotaAndLimits.dml.deleteRate.partition.min", "0", NO_MINIMUM),
    Key::same("quotaAndLimits.dml.bulkLoadRate.max", "-1", "quota.dml.bulk_load.cluster"),
    Key::taken("quotaAndLimits.dml.bulkLoadRate.db.max", "-1", "quota.dml.bulk_load.database", BULK_LOAD),
    Key::taken("quotaAndLimits.dml.bulkLoadRate.collection.max", "-1", "quota.dml.bulk_load.collection", BULK_LOAD),
    Key::taken("quotaAndLimits.dml.bulkLoadRate.partition.max", "-1", "quota.dml.bulk_load.partition", BULK_LOAD),
    Key::unused("quotaAndLimits.dml.bulkLoadRate.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dml.bulkLoadRate.db.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dml.bulkLoadRate.collection.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dml.bulkLoadRate.partition.min", "0", NO_MINIMUM),
    Key::same("quotaAndLimits.dql.enabled", "false", "quota.dql.enabled"),
    Key::same("quotaAndLimits.dql.searchRate.max", "-1", "quota.dql.search.cluster"),
    Key::taken("quotaAndLimits.dql.searchRate.db.max", "-1", "quota.dql.search.database", SEARCH),
    Key::taken("quotaAndLimits.dql.searchRate.collection.max", "-1", "quota.dql.search.collection", SEARCH),
    Key::taken("quotaAndLimits.dql.searchRate.partition.max", "-1", "quota.dql.search.partition", SEARCH),
    Key::unused("quotaAndLimits.dql.searchRate.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dql.searchRate.db.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dql.searchRate.collection.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dql.searchRate.partition.min", "0", NO_MINIMUM),
    Key::same("quotaAndLimits.dql.queryRate.max", "-1", "quota.dql.query.cluster"),
    Key::taken("quotaAndLimits.dql.queryRate.db.max", "-1", "quota.dql.query.database", QUERY),
    Key::taken("quotaAndLimits.dql.queryRate.collection.max", "-1", "quota.dql.query.collection", QUERY),
    Key::taken("quotaAndLimits.dql.queryRate.partition.max", "-1", "quota.dql.query.partition", QUERY),
    Key::unused("quotaAndLimits.dql.queryRate.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dql.queryRate.db.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dql.queryRate.collection.min", "0", NO_MINIMUM),
    Key::unused("quotaAndLimits.dql.queryRate.partition.min", "0", NO_MINIMUM),
];

pub(super) fn number(text: &str) -> Result<f64, String> {
    let parsed = text.trim().parse::<f64>().ok().filter(|number| number.is_finite());
    parsed.ok_or_else(|| format!("`{text}` is not a number"))
}

/// Reads a fraction. Returns `usual` for a number that is not above 0 and at most 1.
pub(super) fn fraction(text: &str, usual: f64) -> Result<f64, String> {
    number(text).map(|number| if 0.0 < number && number <= 1.0 { number } else { usual })
}

pub(super) fn ratio(text: &str, usual: f64) -> Result<Option<String>, String> {
    Ok(Some(fraction(text, usual)?.to_string()))
}

/// Every shipped file says `true`, which must not give an upgraded cluster limits that it did not have. So it means
/// the default of the setting.
fn main_switch(text: &str, _: &Lookup<'_>) -> Result<Option<String>, String> {
    Ok(Some(if value::switch(text)? { "" } else { "false" }.to_owned()))
}

/// Milvus accepts only whole seconds.
fn collect_interval(text: &str, _: &Lookup<'_>) -> Result<Option<String>, String> {
    let seconds = number(text)?;
    let is_valid = seconds.fract() == 0.0 && (1.0..65_536.0).contains(&seconds);
    let ms = if is_valid { seconds as u64 * 1000 } else { 3000 };
    let (_, longest) = COLLECT_INTERVAL_MS;
    Ok(Some(ms.min(longest).to_string()))
}

fn rate_of_scope(text: &str, other: &Lookup<'_>, kind: &str) -> Result<Option<String>, String> {
    Ok(Some(inherited_rate(text, other, kind)?.to_string()))
}

/// A scope without a rate has that of the cluster. This matters, because protections lower only limited rates.
fn inherited_rate(text: &str, other: &Lookup<'_>, kind: &str) -> Result<f64, String> {
    let own = number(text)?;
    // The row of the cluster's rate reports an invalid one.
    let of_cluster = || number(&other(&format!("quotaAndLimits.{kind}.max"))).unwrap_or(-1.0);
    Ok(if own < 0.0 { of_cluster() } else { own })
}

/// A minimum that is negative or above the collection's rate is 0.
fn least_rate(text: &str, other: &Lookup<'_>, kind: &str) -> Result<Option<String>, String> {
    let least = number(text)?;
    let kind = format!("dml.{kind}");
    let most = inherited_rate(&other(&format!("quotaAndLimits.{kind}.collection.max")), other, &kind).unwrap_or(-1.0);
    let is_valid = least >= 0.0 && (most < 0.0 || least <= most);
    Ok(Some(if is_valid { least } else { 0.0 }.to_string()))
}
