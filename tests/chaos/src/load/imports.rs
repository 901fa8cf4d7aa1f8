//! Bulk imports into the loaded collection, one after the other.

use std::time::Duration;

use roost_core::client::data::DescribeImportJobRequest;
use roost_core::client::data::data_client::DataClient;
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::internal::{ImportFile, ImportRequestInternal};
use tokio::time::sleep;

use super::{Shared, lock};
use crate::support::client::{accepted, answered, channel};
use crate::work::Work;

const IMPORT_EVERY: Duration = Duration::from_secs(2);
const IMPORTED_AT_ONCE: i64 = 40;
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// After this many, the outcome of a job stays unknown. A step of the clock may have removed its record.
const LOOKS_MAX: usize = 400;

/// `empty` names the collection, and no files.
pub async fn client(shared: &Shared, empty: ImportRequestInternal) {
    for turn in (0..).take_while(|_| !shared.stopped()) {
        sleep(IMPORT_EVERY).await;
        let keys = lock(&shared.rows).new_keys(IMPORTED_AT_ONCE);
        lock(&shared.rows).write(&keys, &[], false);
        // The call is never repeated, because that would import the rows twice.
        let ended = match submit(shared, turn, empty.clone(), &keys).await {
            Ok(id) => end_of(shared, id).await,
            Err(why) => Err(why),
        };
        if let Ok((state, _)) = &ended {
            lock(&shared.rows).import_ended(&keys, state == "completed");
        }
        shared
            .worked(Work::Imports, ended.and_then(|(state, why)| if state == "completed" { Ok(1) } else { Err(why) }));
    }
}

/// Returns the job's id.
async fn submit(shared: &Shared, turn: usize, empty: ImportRequestInternal, keys: &[i64]) -> Result<i64, String> {
    let path = format!("/import/{}-{}.json", keys[0], keys[keys.len() - 1]);
    let request = ImportRequestInternal { files: vec![ImportFile { id: 0, paths: vec![path] }], ..empty };
    let mut datacoord = DataCoordClient::new(channel(&shared.through(turn).internal));
    let answer = answered(datacoord.import_v2(request)).await.map_err(|refusal| format!("{refusal:?}"))?;
    accepted(answer.status).map_err(|refusal| format!("{refusal:?}"))?;
    answer.job_id.parse().map_err(|_| format!("the job's id is {:?}", answer.job_id))
}

/// Waits for the job's last state. Returns it, and the reason of a failure.
async fn end_of(shared: &Shared, id: i64) -> Result<(String, String), String> {
    for turn in (0..LOOKS_MAX).take_while(|_| !shared.stopped()) {
        sleep(LOOK_EVERY).await;
        let mut operator = DataClient::new(channel(&shared.through(turn).internal));
        let answer = answered(operator.describe_import_job(DescribeImportJobRequest { id })).await;
        match answer.map(|answer| answer.job.unwrap_or_default()) {
            Ok(job) if matches!(job.state.as_str(), "completed" | "failed") => return Ok((job.state, job.reason)),
            Ok(job) => shared.worked(Work::Imports, Err(format!("job {id} is {}", job.state))),
            Err(_) => {}
        }
    }
    Err(format!("job {id} has not ended"))
}
