//! Maps Milvus' write throttling keys (`quotaAndLimits.limitWriting`) to Roost settings.
//!
//! Milvus accepts a high watermark that is not above the low one; the rate then drops abruptly at the low watermark.
//! Roost gets the same effect by placing the high watermark just above the low one.

use super::quota::{parse_fraction, parse_number, ratio};
use super::{Format, KeyLookup, KeySpec, convert};

/// Default watermarks, which replace invalid values.
#[derive(Clone, Copy)]
struct Watermarks {
    low: f64,
    high: f64,
}

const MEMORY: Watermarks = Watermarks { low: 0.85, high: 0.95 };
const GROWING: Watermarks = Watermarks { low: 0.2, high: 0.4 };
/// The gap used when the high watermark is placed just above the low one.
const MIN_GAP: f64 = 0.000_001;

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::as_is("quotaAndLimits.limitWriting.ttProtection.enabled", "false", "quota.protections.time_tick.enabled"),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.ttProtection.maxTimeTickDelay",
        "1200",
        "quota.protections.time_tick.max_delay_ms",
        Format::Custom(max_delay),
    ),
    KeySpec::as_is("quotaAndLimits.limitWriting.memProtection.enabled", "true", "quota.protections.memory.enabled"),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.memProtection.dataNodeMemoryLowWaterLevel",
        "0.85",
        "quota.protections.memory.data_node_low",
        Format::Custom(|value, _| low_level(value, MEMORY)),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.memProtection.dataNodeMemoryHighWaterLevel",
        "0.95",
        "quota.protections.memory.data_node_high",
        Format::Custom(|value, lookup| {
            high_level(value, &limit_writing(lookup, "memProtection.dataNodeMemoryLowWaterLevel"), MEMORY)
        }),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.memProtection.queryNodeMemoryLowWaterLevel",
        "0.85",
        "quota.protections.memory.query_node_low",
        Format::Custom(|value, _| low_level(value, MEMORY)),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.memProtection.queryNodeMemoryHighWaterLevel",
        "0.95",
        "quota.protections.memory.query_node_high",
        Format::Custom(|value, lookup| {
            high_level(value, &limit_writing(lookup, "memProtection.queryNodeMemoryLowWaterLevel"), MEMORY)
        }),
    ),
    KeySpec::as_is(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.enabled",
        "false",
        "quota.protections.growing_segments.enabled",
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.minRateRatio",
        "0.5",
        "quota.protections.growing_segments.min_ratio",
        Format::Custom(|value, _| ratio(value, 0.5)),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.lowWaterLevel",
        "0.2",
        "quota.protections.growing_segments.low",
        Format::Custom(|value, _| low_level(value, GROWING)),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.growingSegmentsSizeProtection.highWaterLevel",
        "0.4",
        "quota.protections.growing_segments.high",
        Format::Custom(|value, lookup| {
            high_level(value, &limit_writing(lookup, "growingSegmentsSizeProtection.lowWaterLevel"), GROWING)
        }),
    ),
    KeySpec::as_is(
        "quotaAndLimits.limitWriting.l0SegmentsRowCountProtection.enabled",
        "false",
        "quota.protections.level0_rows.enabled",
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.l0SegmentsRowCountProtection.lowWaterLevel",
        "30000000",
        "quota.protections.level0_rows.low",
        Format::Custom(low_count),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.l0SegmentsRowCountProtection.highWaterLevel",
        "50000000",
        "quota.protections.level0_rows.high",
        Format::Custom(|value, lookup| {
            high_count(value, &limit_writing(lookup, "l0SegmentsRowCountProtection.lowWaterLevel"))
        }),
    ),
    KeySpec::as_is(
        "quotaAndLimits.limitWriting.deleteBufferRowCountProtection.enabled",
        "false",
        "quota.protections.deleted_rows.enabled",
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.deleteBufferRowCountProtection.lowWaterLevel",
        "32768",
        "quota.protections.deleted_rows.low",
        Format::Custom(low_count),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.deleteBufferRowCountProtection.highWaterLevel",
        "65536",
        "quota.protections.deleted_rows.high",
        Format::Custom(|value, lookup| {
            high_count(value, &limit_writing(lookup, "deleteBufferRowCountProtection.lowWaterLevel"))
        }),
    ),
    KeySpec::as_is(
        "quotaAndLimits.limitWriting.deleteBufferSizeProtection.enabled",
        "false",
        "quota.protections.deleted_bytes.enabled",
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.deleteBufferSizeProtection.lowWaterLevel",
        "134217728",
        "quota.protections.deleted_bytes.low",
        Format::Custom(low_count),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.deleteBufferSizeProtection.highWaterLevel",
        "268435456",
        "quota.protections.deleted_bytes.high",
        Format::Custom(|value, lookup| {
            high_count(value, &limit_writing(lookup, "deleteBufferSizeProtection.lowWaterLevel"))
        }),
    ),
    KeySpec::as_is("quotaAndLimits.limitWriting.diskProtection.enabled", "true", "quota.protections.disk.enabled"),
    KeySpec::as_is("quotaAndLimits.limitWriting.diskProtection.diskQuota", "-1", "quota.protections.disk.cluster"),
    KeySpec::as_is("quotaAndLimits.limitWriting.diskProtection.loadedDiskQuota", "-1", "quota.protections.disk.loaded"),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.diskProtection.diskQuotaPerDB",
        "-1",
        "quota.protections.disk.database",
        Format::Custom(disk_quota),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.diskProtection.diskQuotaPerCollection",
        "-1",
        "quota.protections.disk.collection",
        Format::Custom(disk_quota),
    ),
    KeySpec::mapped(
        "quotaAndLimits.limitWriting.diskProtection.diskQuotaPerPartition",
        "-1",
        "quota.protections.disk.partition",
        Format::Custom(disk_quota),
    ),
];

fn limit_writing(lookup: &KeyLookup<'_>, name: &str) -> String {
    lookup(&format!("quotaAndLimits.limitWriting.{name}"))
}

/// In Milvus, a delay of 0 or less denies all writes. Roost's minimum of 1 ms has the same effect.
fn max_delay(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let ms = (parse_number(text)? * 1000.0) as u64;
    Ok(Some(ms.max(1).to_string()))
}

/// Parses a low watermark, capping it below 1 so that a high watermark fits above it.
fn parse_low(text: &str, default: Watermarks) -> Result<f64, String> {
    Ok(parse_fraction(text, default.low)?.min(1.0 - MIN_GAP))
}

fn low_level(text: &str, default: Watermarks) -> Result<Option<String>, String> {
    Ok(Some(parse_low(text, default)?.to_string()))
}

fn high_level(text: &str, low_text: &str, default: Watermarks) -> Result<Option<String>, String> {
    // An invalid low watermark is reported under its own key.
    let low = parse_low(low_text, default).unwrap_or(default.low);
    let value = parse_fraction(text, default.high)?;
    let high = if value < low { default.high } else { value };
    Ok(Some(if high > low { high } else { (low + MIN_GAP).min(1.0) }.to_string()))
}

fn parse_count(text: &str) -> Result<i128, String> {
    Ok(convert::parse_int(text)?.clamp(0, i64::MAX.into()))
}

fn low_count(text: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    Ok(Some(parse_count(text)?.to_string()))
}

fn high_count(text: &str, low_text: &str) -> Result<Option<String>, String> {
    let low = parse_count(low_text).unwrap_or(0);
    Ok(Some(parse_count(text)?.max(low + 1).to_string()))
}

/// A database, collection or partition without a disk quota inherits the cluster's quota.
fn disk_quota(text: &str, lookup: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let quota = parse_number(text)?;
    let cluster_quota = || parse_number(&limit_writing(lookup, "diskProtection.diskQuota")).unwrap_or(-1.0);
    Ok(Some(if quota > 0.0 { quota } else { cluster_quota() }.to_string()))
}
