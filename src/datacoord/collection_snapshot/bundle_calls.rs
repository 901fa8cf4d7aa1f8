//! The RPCs that export a snapshot into a bundle and restore a bundle, for clients, proxies and operators.

use std::sync::Arc;

use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_config::StoreLocation;
use roost_platform::objects::StorageClient;
use roost_platform::objects::bundle::{SnapshotFiles, SnapshotReader};
use roost_platform::objects::copier::CopyError;
use roost_state_machine::error::{Rejection, ok_status};
use roost_state_machine::limits::Limits;
use roost_state_machine::pb::milvus::{ExportSnapshotInfo, ExportSnapshotState};
use roost_state_machine::pb::schema::FieldSchema;
use roost_state_machine::pb::store::ExportStage;
use roost_state_machine::pb::{data, milvus};
use roost_state_machine::state::catalog::file_resource;
use roost_state_machine::state::catalog::name::check_collection;
use roost_state_machine::state::cluster::worker::{Feature, check_available};
use roost_state_machine::state::data::collection_snapshot::{
    BundleAddress, ExportSnapshot, RestoreBundle, RestoreSnapshot, SnapshotView,
};
use roost_state_machine::state::data::segment::is_v3_available;
use roost_state_machine::state::engine::reply::CollectionCreated;
use roost_state_machine::state::{DdlLimits, dialect};

use super::calls::RESPONSE_MARGIN;
use super::{current_names, definition, location, metadata_uri};
use crate::DataCoord;

const NO_SUCH_LOCATION: &str = "this cluster has no snapshot at that location; another cluster must export it first";

/// Lets a node of Milvus try the analyzers of these fields, because an invalid one stops a streaming node.
#[tonic::async_trait]
pub trait AnalyzerCheck: Send + Sync {
    async fn check(&self, call: &Call, fields: &[FieldSchema]) -> Result<(), CallError>;
}

fn require(value: &str, field: &str, method: &str) -> Result<(), Rejection> {
    if value.is_empty() { Err(Rejection::invalid(format!("{field} is required for {method}"))) } else { Ok(()) }
}

impl DataCoord {
    pub async fn export_snapshot_by_name(
        &self,
        request: &CallContext<milvus::ExportSnapshotRequest>,
    ) -> Result<milvus::ExportSnapshotResponse, CallError> {
        let milvus::ExportSnapshotRequest { name, db_name, collection_name, target_s3_path, external_spec, .. } =
            &request.message;
        self.check_snapshot_name(request.database(db_name), collection_name, name)?;
        require(collection_name, "collection_name", "export snapshot")?;
        let collection_id = self.collection(request, db_name, collection_name).await?.id;
        let job_id = self.begin_export(&request.call, (collection_id, name), target_s3_path, external_spec).await?;
        Ok(milvus::ExportSnapshotResponse { status: Some(ok_status()), job_id })
    }

    pub(crate) async fn export_snapshot_by_id(
        &self,
        request: &CallContext<data::ExportSnapshotRequest>,
    ) -> Result<data::ExportSnapshotResponse, CallError> {
        let data::ExportSnapshotRequest { name, collection_id, target_s3_path, external_spec, .. } = &request.message;
        let job_id = self.begin_export(&request.call, (*collection_id, name), target_s3_path, external_spec).await?;
        Ok(data::ExportSnapshotResponse { status: Some(ok_status()), job_id })
    }

    /// Returns the job's id.
    pub(crate) async fn begin_export(
        &self,
        call: &Call,
        (collection_id, name): (i64, &str),
        target: &str,
        spec: &str,
    ) -> Result<i64, CallError> {
        require(target, "target_s3_path", "export snapshot")?;
        let config = self.config.get();
        let target = StoreLocation::complete_uri(target, &config.object_storage);
        let uri = format!("{}/exports/{}", target.trim_end_matches('/'), random_uuid());
        location::of_root(&config, &uri, spec)?;
        let address = BundleAddress { uri, spec: spec.to_owned() };
        let command = ExportSnapshot { collection_id, name: name.to_owned(), address };
        Ok(self.metastore.propose(call, command).await?.id)
    }

    pub async fn export_state_for_client(
        &self,
        request: &CallContext<milvus::GetExportSnapshotStateRequest>,
    ) -> Result<milvus::GetExportSnapshotStateResponse, CallError> {
        let info = self.export_info(&request.call, request.message.job_id).await?;
        Ok(milvus::GetExportSnapshotStateResponse { status: Some(ok_status()), info: Some(info) })
    }

    pub(crate) async fn export_state_for_proxy(
        &self,
        request: &CallContext<data::GetExportSnapshotStateRequest>,
    ) -> Result<data::GetExportSnapshotStateResponse, CallError> {
        let info = self.export_info(&request.call, request.message.job_id).await?;
        Ok(data::GetExportSnapshotStateResponse { status: Some(ok_status()), info: Some(info) })
    }

    async fn export_info(&self, call: &Call, job_id: i64) -> Result<ExportSnapshotInfo, CallError> {
        if job_id <= 0 {
            return Err(Rejection::invalid("valid snapshot export job_id is required").into());
        }
        let view = self.metastore.view(call).await?;
        let job = SnapshotView::new(view.as_ref()).export(job_id)?;
        let job = job.ok_or_else(|| Rejection::invalid(format!("snapshot export job {job_id} not found")))?;
        let state = match job.stage() {
            ExportStage::Completed => ExportSnapshotState::ExportSnapshotCompleted,
            ExportStage::Failed => ExportSnapshotState::ExportSnapshotFailed,
            ExportStage::Copying | ExportStage::Unspecified => ExportSnapshotState::ExportSnapshotExecuting,
        };
        let is_complete = job.stage() == ExportStage::Completed;
        let percent = job.copied_files.saturating_mul(99).checked_div(job.files).unwrap_or(0);
        let end_ms = if job.has_ended() { job.ended_ms } else { self.clock.now_ms() };
        let snapshot_metadata_uri = if is_complete { metadata_uri(&job) } else { String::new() };
        let (db_name, collection_name) = current_names(&view, job.collection_id, (job.database, job.collection))?;
        Ok(ExportSnapshotInfo {
            job_id,
            snapshot_name: job.snapshot_name,
            db_name,
            collection_name,
            state: state.into(),
            progress: if is_complete { 100 } else { i32::try_from(percent).unwrap_or_default() },
            reason: job.reason,
            start_time: job.begun_ms,
            time_cost: end_ms.saturating_sub(job.begun_ms),
            total_files: job.files.cast_signed(),
            copied_files: job.copied_files.cast_signed(),
            snapshot_metadata_uri,
            total_bytes: if is_complete { job.copied_bytes.cast_signed() } else { 0 },
        })
    }

    pub async fn restore_bundle_for_client(
        &self,
        request: &CallContext<milvus::RestoreExternalSnapshotRequest>,
    ) -> Result<milvus::RestoreExternalSnapshotResponse, CallError> {
        let message = &request.message;
        let target = (request.database(&message.db_name), message.target_collection_name.as_str());
        let job_id = self
            .begin_bundle_restore(&request.call, &message.snapshot_metadata_uri, &message.external_spec, target)
            .await?;
        Ok(milvus::RestoreExternalSnapshotResponse { status: Some(ok_status()), job_id })
    }

    /// Returns the job's id, which is also that of the new collection.
    pub(crate) async fn begin_bundle_restore(
        &self,
        call: &Call,
        uri: &str,
        spec: &str,
        target: (&str, &str),
    ) -> Result<i64, CallError> {
        require(uri, "snapshot_metadata_uri", "restore external snapshot")?;
        if target.1.is_empty() {
            return Err(Rejection::missing("target collection name is required").into());
        }
        check_collection(target.1)?;
        if let Some(files) = location::of_snapshot(uri) {
            let view = self.metastore.view(call).await?;
            let is_own = uri == self.snapshot_location(files.collection_id, files.id);
            let row = SnapshotView::new(view.as_ref()).get(files.id)?.filter(|_| is_own);
            drop(view);
            return match row {
                Some(row) => self.begin_restore(call, (row.collection_id, &row.name), target).await,
                None => self.reject_restore(call, Rejection::invalid(NO_SUCH_LOCATION)).await,
            };
        }
        match Box::pin(self.prepare_bundle_restore(call, uri, spec, target)).await {
            Ok(command) => {
                let result = self.metastore.propose(call, command).await.map(|created| created.collection_id);
                result.map_err(|error| error.map(|reason| reason.with_alias_database(target.0)))
            }
            Err(CallError::Rejected(reason)) => self.reject_restore(call, reason).await,
            Err(error) => Err(error),
        }
    }

    /// Returns the job's id instead if an earlier leader has accepted this request.
    async fn reject_restore(&self, call: &Call, reason: Rejection) -> Result<i64, CallError> {
        Ok(self.metastore.reject::<CollectionCreated>(call, reason).await?.collection_id)
    }

    /// Returns the location that DescribeSnapshot reports. No file is there, but this cluster restores it.
    pub(super) fn snapshot_location(&self, collection_id: i64, id: i64) -> String {
        let cluster_id = self.metastore.raft().cluster_id();
        location::snapshot_uri(&self.config.get(), &cluster_id, SnapshotFiles { collection_id, id })
    }

    async fn prepare_bundle_restore(
        &self,
        call: &Call,
        uri: &str,
        spec: &str,
        (database, new_name): (&str, &str),
    ) -> Result<Box<RestoreBundle>, CallError> {
        check_available(self.metastore.view(call).await?.as_ref(), Feature::Snapshots)?;
        let config = self.config.get();
        let (settings, files) = location::of_metadata(&config, uri, spec)?;
        let open = async { SnapshotReader::open(StorageClient::connect_for_copies(&settings).await?, files).await };
        let deadline = call.deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(call.deadline);
        let reader = match tokio::time::timeout_at(deadline.into(), open).await {
            Ok(Ok(reader)) => Ok(reader),
            Ok(Err(CopyError::Permanent(detail))) => Err(Rejection::invalid(detail)),
            Ok(Err(CopyError::Transient(detail))) => Err(Rejection::Unavailable { detail }),
            Err(_) => Err(Rejection::Unavailable { detail: "its store does not answer".to_owned() }),
        };
        let reader = reader.map_err(|reason| reason.context("failed to read external snapshot data"))?;
        self.check_bundle(&reader, new_name)?;
        let collection = reader.definition.collection.clone().unwrap_or_default();
        if let Some(analyzers) = self.analyzers.get() {
            let fields = collection.decoded_schema()?.fields;
            analyzers.check(call, &fields).await?;
        }
        self.sync_file_resources_for(call, &collection).await?;
        Ok(Box::new(RestoreBundle {
            address: BundleAddress { uri: uri.to_owned(), spec: spec.to_owned() },
            files_dir: reader.files_dir.to_owned(),
            definition: reader.definition.encode_to_vec(),
            restore: RestoreSnapshot {
                collection_id: files.collection_id,
                name: reader.name,
                database: database.to_owned(),
                new_name: new_name.to_owned(),
                ts: self.metastore.timestamp(call).await?,
                limits: DdlLimits::from(&config.limits),
            },
        }))
    }

    /// QueryCoord has the check, and depends on this crate.
    pub fn set_analyzer_check(&self, check: Arc<dyn AnalyzerCheck>) {
        self.analyzers.get_or_init(|| check);
    }

    fn check_bundle(&self, reader: &SnapshotReader, new_name: &str) -> Result<(), CallError> {
        let view = self.metastore.local_view()?;
        let config = self.config.get();
        let has_storage_v3 = is_v3_available(view.as_ref())?;
        let limits = Limits { has_storage_v3, ..config.limits.with_dialect(dialect(view.as_ref())?) };
        definition::check(&reader.definition, new_name, &limits, &config.milvus.default_partition_name)?;
        // A streaming node exits at a missing resource, and apply looks only if the cluster has ever had one.
        let schema = reader.definition.collection.clone().unwrap_or_default().decoded_schema()?;
        let known = file_resource::list(view.as_ref())?.resources;
        match file_resource::names_in_schema(&schema).iter().find(|name| known.iter().all(|one| one.name != **name)) {
            Some(name) => Err(Rejection::invalid(format!("file resource {name} not found")).into()),
            None => Ok(()),
        }
    }
}

/// A UUID of version 4, as Milvus names its bundles.
fn random_uuid() -> String {
    let digits = |count: usize| format!("{:0count$x}", rand::random::<u64>() >> (64 - 4 * count));
    format!("{}-{}-4{}-8{}-{}", digits(8), digits(4), digits(3), digits(3), digits(12))
}
