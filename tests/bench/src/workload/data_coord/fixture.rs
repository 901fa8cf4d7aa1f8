//! A cluster with many sorted and indexed segments, prepared as a backup.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use roost_core::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_core::pb::data::{Binlog, FieldBinlog};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::store;
use roost_core::state::tables::{CHECKPOINTS, PCHANNEL_ROWS};
use roost_core::state::{
    Command, CreateIndex, IndexCommand, IndexReply, LOGICAL_BITS, PChannelCommand, Reply, Roost, segment,
};
use roost_raft::machine::Machine;

use crate::cluster::Cluster;
use crate::lab::Lab;
use crate::offline::{NOW_MS, State, VECTOR_FIELD, collection};

/// The server id of the streaming node that owns all channels. The load plays its part.
pub const OWNER: i64 = 7;
/// Number of saves that fill a segment. Each adds a file to every group of columns, and one of statistics.
pub const SAVES: i64 = 5;
/// The groups of columns with their fields.
const GROUPS: [(i64, &[i64]); 3] = [(0, &[100, 0, 1]), (1, &[102, 103]), (VECTOR_FIELD, &[VECTOR_FIELD])];
const ROWS_OF_A_FILE: i64 = 50_000;
/// Above all ids that the cluster assigns, and as long when encoded.
const FIRST_ID: i64 = 1 << 60;
/// Ids of a segment, its input, its index and its files.
const IDS_OF_A_SEGMENT: i64 = 64;
const TS: u64 = NOW_MS << LOGICAL_BITS;

/// A collection, as far as its segments refer to it.
pub struct Home {
    pub collection_id: i64,
    pub partition_id: i64,
    pub vchannels: Vec<String>,
    pub index_id: i64,
    /// The prepared segments, on the vchannels in turn.
    pub segments: Vec<i64>,
}

/// Returns the id of the segment with this number.
pub fn segment_id(number: usize) -> i64 {
    FIRST_ID + number as i64 * IDS_OF_A_SEGMENT
}

/// Returns a state whose collections have these numbers of segments, each with the files of so many saves.
pub fn prepare(sizes: &[usize], saves: i64) -> Result<(State, Vec<Home>)> {
    let mut state = State::new(Roost::APPLY_VERSION);
    let mut homes = create(&mut state, sizes.len())?;
    // Collections grow at the same time, so the ids of each are spread over the whole range.
    let places =
        sizes.iter().enumerate().flat_map(|(home, &size)| (0..size).map(move |own| ((own << 32) / size, home, own)));
    let mut places: Vec<_> = places.collect();
    places.sort_unstable();
    for (number, (_, home, own)) in places.into_iter().enumerate() {
        let (row, index) = finished(&homes[home], segment_id(number), own);
        state.write(|txn| segment::insert(txn, &row, &files(row.id, saves), &[index]))?;
        homes[home].segments.push(row.id);
    }
    Ok((state, homes))
}

pub async fn start(lab: &Lab, settings: &str, state: State) -> Result<Cluster> {
    let backup = tempfile::NamedTempFile::new_in(&lab.data)?;
    state.save(backup.path())?;
    Cluster::restored(lab, settings, backup.path()).await
}

/// Waits until the servers use less than half a core, because RocksDB merges the restored rows for a while.
pub async fn rest(cluster: &Cluster) -> Result<()> {
    const LOOK: Duration = Duration::from_secs(2);
    for _ in 0..300 {
        let before = cluster.cpu()?;
        tokio::time::sleep(LOOK).await;
        if cluster.cpu()? - before < LOOK / 2 {
            return Ok(());
        }
    }
    bail!("the servers do not come to rest")
}

/// Creates collections with an index each, and assigns their channels.
fn create(state: &mut State, count: usize) -> Result<Vec<Home>> {
    let (mut homes, mut pchannels) = (Vec::new(), BTreeSet::new());
    for number in 0..count {
        let created = state.apply(Command::CreateCollection(collection(&format!("c{number}"))))?;
        let Reply::CollectionCreated { collection_id, .. } = created else { bail!("{created:?}") };
        let indexed = state.apply(Command::Index(IndexCommand::Create(index(collection_id))))?;
        let Reply::Index(IndexReply::Created { index_id, .. }) = indexed else { bail!("{indexed:?}") };
        let row = state.view().collection_by_id(collection_id)?.context("no collection")?;
        let partition_id = state.view().partitions(collection_id)?.first().context("no partition")?.id;
        pchannels.extend(row.pchannels);
        homes.push(Home { collection_id, partition_id, vchannels: row.vchannels, index_id, segments: Vec::new() });
    }
    state.apply(Command::PChannel(PChannelCommand::Add { names: pchannels.iter().cloned().collect() }))?;
    state.write(|txn| {
        for name in &pchannels {
            let node = Some(store::StreamingNode { server_id: OWNER, ..Default::default() });
            let row = store::PChannel { node, ..PCHANNEL_ROWS.get_or_default(txn, name)? };
            PCHANNEL_ROWS.put(txn, name, &row);
        }
        for vchannel in homes.iter().flat_map(|home| &home.vchannels) {
            CHECKPOINTS.put(txn, vchannel, &store::Checkpoint { position: Some(position(vchannel, FIRST_ID)) });
        }
        Ok(())
    })?;
    Ok(homes)
}

fn index(collection_id: i64) -> CreateIndex {
    let params = vec![("index_type".to_owned(), "HNSW".to_owned()), ("metric_type".to_owned(), "L2".to_owned())];
    CreateIndex {
        collection_id,
        field_id: VECTOR_FIELD,
        name: "vector".to_owned(),
        default_name: "vector".to_owned(),
        type_params: Vec::new(),
        index_params: params.clone(),
        user_params: params,
        is_auto: false,
        metric_is_default: false,
        // Not after the load, or each node would be sent the index's definition again and again.
        ts: 1,
    }
}

/// Returns the collection's segment number `own`, and its index. The first two of each vchannel are small, as merges
/// leave them.
fn finished(home: &Home, id: i64, own: usize) -> (store::Segment, store::SegmentIndex) {
    let Home { collection_id, partition_id, index_id, .. } = *home;
    let vchannel = &home.vchannels[own % home.vchannels.len()];
    let bytes = if own < 2 * home.vchannels.len() { 200 << 20 } else { 900 << 20 };
    let at = |id| Some(MsgPosition { msg_id: Vec::new(), ..position(vchannel, id) });
    let rows = SAVES * ROWS_OF_A_FILE;
    let segment = store::Segment {
        id,
        collection_id,
        partition_id,
        vchannel: vchannel.clone(),
        state: SegmentState::Flushed.into(),
        level: SegmentLevel::L1.into(),
        rows,
        start_position: at(id),
        dml_position: at(id + SAVES),
        storage_version: 2,
        sorted: true,
        compaction_from: vec![id - 1],
        disk_bytes: bytes,
        memory_bytes: bytes,
        files_revision: 1,
        ..Default::default()
    };
    let index = store::SegmentIndex {
        segment_id: id,
        index_id,
        collection_id,
        partition_id,
        build_id: id + 1,
        rows,
        state: IndexState::Finished.into(),
        version: 1,
        index_type: "HNSW".to_owned(),
        files: vec!["HNSW".to_owned(), "SLICE_META".to_owned()],
        ..Default::default()
    };
    (segment, index)
}

/// Returns a position that rises with the id.
pub fn position(vchannel: &str, id: i64) -> MsgPosition {
    let (channel_name, msg_id) = (vchannel.to_owned(), id.to_le_bytes().to_vec());
    MsgPosition { channel_name, msg_id, timestamp: timestamp(id), ..Default::default() }
}

fn timestamp(id: i64) -> u64 {
    TS + id.abs_diff(FIRST_ID)
}

/// Returns the files of a segment after some saves.
pub fn files(id: i64, saves: i64) -> store::SegmentFiles {
    let group = |number: usize, field_id, fields: &[i64]| {
        let file = |save: i64| {
            let log_id = id + 2 + number as i64 * SAVES + save;
            let size = (16 << 20) + log_id.wrapping_mul(0x9e37_79b9).rem_euclid(1 << 20);
            Binlog {
                entries_num: ROWS_OF_A_FILE,
                timestamp_from: timestamp(id + save),
                timestamp_to: timestamp(id + save + 1),
                log_id,
                log_size: size,
                memory_size: size + size / 8,
                field_null_counts: fields.iter().map(|field| (*field, 0)).collect(),
                ..Default::default()
            }
        };
        FieldBinlog {
            field_id,
            binlogs: (0..saves).map(file).collect(),
            child_fields: fields.to_vec(),
            format: String::new(),
        }
    };
    store::SegmentFiles {
        binlogs: GROUPS.iter().enumerate().map(|(number, (id, fields))| group(number, *id, fields)).collect(),
        statslogs: vec![group(GROUPS.len(), 100, &[])],
        ..Default::default()
    }
}
