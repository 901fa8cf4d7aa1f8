//! `roostctl collection restore`: makes a new collection of what another one was at a moment, and waits for it.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use roost_cluster::client::data::restore_collection_request::Moment;
use roost_cluster::client::data::{Filter, RestoreCollectionRequest, RestoreJob, RestorePreview};
use roost_state_machine::error::Cause;
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::preview::Preview;
use crate::alias::DatabaseArg;
use crate::collection_snapshot::{Route, call};
use crate::connect::parse_timeout;
use crate::context::Context;
use crate::data::format_time;
use crate::exit::{CtlError, one_line};
use crate::limits;
use crate::output::Report;
use crate::time::parse_moment;
use crate::wait::{self, Poll, Progress, TIMEOUT_DEFAULT};

pub const HELP: &str = "\
The new collection has the schema, properties, partitions, indexes and rows of that moment, and no aliases, grants or
load. The source stays as it is, and may be dropped. `collection history` shows the moments.

JSON: {\"job\": also the new collection's id, \"database\", \"collection\", \"at_ms\", \"done\": bool}
With --dry-run: {\"database\", \"collection\", \"collection_id\", \"at_ms\", \"fields\", \"partitions\" and
  \"indexes\": [name], \"segments\", \"bytes\", \"rows\", \"deletes\", \"undone\": [event, as in history]}
Its rows and deletes are upper bounds, and the rows include deleted ones.";

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// The collection's name at that moment, or else its present name, alias or id
    name: String,
    /// The moment: RFC 3339, such as 2026-01-02T15:04:05Z, or a distance from now, such as 10m. Choose one a
    /// second before the mistake
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    at: Moment,
    /// Name of the new collection
    #[arg(long = "as", value_name = "NEW_NAME", required_unless_present = "dry_run")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// Its database, if that is not the one of --db
    #[arg(long, value_name = "DATABASE", value_parser = NonEmptyStringValueParser::new())]
    to_db: Option<String>,
    /// Only show what would return, and what would be undone
    #[arg(long)]
    dry_run: bool,
    /// End when the restore has begun; `collection-snapshot jobs` shows its progress
    #[arg(long)]
    no_wait: bool,
    /// The longest wait; the work goes on after it
    #[arg(long, value_name = "TIME", default_value = TIMEOUT_DEFAULT, value_parser = parse_timeout)]
    #[arg(conflicts_with = "no_wait")]
    wait_timeout: Duration,
    #[command(flatten)]
    scope: DatabaseArg,
}

pub async fn run(ctx: &Context, args: RestoreArgs) -> Result<(), CtlError> {
    let mut request = RestoreCollectionRequest {
        new_db_name: args.to_db.unwrap_or_else(|| args.scope.db.clone()),
        new_collection: args.new_name.unwrap_or_default(),
        db_name: args.scope.db,
        collection: args.name,
        moment: Some(args.at),
    };
    let started = Instant::now();
    // A cluster that is down fails the command here, before the retries would prolong the timeout.
    ctx.dialer.with_leader().await?;
    if args.dry_run {
        return ctx.output.print(&Preview::from(preview(ctx, &request, started).await?));
    }
    // Only with a fixed moment can a repeated call be recognized by its job.
    let at_ms = match args.at {
        Moment::AtMs(at_ms) => at_ms,
        Moment::AgoMs(_) => preview(ctx, &request, started).await?.at_ms,
    };
    request.moment = Some(Moment::AtMs(at_ms));
    let job = begin(ctx, &request, at_ms).await?;
    if !args.no_wait {
        let subject =
            format!("restore {job} into {}", QualifiedName::new(&request.new_db_name, &request.new_collection));
        let poll = async || to_poll(&subject, find_job(ctx, "", &job.to_string()).await?);
        wait::until(&subject, args.wait_timeout, poll).await?;
    }
    let RestoreCollectionRequest { new_db_name: database, new_collection: collection, .. } = request;
    ctx.output.print(&Restored { job, database, collection, at_ms, done: !args.no_wait })
}

/// Repeats a call that an election or a lost node has ended, for one more timeout.
async fn retry<T>(ctx: &Context, mut attempt: impl AsyncFnMut() -> Result<T, CtlError>) -> Result<T, CtlError> {
    let mut deadline = None;
    loop {
        let result = attempt().await;
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + ctx.dialer.timeout);
        if !result.as_ref().is_err_and(CtlError::is_transient) || !limits::may_retry(deadline) {
            return result;
        }
        sleep(limits::CTL_RETRY_DELAY).await;
    }
}

async fn preview(
    ctx: &Context,
    request: &RestoreCollectionRequest,
    started: Instant,
) -> Result<RestorePreview, CtlError> {
    retry(ctx, async || {
        // A distance counts from the command's start. Otherwise the moment could move past what is to be undone.
        let late_ms = started.elapsed().as_millis() as u64;
        let mut request = request.clone();
        if let Some(Moment::AgoMs(ago_ms)) = &mut request.moment {
            *ago_ms = ago_ms.saturating_add(late_ms);
        }
        call(ctx, Route::Leader, request, async |mut client, req| client.preview_restore(req).await).await
    })
    .await
}

/// Returns the id of the job.
async fn begin(ctx: &Context, request: &RestoreCollectionRequest, at_ms: u64) -> Result<i64, CtlError> {
    let find = async || find_job(ctx, &request.new_db_name, &request.new_collection).await;
    let other_job = retry(ctx, async || find().await).await?.map(|job| job.id);
    let mut may_have_begun = false;
    retry(ctx, async || {
        let rpc =
            call(ctx, Route::Leader, request.clone(), async |mut client, req| client.restore_collection(req).await);
        let error = match rpc.await {
            Ok(response) => return Ok(response.job_id),
            Err(error) => error,
        };
        may_have_begun |= error.is_transient();
        if error.is_transient() || !may_have_begun {
            return Err(error);
        }
        // The name may be taken by an earlier attempt, whose answer was lost.
        find().await?.filter(|job| job.at_ms == at_ms && Some(job.id) != other_job).map(|job| job.id).ok_or(error)
    })
    .await
}

/// Returns the job that restores into the collection with this name or id.
async fn find_job(ctx: &Context, database: &str, collection: &str) -> Result<Option<RestoreJob>, CtlError> {
    let mut filter = Filter { db_name: database.to_owned(), collection: collection.to_owned(), ..Filter::default() };
    loop {
        let rpc =
            call(ctx, Route::AnyNode, filter.clone(), async |mut client, req| client.list_restore_jobs(req).await);
        let mut page = match rpc.await {
            Err(error) if error.has_cause(Cause::NotFound) => return Ok(None),
            page => page?,
        };
        if !page.jobs.is_empty() || page.next.is_empty() {
            return Ok(page.jobs.pop());
        }
        filter.after = page.next;
    }
}

fn to_poll(subject: &str, job: Option<RestoreJob>) -> Result<Poll<()>, CtlError> {
    let job = job.ok_or_else(|| CtlError::not_found(format!("{subject} is no longer listed")))?;
    match job.state.as_str() {
        "completed" => Ok(Poll::Done(())),
        "failed" => Err(CtlError::Failed(one_line(&format!("{subject} has failed: {}", job.reason)))),
        _ => Ok(Poll::Pending(progress(job))),
    }
}

fn progress(job: RestoreJob) -> Progress {
    let percent = job.copied_segments.saturating_mul(100).checked_div(job.segments).map(u64::cast_signed);
    let counts = percent.map(|_| format!("{} of {} segments", job.copied_segments, job.segments));
    let details: Vec<String> = counts.into_iter().chain([job.reason]).filter(|text| !text.is_empty()).collect();
    Progress { state: job.state, percent, detail: details.join("; ") }
}

#[derive(Debug, Serialize)]
struct Restored {
    job: i64,
    database: String,
    collection: String,
    at_ms: u64,
    done: bool,
}

impl Report for Restored {
    fn table(&self) -> String {
        let job = self.job;
        let name = QualifiedName::new(&self.database, &self.collection);
        let moment = format_time(self.at_ms);
        if self.done {
            format!("collection {name} (id {job}) is restored as of {moment}\nnot restored: aliases, grants, the load")
        } else {
            format!("restore {job} into {name} as of {moment} has begun; see `roostctl collection-snapshot jobs`")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(state: &str, segments: u64, reason: &str) -> String {
        let reason = reason.to_owned();
        let job = RestoreJob { state: state.into(), segments, copied_segments: 1, reason, ..RestoreJob::default() };
        match to_poll("it", Some(job)) {
            Ok(Poll::Done(())) => "done".to_owned(),
            Ok(Poll::Pending(progress)) => progress.to_string(),
            Err(error) => format!("{}, {error}", error.code()),
        }
    }

    #[test]
    fn the_wait_ends_when_the_job_has_completed_or_is_undone() {
        assert_eq!(poll("planning", 0, ""), "planning");
        assert_eq!(poll("copying", 4, ""), "copying, 25 %, 1 of 4 segments");
        assert_eq!(poll("completed", 1, ""), "done");
        // The name is free for another attempt only after the undoing.
        assert_eq!(poll("undoing", 4, "no file"), "undoing, 25 %, 1 of 4 segments; no file");
        assert_eq!(poll("failed", 4, "no file"), "failed, it has failed: no file");
    }
}
