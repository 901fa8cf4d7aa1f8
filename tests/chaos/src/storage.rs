//! Checks the stored data after healing: the metadata tables, the files of live segments, and the retained backups.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use roost_cluster::client::data::Filter;
use roost_cluster::client::data::data_client::DataClient;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::data::{GetSegmentInfoRequest, SegmentInfo};
use roost_state_machine::pb::index::GetIndexInfoRequest;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::ctl::Roostctl;
use crate::history::{Checker, Violation};
use crate::support::client::{ClientError, channel, check_status, with_timeout};
use crate::support::files::segment_files;
use crate::work::WorkKind;
use crate::workload::{Workload, lock};

/// How long to retry a check that cannot run, for example during an election.
const CHECK_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Exit codes of `roostctl`.
const EXIT_FAILED: i32 = 1;
const EXIT_UNHEALTHY: i32 = 6;
/// A backup that is being removed is listed a little longer than it can be read.
const VERIFY_ATTEMPTS: usize = 4;
const VERIFY_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The result of a check, or the reason why it could not run.
type CheckResult = Result<Option<Violation>, String>;

pub async fn check(cluster: &Cluster, workload: &Workload) -> Vec<Violation> {
    if cluster.released.is_some() {
        return Vec::new();
    }
    let roostctl = cluster.roostctl();
    let (tables, files, backups) = tokio::join!(
        retry(async || check_tables(&roostctl).await),
        retry(async || check_files(cluster).await.map_err(|error| format!("records are not read: {error:?}"))),
        retry(async || check_backups(&roostctl, workload).await),
    );
    [tables, files, backups].into_iter().flatten().collect()
}

async fn retry(attempt: impl AsyncFn() -> CheckResult) -> Option<Violation> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(violation) => return violation,
            Err(reason) if started.elapsed() > CHECK_TIMEOUT => {
                return Some(Checker::Liveness.violation(format!("{CHECK_TIMEOUT:?} after healing: {reason}")));
            }
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

async fn check_tables(roostctl: &Roostctl) -> CheckResult {
    match roostctl.run_json(&["doctor"]).await {
        Ok(_) => Ok(None),
        Err(err) if err.code == Some(EXIT_UNHEALTHY) => Ok(Some(Checker::Invariants.violation(err.text))),
        Err(err) => Err(err.text),
    }
}

/// Verifies the oldest backup, whose files have been at risk for the longest time.
async fn check_backups(roostctl: &Roostctl, workload: &Workload) -> CheckResult {
    let _guard = workload.ctx.backups.lock().await;
    let Some(name) = list_backups(roostctl).await?.pop() else { return Ok(None) };
    for attempt in 1.. {
        let Err(err) = roostctl.run_json(&["backup", "verify", &name]).await else { break };
        // A newer backup may have replaced it meanwhile.
        if err.code != Some(EXIT_FAILED) || !list_backups(roostctl).await?.contains(&name) {
            return Err(err.text);
        }
        if attempt == VERIFY_ATTEMPTS || err.output["missing_files"].as_u64().is_some_and(|count| count > 0) {
            return Ok(Some(Checker::Backups.violation(err.text)));
        }
        sleep(VERIFY_RETRY_DELAY).await;
    }
    lock(&workload.ctx.work_stats).record(WorkKind::VerifiedBackups, Ok(1));
    Ok(None)
}

/// Returns the names of the retained backups, newest first.
async fn list_backups(roostctl: &Roostctl) -> Result<Vec<String>, String> {
    let output = roostctl.run_json(&["backup", "list"]).await.map_err(|err| err.text)?;
    let backups = output["backups"].as_array().ok_or_else(|| format!("no list of backups: {output}"))?;
    Ok(backups.iter().filter_map(|backup| Some(backup["name"].as_str()?.to_owned())).collect())
}

async fn check_files(cluster: &Cluster) -> Result<Option<Violation>, ClientError> {
    let mut missing = referenced_files(cluster).await?;
    missing.retain(|file| !file.exists());
    if !missing.is_empty() {
        // A segment may have been compacted and garbage-collected since its metadata was read.
        missing = &missing & &referenced_files(cluster).await?;
    }
    let describe = |first| format!("{} files are missing, such as {first:?}", missing.len());
    Ok(missing.first().map(|first| Checker::Files.violation(describe(first))))
}

/// Returns the data and index files of all live segments. Fails if a segment is dropped in the meantime.
async fn referenced_files(cluster: &Cluster) -> Result<BTreeSet<PathBuf>, ClientError> {
    let slots = cluster.slots();
    referenced_files_at(&cluster.addresses(slots[rand::random_range(0..slots.len())]).internal, &cluster.store_dir())
        .await
}

/// Like `referenced_files`, but queries the node at the address `internal`. `store` is the storage root path.
pub async fn referenced_files_at(internal: &str, store: &Path) -> Result<BTreeSet<PathBuf>, ClientError> {
    let segments = live_segments_at(internal).await?;
    let mut files = BTreeSet::from_iter(segments.iter().flat_map(|segment| segment_files(store, segment)));
    let mut datacoord = DataCoordClient::new(channel(internal));
    for batch in segments.chunk_by(|one, next| one.collection_id == next.collection_id) {
        let collection_id = batch[0].collection_id;
        let segment_i_ds = batch.iter().map(|segment| segment.id).collect();
        let request = GetIndexInfoRequest { collection_id, segment_i_ds, index_name: String::new() };
        let response = with_timeout(datacoord.get_index_infos(request)).await?;
        check_status(response.status)?;
        let indexes = response.segment_info.into_values().flat_map(|segment| segment.index_infos);
        files.extend(indexes.flat_map(|index| index.index_file_paths).map(PathBuf::from));
    }
    Ok(files)
}

/// Fails if a segment is dropped in the meantime.
pub async fn live_segments_at(internal: &str) -> Result<Vec<SegmentInfo>, ClientError> {
    let internal = channel(internal);
    let mut operator = DataClient::new(internal.clone());
    let mut datacoord = DataCoordClient::new(internal);
    let mut segments = Vec::new();
    let mut after = String::new();
    loop {
        let page = with_timeout(operator.list_segments(Filter { after, limit: 1000, ..Filter::default() })).await?;
        let ids = Vec::from_iter(page.segments.iter().filter(|row| row.state != "dropped").map(|row| row.id));
        if !ids.is_empty() {
            let request = GetSegmentInfoRequest { base: None, segment_i_ds: ids, include_un_healthy: false };
            let response = with_timeout(datacoord.get_segment_info(request)).await?;
            check_status(response.status)?;
            segments.extend(response.infos);
        }
        after = page.next;
        if after.is_empty() {
            return Ok(segments);
        }
    }
}
