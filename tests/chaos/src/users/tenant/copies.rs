//! How a tenant gets rows back: by a snapshot, its export, or an undrop. These calls need more rights than its own.

use std::rc::Rc;

use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient as Milvus;
use roost_state_machine::pb::milvus::*;

use super::{Collection, Tenant};
use crate::history::{Answer, Fact, Goal, Object, Request, Work};
use crate::site::ctl::COMMAND_TIMEOUT;
use crate::users::session::{Failure, Outcome, call, until};
use crate::users::{goal, write};

/// The texts of an undrop that has no chance any more.
const GONE: [&str; 3] = ["too late", "no such dropped", "not found"];

impl Tenant {
    /// Takes a snapshot, and later restores it as a new collection.
    pub(super) async fn copy(&self, source: &Collection, is_exported: bool) {
        let since = self.user.history.now();
        let snapshot = self.user.history.call(Request::Snapshot { collection: source.number });
        let id = snapshot.id;
        let name = format!("s{id}");
        let goal = source.goal("a snapshot is copied", Work::Copy);
        if !self.change(goal, &[], async || self.take_snapshot(source, &name).await).await {
            return;
        }
        snapshot.answer(Answer::Done);
        self.user.pause().await;
        let copy = self.remember();
        copy.is_unfinished.set(true);
        self.user.history.learn(Fact::Copied { snapshot: id, collection: copy.number });
        let [made, failed] =
            [Some(0), None].map(|value| self.user.history.call(write(Object::Collection(copy.number), value)));
        let bundle = if is_exported { self.export(goal, source, &name).await.map(Some) } else { Ok(None) };
        let restored = async { self.restore(goal, source, &name, bundle?, &copy).await };
        match restored.await {
            Ok(()) => {
                made.answer(Answer::Done);
                failed.answer(Answer::NoEffect);
                copy.is_unfinished.set(false);
            }
            Err(reason) => self.user.history.learn(Fact::GaveUp { goal, since, reason }),
        }
        let _ = call!(
            self.root,
            Milvus::drop_snapshot,
            DropSnapshotRequest { name, db_name: self.db(), collection_name: source.name() }
        );
    }

    async fn take_snapshot(&self, source: &Collection, name: &str) -> Outcome<()> {
        let request = CreateSnapshotRequest {
            name: name.into(),
            db_name: self.db(),
            collection_name: source.name(),
            ..Default::default()
        };
        match call!(self.root, Milvus::create_snapshot, request) {
            // A call that has timed out leaves its snapshot to the leader.
            Err(failure) if failure.says("exist") && !failure.is_missing_collection() => call!(
                self.root,
                Milvus::describe_snapshot,
                DescribeSnapshotRequest { name: name.into(), db_name: self.db(), collection_name: source.name() }
            )
            .map(drop),
            outcome => outcome.map(drop),
        }
    }

    /// Returns the URI of the bundle's metadata file.
    async fn export(&self, goal: Goal, source: &Collection, name: &str) -> Result<String, String> {
        let request = ExportSnapshotRequest {
            name: name.into(),
            db_name: self.db(),
            collection_name: source.name(),
            target_s3_path: self.user.site.home.join("exports").display().to_string(),
            ..Default::default()
        };
        let begin = async || unless_gone(call!(self.root, Milvus::export_snapshot, request.clone()));
        let job_id = self.user.history.insist(goal, begin).await?.job_id;
        let attempt = async || {
            let reply = call!(self.root, Milvus::get_export_snapshot_state, GetExportSnapshotStateRequest { job_id });
            match unless_gone(reply)?.map(|reply| reply.info.unwrap_or_default()) {
                Ok(info) if info.state() == ExportSnapshotState::ExportSnapshotCompleted => {
                    Ok(Ok(info.snapshot_metadata_uri))
                }
                Ok(info) => {
                    until(info.state() == ExportSnapshotState::ExportSnapshotFailed, &info).map(|()| Err(info.reason))
                }
                Err(reason) => Ok(Err(reason)),
            }
        };
        self.user.history.insist(goal, attempt).await
    }

    async fn restore(
        &self,
        goal: Goal,
        source: &Collection,
        name: &str,
        bundle: Option<String>,
        copy: &Collection,
    ) -> Result<(), String> {
        let begin = async || {
            if self.restore_job(copy).await?.is_some() {
                return Ok(Ok(()));
            }
            let target_collection_name = copy.name();
            unless_gone(match bundle.clone() {
                Some(snapshot_metadata_uri) => call!(
                    self.root,
                    Milvus::restore_external_snapshot,
                    RestoreExternalSnapshotRequest {
                        db_name: self.db(),
                        target_collection_name,
                        snapshot_metadata_uri
                    }
                )
                .map(drop),
                None => {
                    let request = RestoreSnapshotRequest {
                        name: name.into(),
                        db_name: self.db(),
                        collection_name: source.name(),
                        target_db_name: self.db(),
                        target_collection_name,
                        ..Default::default()
                    };
                    call!(self.root, Milvus::restore_snapshot, request).map(drop)
                }
            })
        };
        self.user.history.insist(goal, begin).await?;
        let attempt = async || match self.restore_job(copy).await? {
            Some(job) if job.state() == RestoreSnapshotState::RestoreSnapshotCompleted => Ok(Ok(())),
            Some(job) => {
                until(job.state() == RestoreSnapshotState::RestoreSnapshotFailed, &job).map(|()| Err(job.reason))
            }
            None => Ok(Err("its job is gone".to_owned())),
        };
        self.user.history.insist(goal, attempt).await
    }

    async fn restore_job(&self, copy: &Collection) -> Outcome<Option<RestoreSnapshotInfo>> {
        let jobs = call!(
            self.root,
            Milvus::list_restore_snapshot_jobs,
            ListRestoreSnapshotJobsRequest { db_name: self.db() }
        )?
        .jobs;
        Ok(jobs.into_iter().find(|job| job.collection_name == copy.name()))
    }

    /// Brings the newest dropped collection back.
    pub(super) async fn undrop(self: &Rc<Self>) {
        let is_dropped = |it: &&Rc<Collection>| it.was_dropped.get() && !it.is_in_use.get();
        let Some(collection) = self.collections.borrow().iter().rfind(is_dropped).cloned() else { return };
        let since = self.user.history.now();
        let goal = goal("a collection is undropped", Work::Copy, COMMAND_TIMEOUT);
        let mut consent = "";
        let attempt = async || {
            let line = format!("collection undrop {} --db {}{consent}", collection.name(), self.database);
            let Err(error) = self.user.site.roostctl().run(&line).await else { return Ok(true) };
            if error.text.contains("an earlier undrop may have succeeded") {
                return Ok(true);
            } else if GONE.iter().any(|text| error.text.contains(text)) {
                self.user.history.learn(Fact::GaveUp { goal, since, reason: error.text });
                return Ok(false);
            } else if error.text.contains("--allow-incomplete") {
                self.user.history.learn(Fact::AcceptedLoss { collection: collection.number });
                consent = " --allow-incomplete";
            } else if error.text.contains("pause and then release garbage collection") {
                for remedy in ["gc pause --minutes 10", "gc run --dry-run --wait", "gc release"] {
                    self.user.site.roostctl().run(remedy).await?;
                }
            }
            Err(Failure::Command(error))
        };
        if self.user.achieve(goal, &[write(Object::Collection(collection.number), Some(0))], attempt).await {
            self.take_up(&collection);
        } else {
            collection.was_dropped.set(false);
        }
    }
}

/// The inner error says that the snapshot or the job no longer exists.
fn unless_gone<T>(outcome: Outcome<T>) -> Outcome<Result<T, String>> {
    match outcome {
        Err(failure @ Failure::Milvus(_)) if failure.says("not found") || failure.is_missing_collection() => {
            Ok(Err(failure.to_string()))
        }
        outcome => outcome.map(Ok),
    }
}
