//! Conditions that throttle or deny writes. Parentheses name the Milvus keys under `quotaAndLimits.limitWriting`.

use serde::{Deserialize, Deserializer, Serialize};

use super::MIB;

/// Write backpressure, based on the load that Milvus nodes report and on the total size of segments.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct WriteProtections {
    /// (memProtection)
    pub memory: MemoryProtection,
    /// (growingSegmentsSizeProtection)
    pub growing_segments: GrowingProtection,
    /// (ttProtection)
    pub time_tick: TimeTickProtection,
    /// Number of rows in the delete buffers of query nodes (deleteBufferRowCountProtection).
    #[serde(deserialize_with = "deleted_rows")]
    pub deleted_rows: BufferProtection,
    /// Size of the delete buffers of query nodes (deleteBufferSizeProtection).
    #[serde(deserialize_with = "deleted_bytes")]
    pub deleted_bytes: BufferProtection,
    /// Deleted rows in level 0 segments that are not applied to other segments yet (l0SegmentsRowCountProtection).
    #[serde(deserialize_with = "level0_rows")]
    pub level0_rows: BufferProtection,
    /// (diskProtection)
    pub disk: DiskProtection,
}

impl Default for WriteProtections {
    fn default() -> Self {
        let off = |low, high| BufferProtection { enabled: false, low, high };
        Self {
            memory: MemoryProtection::default(),
            growing_segments: GrowingProtection::default(),
            time_tick: TimeTickProtection::default(),
            deleted_rows: off(32_768, 65_536),
            deleted_bytes: off(128 << 20, 256 << 20),
            level0_rows: off(30_000_000, 50_000_000),
            disk: DiskProtection::default(),
        }
    }
}

impl WriteProtections {
    pub(super) fn is_any_enabled(&self) -> bool {
        let WriteProtections { memory, growing_segments, time_tick, deleted_rows, deleted_bytes, level0_rows, disk } =
            self;
        let node_load = memory.enabled || growing_segments.enabled || time_tick.enabled;
        let deletes = deleted_rows.enabled || deleted_bytes.enabled || level0_rows.enabled;
        node_load || deletes || disk.enabled
    }
}

/// A size in MiB. As in Milvus, zero or a negative number means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(from = "f64", into = "f64")]
pub struct QuotaSize(f64);

impl QuotaSize {
    /// The size, or infinity without a limit.
    pub fn bytes(self) -> f64 {
        self.0 * MIB
    }
}

impl From<f64> for QuotaSize {
    fn from(value: f64) -> Self {
        if value > 0.0 { QuotaSize(value) } else { QuotaSize::default() }
    }
}

impl From<QuotaSize> for f64 {
    fn from(size: QuotaSize) -> Self {
        if size.0.is_finite() { size.0 } else { -1.0 }
    }
}

impl Default for QuotaSize {
    fn default() -> Self {
        QuotaSize(f64::INFINITY)
    }
}

/// Limits the total size of segment files in the object store. A scope that reaches its quota rejects inserts and
/// imports, but still accepts deletes. Database and collection properties override the quotas.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DiskProtection {
    pub enabled: bool,
    /// (diskQuota)
    pub cluster: QuotaSize,
    /// Size of the segments that query nodes have loaded. At this quota, the whole cluster accepts no more inserts
    /// (loadedDiskQuota).
    pub loaded: QuotaSize,
    /// (diskQuotaPerDB)
    pub database: QuotaSize,
    /// (diskQuotaPerCollection)
    pub collection: QuotaSize,
    /// (diskQuotaPerPartition)
    pub partition: QuotaSize,
}

impl Default for DiskProtection {
    fn default() -> Self {
        let none = QuotaSize::default();
        Self { enabled: true, cluster: none, loaded: none, database: none, collection: none, partition: none }
    }
}

/// Throttles by a per-collection total, such as the size of its delete buffers on all nodes. Throttling starts at the
/// low watermark, and writes are denied at the high watermark.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct BufferProtection {
    pub enabled: bool,
    pub low: u64,
    pub high: u64,
}

/// A partially specified [`BufferProtection`]. Needed because each protection has different defaults.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BufferOverrides {
    enabled: Option<bool>,
    low: Option<u64>,
    high: Option<u64>,
}

impl BufferOverrides {
    fn with_defaults(self, default: BufferProtection) -> BufferProtection {
        BufferProtection {
            enabled: self.enabled.unwrap_or(default.enabled),
            low: self.low.unwrap_or(default.low),
            high: self.high.unwrap_or(default.high),
        }
    }
}

fn deleted_rows<'de, D: Deserializer<'de>>(de: D) -> Result<BufferProtection, D::Error> {
    Ok(BufferOverrides::deserialize(de)?.with_defaults(WriteProtections::default().deleted_rows))
}

fn deleted_bytes<'de, D: Deserializer<'de>>(de: D) -> Result<BufferProtection, D::Error> {
    Ok(BufferOverrides::deserialize(de)?.with_defaults(WriteProtections::default().deleted_bytes))
}

fn level0_rows<'de, D: Deserializer<'de>>(de: D) -> Result<BufferProtection, D::Error> {
    Ok(BufferOverrides::deserialize(de)?.with_defaults(WriteProtections::default().level0_rows))
}

/// Throttles by a node's memory usage ratio, starting at the low watermark. Writes are denied at the high watermark.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct MemoryProtection {
    pub enabled: bool,
    pub data_node_low: f64,
    pub data_node_high: f64,
    pub query_node_low: f64,
    pub query_node_high: f64,
}

impl Default for MemoryProtection {
    fn default() -> Self {
        Self { enabled: true, data_node_low: 0.85, data_node_high: 0.95, query_node_low: 0.85, query_node_high: 0.95 }
    }
}

/// Throttles by the fraction of a query node's memory that growing segments occupy. A rate never falls below
/// `min_ratio` of its configured value.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct GrowingProtection {
    pub enabled: bool,
    pub low: f64,
    pub high: f64,
    pub min_ratio: f64,
}

impl Default for GrowingProtection {
    fn default() -> Self {
        Self { enabled: false, low: 0.2, high: 0.4, min_ratio: 0.5 }
    }
}

/// Throttles by the time tick delay of a node's slowest channel.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TimeTickProtection {
    pub enabled: bool,
    /// Writes are denied at this delay (maxTimeTickDelay, which is in seconds).
    pub max_delay_ms: u64,
}

impl Default for TimeTickProtection {
    fn default() -> Self {
        Self { enabled: false, max_delay_ms: 1_200_000 }
    }
}
