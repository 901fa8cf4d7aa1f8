//! Builds a state with many sorted and indexed segments offline, and starts a cluster from its backup.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use roost_raft::machine::Machine;
use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::data::{Binlog, FieldBinlog};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::segment;
use roost_state_machine::state::engine::tables::{CHECKPOINTS, PCHANNEL_ROWS};
use roost_state_machine::state::streaming::pchannel::AddPChannels;
use roost_state_machine::state::{
    Command, CreateIndex, IndexCommand, IndexReply, LOGICAL_BITS, PChannelCommand, Reply, Roost,
};

use crate::cluster::Cluster;
use crate::env::BenchEnv;
use crate::offline::{NOW_MS, OfflineState, VECTOR_FIELD, collection};

/// The server id of the streaming node that owns all channels. The load generator acts as this node.
pub const OWNER: i64 = 7;
/// Number of SaveBinlogPaths calls that fill a segment. Each adds one binlog per column group and one stats log.
pub const SAVES: i64 = 5;
/// The id of each column group, with its field ids.
const GROUPS: [(i64, &[i64]); 3] = [(0, &[100, 0, 1]), (1, &[102, 103]), (VECTOR_FIELD, &[VECTOR_FIELD])];
const ROWS_PER_BINLOG: i64 = 50_000;
/// Larger than any id that the cluster allocates, but with the same encoded length.
const FIRST_ID: i64 = 1 << 60;
/// Each segment reserves ids for itself, its compaction input, its index build and its binlogs.
const IDS_PER_SEGMENT: i64 = 64;
const BASE_TS: u64 = NOW_MS << LOGICAL_BITS;

/// The metadata of a collection that its segments refer to.
pub struct CollectionMeta {
    pub collection_id: i64,
    pub partition_id: i64,
    pub vchannels: Vec<String>,
    pub index_id: i64,
    /// The ids of the prepared segments, which are assigned to the vchannels round-robin.
    pub segments: Vec<i64>,
}

pub fn segment_id(number: usize) -> i64 {
    FIRST_ID + number as i64 * IDS_PER_SEGMENT
}

/// Builds a state in which collection `i` has `sizes[i]` segments, each with `saves` binlogs per column group.
pub fn prepare(sizes: &[usize], saves: i64) -> Result<(OfflineState, Vec<CollectionMeta>)> {
    let mut state = OfflineState::new(Roost::APPLY_VERSION);
    let mut metas = create_collections(&mut state, sizes.len())?;
    // Real collections grow concurrently, so spread each collection's segment ids over the whole range.
    let order = sizes
        .iter()
        .enumerate()
        .flat_map(|(meta_idx, &size)| (0..size).map(move |nth| ((nth << 32) / size, meta_idx, nth)));
    let mut order: Vec<_> = order.collect();
    order.sort_unstable();
    for (number, (_, meta_idx, nth)) in order.into_iter().enumerate() {
        let (row, index) = indexed_segment(&metas[meta_idx], segment_id(number), nth);
        state.write(|txn| segment::insert(txn, &row, &files(row.id, saves), &[index]))?;
        metas[meta_idx].segments.push(row.id);
    }
    Ok((state, metas))
}

pub async fn start(env: &BenchEnv, settings: &str, state: OfflineState) -> Result<Cluster> {
    let backup = tempfile::NamedTempFile::new_in(&env.data_dir)?;
    state.save(backup.path())?;
    Cluster::from_backup(env, settings, backup.path()).await
}

/// Waits until the servers use less than half a core, because RocksDB compacts the restored rows for a while.
pub async fn wait_until_idle(cluster: &Cluster) -> Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_secs(2);
    const MAX_POLLS: u32 = 300;
    for _ in 0..MAX_POLLS {
        let before = cluster.cpu()?;
        tokio::time::sleep(POLL_INTERVAL).await;
        if cluster.cpu()? - before < POLL_INTERVAL / 2 {
            return Ok(());
        }
    }
    bail!("the servers do not come to rest")
}

/// Creates collections with an index each, and assigns their channels.
fn create_collections(state: &mut OfflineState, count: usize) -> Result<Vec<CollectionMeta>> {
    let mut metas = Vec::new();
    let mut pchannels = BTreeSet::new();
    for number in 0..count {
        let created = state.apply(Command::CreateCollection(collection(&format!("c{number}"))))?;
        let Reply::CollectionCreated { collection_id, .. } = created else { bail!("{created:?}") };
        let indexed = state.apply(Command::Index(IndexCommand::Create(index_command(collection_id))))?;
        let Reply::Index(IndexReply::Created { index_id, .. }) = indexed else { bail!("{indexed:?}") };
        let row = state.view().collection_by_id(collection_id)?.context("no collection")?;
        let partition_id = state.view().partitions(collection_id)?.first().context("no partition")?.id;
        pchannels.extend(row.pchannels);
        metas.push(CollectionMeta {
            collection_id,
            partition_id,
            vchannels: row.vchannels,
            index_id,
            segments: Vec::new(),
        });
    }
    state
        .apply(Command::PChannel(PChannelCommand::Add(AddPChannels { names: pchannels.iter().cloned().collect() })))?;
    state.write(|txn| {
        for name in &pchannels {
            let node = Some(store::StreamingNode { server_id: OWNER, ..Default::default() });
            let row = store::PChannel { node, ..PCHANNEL_ROWS.get_or_default(txn, name)? };
            PCHANNEL_ROWS.put(txn, name, &row);
        }
        for vchannel in metas.iter().flat_map(|meta| &meta.vchannels) {
            CHECKPOINTS.put(txn, vchannel, &store::Checkpoint { position: Some(position(vchannel, FIRST_ID)) });
        }
        Ok(())
    })?;
    Ok(metas)
}

fn index_command(collection_id: i64) -> CreateIndex {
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
        // Must not be later than the load timestamp, or the index definition would be resent to each node repeatedly.
        ts: 1,
    }
}

/// Returns the collection's segment number `ordinal` and its finished index. The first two segments of each vchannel
/// are small, like the leftovers of compaction.
fn indexed_segment(meta: &CollectionMeta, id: i64, ordinal: usize) -> (store::Segment, store::SegmentIndex) {
    let CollectionMeta { collection_id, partition_id, index_id, .. } = *meta;
    let vchannel = &meta.vchannels[ordinal % meta.vchannels.len()];
    let bytes = if ordinal < 2 * meta.vchannels.len() { 200 << 20 } else { 900 << 20 };
    let position_at = |id| Some(MsgPosition { msg_id: Vec::new(), ..position(vchannel, id) });
    let rows = SAVES * ROWS_PER_BINLOG;
    let segment = store::Segment {
        id,
        collection_id,
        partition_id,
        vchannel: vchannel.clone(),
        state: SegmentState::Flushed.into(),
        level: SegmentLevel::L1.into(),
        rows,
        start_position: position_at(id),
        dml_position: position_at(id + SAVES),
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

/// Returns a WAL position that increases with `id`.
pub fn position(vchannel: &str, id: i64) -> MsgPosition {
    let channel_name = vchannel.to_owned();
    let msg_id = id.to_le_bytes().to_vec();
    MsgPosition { channel_name, msg_id, timestamp: timestamp(id), ..Default::default() }
}

fn timestamp(id: i64) -> u64 {
    BASE_TS + id.abs_diff(FIRST_ID)
}

/// Returns the binlogs that a segment has after `saves` SaveBinlogPaths calls.
pub fn files(id: i64, saves: i64) -> store::SegmentFiles {
    let group = |number: usize, field_id, fields: &[i64]| {
        let file = |save: i64| {
            let log_id = id + 2 + number as i64 * SAVES + save;
            let size = (16 << 20) + log_id.wrapping_mul(0x9e37_79b9).rem_euclid(1 << 20);
            Binlog {
                entries_num: ROWS_PER_BINLOG,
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
