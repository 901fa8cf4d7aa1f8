//! Answers for one virtual channel: reads its log, holds what grows and what was deleted, and knows which node has each
//! sealed segment. What can be read follows the rules of Milvus' query nodes; a wrong order of the coordinator's shows
//! as rows that are missing, doubled or undeleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::segments::{Rows, read};
use super::{Refusal, code};
use crate::message;
use crate::store::Row;
use crate::wal::{Record, Wal};
use crate::world::World;
use roost_core::pb::data::SegmentLevel;
use roost_core::pb::messages::{InsertMessageHeader, MessageType};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::query::WatchDmChannelsRequest;

/// The node of a route whose worker could not be reached.
const OFFLINE: i64 = -1;

/// The shard leader of one virtual channel.
pub struct Delegator {
    pub collection_id: i64,
    pub version: i64,
    vchannel: String,
    world: Arc<World>,
    wal: Arc<Wal>,
    state: Mutex<State>,
    /// The offset after the last message that was taken in.
    read: watch::Sender<u64>,
    ended: watch::Sender<bool>,
}

#[derive(Default)]
pub(super) struct State {
    /// Those that can be searched.
    pub partitions: BTreeSet<i64>,
    pub growing: BTreeMap<i64, Growing>,
    /// Growing segments whose rows are read elsewhere, or were dropped.
    pub done: BTreeSet<i64>,
    pub routes: BTreeMap<i64, Route>,
    /// In the order of the log.
    pub deletes: Vec<Row>,
    pub target_version: i64,
    /// Rows of each sealed segment of the target.
    pub target: BTreeMap<i64, i64>,
    /// A target was made the readable one since the channel is watched.
    pub synced: bool,
    /// When the schema last changed, by the log.
    pub schema_tick: u64,
    /// The version of each partition's statistics. A new delegator has none, whatever its channel's info names.
    pub partition_statistics: BTreeMap<i64, i64>,
}

#[derive(Default)]
pub(super) struct Growing {
    pub partition_id: i64,
    pub start: Option<MsgPosition>,
    pub rows: Rows,
    /// Rows up to here came from files.
    pub saved_up_to: u64,
}

/// Where a sealed segment is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub node: i64,
    pub version: i64,
    pub partition_id: i64,
    pub readable: bool,
}

impl Delegator {
    /// Takes in what the coordinator says of the channel; the log is read from then on.
    pub fn watch(world: &Arc<World>, request: &WatchDmChannelsRequest) -> Result<Arc<Self>, Refusal> {
        let wrong = |said: &str| Refusal(code::OTHER, said.to_owned());
        let info = request.infos.first().ok_or_else(|| wrong("no channel"))?;
        let vchannel = info.channel_name.clone();
        let from = info.seek_position.clone().ok_or_else(|| Refusal(2, "no seek position".to_owned()))?;
        let start = message::offset_of(&from).ok_or_else(|| wrong("its seek position has no id"))?;
        let pchannel = vchannel.rsplit_once('_').map_or(vchannel.as_str(), |(pchannel, _)| pchannel);
        let wal = world.wals.get(pchannel).map_err(|refused| wrong(&refused.cause))?;
        let mut state = State {
            partitions: request.partition_i_ds.iter().copied().collect(),
            done: info.flushed_segment_ids.iter().chain(&info.dropped_segment_ids).copied().collect(),
            target_version: request.target_version,
            target: request.sealed_segment_row_count.clone().into_iter().collect(),
            schema_tick: request.load_meta.as_ref().map_or(0, |meta| meta.schema_version),
            ..State::default()
        };
        for id in info.unflushed_segment_ids.iter().chain(&info.level_zero_segment_ids) {
            let segment = request.segment_infos.get(id);
            let segment = segment.ok_or_else(|| wrong(&format!("segment {id} is named and not described")))?;
            let deletes = read(&world.store, &segment.deltalogs)?;
            state.deletes.extend(deletes);
            if segment.level() != SegmentLevel::L0 {
                let rows = read(&world.store, segment.binlogs.get(..1).unwrap_or_default())?;
                let saved_up_to = segment.dml_position.as_ref().map_or(0, |position| position.timestamp);
                let (partition_id, start) = (segment.partition_id, segment.start_position.clone());
                let rows = Rows::of(rows);
                state.growing.insert(*id, Growing { partition_id, start, rows, saved_up_to });
            }
        }
        let (growing, deletes) = (&mut state.growing, &state.deletes);
        growing.values_mut().for_each(|growing| growing.rows.delete(deletes));
        let delegator = Arc::new(Delegator {
            collection_id: request.collection_id,
            version: request.version,
            vchannel,
            world: world.clone(),
            wal,
            state: Mutex::new(state),
            read: watch::Sender::new(start),
            ended: watch::Sender::new(false),
        });
        tokio::spawn(delegator.clone().follow(from.timestamp));
        Ok(delegator)
    }

    pub fn vchannel(&self) -> &str {
        &self.vchannel
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn world(&self) -> &Arc<World> {
        &self.world
    }

    pub fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Whether it is behind its log.
    pub fn is_behind(&self) -> bool {
        *self.read.borrow() < *self.wal.end().borrow()
    }

    async fn follow(self: Arc<Self>, after: u64) {
        let (mut end, mut ended) = (self.wal.end(), self.ended.subscribe());
        loop {
            end.mark_unchanged();
            let read = self.wal.read(*self.read.borrow(), usize::MAX);
            if let Some(last) = read.last() {
                let mut state = self.state.lock();
                for record in read.iter().filter(|record| record.time_tick > after) {
                    self.take(&mut state, record);
                }
                drop(state);
                self.read.send_replace(last.offset + 1);
            }
            tokio::select! {
                _ = end.changed() => {}
                _ = ended.wait_for(|ended| *ended) => return,
            }
        }
    }

    fn take(&self, state: &mut State, record: &Record) {
        let properties = &record.message.properties;
        if message::vchannel(properties) != Some(self.vchannel()) {
            return;
        }
        match message::kind(properties) {
            Some(MessageType::Insert) => {
                let header: InsertMessageHeader = message::header(properties);
                for partition in header.partitions {
                    let id = partition.segment_assignment.unwrap_or_default().segment_id;
                    if state.done.contains(&id) {
                        continue;
                    }
                    let growing = state.growing.entry(id).or_default();
                    growing.partition_id = partition.partition_id;
                    if record.time_tick > growing.saved_up_to {
                        let place = || message::position(&self.vchannel, record.offset, record.time_tick);
                        growing.start.get_or_insert_with(place);
                        growing.rows.insert(message::rows(record));
                    }
                }
            }
            Some(MessageType::Delete) => {
                let deletes = message::rows(record);
                state.growing.values_mut().for_each(|growing| growing.rows.delete(&deletes));
                for (id, route) in &mut state.routes {
                    match self.world.node(route.node) {
                        Some(node) => node.reads().segments.delete(*id, &deletes),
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

    /// Whether searches are answered.
    pub(super) fn is_serviceable(&self, state: &State) -> bool {
        let routed = |id: &i64| state.routes.get(id).is_some_and(|route| self.world.node(route.node).is_some());
        let due: i64 = state.target.values().sum();
        let there: i64 = state.target.iter().filter(|(id, _)| routed(id)).map(|(_, rows)| rows).sum();
        state.synced && there == due && (due > 0 || state.target.is_empty())
    }

    /// Returns all rows of these partitions, including everything that the log contains now. An empty list stands for
    /// all loaded partitions.
    pub async fn rows(&self, partitions: &[i64]) -> Result<Vec<Row>, Refusal> {
        let end = *self.wal.end().borrow();
        let _ = self.read.subscribe().wait_for(|read| *read >= end).await;
        let state = self.state.lock();
        if !self.is_serviceable(&state) {
            return Err(Refusal(code::CHANNEL_NOT_AVAILABLE, format!("{} is not serviceable", self.vchannel)));
        }
        if let Some(absent) = partitions.iter().find(|id| !state.partitions.contains(id)) {
            return Err(Refusal(code::PARTITION_NOT_LOADED, format!("partition not loaded[partition={absent}]")));
        }
        let searched = if partitions.is_empty() { &state.partitions } else { &partitions.iter().copied().collect() };
        let mut rows = Vec::new();
        for growing in state.growing.values().filter(|growing| searched.contains(&growing.partition_id)) {
            rows.extend(growing.rows.iter());
        }
        let read = |route: &Route| route.readable && searched.contains(&route.partition_id);
        for (id, route) in state.routes.iter().filter(|(_, route)| read(route)) {
            let found = self.world.node(route.node).and_then(|node| node.reads().segments.rows(*id));
            let gone = || Refusal(code::NODE_NOT_FOUND, format!("node {} has no segment {id}", route.node));
            rows.extend(found.ok_or_else(gone)?);
        }
        Ok(rows)
    }
}
