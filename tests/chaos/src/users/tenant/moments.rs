//! A tenant restores one of its collections, which may be dropped by now, as it was at a random moment.

use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::seq::IteratorRandom;
use roost_cluster::client::data::collection_snapshots_client::CollectionSnapshotsClient as Snapshots;
use roost_cluster::client::data::restore_collection_request::Moment::AtMs;
use roost_cluster::client::data::{
    Filter, ListRestoreJobsResponse, RestoreCollectionRequest, RestoreCollectionResponse, RestoreJob,
};
use roost_state_machine::pb::milvus::ShowPartitionsRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient as Milvus;
use tonic::Code;

use super::loads::partition_name;
use super::{Collection, Tenant};
use crate::history::{Answer, Fact, Goal, Moment, Object, Restore, Time, Work};
use crate::plan::logarithmic;
use crate::users::session::{Failure, Outcome, Session, call, until, without_status};
use crate::users::{LONG_TIMEOUT, goal, write};

const TASK: &str = "restore";
const JOBS_MAX: u32 = 1000;
/// Streaming nodes use a batch of timestamps for 50 ms, so a write may carry one from before its call.
const SIMULATED_TIMESTAMP_AGE: Duration = Duration::from_millis(55);
const REAL_TIMESTAMP_AGE: Duration = Duration::from_millis(500);

without_status!(ListRestoreJobsResponse, RestoreCollectionResponse);

/// Half of them are recent, because their writes are still in buffers and their segments in tasks.
fn any_time(first: Time, last: Time) -> Time {
    let length = (last - first).as_secs_f64();
    let back =
        if rand::random() { length * rand::random::<f64>() } else { logarithmic(&mut rand::rng(), 0.01, length) };
    last.saturating_sub(Duration::from_secs_f64(back)).max(first)
}

impl Tenant {
    /// The work belongs to the copy, so that it outlasts a drop of the source.
    pub(super) fn restore_any_moment(self: &Rc<Self>) {
        let known = self.collections.borrow().clone();
        if known.iter().any(|it| it.tasks.borrow().get(TASK).is_some_and(|task| !task.is_finished())) {
            return;
        }
        let seen = known.into_iter().filter_map(|collection| Some((collection.seen.get()?, collection)));
        let Some(((first, last), source)) = seen.choose(&mut rand::rng()) else { return };
        let at = any_time(first, last);
        let copy = self.remember();
        copy.is_unfinished.set(true);
        self.aside(&copy, TASK, async move |tenant, copy| tenant.restore_moment(&source, at, copy).await);
    }

    async fn restore_moment(self: &Rc<Self>, source: &Collection, at: Time, copy: &Rc<Collection>) {
        let history = &self.user.history;
        let has_real_nodes = self.user.site.programs.has_real_nodes;
        let timestamp_age = if has_real_nodes { REAL_TIMESTAMP_AGE } else { SIMULATED_TIMESTAMP_AGE };
        let moment = Moment { collection: source.number, at, timestamp_age, requested: history.now() };
        let collection = source.is_in_use.get().then_some(source.number);
        let goal = Goal { collection, ..goal("a moment is restored", Work::Copy, LONG_TIMEOUT) };
        let [made, failed] = [Some(0), None].map(|value| history.call(write(Object::Collection(copy.number), value)));
        if let Err(outcome) = self.run_restore_job(goal, source, at, copy).await {
            return history.learn(Fact::Moment(moment, outcome));
        }
        made.answer(Answer::Done);
        failed.answer(Answer::NoEffect);
        let goal = copy.goal("a restored collection is described", Work::Metadata);
        let parts = history.insist(goal, async || self.parts_of(source, copy).await).await;
        history.learn(Fact::Moment(moment, Restore::Completed { collection: copy.number, parts }));
        // Each copy is read before anything changes or drops it.
        self.load(copy).await;
        self.query(copy).await;
        copy.is_unfinished.set(false);
    }

    async fn run_restore_job(
        &self,
        goal: Goal,
        source: &Collection,
        at: Time,
        copy: &Collection,
    ) -> Result<(), Restore> {
        let wall_time = SystemTime::now() - (self.user.history.now() - at);
        let request = RestoreCollectionRequest {
            db_name: self.db(),
            collection: source.name(),
            moment: Some(AtMs(wall_time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)),
            new_collection: copy.name(),
            ..Default::default()
        };
        let session = self.user.internal_session(LONG_TIMEOUT);
        let begin = async || match call!(session, Snapshots::restore_collection, request.clone()) {
            Err(Failure::Grpc(status)) if is_refusal(status.code()) => {
                // An attempt whose answer was lost may have begun the job.
                let job = self.job_of(&session, copy).await?;
                Ok(job.map(drop).ok_or_else(|| Restore::Refused(status.message().to_owned())))
            }
            outcome => outcome.map(|_| Ok(())),
        };
        self.user.history.insist(goal, begin).await?;
        let attempt = async || match self.job_of(&session, copy).await? {
            Some(job) if job.state == "completed" => Ok(Ok(())),
            Some(job) => until(job.state == "failed", &job).map(|()| Err(Restore::Failed(job.reason))),
            None => Ok(Err(Restore::Failed("its job is gone".to_owned()))),
        };
        self.user.history.insist(goal, attempt).await
    }

    async fn job_of(&self, session: &Session, copy: &Collection) -> Outcome<Option<RestoreJob>> {
        let jobs = call!(session, Snapshots::list_restore_jobs, Filter { limit: JOBS_MAX })?.jobs;
        Ok(jobs.into_iter().find(|job| job.collection == copy.name()))
    }

    /// Returns the partitions and fields that were ever added to the source, each with whether the copy has it.
    async fn parts_of(&self, source: &Collection, copy: &Collection) -> Outcome<Vec<(Object, bool)>> {
        let request = ShowPartitionsRequest { db_name: self.db(), collection_name: copy.name(), ..Default::default() };
        let mut names = call!(self.catalog, Milvus::show_partitions, request)?.partition_names;
        names.extend(self.describe(copy).await?.schema.unwrap_or_default().fields.into_iter().map(|field| field.name));
        let mut parts = Vec::new();
        for id in source.partitions.borrow().keys() {
            parts.push((Object::Partition(source.number, *id), names.contains(&partition_name(*id))));
        }
        for id in source.fields.borrow().keys() {
            parts.push((Object::Field(source.number, *id), names.contains(&format!("f{id}"))));
        }
        Ok(parts)
    }
}

fn is_refusal(code: Code) -> bool {
    [Code::InvalidArgument, Code::NotFound, Code::AlreadyExists].contains(&code)
}
