//! Lifecycle steps for Storage V3, TEXT and added functions. They change the one collection that all steps use.
//! Simulated nodes verify long TEXT values whenever they read a segment, so each check of the rows covers them.

use anyhow::Result;
use prost::Message;
use roost_state_machine::pb::common::{KeyValuePair, SegmentState};
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::data::{GetRecoveryInfoRequestV2, SegmentInfo, SegmentLevel, VchannelInfo};
use roost_state_machine::pb::milvus::alter_collection_schema_request::action::Op;
use roost_state_machine::pb::milvus::alter_collection_schema_request::{Action, AddRequest, FieldInfo};
use roost_state_machine::pb::milvus::{
    AlterCollectionSchemaRequest, DescribeCollectionRequest, GetCollectionStatisticsRequest,
};
use roost_state_machine::pb::schema::{DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_state_machine::pb::sim::{Knobs, Power};

use super::checks::{Promise, insist};
use super::world::{DATA_NODE, STREAMING_NODES, World};
use crate::storage::live_segments_at;
use crate::support::client::{channel, check_status, with_timeout};
use crate::workload::rows::COLLECTION;

const TEXT_FIELD: &str = "story";
const INPUT_FIELD: &str = "title";
/// A collection may have only a few vector fields.
const OUTPUT_FIELDS: [&str; 2] = ["scores", "more_scores"];
const TOLERANCES: [&str; 2] = ["object_storage.gc_drop_tolerance_ms", "object_storage.gc_missing_tolerance_ms"];

fn pairs(list: &[(&str, &str)]) -> Vec<KeyValuePair> {
    list.iter().map(|&(key, value)| KeyValuePair { key: key.into(), value: value.into() }).collect()
}

fn new_field(name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema { name: name.into(), data_type: data_type.into(), nullable: true, ..Default::default() }
}

impl World<'_> {
    /// Upgrades the workers. Returns false if the cluster cannot use these features now.
    pub async fn prepare_storage_v3(&mut self) -> Result<bool> {
        // Real nodes cannot read their own V3 segments from a local store.
        Ok(!self.has_older_version()
            && !self.has_troubled_workers
            && !self.env.has_real_nodes
            && self.upgrade_workers().await?)
    }

    pub async fn set_storage_v3(&mut self, is_on: bool) -> Result<()> {
        self.backup = None;
        self.writes_v3 = is_on;

        self.site
            .command(&format!("config set tasks.storage_v3={is_on} compaction.storage_upgrade_interval_ms=1000"))
            .await?;
        self.configure_streaming_nodes().await
    }

    /// Only real nodes read settings. Faults reset this knob until the next cure, which mixes the formats further.
    pub async fn configure_streaming_nodes(&self) -> Result<()> {
        let knobs = Knobs { storage_v3: self.writes_v3, ..Knobs::default() };
        for number in STREAMING_NODES {
            self.sim.set_knobs(number, knobs).await?;
        }
        Ok(())
    }

    pub async fn switch_storage(&mut self, should_wait: bool) -> Result<()> {
        if !self.prepare_storage_v3().await? {
            return Ok(());
        }
        self.insert().await?;
        self.set_storage_v3(!self.writes_v3).await?;
        self.delete_rows().await?;
        self.flush().await?;
        self.insert().await?;
        if !should_wait {
            return Ok(());
        }
        let version = if self.writes_v3 || self.has_text() { 3 } else { 2 };
        insist(Promise::Work, async || {
            let result = self.check_segments("rewritten", |segment| segment.storage_version == version).await;
            // Segments are rewritten automatically only while V3 is on.
            if result.is_err() && !self.writes_v3 {
                let _ = self.site.try_command(&format!("compaction run {COLLECTION}")).await;
            }
            result
        })
        .await?;
        self.site.check_files().await?;
        self.check_rows().await
    }

    /// Checks the collection's flushed segments with rows.
    pub async fn check_segments(&self, what: &str, holds: impl Fn(&SegmentInfo) -> bool) -> Result<(), String> {
        let mut segments =
            live_segments_at(&self.site.any_healthy().internal).await.map_err(|err| format!("{err:?}"))?;
        segments.retain(|segment| segment.collection_id == self.collection.collection_id);
        segments.retain(|segment| segment.state() == SegmentState::Flushed && segment.level() != SegmentLevel::L0);
        segments
            .iter()
            .find(|segment| !holds(segment))
            .map_or(Ok(()), |segment| Err(format!("not {what}: {segment:?}")))
    }

    pub fn field_id(&self, name: &str) -> Option<i64> {
        Some(self.collection.schema.as_ref()?.fields.iter().find(|field| field.name == name)?.field_id)
    }

    pub fn has_text(&self) -> bool {
        self.field_id(TEXT_FIELD).is_some()
    }

    /// Adds the field unless it exists. `bm25` is the function that computes it.
    async fn ensure_field(&mut self, field: FieldSchema, bm25: Option<FunctionSchema>) -> Result<()> {
        self.backup = None;
        let mut info = FieldInfo { field_schema: Some(field.encode_to_vec()), ..Default::default() };
        if bm25.is_some() {
            info.extra_params = pairs(&[("index_type", "SPARSE_INVERTED_INDEX"), ("metric_type", "BM25")]);
        }
        let add = AddRequest { field_infos: vec![info], func_schema: Vec::from_iter(bm25), ..Default::default() };
        let action = Some(Action { op: Some(Op::AddRequest(add)) });
        let request = AlterCollectionSchemaRequest { collection_name: COLLECTION.into(), action, ..Default::default() };
        insist(Promise::Progress, async || {
            let outcome = with_timeout(self.site.client().milvus.alter_collection_schema(request.clone())).await;
            self.check_field_added(&field.name, format!("{outcome:?}")).await
        })
        .await
    }

    pub async fn add_text(&mut self) -> Result<()> {
        if self.has_text() || !self.prepare_storage_v3().await? {
            return Ok(());
        }
        self.set_storage_v3(true).await?;
        // The field is refused until all segments are V3.
        self.flush().await?;
        let is_v3 = |segment: &SegmentInfo| segment.storage_version == 3;
        insist(Promise::Work, async || self.check_segments("rewritten", is_v3).await).await?;
        self.ensure_field(new_field(TEXT_FIELD, DataType::Text), None).await?;
        self.insert().await?;
        self.flush().await?;
        self.site.check_files().await
    }

    pub async fn add_function(&mut self, restarted: Option<usize>) -> Result<()> {
        let Some(name) = OUTPUT_FIELDS.into_iter().find(|name| self.field_id(name).is_none()) else { return Ok(()) };
        if !self.prepare_storage_v3().await? {
            return Ok(());
        }
        // `enable_match` makes statistics tasks run beside the backfill.
        let type_params = pairs(&[("max_length", "99"), ("enable_analyzer", "true"), ("enable_match", "true")]);
        self.ensure_field(FieldSchema { type_params, ..new_field(INPUT_FIELD, DataType::VarChar) }, None).await?;
        self.insert().await?;
        let function = FunctionSchema {
            name: format!("bm25_{name}"),
            r#type: FunctionType::Bm25.into(),
            input_field_names: vec![INPUT_FIELD.into()],
            output_field_names: vec![name.into()],
            ..Default::default()
        };
        let output = FieldSchema { nullable: false, ..new_field(name, DataType::SparseFloatVector) };
        let before = insist(Promise::Progress, async || self.target_channels().await).await?;
        self.ensure_field(output, Some(function)).await?;
        if insist(Promise::Progress, async || self.proxies_see(name).await).await? {
            let early = |reason| Promise::Rows.violation(format!("{name} can be searched too early: {reason}"));
            self.check_backfill(name).await.map_err(early)?;
        }
        let after = insist(Promise::Progress, async || self.target_channels().await).await?;
        let mut replaced = before.iter().flat_map(|channel| &channel.dropped_segment_ids);
        let returned = replaced.find(|id| after.iter().any(|channel| channel.flushed_segment_ids.contains(id)));
        Promise::Rows.require(returned.is_none(), || format!("the replaced segment {returned:?} is searched again"))?;
        if let Some(node) = restarted {
            self.restart(node).await?;
        }
        self.delete_rows().await?;
        self.flush().await?;
        insist(Promise::Work, async || self.check_backfill(name).await).await?;
        let hidden = || format!("proxies do not see {name} after its backfill");
        insist(Promise::Work, async || self.proxies_see(name).await?.then_some(()).ok_or_else(hidden)).await?;
        self.check_rows().await
    }

    async fn proxies_see(&self, field: &str) -> Result<bool, String> {
        let request = DescribeCollectionRequest { collection_name: COLLECTION.into(), ..Default::default() };
        let response = with_timeout(self.site.client().rootcoord.describe_collection(request)).await;
        let response = response.map_err(|error| format!("{error:?}"))?;
        check_status(response.status).map_err(|error| format!("{error:?}"))?;
        Ok(response.schema.unwrap_or_default().fields.iter().any(|known| known.name == field))
    }

    /// Returns the segments that query nodes are to search, and those that they are not.
    async fn target_channels(&self) -> Result<Vec<VchannelInfo>, String> {
        let mut datacoord = DataCoordClient::new(channel(&self.site.any_healthy().internal));
        let request = GetRecoveryInfoRequestV2 { collection_id: self.collection.collection_id, ..Default::default() };
        let info = with_timeout(datacoord.get_recovery_info_v2(request)).await.map_err(|error| format!("{error:?}"))?;
        check_status(info.status).map_err(|error| format!("{error:?}"))?;
        Ok(info.channels)
    }

    async fn check_backfill(&self, output: &str) -> Result<(), String> {
        let id = self.field_id(output).unwrap_or_default();
        let has_output = |segment: &SegmentInfo| segment.binlogs.iter().any(|group| group.child_fields.contains(&id));
        self.check_segments("backfilled", has_output).await?;
        let request = GetCollectionStatisticsRequest { collection_name: COLLECTION.into(), ..Default::default() };
        let response = with_timeout(self.site.client().milvus.get_collection_statistics(request)).await;
        let stats = response.map_err(|error| format!("{error:?}"))?.stats;
        let count = |kind: &str| stats.iter().find(|pair| pair.key == format!("schema_version_{kind}_segments"));
        match (count("consistent"), count("total")) {
            (Some(done), Some(total)) if done.value == total.value => Ok(()),
            _ => Err(format!("after the backfill the statistics are {stats:?}")),
        }
    }

    /// With the shipped tolerances, no LOB file becomes old enough to be deleted within a run.
    pub async fn collect_eagerly(&mut self) -> Result<()> {
        if self.has_troubled_workers {
            return self.run_gc().await;
        }
        self.flush().await?;
        // A pending sort protects all recent LOB files.
        insist(Promise::Work, async || self.check_segments("sorted", |segment| segment.is_sorted).await).await?;
        self.sim.power(DATA_NODE, Power::Stopped).await?;
        self.run_gc_without_tolerance().await?;
        self.sim.power(DATA_NODE, Power::Running).await?;
        self.site.check_files().await?;
        self.check_rows().await
    }

    /// No worker may write meanwhile, because files that are not reported yet would be deleted.
    pub async fn run_gc_without_tolerance(&self) -> Result<()> {
        self.site.command(&format!("config set {}", TOLERANCES.map(|key| format!("{key}=0")).join(" "))).await?;
        // It is rejected while GC is on hold.
        let _ = self.site.try_command("gc run --wait").await;
        self.site.command(&format!("config unset {}", TOLERANCES.join(" "))).await.map(drop)
    }
}
