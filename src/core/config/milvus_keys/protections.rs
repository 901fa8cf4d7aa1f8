//! Milvus' conditions that lower the rates of writes (quotaAndLimits.limitWriting).
//!
//! Milvus accepts a high watermark that is not above the low one. The rate then drops at once at the low one, so the
//! high one is put just above it.

use super::quota::{fraction, number, ratio};
use super::{Form, Key, Lookup, convert};

/// The watermarks that replace invalid ones.
#[derive(Clone, Copy)]
struct Watermarks {
    low: f64,
    high: f64,
}

const MEMORY: Watermarks = Watermarks { low: 0.85, high: 0.95 };
const GROWING: Watermarks = Watermarks { low: 0.2, high: 0.4 };
/// The distance of a high watermark that is put just above the low one.
const STEP: f64 = 0.000_001;

pub(super) const KEYS: &[Key] = &[
    Key::same("quotaAndLimits.limitWriting.ttProtection.enabled", "false", "quota.protections.time_tick.enabled"),
    Key::taken(
        "quotaAndLimits.limitWriting.ttProtection.maxTimeTickDelay",
        "1200",
        "quota.protections.time_tick.max_delay_ms",
        Form::Computed(max_delay),
    ),
    Key::same("quotaAndLimits.limitWriting.memProtection.enabled", "true", "quota.protections.memory.enabled"),
    Key::taken(
        "quotaAndLimits.limitWriting.memProtection.dataNodeMemoryLowWaterLevel",
        "0.85",
        "quota.protections.memory.data_node_low",
        Form::Computed(|value, _| low_level(value, MEMORY)),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.memProtection.dataNodeMemoryHighWaterLevel",
        "0.95",
        "quota.protections.memory.data_node_high",
        Form::Computed(|value, other| {
            high_level(value, &of_writing(other, "memProtection.dataNodeMemoryLowWaterLevel"), MEMORY)
        }),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.memProtection.queryNodeMemoryLowWaterLevel",
        "0.85",
        "quota.protections.memory.query_node_low",
        Form::Computed(|value, _| low_level(value, MEMORY)),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.memProtection.queryNodeMemoryHighWaterLevel",
        "0.95",
        "quota.protections.memory.query_node_high",
        Form::Computed(|value, other| {
            high_level(value, &of_writing(other, "memProtection.queryNodeMemoryLowWaterLevel"), MEMORY)
        }),
    ),
    Key::same(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.enabled",
        "false",
        "quota.protections.growing_segments.enabled",
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.minRateRatio",
        "0.5",
        "quota.protections.growing_segments.min_ratio",
        Form::Computed(|value, _| ratio(value, 0.5)),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.lowWaterLevel",
        "0.2",
        "quota.protections.growing_segments.low",
        Form::Computed(|value, _| low_level(value, GROWING)),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.highWaterLevel",
        "0.4",
        "quota.protections.growing_segments.high",
        Form::Computed(|value, other| {
            high_level(value, &of_writing(other, "growingSegmentsSizeProtection.lowWaterLevel"), GROWING)
        }),
    ),
    Key::same(
        "quotaAndLimits.limitWriting.l0SegmentsRowCountProtection.enabled",
        "false",
        "quota.protections.level0_rows.enabled",
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.l0SegmentsRowCountProtection.lowWaterLevel",
        "30000000",
        "quota.protections.level0_rows.low",
        Form::Computed(low_count),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.l0SegmentsRowCountProtection.highWaterLevel",
        "50000000",
        "quota.protections.level0_rows.high",
        Form::Computed(|value, other| {
            high_count(value, &of_writing(other, "l0SegmentsRowCountProtection.lowWaterLevel"))
        }),
    ),
    Key::same(
        "quotaAndLimits.limitWriting.deleteBufferRowCountProtection.enabled",
        "false",
        "quota.protections.deleted_rows.enabled",
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.deleteBufferRowCountProtection.lowWaterLevel",
        "32768",
        "quota.protections.deleted_rows.low",
        Form::Computed(low_count),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.deleteBufferRowCountProtection.highWaterLevel",
        "65536",
        "quota.protections.deleted_rows.high",
        Form::Computed(|value, other| {
            high_count(value, &of_writing(other, "deleteBufferRowCountProtection.lowWaterLevel"))
        }),
    ),
    Key::same(
        "quotaAndLimits.limitWriting.deleteBufferSizeProtection.enabled",
        "false",
        "quota.protections.deleted_bytes.enabled",
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.deleteBufferSizeProtection.lowWaterLevel",
        "134217728",
        "quota.protections.deleted_bytes.low",
        Form::Computed(low_count),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.deleteBufferSizeProtection.highWaterLevel",
        "268435456",
        "quota.protections.deleted_bytes.high",
        Form::Computed(|value, other| {
            high_count(value, &of_writing(other, "deleteBufferSizeProtection.lowWaterLevel"))
        }),
    ),
    Key::same("quotaAndLimits.limitWriting.diskProtection.enabled", "true", "quota.protections.disk.enabled"),
    Key::same("quotaAndLimits.limitWriting.diskProtection.diskQuota", "-1", "quota.protections.disk.cluster"),
    Key::same("quotaAndLimits.limitWriting.diskProtection.loadedDiskQuota", "-1", "quota.protections.disk.loaded"),
    Key::taken(
        "quotaAndLimits.limitWriting.diskProtection.diskQuotaPerDB",
        "-1",
        "quota.protections.disk.database",
        Form::Computed(disk_quota),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.diskProtection.diskQuotaPerCollection",
        "-1",
        "quota.protections.disk.collection",
        Form::Computed(disk_quota),
    ),
    Key::taken(
        "quotaAndLimits.limitWriting.diskProtection.diskQuotaPerPartition",
        "-1",
        "quota.protections.disk.partition",
        Form::Computed(disk_quota),
    ),
];

fn of_writing(other: &Lookup<'_>, name: &str) -> String {
    other(&format!("quotaAndLimits.limitWriting.{name}"))
}

/// In Milvus a delay of 0 or less denies all writes, as the shortest one does here.
fn max_delay(text: &str, _: &Lookup<'_>) -> Result<Option<String>, String> {
    let ms = (number(text)? * 1000.0) as u64;
    Ok(Some(ms.max(1).to_string()))
}

/// Leaves room for a high watermark.
fn low(text: &str, usual: Watermarks) -> Result<f64, String> {
    Ok(fraction(text, usual.low)?.min(1.0 - STEP))
}

fn low_level(text: &str, usual: Watermarks) -> Result<Option<String>, String> {
    Ok(Some(low(text, usual)?.to_string()))
}

fn high_level(text: &str, low_text: &str, usual: Watermarks) -> Result<Option<String>, String> {
    // The row of the low watermark reports an invalid one.
    let low = low(low_text, usual).unwrap_or(usual.low);
    let given = fraction(text, usual.high)?;
    let high = if given < low { usual.high } else { given };
    Ok(Some(if high > low { high } else { (low + STEP).min(1.0) }.to_string()))
}

fn count(text: &str) -> Result<i128, String> {
    Ok(convert::integer(text)?.clamp(0, i64::MAX.into()))
}

fn low_count(text: &str, _: &Lookup<'_>) -> Result<Option<String>, String> {
    Ok(Some(count(text)?.to_string()))
}

fn high_count(text: &str, low_text: &str) -> Result<Option<String>, String> {
    let low = count(low_text).unwrap_or(0);
    Ok(Some(count(text)?.max(low + 1).to_string()))
}

/// A scope without a quota has that of the cluster.
fn disk_quota(text: &str, other: &Lookup<'_>) -> Result<Option<String>, String> {
    let own = number(text)?;
    let of_cluster = || number(&of_writing(other, "diskProtection.diskQuota")).unwrap_or(-1.0);
    Ok(Some(if own > 0.0 { own } else { of_cluster() }.to_string()))
}
