//! Reads the committed state of a loaded collection, and its target.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use litemap::LiteMap;
use roost_datacoord::recovery::recovery_info_since;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::vector::{vector_bytes, vector_fields};
use roost_state_machine::state::{View, idle_timeout, physical_ms};

use super::super::node_data::Distribution;
use super::super::replacements::Replacements;
use super::super::target::QueryTarget;

pub(super) struct CollectionMeta {
    pub load: store::Load,
    /// The committed serving state: the delegators and partitions that proxies are told about.
    pub recorded: store::Serving,
    /// The streaming node that owns each vchannel's WAL.
    pub owners: BTreeMap<String, i64>,
    /// How long the collection stays on query nodes without a search. `None` means forever.
    pub idle_timeout: Option<Duration>,
    /// The size of one vector, by the id of its field.
    vector_fields: LiteMap<i64, i64>,
    /// The ids of the JSON fields whose statistics are to be loaded.
    json_fields: Vec<i64>,
}

impl CollectionMeta {
    pub fn read(view: &View<'_>, row: &store::Collection, load: store::Load, json_shredding: bool) -> io::Result<Self> {
        let mut owners = BTreeMap::new();
        for (vchannel, pchannel) in row.vchannels.iter().zip(&row.pchannels) {
            if let Some(node) = view.pchannel(pchannel)?.and_then(|row| row.node) {
                owners.insert(vchannel.clone(), node.server_id);
            }
        }
        let schema = row.decoded_schema()?;
        let vector_fields = vector_fields(&schema).map(|field| (field.field_id, vector_bytes(field))).collect();
        let is_json = |field: &&FieldSchema| field.data_type() == DataType::Json;
        let json_fields = schema.fields.iter().filter(is_json).map(|field| field.field_id);
        let json_fields = json_fields.filter(|id| json_shredding && load.fields.contains(id)).collect();
        let database = view.database_by_id(row.database_id)?.unwrap_or_default();
        let idle_timeout = idle_timeout(row, &database);
        Ok(CollectionMeta { load, recorded: view.serving(row.id)?, owners, idle_timeout, vector_fields, json_fields })
    }

    /// Returns the partitions that the load includes, ascending.
    pub fn read_partitions(&self, view: &View<'_>) -> io::Result<Vec<i64>> {
        let partitions = view.partitions(self.load.collection_id)?.into_iter().map(|partition| partition.id);
        Ok(partitions.filter(|partition| self.load.includes(*partition)).collect())
    }

    /// Returns the load's creation time in Unix nanoseconds, which is comparable with target versions.
    pub fn load_started(&self) -> i64 {
        i64::try_from(Duration::from_millis(physical_ms(self.load.created_ts)).as_nanos()).unwrap_or_default()
    }

    /// Builds a target with version 0. Returns `None` until the collection's creation has reached the WAL.
    pub fn read_target(
        &self,
        view: &View<'_>,
        old: Option<&QueryTarget>,
        dist: &Distribution,
    ) -> io::Result<Option<QueryTarget>> {
        let id = self.load.collection_id;
        let partitions = self.read_partitions(view)?;
        let now_ms = view.clock_ms()?;
        // The clock may have leapt past the drop tolerance, so it counts from the previous target.
        let recovery = recovery_info_since(view, id, &[], old.map_or(now_ms, |old| old.read_ms.min(now_ms)))?;
        let Some(mut new) = QueryTarget::from_recovery(recovery, partitions, 0) else { return Ok(None) };
        new.read_ms = now_ms;
        new.vector_fields = self.vector_fields.keys().copied().collect();
        let mut indexes = view.indexes_with_successors(id)?;
        new.replacements = Replacements::new(&indexes, &new.vector_fields);
        indexes.retain(|index| new.replacements.is_served(index));
        let vector_indexes = indexes.iter().filter(|index| self.vector_fields.contains_key(&index.field_id));
        let late = vector_indexes.filter(|index| index.created_ts > self.load.created_ts || index.succession.is_some());
        // The sum grows with each change, whichever field has the greatest id.
        new.late_index = late.map(|index| index.succession_or_own().last_id).reduce(i64::wrapping_add);
        // All that the nodes have of an adopted load is older than its time, and none of it is left over.
        new.load_started = if self.load.is_adopted { 0 } else { self.load_started() };
        let vector_bytes =
            Vec::from_iter(indexes.iter().map(|index| self.vector_fields.get(&index.field_id).copied().unwrap_or(0)));
        let indexes = indexes.iter().map(|index| index.id).collect();
        new.add_indexes(indexes, &vector_bytes, old, |segment, index| view.tasks().index(segment, index))?;
        new.add_statistics(&self.json_fields, old, |segment| view.segments().files(segment))?;
        if let Some(old) = old {
            inherit_retired(old, dist, &mut new);
        }
        mark_dropped(view, dist, &mut new)?;
        Ok(Some(new))
    }
}

/// Keeps naming what `old` has retired to the delegators that skip `old`. Their reports cannot replace this: a new
/// growing segment does not count as a change of a node's distribution.
fn inherit_retired(old: &QueryTarget, dist: &Distribution, new: &mut QueryTarget) {
    // A delegator that was started with a target reports its version minus one.
    for delegator in dist.delegators.iter().filter(|delegator| delegator.shard.target < old.version - 1) {
        if let Some((new, old)) = new.channels.get_mut(&*delegator.channel).zip(old.channels.get(&*delegator.channel)) {
            new.inherit_retired(old);
        }
    }
}

/// Marks growing segments as retired if they were dropped so long ago that DataCoord no longer lists them. Delegators
/// may still search them, although their rows are now in other segments.
fn mark_dropped(view: &View<'_>, dist: &Distribution, new: &mut QueryTarget) -> io::Result<()> {
    for delegator in &dist.delegators {
        let Some(channel) = new.channels.get_mut(&*delegator.channel) else { continue };
        for segment in &delegator.shard.growing {
            let is_dropped = |row: store::Segment| row.state() == SegmentState::Dropped;
            if !channel.retired.contains(segment) && view.segments().get(*segment)?.is_some_and(is_dropped) {
                channel.info.dropped_segment_ids.push(*segment);
                channel.retired.insert(*segment);
            }
        }
    }
    Ok(())
}
