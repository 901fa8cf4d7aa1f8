//! The delegator serves reads for one vchannel. It consumes the WAL, holds the growing segments and the delete buffer,
//! and knows which node has each sealed segment. Visibility follows the rules of Milvus' query nodes, so a wrong
//! request from the coordinator shows up as missing, duplicated or resurrected rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::data::SegmentLevel;
use roost_state_machine::pb::messages::{InsertMessageHeader, MessageType};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::query::WatchDmChannelsRequest;
use tokio::sync::watch;

use super::segments::{RowSet, read_deletes, read_rows};
use super::{MilvusError, code};
use crate::message;
use crate::node::Node;
use crate::store::Row;
use crate::wal::{Wal, WalRecord};
use crate::world::World;

/// The node id in a route whose worker is unreachable.
const OFFLINE: i64 = -1;
/// Milvus: queryNode.waitTsafeStallTimeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The shard leader of one virtual channel.
pub struct Delegator {
    pub collection_id: i64,
    pub version: i64,
    vchannel: String,
    world: Arc<World>,
    wal: Arc<Wal>,
    state: Mutex<DelegatorState>,
    /// The kind of WAL that it reads, and the offset after the last consumed message.
    visible: watch::Sender<(WalName, u64)>,
    closed: watch::Sender<bool>,
}

#[derive(Default)]
pub(super) struct DelegatorState {
    /// The searchable partitions.
    pub partitions: BTreeSet<i64>,
    pub growing: BTreeMap<i64, GrowingSegment>,
    /// Segments whose inserts are ignored, because they are served as sealed segments or were dropped.
    pub excluded: BTreeSet<i64>,
    pub routes: BTreeMap<i64, SegmentRoute>,
    /// The delete buffer, in WAL order.
    pub deletes: Vec<Row>,
    pub target_version: i64,
    /// The row count of each sealed segment in the target.
    pub target: BTreeMap<i64, i64>,
    /// Whether the coordinator has synced a target version since the channel was watched.
    pub synced: bool,
    /// The time tick of the last schema change in the WAL.
    pub schema_tick: u64,
    /// The statistics version of each partition. A new delegator has none, regardless of its VchannelInfo.
    pub partition_statistics: BTreeMap<i64, i64>,
}

#[derive(Default)]
pub(super) struct GrowingSegment {
    pub partition_id: i64,
    pub start: Option<MsgPosition>,
    pub rows: RowSet,
    /// Rows up to this time tick were loaded from binlogs.
    pub saved_up_to: u64,
}

/// The worker that serves a sealed segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentRoute {
    pub node: i64,
    pub version: i64,
    pub partition_id: i64,
    pub readable: bool,
}

impl Delegator {
    /// Creates a delegator from a WatchDmChannels request, and starts consuming the WAL at the seek position.
    pub fn watch(node: &Node, request: &WatchDmChannelsRequest) -> Result<Arc<Self>, MilvusError> {
        let world = &node.world;
        let invalid = |reason: &str| MilvusError(code::INTERNAL, reason.to_owned());
        let info = request.infos.first().ok_or_else(|| invalid("no channel"))?;
        let vchannel = info.channel_name.clone();
        let seek = info.seek_position.clone().ok_or_else(|| MilvusError(2, "no seek position".to_owned()))?;
        let start = message::offset_of(&seek).ok_or_else(|| invalid("its seek position has no id"))?;
        let pchannel = vchannel.rsplit_once('_').map_or(vchannel.as_str(), |(pchannel, _)| pchannel);
        let wal = world.wals.get(pchannel).map_err(|error| invalid(&error.cause))?;
        let mut state = DelegatorState {
            partitions: request.partition_i_ds.iter().copied().collect(),
            excluded: info.flushed_segment_ids.iter().chain(&info.dropped_segment_ids).copied().collect(),
            target_version: request.target_version,
            target: request.sealed_segment_row_count.clone().into_iter().collect(),
            schema_tick: request.load_meta.as_ref().map_or(0, |meta| meta.schema_version),
            ..DelegatorState::default()
        };
        for id in info.unflushed_segment_ids.iter().chain(&info.level_zero_segment_ids) {
            let segment = request.segment_infos.get(id);
            let segment = segment.ok_or_else(|| invalid(&format!("segment {id} is named and not described")))?;
            let manifest = &segment.manifest_path;
            let deletes = read_deletes(&world.store, manifest, &segment.deltalogs, &[])?;
            state.deletes.extend(deletes);
            if segment.level() != SegmentLevel::L0 {
                let rows = read_rows(&world.store, manifest, segment.binlogs.get(..1).unwrap_or_default())?;
                let saved_up_to = segment.dml_position.as_ref().map_or(0, |position| position.timestamp);
                let partition_id = segment.partition_id;
                let start = segment.start_position.clone();
                let rows = RowSet::new(rows);
                state.growing.insert(*id, GrowingSegment { partition_id, start, rows, saved_up_to });
            }
        }
        let growing = &mut state.growing;
        let deletes = &state.deletes;
        for growing in growing.values_mut() {
            growing.rows.delete(deletes);
        }
        let delegator = Arc::new(Delegator {
            collection_id: request.collection_id,
            version: request.version,
            vchannel,
            world: world.clone(),
            wal,
            state: Mutex::new(state),
            visible: watch::Sender::new((seek.wal_name(), start)),
            closed: watch::Sender::new(false),
        });
        tokio::spawn(delegator.clone().consume(seek.timestamp, node.server_id(), node.is_v3()));
        Ok(delegator)
    }

    pub fn vchannel(&self) -> &str {
        &self.vchannel
    }

    pub(super) fn state(&self) -> MutexGuard<'_, DelegatorState> {
        self.state.lock()
    }

    pub(super) fn world(&self) -> &Arc<World> {
        &self.world
    }

    pub fn close(&self) {
        self.closed.send_replace(true);
    }

    /// Whether the WAL has messages that the delegator has not consumed yet.
    pub fn is_behind(&self) -> bool {
        let (kind, offset) = *self.visible.borrow();
        kind != self.wal.kind() || offset < *self.wal.end_offset().borrow()
    }

    /// When the WAL changes its kind, Milvus 2.6 skips the rest of the old one. It never reaches the new one if that is
    /// on another node.
    async fn consume(self: Arc<Self>, mut after: u64, server_id: Option<i64>, is_v3: bool) {
        let mut end = self.wal.end_offset();
        let mut closed = self.closed.subscribe();
        loop {
            let end_offset = *end.borrow_and_update();
            let (kind, offset) = *self.visible.borrow();
            let current = self.wal.kind();
            if kind == current || is_v3 {
                let records = self.wal.records_in(kind, offset, usize::MAX);
                let mut state = self.state.lock();
                for record in records.iter().filter(|record| record.time_tick > after) {
                    self.apply(&mut state, record);
                }
                drop(state);
                after = records.last().map_or(after, |last| last.time_tick.max(after));
                self.visible.send_replace((kind, records.last().map_or(0, |last| last.offset + 1).max(end_offset)));
            }
            if kind != current {
                if !is_v3 && self.wal.last_epoch().map(|epoch| epoch.server_id) != server_id {
                    return;
                }
                self.visible.send_replace((current, 0));
                continue;
            }
            tokio::select! {
                _ = end.changed() => {}
                _ = closed.wait_for(|closed| *closed) => return,
            }
        }
    }

    /// Waits until the delegator has consumed all that the WAL has now.
    async fn catch_up(&self) -> Result<(), MilvusError> {
        let kind = self.wal.kind();
        let end = *self.wal.end_offset().borrow();
        let mut visible = self.visible.subscribe();
        let caught_up = visible.wait_for(|visible| visible.0 == kind && visible.1 >= end);
        let stalled = |_| MilvusError(code::CHANNEL_NOT_AVAILABLE, format!("the tsafe of {} stalls", self.vchannel));
        tokio::time::timeout(STALL_TIMEOUT, caught_up).await.map(drop).map_err(stalled)
    }

    fn apply(&self, state: &mut DelegatorState, record: &WalRecord) {
        let properties = &record.message.properties;
        if message::vchannel(properties) != Some(self.vchannel()) {
            return;
        }
        match message::kind(properties) {
            Some(MessageType::Insert) => {
                let header: InsertMessageHeader = message::header(properties);
                for partition in header.partitions {
                    let id = partition.segment_assignment.unwrap_or_default().segment_id;
                    if state.excluded.contains(&id) {
                        continue;
                    }
                    let growing = state.growing.entry(id).or_default();
                    growing.partition_id = partition.partition_id;
                    if record.time_tick > growing.saved_up_to {
                        let position = || message::position(&self.vchannel, record);
                        growing.start.get_or_insert_with(position);
                        growing.rows.insert(message::rows(record));
                    }
                }
            }
            Some(MessageType::Delete) => {
                let deletes = message::rows(record);
                for growing in state.growing.values_mut() {
                    growing.rows.delete(&deletes);
                }
                for (id, route) in &mut state.routes {
                    match self.world.node(route.node) {
                        Some(node) => node.query_state().segments.delete(*id, &deletes),
                        // A copy that has missed a delete is not searched until the coordinator routes to it again.
                        None => (route.node, route.version) = (OFFLINE, 0),
                    }
                }
                state.deletes.extend(deletes);
            }
            Some(MessageType::AlterCollection | MessageType::SchemaChange) => state.schema_tick = record.time_tick,
            _ => {}
        }
    }

    /// Whether a target is synced and all its rows are routed to running workers.
    pub(super) fn is_serviceable(&self, state: &DelegatorState) -> bool {
        let is_routed = |id: &i64| state.routes.get(id).is_some_and(|route| self.world.node(route.node).is_some());
        let target_rows: i64 = state.target.values().sum();
        let routed_rows: i64 = state.target.iter().filter(|(id, _)| is_routed(id)).map(|(_, rows)| rows).sum();
        state.synced && routed_rows == target_rows && (target_rows > 0 || state.target.is_empty())
    }

    /// Catches up with the WAL, then returns all rows of these partitions. An empty list means all loaded partitions.
    pub async fn rows(&self, partitions: &[i64]) -> Result<Vec<Row>, MilvusError> {
        self.catch_up().await?;
        let state = self.state.lock();
        if !self.is_serviceable(&state) {
            return Err(MilvusError(code::CHANNEL_NOT_AVAILABLE, format!("{} is not serviceable", self.vchannel)));
        }
        if let Some(absent) = partitions.iter().find(|id| !state.partitions.contains(id)) {
            return Err(MilvusError(code::PARTITION_NOT_LOADED, format!("partition not loaded[partition={absent}]")));
        }
        let searched = if partitions.is_empty() { &state.partitions } else { &partitions.iter().copied().collect() };
        let mut rows = Vec::new();
        for growing in state.growing.values().filter(|growing| searched.contains(&growing.partition_id)) {
            rows.extend(growing.rows.iter());
        }
        let visible = |route: &SegmentRoute| route.readable && searched.contains(&route.partition_id);
        for (id, route) in state.routes.iter().filter(|(_, route)| visible(route)) {
            let segment_rows =
                self.world.node(route.node).and_then(|node| node.query_state().segments.rows(&self.world.store, *id));
            let not_found = || MilvusError(code::NODE_NOT_FOUND, format!("node {} has no segment {id}", route.node));
            rows.extend(segment_rows.ok_or_else(not_found)??);
        }
        Ok(rows)
    }
}
