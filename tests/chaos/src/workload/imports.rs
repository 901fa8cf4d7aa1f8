//! A client that runs bulk imports into the loaded collection, one at a time.

use std::time::Duration;

use roost_cluster::client::data::DescribeImportJobRequest;
use roost_cluster::client::data::data_client::DataClient;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::internal::{ImportFile, ImportRequestInternal};
use tokio::time::sleep;

use super::{LoadContext, lock};
use crate::support::client::{channel, check_status, with_timeout};
use crate::work::WorkKind;

const IMPORT_INTERVAL: Duration = Duration::from_secs(2);
const ROWS_PER_IMPORT: i64 = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// After this many polls the job's outcome counts as unknown. A clock step may have expired the job's record.
const POLLS_MAX: usize = 400;

/// `template` identifies the collection and lists no files.
pub async fn run(ctx: &LoadContext, template: ImportRequestInternal) {
    for round in (0..).take_while(|_| !ctx.is_stopped()) {
        sleep(IMPORT_INTERVAL).await;
        let keys = lock(&ctx.rows).new_keys(ROWS_PER_IMPORT);
        lock(&ctx.rows).record_write(&keys, &[], false);
        // The call is never retried, because that could import the rows twice.
        let result = match submit(ctx, round, template.clone(), &keys).await {
            Ok(id) => wait_for_job(ctx, id).await,
            Err(reason) => Err(reason),
        };
        if let Ok((state, _)) = &result {
            lock(&ctx.rows).finish_import(&keys, state == "completed");
        }
        ctx.record_work(
            WorkKind::Imports,
            result.and_then(|(state, reason)| if state == "completed" { Ok(1) } else { Err(reason) }),
        );
    }
}

/// Returns the job's id.
async fn submit(ctx: &LoadContext, round: usize, template: ImportRequestInternal, keys: &[i64]) -> Result<i64, String> {
    let path = format!("/import/{}-{}.json", keys[0], keys[keys.len() - 1]);
    let request = ImportRequestInternal { files: vec![ImportFile { id: 0, paths: vec![path] }], ..template };
    let mut datacoord = DataCoordClient::new(channel(&ctx.conn(round).internal));
    let response = with_timeout(datacoord.import_v2(request)).await.map_err(|error| format!("{error:?}"))?;
    check_status(response.status).map_err(|error| format!("{error:?}"))?;
    response.job_id.parse().map_err(|_| format!("the job's id is {:?}", response.job_id))
}

/// Returns the job's final state and its failure reason.
async fn wait_for_job(ctx: &LoadContext, id: i64) -> Result<(String, String), String> {
    for round in (0..POLLS_MAX).take_while(|_| !ctx.is_stopped()) {
        sleep(POLL_INTERVAL).await;
        let mut operator = DataClient::new(channel(&ctx.conn(round).internal));
        let response = with_timeout(operator.describe_import_job(DescribeImportJobRequest { id })).await;
        match response.map(|response| response.job.unwrap_or_default()) {
            Ok(job) if matches!(job.state.as_str(), "completed" | "failed") => return Ok((job.state, job.reason)),
            Ok(job) => ctx.record_work(WorkKind::Imports, Err(format!("job {id} is {}", job.state))),
            Err(_) => {}
        }
    }
    Err(format!("job {id} has not ended"))
}
