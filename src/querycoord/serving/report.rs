//! Decodes a node's GetDataDistribution response (its *report*) and finds the collections that changed. A report always
//! lists all of the node's data, so only the needed fields are decoded.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::num::Wrapping;

use bytes::{Buf, Bytes};
use prost::Message;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::SegmentLevel;
use roost_state_machine::pb::query::{ChannelVersionInfo, GetDataDistributionRequest, LeaderViewStatus, SegmentDist};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstCodec;

use super::node::{QueryNodeError, check_status};
use super::node_data::{LoadedIndex, LoadedParts, LoadedSegment, NodeDist, ShardView};
use super::seek::seeker;

/// What the leader remembers of a node's last complete report.
#[derive(Debug, Default)]
pub struct ReportSummary {
    /// The time of the last change, in the node's own clock.
    pub modified_ts: i64,
    /// A hash of the data of each collection.
    pub collections: BTreeMap<i64, u64>,
    pub segments: usize,
    pub channels: usize,
    pub memory_mb: u32,
    /// Whether a delegator on the node is not ready yet.
    pub has_unready: bool,
    /// The greatest version in the report, which later actions must exceed.
    pub version: i64,
}

pub struct NodeReport {
    pub summary: ReportSummary,
    /// The data of the collections that differ from the previous report.
    pub changes: BTreeMap<i64, NodeDist>,
}

/// The needed fields of `GetDataDistributionResponse`.
#[derive(Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    status: Option<common::Status>,
    #[prost(message, repeated, tag = "3")]
    segments: Vec<Segment>,
    #[prost(message, repeated, tag = "4")]
    channels: Vec<ChannelVersionInfo>,
    #[prost(message, repeated, tag = "5")]
    views: Vec<View>,
    #[prost(int64, tag = "6")]
    modified_ts: i64,
    #[prost(double, tag = "7")]
    memory_mb: f64,
}

/// The needed fields of `SegmentVersionInfo`.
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
    #[prost(message, repeated, tag = "11")]
    statistics: Vec<MapKey>,
}

/// An entry of the map `index_info`.
#[derive(Hash, Message)]
struct IndexEntry {
    #[prost(message, required, tag = "2")]
    value: Index,
}

#[derive(Hash, Message)]
struct Index {
    #[prost(int64, tag = "1")]
    field: i64,
    #[prost(int64, tag = "4")]
    id: i64,
    #[prost(int64, tag = "8")]
    bytes: i64,
}

/// The needed fields of `LeaderView`, with maps decoded as entry lists.
#[derive(Message)]
struct View {
    #[prost(int64, tag = "1")]
    collection: i64,
    #[prost(string, tag = "2")]
    channel: String,
    #[prost(message, repeated, tag = "3")]
    routes: Vec<Route>,
    #[prost(message, repeated, tag = "5")]
    growing: Vec<MapKey>,
    #[prost(int64, tag = "6")]
    target: i64,
    #[prost(btree_map = "int64, int64", tag = "8")]
    partition_statistics: BTreeMap<i64, i64>,
    #[prost(message, required, tag = "9")]
    status: LeaderViewStatus,
}

#[derive(Hash, Message)]
struct Route {
    #[prost(int64, tag = "1")]
    segment: i64,
    #[prost(message, required, tag = "2")]
    dist: SegmentDist,
}

/// An entry of a map whose values are not needed.
#[derive(Hash, Message)]
struct MapKey {
    #[prost(int64, tag = "1")]
    id: i64,
}

/// Returns `None` for the empty response by which a node signals that nothing changed after `since`.
pub fn decode(bytes: &[u8], since: i64, previous: &ReportSummary) -> Result<Option<NodeReport>, QueryNodeError> {
    let response = Response::decode(bytes).map_err(|error| QueryNodeError::Unreachable(error.to_string()))?;
    let Response { status, mut segments, channels, views, modified_ts, memory_mb } = response;
    check_status(status.unwrap_or_default())?;
    if since != 0 && modified_ts == since && segments.is_empty() && channels.is_empty() && views.is_empty() {
        return Ok(None);
    }
    let mut summary =
        ReportSummary { modified_ts, channels: views.len(), memory_mb: memory_mb as u32, ..ReportSummary::default() };
    // Level 0 segments contain deletes and belong to their channel.
    segments.retain(|segment| segment.level != i32::from(SegmentLevel::L0));
    let versions: BTreeMap<String, i64> = channels.into_iter().map(|ch| (ch.channel, ch.version)).collect();
    let version_of = |view: &View| versions.get(&view.channel).copied().unwrap_or_default();
    let mut hashes = HashMap::<i64, Wrapping<u64>>::with_capacity(previous.collections.len());
    for segment in &segments {
        summary.version = summary.version.max(segment.version);
        summary.segments += 1;
        *hashes.entry(segment.collection).or_default() +=
            hash((segment.id, segment.version, hash_all(&segment.indexes), hash_all(&segment.statistics)));
    }
    for view in &views {
        let view_versions = view.routes.iter().map(|route| route.dist.version).chain([version_of(view), view.target]);
        summary.version = view_versions.fold(summary.version, i64::max);
        summary.has_unready |= !view.status.serviceable || view.status.catching_up_streaming_data;
        let lists = (hash_all(&view.routes), hash_all(&view.growing), &view.partition_statistics);
        *hashes.entry(view.collection).or_default() +=
            hash((&view.channel, version_of(view), view.target, view.status, lists));
    }
    summary.collections = hashes.into_iter().map(|(id, hash)| (id, hash.0)).collect();
    let mut old_hash = seeker(&previous.collections);
    let mut new_hash = seeker(&summary.collections);
    let modified = summary.collections.iter().filter(move |(id, hash)| old_hash(id) != Some(*hash));
    let released = previous.collections.iter().filter(move |(id, _)| new_hash(id).is_none());
    let mut changes: BTreeMap<i64, NodeDist> =
        modified.chain(released).map(|(id, _)| (*id, NodeDist::default())).collect();
    for Segment { id, collection, channel, version, indexes, statistics, .. } in segments {
        let Some(dist) = changes.get_mut(&collection) else { continue };
        dist.sealed.insert(id, LoadedSegment { channel: channel.into(), version, parts: parts(&indexes, &statistics) });
    }
    for view in views {
        let Some(dist) = changes.get_mut(&view.collection) else { continue };
        let shard = ShardView {
            version: version_of(&view),
            target: view.target,
            serviceable: view.status.serviceable,
            catching_up: view.status.catching_up_streaming_data,
            routes: view.routes.iter().map(|route| (route.segment, route.dist.node_id)).collect(),
            growing: view.growing.iter().map(|entry| entry.id).collect(),
            partition_statistics: view.partition_statistics,
        };
        dist.shards.insert(view.channel.into(), shard);
    }
    Ok(Some(NodeReport { summary, changes }))
}

fn parts(indexes: &[IndexEntry], statistics: &[MapKey]) -> LoadedParts {
    let loaded = |index: &Index| LoadedIndex { id: index.id, field: index.field, has_files: index.bytes > 0 };
    let indexes = indexes.iter().map(|entry| loaded(&entry.value));
    let mut parts =
        LoadedParts { indexes: indexes.collect(), statistics: statistics.iter().map(|field| field.id).collect() };
    parts.indexes.sort_unstable();
    parts
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// An order-independent hash, because the order varies between reports.
fn hash_all(values: &[impl Hash]) -> u64 {
    values.iter().map(hash).fold(0, u64::wrapping_add)
}

/// A gRPC codec that encodes the request normally but returns the response as raw bytes.
pub struct RawCodec;

type RequestCodec = ProstCodec<GetDataDistributionRequest, ()>;

impl Codec for RawCodec {
    type Encode = GetDataDistributionRequest;
    type Decode = Bytes;
    type Encoder = <RequestCodec as Codec>::Encoder;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> Self::Encoder {
        RequestCodec::raw_encoder(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self::Decoder {
        RawCodec
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::query::{FieldIndexInfo, GetDataDistributionResponse, LeaderView, SegmentVersionInfo};

    use super::*;

    #[test]
    fn only_changed_collections_are_returned() {
        let index_info = BTreeMap::from([(1, FieldIndexInfo { index_id: 40, ..Default::default() })]);
        let segment = |(id, collection)| SegmentVersionInfo {
            id,
            collection,
            index_info: index_info.clone(),
            ..Default::default()
        };
        let view = LeaderView {
            collection: 7,
            channel: "v".into(),
            segment_dist: [(1, SegmentDist { node_id: 2, version: 90 })].into(),
            growing_segments: [(5, Default::default())].into(),
            target_version: 30,
            status: Some(LeaderViewStatus { serviceable: true, ..Default::default() }),
            ..Default::default()
        };
        let segments = [(1, 7), (2, 7), (3, 8)].map(segment).into();
        let mut response = GetDataDistributionResponse { segments, leader_views: vec![view], ..Default::default() };
        let NodeReport { summary, changes } =
            decode(&response.encode_to_vec(), 0, &ReportSummary::default()).unwrap().unwrap();
        let shard = ShardView {
            target: 30,
            serviceable: true,
            routes: [(1, 2)].into_iter().collect(),
            growing: [5].into(),
            ..ShardView::default()
        };
        assert_eq!(
            (&changes[&7].shards["v"], changes[&8].sealed[&3].parts.indexes[0].id, summary.version),
            (&shard, 40, 90)
        );
        response.segments.pop();
        response.segments.reverse();
        assert_eq!(
            decode(&response.encode_to_vec(), 0, &summary).unwrap().unwrap().changes,
            [(8, NodeDist::default())].into()
        );
        response.leader_views[0].status = None;
        assert_eq!(decode(&response.encode_to_vec(), 0, &summary).unwrap().unwrap().changes.len(), 2);
    }
}
