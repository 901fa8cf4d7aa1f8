//! Describes problems with the object store, garbage collection and data node tasks.

use std::collections::BTreeMap;

use roost_config::StorageKind;
use roost_datacoord::{DataCoordFinding, RejectedSave, StoreFault, task_name};
use roost_platform::objects::sample;
use roost_state_machine::pb::store::{self, TaskFailure};
use roost_state_machine::state::catalog::name::QualifiedName;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;
use roost_state_machine::state::data::segment::collection_of;

use super::draft::{ProblemDraft, degraded, sentence, with_period};
use super::serving::has_lost_channels;
use super::{
    CHECKPOINT_LAG, Diagnosis, FILE_RESOURCES, FILES_MISSING, GC_FAILING, GC_HELD, IMPORT_FAILING, INDEX_FAILING,
    OBJECT_STORE, SAVE_REJECTED, STORAGE_FORMAT, TASKS_FAILING, TASKS_LATE,
};
use crate::monitor::finding::Finding;

const STORE: &str = "object store";
const GARBAGE: &str = "garbage collection";
const RESTART_HINT: &str = "restart the Roost nodes one at a time: they read these settings only when they start";

/// Extracts the code and message from an S3 or Azure XML error. Other errors are returned whole.
fn brief_error(error: &str) -> String {
    let element = |name: &str| Some(error.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0);
    match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => with_period(&format!("{code}: {message}")),
        (Some(code), None) => with_period(code),
        _ => with_period(error),
    }
}

impl Diagnosis<'_> {
    pub(super) fn data_problems(&self, finding: &DataCoordFinding, all: &[Finding]) -> Vec<ProblemDraft> {
        let is_store_lost = |draft: &Finding| {
            matches!(
                draft,
                Finding::Data(DataCoordFinding::Store(StoreFault::Unreachable(_) | StoreFault::AccessDenied(_)))
            )
        };
        let draft = match finding {
            DataCoordFinding::TasksFailing { failures, .. } => return self.failing_tasks(failures),
            DataCoordFinding::IndexFailed { collection_id, index_id, reason, .. } => {
                self.failed_index(*collection_id, *index_id, reason)
            }
            DataCoordFinding::WorkOverdue { .. } if all.iter().any(|draft| matches!(draft, Finding::NoDataNode)) => {
                None
            }
            DataCoordFinding::WorkOverdue { collection_id, description: task, age_ms, cause, misses_rows, .. } => {
                let effect = if *misses_rows { "an added function cannot be searched" } else { "searches get slower" };
                self.late_tasks(
                    *collection_id,
                    effect,
                    &format!("{task} is unfinished after {} s: {cause}", age_ms / 1000),
                )
            }
            DataCoordFinding::Store(fault) => Some(self.store_problem(fault)),
            DataCoordFinding::FilesMissing(files) => Some(self.missing_files(files)),
            DataCoordFinding::GcRunFailed { .. } if all.iter().any(is_store_lost) => None,
            DataCoordFinding::GcRunFailed { run, error, ended_ms } => Some(gc_failed(*run, error, *ended_ms)),
            DataCoordFinding::GcHeld { reason, blocker, is_reviewed } => {
                Some(gc_held(reason, blocker.as_ref(), *is_reviewed))
            }
            DataCoordFinding::CheckpointLag { .. } if has_lost_channels(all) => None,
            DataCoordFinding::CheckpointLag { vchannel, checkpoint_ms, lag_ms } => {
                Some(self.checkpoint_lag(vchannel, *checkpoint_ms, *lag_ms))
            }
            DataCoordFinding::SaveRejected(save) => self.rejected_save(save),
            DataCoordFinding::DamagedManifest { segment, reason } => Some(damaged_manifest(*segment, reason)),
            DataCoordFinding::ImportFailing { job, reason } => Some(failing_import(*job, reason)),
            DataCoordFinding::ResourceSyncFailing { nodes, reason } => Some(missing_resources(*nodes, reason)),
        };
        Vec::from_iter(draft)
    }

    /// Returns the database name and the collection name.
    fn collection_name(&self, collection_id: i64) -> Option<(String, String)> {
        let collection = self.view.collection_by_id(collection_id).ok()??;
        Some((self.view.database_by_id(collection.database_id).ok()??.name, collection.name))
    }

    fn store_problem(&self, fault: &StoreFault) -> ProblemDraft {
        let storage = self.storage;
        let store = match storage.kind {
            StorageKind::Local => format!("The folder {}", storage.root_path),
            _ => format!("The store at {} (bucket {})", storage.address, storage.bucket),
        };
        let draft = degraded(OBJECT_STORE, STORE);
        let draft = match fault {
            StoreFault::AccessDenied(error) => draft
                .title(
                    "The object store refuses Roost's access key, so indexes, compactions and deletions of files fail",
                )
                .cause(format!("{store} answers: {}", brief_error(error)))
                .remedy(self.key_remedy()),
            StoreFault::Unreachable(error) => draft
                .title("The object store cannot be used, so no file is deleted, and Milvus' nodes may fail too")
                .cause(format!("{store} cannot be listed: {}", brief_error(error)))
                .remedy(format!(
                    "Start the store, create the bucket or folder, or repair the network; Roost tries again by itself. \
                     If the settings under object_storage are wrong, correct them and {RESTART_HINT}."
                )),
            StoreFault::ReadOnly(error) => draft
                .title("Roost cannot write to the object store, so another cluster could delete this one's files")
                .cause(format!("{store} does not take the cluster's marker: {}", brief_error(error)))
                .remedy("Let Roost write to the folder roost_clusters below the root path. It tries again by itself."),
        };
        draft.command("config show object_storage")
    }

    fn missing_files(&self, files: &str) -> ProblemDraft {
        degraded(FILES_MISSING, STORE)
            .title("The object store lacks recorded files, so their rows cannot be loaded or restored")
            .cause(format!("Files are missing in {}: {files}.", sample::describe_location(self.storage)))
            .remedy(
                "If Milvus' nodes use another store, bucket or root path, correct object_storage and restart the Roost \
                 nodes. Otherwise put the files back, or drop the collections, indexes or snapshots that lack them. \
                 Then let a dry run look again.",
            )
            .command("config show object_storage")
            .command("gc run --dry-run --wait --timeout 600")
    }

    fn key_remedy(&self) -> String {
        let storage = self.storage;
        if storage.iam {
            return "Give the identity of Roost's machines or pods (object_storage.iam) access to the bucket. \
                    Roost tries again by itself."
                .to_owned();
        }
        let settings = match (&storage.secret_access_key_file, storage.gcp_credential.expose().is_empty()) {
            (_, false) => "object_storage.gcp_credential",
            (Some(_), true) => "object_storage.access_key_id and the file object_storage.secret_access_key_file",
            (None, true) => "object_storage.access_key_id and object_storage.secret_access_key",
        };
        let has_both_files = storage.access_key_id_file.is_some() && storage.secret_access_key_file.is_some();
        let next_step = if has_both_files || storage.gcp_credential_file.is_some() {
            "Roost reads the files of keys again by itself, unless a new address or bucket awaits a restart"
        } else {
            "Then send the nodes SIGHUP, or restart them one at a time if the key is in a variable"
        };
        format!(
            "Put a valid key for this bucket into {settings} of every Roost node. {next_step}. \
             If Milvus' nodes have the same key (minio.accessKeyID, minio.secretAccessKey), change it there too, \
             and restart them."
        )
    }

    /// Returns one problem for each index, and one for all other tasks of the collection.
    fn failing_tasks(&self, failures: &[TaskFailure]) -> Vec<ProblemDraft> {
        let mut by_index = BTreeMap::<i64, Vec<&TaskFailure>>::new();
        for failure in failures {
            by_index.entry(failure.index_id).or_default().push(failure);
        }
        by_index.values().filter_map(|failures| self.retrying_task(failures)).collect()
    }

    fn retrying_task(&self, failures: &[&TaskFailure]) -> Option<ProblemDraft> {
        let last = failures.iter().max_by_key(|failure| failure.at_ms)?;
        let TaskFailure { collection_id, index_id, segment_id, count, node, reason, .. } = last;
        let worker = self.workers.iter().find(|worker| worker.id == *node);
        let host = worker.map(|w| format!(" (host {}, {})", w.hostname, w.address)).unwrap_or_default();
        let others = match failures.len() {
            1 => String::new(),
            total => format!(" At least {total} segments are affected."),
        };
        let task = task_name(last);
        let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
        let cause = format!(
            "The {task} of segment {segment_id} has failed {times}. Milvus' data node {node}{host} says: {}{others}",
            with_period(reason)
        );
        let since_ms = failures.iter().map(|failure| failure.at_ms).min();
        let draft = if *index_id == 0 {
            let (database, collection) = self.collection_name(*collection_id)?;
            let name = QualifiedName::new(&database, &collection);
            degraded(TASKS_FAILING, name)
                .title(format!("Tasks of collection {name} keep failing, so its segments are not sorted or merged"))
                .remedy(format!(
                    "Remove the cause on data node {node}, whose log says more. Roost tries again by itself."
                ))
                .collection(&database, &collection)
                .command_with("segment explain", &[&segment_id.to_string()])
        } else {
            self.index_problem(*collection_id, *index_id, "fails again and again")?.remedy(format!(
                "Remove the cause of this error on data node {node}; Roost then builds the index within a minute. \
                 To try again at once, or with other parameters, drop the index and create it again; \
                 a loaded collection may need a release for that."
            ))
        };
        Some(draft.cause(cause).since(since_ms).collection_command("task list --collection", &[]))
    }

    fn late_tasks(&self, collection_id: i64, effect: &str, cause: &str) -> Option<ProblemDraft> {
        let (database, collection) = self.collection_name(collection_id)?;
        let name = QualifiedName::new(&database, &collection);
        let draft = degraded(TASKS_LATE, name)
            .title(format!("Sorts, indexes or compactions of collection {name} are late, so {effect}"))
            .cause(sentence(cause))
            .remedy(
                "Remove that cause. If a data node hangs at a task, cancel the task. If such times are usual here, \
                 raise compaction.task_wait_max_ms.",
            );
        Some(draft.collection(&database, &collection).collection_command("task list --collection", &[]))
    }

    fn failed_index(&self, collection_id: i64, index_id: i64, reason: &str) -> Option<ProblemDraft> {
        let failures = self.view.tasks().index_failures(collection_id, index_id, 1).unwrap_or_default();
        let remedy = match self.index(collection_id, index_id)?.replaces() {
            Some(_) => "Remove the cause of this error. Then cancel the replacement and begin it again.",
            None => "Remove the cause of this error. Then drop the index and create it again: Roost does not retry.",
        };
        let draft = self
            .index_problem(collection_id, index_id, "has failed permanently")?
            .cause(format!("A data node has given up segment {}", with_period(reason)))
            .remedy(remedy);
        Some(draft.since(failures.first().map(|failure| failure.at_ms)))
    }

    fn index(&self, collection_id: i64, index_id: i64) -> Option<store::Index> {
        self.view.indexes_with_successors(collection_id).ok()?.into_iter().find(|index| index.id == index_id)
    }

    fn index_problem(&self, collection_id: i64, index_id: i64, status: &str) -> Option<ProblemDraft> {
        let (database, collection) = self.collection_name(collection_id)?;
        let index = self.index(collection_id, index_id)?;
        let effect = if index.replaces().is_some() { "the old index stays" } else { "rows stay unindexed" };
        let name = QualifiedName::new(&database, &collection);
        let kind = index.param(INDEX_TYPE).unwrap_or("AUTOINDEX");
        let draft = degraded(INDEX_FAILING, format!("{name}/{}", index.name))
            .title(format!("The {kind} index {} of collection {name} {status}, so {effect}", index.name))
            .collection(&database, &collection);
        Some(draft.collection_command("index explain", &[&index.name]))
    }

    fn rejected_save(&self, save: &RejectedSave) -> Option<ProblemDraft> {
        let (database, collection) = self.collection_name(save.collection_id)?;
        let name = QualifiedName::new(&database, &collection);
        let draft = degraded(SAVE_REJECTED, name)
            .title(format!("Rows of collection {name} could not be saved, and may be lost"))
            .cause(sentence(&save.to_string()))
            .remedy("Count the collection's rows, and write the missing ones again. This report ends after an hour.")
            .since(Some(save.at_ms));
        Some(draft.collection(&database, &collection))
    }

    fn checkpoint_lag(&self, vchannel: &str, checkpoint_ms: u64, lag_ms: u64) -> ProblemDraft {
        let draft = degraded(CHECKPOINT_LAG, "checkpoints")
            .title("New rows are not saved to the object store in time, so the WAL grows and restarts take long")
            .cause(format!("The checkpoint of {vchannel} is {} minutes old. Others may lag too.", lag_ms / 60_000))
            .remedy("Read the log of the channel's streaming node: usually it cannot write to the object store.")
            .since(Some(checkpoint_ms))
            .command("channel list");
        match collection_of(vchannel).and_then(|id| self.collection_name(id)) {
            Some((database, collection)) => draft.collection(&database, &collection),
            None => draft,
        }
    }
}

fn gc_failed(run: i64, error: &str, ended_ms: u64) -> ProblemDraft {
    degraded(GC_FAILING, GARBAGE)
        .title("Garbage collection has failed, so unused files stay in the object store")
        .cause(format!("Run {run} says: {}", brief_error(error)))
        .remedy("Remove the cause of this error, and start another run.")
        .since(Some(ended_ms))
        .command_with("gc show", &[&run.to_string()])
        .command("gc run --wait")
}

fn gc_held(reason: &str, blocker: Option<&String>, is_reviewed: bool) -> ProblemDraft {
    let draft = degraded(GC_HELD, GARBAGE)
        .title("Garbage collection is held back to protect rows, so no file is deleted")
        .cause(sentence(reason));
    let dry_run = "gc run --dry-run --wait --timeout 600";
    match blocker {
        Some(blocker) => draft.remedy(sentence(blocker)).command(dry_run),
        None if reason == roost_state_machine::state::data::garbage::HOLD_CLONED => draft
            .remedy("Stop the copy permanently. On the cluster that stays, look at a dry run, then allow deletions.")
            .command(dry_run)
            .command("gc release"),
        None if is_reviewed => {
            draft.remedy("If the dry run lists only garbage, allow deletions.").command("gc release")
        }
        None => draft
            .remedy("Make sure that no other cluster uses this root path. Look at a dry run, then allow deletions.")
            .command(dry_run)
            .command("gc release"),
    }
}

fn damaged_manifest(segment: i64, reason: &str) -> ProblemDraft {
    degraded(STORAGE_FORMAT, format!("segment {segment}"))
        .title(format!("Roost cannot read the manifest of segment {segment}, so its partition's TEXT files all stay"))
        .cause(sentence(reason))
        .remedy(
            "If a newer Milvus has written the file, upgrade Roost. Otherwise restore the file from a copy of the \
            object store, or drop the partition. The next scan checks it again.",
        )
        .command("gc run")
}

fn failing_import(job: i64, reason: &str) -> ProblemDraft {
    degraded(IMPORT_FAILING, format!("import job {job}"))
        .title(format!("Import job {job} keeps failing, so its rows do not appear"))
        .cause(sentence(reason))
        .remedy("Remove the cause of this error; Roost tries again by itself. If the files are wrong, abort the job.")
        .command_with("import-job show", &[&job.to_string()])
}

fn missing_resources(nodes: usize, reason: &str) -> ProblemDraft {
    let subject = if nodes == 1 { "A node".to_owned() } else { format!("{nodes} nodes") };
    degraded(FILE_RESOURCES, "file resources")
        .title(format!("{subject} cannot fetch the file resources, so analyzers that need them fail there"))
        .cause(sentence(reason))
        .remedy("Put a missing file back into the object store, or remove its resource. Roost tries again by itself.")
        .command("file-resource list")
}
