//! The conditions that lower the rates of writes or stop them (limitWriting.*).

use serde::{Deserialize, Deserializer, Serialize};

use super::MIB;

/// Conditions that lower the rates of writes: the load that Milvus' nodes report, and the size of segments.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Protections {
    /// (memProtection)
    pub memory: MemoryProtection,
    /// (growingSegmentsSizeProtection)
    pub growing_segments: GrowingProtection,
    /// (ttProtection)
    pub time_tick: TimeTickProtection,
    /// Deleted rows in the buffers of query nodes (deleteBufferRowCountProtection).
    #[serde(deserialize_with = "deleted_rows")]
    pub deleted_rows: BufferProtection,
    /// Bytes of deleted rows in those buffers (deleteBufferSizeProtection).
    #[serde(deserialize_with = "deleted_bytes")]
    pub deleted_bytes: BufferProtection,
    /// Deleted rows in level 0 segments that are not applied to other segments yet (l0SegmentsRowCountProtection).
    #[serde(deserialize_with = "level0_rows")]
    pub level0_rows: BufferProtection,
    /// (diskProtection)
    pub disk: DiskProtection,
}

impl Default for Protections {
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

impl Protections {
    pub(super) fn is_any_enabled(&self) -> bool {
        let Protections { memory, growing_segments, time_tick, deleted_rows, deleted_bytes, level0_rows, disk } = self;
        let of_nodes = memory.enabled || growing_segments.enabled || time_tick.enabled;
        let deletes = deleted_rows.enabled || deleted_bytes.enabled || level0_rows.enabled;
        of_nodes || deletes || disk.enabled
    }
}

/// A size in MiB. As in Milvus, numbers up to 0 mean no limit.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(from = "f64", into = "f64")]
pub struct Size(f64);

impl Size {
    /// The size, or infinity without a limit.
    pub fn bytes(self) -> f64 {
        self.0 * MIB
    }
}

impl From<f64> for Size {
    fn from(value: f64) -> Self {
        if value > 0.0 { Size(value) } else { Size::default() }
    }
}

impl From<Size> for f64 {
    fn from(size: Size) -> Self {
        if size.0.is_finite() { size.0 } else { -1.0 }
    }
}

impl Default for Size {
    fn default() -> Self {
        Size(f64::INFINITY)
    }
}

/// Uses the size of the segments' files in the object store. At its quota, a scope accepts no more inserts and imports.
/// Deletes are still accepted. Properties of databases and collections override the quotas.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DiskProtection {
    pub enabled: bool,
    /// (diskQuota)
    pub cluster: Size,
    /// Size of the segments that query nodes have loaded. At this quota, the whole cluster accepts no more inserts
    /// (loadedDiskQuota).
    pub loaded: Size,
    /// (diskQuotaPerDB)
    pub database: Size,
    /// (diskQuotaPerCollection)
    pub collection: Size,
    /// (diskQuotaPerPartition)
    pub partition: Size,
}

impl Default for DiskProtection {
    fn default() -> Self {
        let free = Size::default();
        Self { enabled: true, cluster: free, loaded: free, database: free, collection: free, partition: free }
    }
}

/// Uses a sum for each collection, such as the size of its buffers on all nodes. Rates decrease from the low level, and
/// writes are denied from the high level.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct BufferProtection {
    pub enabled: bool,
    pub low: u64,
    pub high: u64,
}

/// The keys of a [`BufferProtection`] that are set. The defaults of the others differ between the protections.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BufferKeys {
    enabled: Option<bool>,
    low: Option<u64>,
    high: Option<u64>,
}

impl BufferKeys {
    fn or(self, usual: BufferProtection) -> BufferProtection {
        BufferProtection {
            enabled: self.enabled.unwrap_or(usual.enabled),
            low: self.low.unwrap_or(usual.low),
            high: self.high.unwrap_or(usual.high),
        }
    }
}

fn deleted_rows<'de, D: Deserializer<'de>>(keys: D) -> Result<BufferProtection, D::Error> {
    Ok(BufferKeys::deserialize(keys)?.or(Protections::default().deleted_rows))
}

fn deleted_bytes<'de, D: Deserializer<'de>>(keys: D) -> Result<BufferProtection, D::Error> {
    Ok(BufferKeys::deserialize(keys)?.or(Protections::default().deleted_bytes))
}

fn level0_rows<'de, D: Deserializer<'de>>(keys: D) -> Result<BufferProtection, D::Error> {
    Ok(BufferKeys::deserialize(keys)?.or(Protections::default().level0_rows))
}

/// Uses the fraction of a node's memory that is in use. Rates decrease from the low level, and writes are denied from
/// the high level.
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

/// Uses the fraction of a query node's memory that growing segments occupy. A rate never falls below `min_ratio` of its
/// configured value.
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

/// Uses the delay of a node's slowest channel.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TimeTickProtection {
    pub enabled: bool,
    /// Writes are denied at this delay (maxTimeTickDelay, in seconds there).
    pub max_delay_ms: u64,
}

impl Default for TimeTickProtection {
    fn default() -> Self {
        Self { enabled: false, max_delay_ms: 1_200_000 }
    }
}
