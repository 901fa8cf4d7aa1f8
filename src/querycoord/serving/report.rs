//! Reads a node's answer to GetDataDistribution, and finds the collections that have changed. A node always reports all
//! of its data, so only the needed fields are decoded.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstCodec;

use super::held::{Builds, Held, Sealed, Shard};
use super::node::{Trouble, checked};
use crate::pb::common;
use crate::pb::data::SegmentLevel;
use crate::pb::query::{ChannelVersionInfo, GetDataDistributionRequest, LeaderView};

/// What the leader remembers of a node's last complete report.
#[derive(Debug, Default)]
pub struct Summary {
    /// The node's own time of its last change.
    pub changed: i64,
    /// A hash of the data of each collection.
    pub collections: BTreeMap<i64, u64>,
    pub segments: usize,
    pub channels: usize,
    pub memory_mb: u32,
    /// Whether a delegator on the node is not ready yet.
    pub has_unready: bool,
    /// The greatest version in the report, which later orders must exceed.
    pub version: i64,
}

pub struct Report {
    pub summary: Summary,
    /// The data of the collections that differ from the previous report.
    pub changes: Vec<(i64, Held)>,
}

/// The needed fields of `GetDataDistributionResponse`.
#[derive(Message)]
struct Answer {
    #[prost(message, optional, tag = "1")]
    status: Option<common::Status>,
    #[prost(message, repeated, tag = "3")]
    segments: Vec<Segment>,
    #[prost(message, repeated, tag = "4")]
    channels: Vec<ChannelVersionInfo>,
    #[prost(message, repeated, tag = "5")]
    views: Vec<LeaderView>,
    #[prost(int64, tag = "6")]
    changed: i64,
    #[prost(double, tag = "7")]
    memory_mb: f64,
}

/// Those of `SegmentVersionInfo`.
#[derive(Message)]
struct Segment {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    collection: i64,
    #[prost(string, tag = "4")]
    channel: String,
    #[prost(int64, tag = "5")]
    version: i64,
    #[prost(message, repeated, tag = "7")]
    indexes: Vec<IndexEntry>,
    #[prost(int32, tag = "8")]
    level: i32,
}

/// An entry of the map `index_info`.
#[derive(Message)]
struct IndexEntry {
    #[prost(message, required, tag = "2")]
    value: Index,
}

#[derive(Message)]
struct Index {
    #[prost(int64, tag = "5")]
    build: i64,
}

/// Returns `None` for the short answer that means that nothing has changed after `since`.
pub fn read(bytes: &[u8], since: i64, previous: &Summary) -> Result<Option<Report>, Trouble> {
    let answer = Answer::decode(bytes).map_err(|error| Trouble::Unreachable(error.to_string()))?;
    let Answer { status, segments, channels, views, changed, memory_mb } = answer;
    checked(status.unwrap_or_default())?;
    if since != 0 && changed == since && segments.is_empty() && channels.is_empty() && views.is_empty() {
        return Ok(None);
    }
    let mut summary = Summary { changed, channels: views.len(), memory_mb: memory_mb as u32, ..Summary::default() };
    let mut all = BTreeMap::<i64, Held>::new();
    // Level 0 segments contain deletes and belong to their channel.
    for segment in segments.into_iter().filter(|segment| segment.level != i32::from(SegmentLevel::L0)) {
        (summary.version, summary.segments) = (summary.version.max(segment.version), summary.segments + 1);
        let mut builds: Builds = segment.indexes.iter().map(|entry| entry.value.build).collect();
        builds.sort_unstable();
        let sealed = Sealed { channel: segment.channel.into(), builds };
        all.entry(segment.collection).or_default().sealed.insert(segment.id, sealed);
    }
    let versions: BTreeMap<String, i64> = channels.into_iter().map(|one| (one.channel, one.version)).collect();
    for LeaderView { collection, channel, segment_dist, growing_segments, target_version, status, .. } in views {
        let (status, version) = (status.unwrap_or_default(), versions.get(&channel).copied().unwrap_or_default());
        let used = segment_dist.values().map(|place| place.version).chain([version, target_version]);
        summary.version = used.fold(summary.version, i64::max);
        summary.has_unready |= !status.serviceable || status.catching_up_streaming_data;
        let shard = Shard {
            version,
            target: target_version,
            serviceable: status.serviceable,
            catching_up: status.catching_up_streaming_data,
            routes: segment_dist.into_iter().map(|(id, place)| (id, place.node_id)).collect(),
            growing: growing_segments.into_keys().collect(),
        };
        all.entry(collection).or_default().shards.insert(channel.into(), shard);
    }
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    summary.collections = all.iter().map(|(id, held)| (*id, hasher.hash_one(held))).collect();
    let released = previous.collections.keys().filter(|id| !summary.collections.contains_key(id));
    let different = all.into_iter().filter(|(id, _)| previous.collections.get(id) != summary.collections.get(id));
    let changes = different.chain(released.map(|id| (*id, Held::default()))).collect();
    Ok(Some(Report { summary, changes }))
}

/// Sends the request, and returns the bytes of the answer.
pub struct Undecoded;

type Requests = ProstCodec<GetDataDistributionRequest, ()>;

impl Codec for Undecoded {
    type Encode = GetDataDistributionRequest;
    type Decode = Bytes;
    type Encoder = <Requests as Codec>::Encoder;
    type Decoder = Undecoded;

    fn encoder(&mut self) -> Self::Encoder {
        Requests::raw_encoder(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self::Decoder {
        Undecoded
    }
}

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }
}
