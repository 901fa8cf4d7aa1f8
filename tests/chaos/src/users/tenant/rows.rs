//! The writer and the reader of a tenant's collection.

use std::rc::Rc;

use rand::seq::IndexedRandom;
use roost_sim::rows::milvus_service_client::MilvusServiceClient as Rows;
use roost_sim::rows::{DeleteRequest, ImportFiles, ImportTaskId, QueryRequest, WriteRequest};
use roost_state_machine::pb::common::{CompactionState, ConsistencyLevel, KeyValuePair, SegmentLevel, SegmentState};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient as Milvus;
use roost_state_machine::pb::milvus::*;
use roost_state_machine::pb::schema::field_data::Field;
use roost_state_machine::pb::schema::{DataType, FieldData, FloatArray, LongArray, ScalarField, VectorField};
use roost_state_machine::pb::schema::{scalar_field, vector_field};

use super::loads::partition_name;
use super::{Collection, Tenant, any_present};
use crate::history::{Answer, Change, Fact, Goal, Id, Keys, Object, Request, Work};
use crate::plan::{Action, logarithmic};
use crate::site::ctl::{COMMAND_TIMEOUT, items};
use crate::users::session::{Outcome, call, until};

const DIMENSIONS: usize = 8;
/// The keys of a batch are its number times this, and the following ones.
const BATCH_MAX: i64 = 1000;
const COUNT: &str = "count(*)";
/// States of Milvus' legacy import API.
const IMPORT_FAILED: i32 = 1;
const IMPORT_COMPLETED: i32 = 6;

fn columns(keys: &Keys) -> Vec<FieldData> {
    let ids = scalar_field::Data::LongData(LongArray { data: keys.0.clone() });
    let vectors = vector_field::Data::FloatVector(FloatArray { data: vec![0.5; keys.0.len() * DIMENSIONS] });
    let column = |name: &str, kind: DataType, field| FieldData {
        r#type: kind.into(),
        field_name: name.into(),
        field: Some(field),
        ..Default::default()
    };
    vec![
        column("id", DataType::Int64, Field::Scalars(ScalarField { data: Some(ids) })),
        column(
            "vector",
            DataType::FloatVector,
            Field::Vectors(VectorField { dim: DIMENSIONS as i64, data: Some(vectors) }),
        ),
    ]
}

fn numbers_in(columns: &[FieldData], name: &str) -> Vec<i64> {
    match columns.iter().find(|column| column.field_name == name).and_then(|column| column.field.as_ref()) {
        Some(Field::Scalars(ScalarField { data: Some(scalar_field::Data::LongData(list)) })) => list.data.clone(),
        _ => Vec::new(),
    }
}

impl Tenant {
    pub(super) async fn keep_writing(self: &Rc<Self>, collection: &Rc<Collection>) {
        let does = if self.user.plan.in_order { &[] } else { self.user.plan.does.as_slice() };
        while self.user.pause().await {
            // It uses a partition as soon as it finds it, like a client beside the one that creates it.
            if !collection.partitions.borrow().is_empty() && rand::random_bool(0.3) {
                let _ = self.look_at_partitions(collection).await;
            }
            self.insert(collection).await;
            if let Some(action) = does.choose(&mut rand::rng()) {
                self.write(collection, *action).await;
            }
        }
    }

    pub(super) async fn write(self: &Rc<Self>, collection: &Rc<Collection>, action: Action) {
        match action {
            Action::Delete => self.delete(collection).await,
            Action::Flush => self.aside(collection, "flush", Tenant::flush_and_await_sorts),
            Action::Import => self.aside(collection, "import", async |tenant, it| tenant.import(it, false).await),
            Action::TwoPhaseImport => {
                self.aside(collection, "import", async |tenant, it| tenant.import(it, true).await)
            }
            Action::AddPartition | Action::DropPartition => {
                self.aside(collection, "rotation", Tenant::rotate_partitions)
            }
            _ => {}
        }
    }

    fn new_rows(&self, collection: &Collection, most: f64) -> (Id, Keys) {
        let first = self.user.history.next_id().cast_signed() * BATCH_MAX;
        let count = logarithmic(&mut rand::rng(), 1.0, most) as i64;
        let partition = any_present(&collection.partitions).filter(|_| rand::random_bool(0.7));
        (partition.unwrap_or(0), Keys((first..first + count).collect()))
    }

    /// Each attempt takes new keys, because a failed one may still have effect.
    async fn insert(&self, collection: &Collection) {
        let attempt = async || {
            let (partition, keys) = self.new_rows(collection, 60.0);
            let request = WriteRequest {
                db_name: self.db(),
                collection_name: collection.name(),
                partition_name: partition_name(partition),
                fields_data: columns(&keys),
                num_rows: keys.0.len() as u32,
                ..Default::default()
            };
            collection.keys.borrow_mut().extend(&keys.0);
            let change = Request::Change(collection.number, Change::Insert { partition, keys });
            let insert = async {
                if rand::random_bool(0.2) {
                    call!(self.data, Rows::upsert, request)
                } else {
                    call!(self.data, Rows::insert, request)
                }
            };
            self.user.record(change, insert, |_| Answer::Done).await
        };
        self.user.history.insist(collection.goal("rows are inserted", Work::Write), attempt).await;
    }

    async fn delete(&self, collection: &Collection) {
        let share = logarithmic(&mut rand::rng(), 0.01, 0.7);
        let keys = Vec::from_iter(collection.keys.borrow_mut().extract_if(.., |_| rand::random_bool(share)));
        if keys.is_empty() {
            return;
        }
        let expr = format!("id in {keys:?}");
        let request =
            DeleteRequest { db_name: self.db(), collection_name: collection.name(), expr, ..Default::default() };
        let attempt = async || call!(self.data, Rows::delete, request.clone()).map(drop);
        let changes = [Request::Change(collection.number, Change::Delete(Keys(keys)))];
        self.change(collection.goal("rows are deleted", Work::Write), &changes, attempt).await;
    }

    pub(super) async fn keep_reading(self: &Rc<Self>, collection: &Rc<Collection>) {
        while self.user.pause().await {
            if self.alias.get().is_some() && rand::random() {
                let _ = self.try_query(Object::Alias(self.number), self.db()).await;
            }
            self.query(collection).await;
        }
    }

    /// Queries once, at the moment at which a change has been answered.
    pub(super) async fn glance_at(&self, collection: &Collection) {
        let _ = self.try_query(Object::Collection(collection.number), collection.name()).await;
    }

    pub(super) async fn query(&self, collection: &Collection) {
        let attempt = async || self.try_query(Object::Collection(collection.number), collection.name()).await;
        let answer = self.user.history.insist(collection.goal("rows are queried", Work::Query), attempt).await;
        if let Answer::Rows(keys) = answer {
            collection.keys.replace(keys.0);
        }
    }

    pub(super) async fn try_query(&self, of: Object, collection_name: String) -> Outcome<Answer> {
        let output = if rand::random_bool(0.3) { COUNT } else { "id" };
        let request = QueryRequest {
            db_name: self.db(),
            collection_name,
            expr: "id >= 0".into(),
            output_fields: vec![output.into()],
            consistency_level: ConsistencyLevel::Strong.into(),
            ..Default::default()
        };
        let query = async {
            let mut numbers = numbers_in(&call!(self.data, Rows::query, request)?.fields_data, output);
            numbers.sort_unstable();
            Ok(if output == COUNT {
                Answer::Count(numbers.iter().sum::<i64>() as usize)
            } else {
                Answer::Rows(Keys(numbers))
            })
        };
        self.user.record(Request::Query { of, is_direct: self.data.is_direct() }, query, Answer::clone).await
    }

    pub(super) async fn try_flush(&self, collection: &Collection) -> Outcome<FlushResponse> {
        call!(
            self.catalog,
            Milvus::flush,
            FlushRequest { db_name: self.db(), collection_names: vec![collection.name()] }
        )
    }

    pub(super) async fn flush(&self, collection: &Collection) {
        let mut flush_ts = None;
        let attempt = async || {
            if flush_ts.is_none() {
                flush_ts = self.try_flush(collection).await?.coll_flush_ts.into_values().next();
            }
            let request = GetFlushStateRequest {
                db_name: self.db(),
                collection_name: collection.name(),
                flush_ts: flush_ts.unwrap_or_default(),
                ..Default::default()
            };
            until(call!(self.catalog, Milvus::get_flush_state, request)?.flushed, "not flushed")
        };
        self.change(collection.goal("it is flushed", Work::Write), &[], attempt).await;
    }

    async fn flush_and_await_sorts(self: &Rc<Self>, collection: &Rc<Collection>) {
        self.flush(collection).await;
        self.aside(collection, "sorts", Tenant::await_sorts);
    }

    /// Waits for the segments that are unsorted now, however many follow.
    async fn await_sorts(self: &Rc<Self>, collection: &Rc<Collection>) {
        let mut waiting: Option<Vec<i64>> = None;
        let attempt = async || {
            let request = GetPersistentSegmentInfoRequest {
                db_name: self.db(),
                collection_name: collection.name(),
                ..Default::default()
            };
            let mut segments = call!(self.catalog, Milvus::get_persistent_segment_info, request)?.infos;
            segments
                .retain(|it| it.state() == SegmentState::Flushed && it.level() != SegmentLevel::L0 && !it.is_sorted);
            let unsorted = Vec::from_iter(segments.iter().map(|segment| segment.segment_id));
            let waiting = waiting.get_or_insert_with(|| unsorted.clone());
            waiting.retain(|id| unsorted.contains(id));
            until(waiting.is_empty(), waiting)
        };
        self.change(collection.goal("its segments are sorted", Work::Task), &[], attempt).await;
    }

    pub(super) async fn compact(self: &Rc<Self>, collection: &Rc<Collection>) {
        let mut compaction = None;
        let attempt = async || {
            let compaction_id = match compaction {
                Some(id) => id,
                None => {
                    let request = ManualCompactionRequest {
                        db_name: self.db(),
                        collection_name: collection.name(),
                        collection_id: self.describe(collection).await?.collection_id,
                        l0_compaction: rand::random(),
                        ..Default::default()
                    };
                    *compaction.insert(call!(self.catalog, Milvus::manual_compaction, request)?.compaction_id)
                }
            };
            let reply = call!(self.root, Milvus::get_compaction_state, GetCompactionStateRequest { compaction_id })?;
            until(reply.state() != CompactionState::Executing, reply)
        };
        self.change(collection.goal("it is compacted", Work::Task), &[], attempt).await;
    }

    async fn import(&self, collection: &Collection, has_two_phases: bool) {
        let (partition, keys) = self.new_rows(collection, 500.0);
        let Ok(path) = self.create_import_file(&keys) else { return };
        let options = [("idempotency_key", path.clone()), ("auto_commit", "false".into())];
        let options = options.map(|(key, value)| KeyValuePair { key: key.into(), value });
        let request = ImportFiles {
            db_name: self.db(),
            collection_name: collection.name(),
            partition_name: partition_name(partition),
            files: vec![path],
            options: options[..1 + usize::from(has_two_phases)].to_vec(),
        };
        let since = self.user.history.now();
        let import = self.user.history.call(Request::Change(collection.number, Change::Import { partition, keys }));
        let Some(job) = self.submit_import(collection, partition, &request).await else { return };
        let is_aborted = has_two_phases && self.decide_import(collection, job).await == "abort";
        let goal = collection.goal("an import ends", Work::Task);
        let attempt = async || match call!(self.root, Rows::get_import_state, ImportTaskId { task: job }) {
            // Its record expires early if the clocks leap.
            Err(failure) if failure.says("not exist") || failure.says("not found") => Ok(None),
            Ok(task)
                if [IMPORT_FAILED, IMPORT_COMPLETED].contains(&task.state) && !is_running(&task.infos, task.state) =>
            {
                Ok(Some(task))
            }
            outcome => until(false, outcome?).map(|()| None),
        };
        match self.user.history.insist(goal, attempt).await {
            Some(task) if task.state == IMPORT_COMPLETED => {
                import.answer(Answer::Done);
                self.glance_at(collection).await;
            }
            task => {
                if !is_aborted {
                    self.user.history.learn(Fact::GaveUp { goal, since, reason: format!("{task:?}") });
                }
                // A job that a truncation or a drop ends may have shown its rows already.
                import.answer(if is_aborted { Answer::NoEffect } else { Answer::Unknown });
            }
        }
    }

    /// Returns the job, unless its partition or collection is gone. A lost answer makes it submit the job twice.
    async fn submit_import(&self, collection: &Collection, partition: Id, request: &ImportFiles) -> Option<i64> {
        let mut job = None;
        let attempt = async || {
            if partition != 0 {
                self.look_at_partitions(collection).await?;
                if collection.partitions.borrow().get(&partition) != Some(&true) {
                    return Ok(());
                }
            }
            job = call!(self.catalog, Rows::import, request.clone())?.tasks.pop();
            until(rand::random_bool(0.8), "the answer is lost")
        };
        self.change(collection.goal("an import is accepted", Work::Task), &[], attempt).await;
        job
    }

    /// Returns whether it has been committed or aborted. The job may also have failed before.
    async fn decide_import(&self, collection: &Collection, job: i64) -> &'static str {
        let verb = if rand::random_bool(0.7) { "commit" } else { "abort" };
        let attempt = async || {
            let roostctl = self.user.site.roostctl();
            match roostctl.run(&format!("import-job show {job}")).await {
                Err(error) if error.text.contains("not found") || error.text.contains("not exist") => Ok(()),
                Ok(shown) if shown["state"] == "uncommitted" => {
                    Ok(roostctl.run(&format!("import-job {verb} {job}")).await.map(drop)?)
                }
                shown => {
                    let shown = shown?;
                    until(
                        ["committing", "loading", "completed", "failed"].iter().any(|state| shown["state"] == *state),
                        shown,
                    )
                }
            }
        };
        let goal = Goal { timeout: COMMAND_TIMEOUT, ..collection.goal("an import is decided", Work::Task) };
        self.user.history.insist(goal, attempt).await;
        verb
    }

    /// It has forgotten those that it began in an earlier cluster, and a backfill waits for them.
    pub(super) async fn abort_undecided_imports(&self, collection: &Collection) -> Outcome<()> {
        let roostctl = self.user.site.roostctl();
        let line = format!("import-job list --state uncommitted --db {} --collection {}", self.db(), collection.name());
        for job in items(&roostctl.run(&line).await?["jobs"]) {
            roostctl.run(&format!("import-job abort {}", job["id"].as_str().unwrap_or_default())).await?;
        }
        Ok(())
    }

    /// Simulated nodes take the keys from the file's name, and give old timestamps to those below `backup`.
    fn create_import_file(&self, keys: &Keys) -> std::io::Result<String> {
        let name = format!("{}-{}.json", keys.0[0], keys.0[keys.0.len() - 1]);
        if !self.user.site.programs.has_real_nodes {
            return Ok(format!("/{}/{name}", if rand::random_bool(0.2) { "backup" } else { "import" }));
        }
        let dir = self.user.site.home.join("store/import");
        let rows =
            Vec::from_iter(keys.0.iter().map(|key| serde_json::json!({ "id": key, "vector": vec![0.5; DIMENSIONS] })));
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join(&name), serde_json::to_vec(&rows)?)?;
        Ok(dir.join(name).display().to_string())
    }
}

/// The legacy API has no number for the middle states of a job, and reports them as a failure without a reason.
fn is_running(infos: &[KeyValuePair], state: i32) -> bool {
    state == IMPORT_FAILED && infos.iter().any(|info| info.key == "failed_reason" && info.value.is_empty())
}
