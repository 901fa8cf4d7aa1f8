//! Starts an import job: validates it, broadcasts it to the WALs, and creates the scan tasks (Milvus' pre-import).

use std::fmt;

use prost::Message;
use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_TASKS, OPEN_IMPORTS};
use super::{MAX_IMPORT_FILES, MAX_IMPORTS, Submitted, end};
use crate::error::Rejection;
use crate::pb::common::{MsgBase, MsgType, ReplicateConfiguration};
use crate::pb::internal::ImportFile;
use crate::pb::schema::CollectionSchema;
use crate::pb::store::{self, CollectionState, ImportStage};
use crate::state::cluster::id;
use crate::state::cluster::worker::{self, Feature};
use crate::state::data::task::TaskRules;
use crate::state::engine::limits::{MAX_BROADCAST_BYTES, MAX_PROPERTIES, test_scaled};
use crate::state::engine::tables::{BROADCAST_MESSAGES, COLLECTIONS, PARTITIONS, REPLICATION};
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// The prefix of Milvus' error messages when an import cannot start right now.
const ERROR_CONTEXT: &str = "failed to broadcast import: failed to validate import request";
/// The partition id that stands for all partitions.
const ALL_PARTITIONS: i64 = -1;

/// Begins an import. The reply contains the id of the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitImport {
    pub collection_id: i64,
    /// The partitions for the rows. All partitions if the collection has a partition key.
    pub partitions: Vec<i64>,
    /// An encoded `schema.CollectionSchema` without system fields.
    pub schema: Vec<u8>,
    /// The paths of each file. Some formats store each column under its own path.
    pub files: Vec<Vec<String>>,
    pub options: Vec<(String, String)>,
    /// Whether the files contain deletes.
    pub is_l0: bool,
    /// How long the job may take, or 0 for no limit.
    pub timeout_ms: u64,
}

/// Starts a two-phase job, whose rows become visible only after `Commit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitImportInTwoPhases {
    pub import: Box<SubmitImport>,
}

impl Apply for SubmitImport {
    const NAME: &'static str = "import_submit";
    type Reply = Submitted;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Submitted, ApplyError> {
        self.start(ctx, false)
    }
}

impl fmt::Display for SubmitImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import submit collection={} files={}", self.collection_id, self.files.len())
    }
}

impl Apply for SubmitImportInTwoPhases {
    const NAME: &'static str = "import_submit_in_two_phases";
    type Reply = Submitted;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Submitted, ApplyError> {
        self.import.start(ctx, true)
    }
}

impl fmt::Display for SubmitImportInTwoPhases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.import, f)
    }
}

impl SubmitImport {
    pub(super) fn start(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        has_two_phases: bool,
    ) -> Result<Submitted, ApplyError> {
        self.validate()?;
        if has_two_phases {
            worker::use_feature(ctx, Feature::TwoPhaseImport)?;
        }
        check_not_replicating(ctx.txn)?;
        let is_created = |row: &store::Collection| row.state() == CollectionState::Created;
        let collection = COLLECTIONS.get(ctx.txn, &self.collection_id)?.filter(is_created);
        let collection = collection.ok_or(Rejection::CollectionIdNotFound { id: self.collection_id })?;
        for partition in &self.partitions {
            let is_wildcard = self.is_l0 && *partition == ALL_PARTITIONS;
            if !is_wildcard && PARTITIONS.get(ctx.txn, &(self.collection_id, *partition))?.is_none() {
                return Err(Rejection::PartitionNotFound { partition: partition.to_string() }.into());
            }
        }
        if OPEN_IMPORTS.page(ctx.txn, &(), None, test_scaled(MAX_IMPORTS))?.len() >= test_scaled(MAX_IMPORTS) {
            return Err(Rejection::ImportLimit.context(ERROR_CONTEXT).into());
        }
        // The ids of the files follow the id of the job.
        let count = u32::try_from(self.files.len()).unwrap_or(u32::MAX).saturating_add(1);
        let job_id = id::alloc(ctx, count)?;
        let file = |(paths, id): (&Vec<String>, i64)| ImportFile { id, paths: paths.clone() };
        let files: Vec<ImportFile> = self.files.iter().zip(job_id.saturating_add(1)..).map(file).collect();
        let message = store::ImportMessage {
            base: Some(MsgBase { msg_type: MsgType::Import.into(), ..MsgBase::default() }),
            collection_name: collection.name.clone(),
            collection_id: collection.id,
            partition_ids: self.partitions.clone(),
            options: self.options.iter().cloned().collect(),
            files: files.clone(),
            schema: Some(decode_schema(&self.schema)?),
            job_id,
            ..store::ImportMessage::default()
        };
        outbox::import_submitted(ctx, &collection, message)?;
        let property = |(key, value): &(String, String)| store::Property { key: key.clone(), value: value.clone() };
        let options = self.options.iter().map(property).collect();
        IMPORT_INPUTS.put(ctx.txn, &job_id, &store::ImportInput { schema: self.schema.clone(), files, options });
        let job = store::ImportJob {
            id: job_id,
            collection_id: collection.id,
            collection_name: collection.name,
            partitions: self.partitions.clone(),
            vchannels: collection.vchannels,
            stage: ImportStage::Announced.into(),
            created_ms: ctx.now_ms,
            deadline_ms: if self.timeout_ms == 0 { 0 } else { ctx.now_ms.saturating_add(self.timeout_ms) },
            is_l0: self.is_l0,
            has_two_phases,
            ..store::ImportJob::default()
        };
        IMPORT_JOBS.put(ctx.txn, &job_id, &job);
        OPEN_IMPORTS.put(ctx.txn, &job_id, &store::Present {});
        ctx.events.push(Event::ImportsChanged { job: job_id });
        Ok(Submitted { job: job_id })
    }

    /// Runs the checks that need no state.
    fn validate(&self) -> Result<(), Rejection> {
        let count = self.files.len();
        if count == 0 || self.files.iter().any(|paths| paths.iter().all(String::is_empty)) {
            return Err(Rejection::invalid("import request is empty"));
        }
        if count > MAX_IMPORT_FILES {
            let detail =
                format!("The max number of import files should not exceed {MAX_IMPORT_FILES}, but got {count}");
            return Err(Rejection::ImportInvalid { detail });
        }
        if self.partitions.is_empty() {
            return Err(Rejection::missing("partition not specified"));
        }
        let options: usize = self.options.iter().map(|(key, value)| key.len() + value.len()).sum();
        let bytes = self.schema.len() + options + self.files.iter().flatten().map(String::len).sum::<usize>();
        if bytes > MAX_BROADCAST_BYTES || self.options.len() > MAX_PROPERTIES {
            let detail = format!("an import of {bytes} bytes, at most {MAX_BROADCAST_BYTES}");
            return Err(Rejection::ParameterTooLarge { detail });
        }
        Ok(())
    }
}

fn decode_schema(schema: &[u8]) -> Result<CollectionSchema, Rejection> {
    CollectionSchema::decode(schema).map_err(|error| Rejection::invalid(format!("the schema of an import: {error}")))
}

/// Rejects imports while the WAL is replicated, because the other clusters do not have the files.
fn check_not_replicating(read: &dyn Read) -> Result<(), ApplyError> {
    let Some(row) = REPLICATION.get(read, &())? else { return Ok(()) };
    match ReplicateConfiguration::decode(row.configuration.as_slice()) {
        Ok(configuration) if configuration.clusters.len() <= 1 => Ok(()),
        _ => {
            let detail = "import in replicating cluster is not supported yet".to_owned();
            Err(Rejection::NotSupported { detail }.context(ERROR_CONTEXT).into())
        }
    }
}

/// Starts the scan stage once every WAL has the import message. `data_ts` is the message's largest timestamp. If it is
/// 0, the job fails, because its rows would have no timestamp.
pub(crate) fn on_submit_acked(
    ctx: &mut CommandContext<'_, '_>,
    broadcast: i64,
    data_ts: u64,
) -> Result<(), ApplyError> {
    let Some(message) = BROADCAST_MESSAGES.get(ctx.txn, &broadcast)? else { return Ok(()) };
    let Ok(store::ImportMessage { job_id, .. }) = store::ImportMessage::decode(message.payload.as_slice()) else {
        return Ok(());
    };
    let is_new = |job: &store::ImportJob| job.stage() == ImportStage::Announced;
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &job_id)?.filter(is_new) else { return Ok(()) };
    if data_ts == 0 {
        return end::set_failed(ctx, job, "the logs returned no time for the import");
    }
    create_scan_tasks(ctx, job, data_ts)
}

/// Creates the tasks that count the rows of a job's files.
pub(crate) fn create_scan_tasks(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::ImportJob,
    data_ts: u64,
) -> Result<(), ApplyError> {
    let job_id = job.id;
    let files = IMPORT_INPUTS.get_or_default(ctx.txn, &job_id)?.files.len();
    let positions: Vec<u32> = (0u32..).take(files).collect();
    let scans = positions.chunks(TaskRules::read(ctx.txn)?.files_per_scan as usize);
    job.tasks_left = u32::try_from(scans.len()).unwrap_or(u32::MAX);
    let first = id::alloc(ctx, job.tasks_left)?;
    for (positions, id) in scans.zip(first..) {
        let file = |&position: &u32| store::ImportedFile { position, ..store::ImportedFile::default() };
        let files = positions.iter().map(file).collect();
        let task = store::ImportTask { id, job_id, files, ..store::ImportTask::default() };
        IMPORT_TASKS.put(ctx.txn, &(job_id, id), &task);
    }
    job.data_ts = data_ts;
    job.set_stage(ImportStage::Scanning);
    IMPORT_JOBS.put(ctx.txn, &job_id, &job);
    ctx.events.push(Event::ImportsChanged { job: job_id });
    Ok(())
}
