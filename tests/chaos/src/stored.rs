//! The checks of what is stored, after the healing: the tables, the files of live records, and the kept backups.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use roost_core::client::data::Filter;
use roost_core::client::data::data_client::DataClient;
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::data::{GetSegmentInfoRequest, SegmentInfo};
use roost_core::pb::index::GetIndexInfoRequest;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::ctl::Roostctl;
use crate::history::{Checker, Violation};
use crate::load::{Load, lock};
use crate::support::client::{Refusal, accepted, answered, channel};
use crate::work::Work;

/// Time limit for a check that cannot be made, for example during an election.
const CHECKED_IN: Duration = Duration::from_secs(90);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The exit codes of `roostctl` for a command that has failed, and for a check that has found something.
const FAILED: i32 = 1;
const UNHEALTHY: i32 = 6;
/// A backup that is being removed is listed a little longer than it can be read.
const VERIFICATIONS: usize = 4;
const REMOVED_IN: Duration = Duration::from_secs(2);

/// The result of a check, or why it could not be made.
type Attempt = Result<Option<Violation>, String>;

pub async fn check(cluster: &Cluster, load: &Load) -> Vec<Violation> {
    if cluster.released.is_some() {
        return Vec::new();
    }
    let roostctl = cluster.roostctl();
    let (tables, files, backups) = tokio::join!(
        insist(async || tables(&roostctl).await),
        insist(async || files(cluster).await.map_err(|refusal| format!("records are not read: {refusal:?}"))),
        insist(async || backups(&roostctl, load).await),
    );
    [tables, files, backups].into_iter().flatten().collect()
}

async fn insist(attempt: impl AsyncFn() -> Attempt) -> Option<Violation> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(found) => return found,
            Err(why) if began.elapsed() > CHECKED_IN => {
                return Some(Checker::Liveness.found(format!("{CHECKED_IN:?} after healing: {why}")));
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

async fn tables(roostctl: &Roostctl) -> Attempt {
    match roostctl.json(&["doctor"]).await {
        Ok(_) => Ok(None),
        Err(failed) if failed.code == Some(UNHEALTHY) => Ok(Some(Checker::Invariants.found(failed.text))),
        Err(failed) => Err(failed.text),
    }
}

/// Verifies the oldest backup, whose files have been at risk for the longest time.
async fn backups(roostctl: &Roostctl, load: &Load) -> Attempt {
    let _turn = load.shared.backups.lock().await;
    let Some(name) = kept(roostctl).await?.pop() else { return Ok(None) };
    for attempt in 1.. {
        let Err(failed) = roostctl.json(&["backup", "verify", &name]).await else { break };
        // A newer backup may have replaced it meanwhile.
        if failed.code != Some(FAILED) || !kept(roostctl).await?.contains(&name) {
            return Err(failed.text);
        }
        if attempt == VERIFICATIONS || failed.output["missing_files"].as_u64().is_some_and(|count| count > 0) {
            return Ok(Some(Checker::Backups.found(failed.text)));
        }
        sleep(REMOVED_IN).await;
    }
    lock(&load.shared.done).record(Work::VerifiedBackups, Ok(1));
    Ok(None)
}

/// Returns the names of the kept backups, the newest first.
async fn kept(roostctl: &Roostctl) -> Result<Vec<String>, String> {
    let listed = roostctl.json(&["backup", "list"]).await.map_err(|failed| failed.text)?;
    let backups = listed["backups"].as_array().ok_or_else(|| format!("no list of backups: {listed}"))?;
    Ok(backups.iter().filter_map(|backup| Some(backup["name"].as_str()?.to_owned())).collect())
}

async fn files(cluster: &Cluster) -> Result<Option<Violation>, Refusal> {
    let mut missing = named_files(cluster).await?;
    missing.retain(|file| !file.exists());
    if !missing.is_empty() {
        // A segment may have been replaced and collected since its record was read.
        missing = &missing & &named_files(cluster).await?;
    }
    let text = |first| format!("{} files are missing, such as {first:?}", missing.len());
    Ok(missing.first().map(|first| Checker::Files.found(text(first))))
}

/// Returns the files of all segments that are not dropped, and those of their indexes. Fails if one of these segments
/// is dropped between the calls.
async fn named_files(cluster: &Cluster) -> Result<BTreeSet<PathBuf>, Refusal> {
    let places = cluster.places();
    files_named_by(&cluster.addresses(places[rand::random_range(0..places.len())]).internal, &cluster.store()).await
}

/// Does the same for the node with this internal address, whose root path is `store`.
pub async fn files_named_by(internal: &str, store: &Path) -> Result<BTreeSet<PathBuf>, Refusal> {
    let internal = channel(internal);
    let (mut operator, mut datacoord) = (DataClient::new(internal.clone()), DataCoordClient::new(internal));
    let (mut files, mut after) = (BTreeSet::new(), String::new());
    loop {
        let mut page = answered(operator.list_segments(Filter { after, limit: 1000, ..Filter::default() })).await?;
        page.segments.retain(|row| row.state != "dropped");
        // Only the collection with rows has segments.
        if let Some(collection_id) = page.segments.first().map(|row| row.collection_id) {
            let ids: Vec<i64> = page.segments.iter().map(|row| row.id).collect();
            let request = GetSegmentInfoRequest { base: None, segment_i_ds: ids.clone(), include_un_healthy: false };
            let segments = answered(datacoord.get_segment_info(request)).await?;
            accepted(segments.status)?;
            files.extend(segments.infos.iter().flat_map(logs).map(|name| store.join(name)));
            let request = GetIndexInfoRequest { collection_id, segment_i_ds: ids, index_name: String::new() };
            let indexed = answered(datacoord.get_index_infos(request)).await?;
            accepted(indexed.status)?;
            let indexes = indexed.segment_info.into_values().flat_map(|segment| segment.index_infos);
            files.extend(indexes.flat_map(|index| index.index_file_paths).map(PathBuf::from));
        }
        after = page.next;
        if after.is_empty() {
            return Ok(files);
        }
    }
}

/// Returns the names of a segment's logs below the root path.
fn logs(segment: &SegmentInfo) -> Vec<String> {
    let place = format!("{}/{}/{}", segment.collection_id, segment.partition_id, segment.id);
    let mut names = Vec::new();
    for (folder, groups) in [("insert_log", &segment.binlogs), ("stats_log", &segment.statslogs)] {
        for group in groups {
            names.extend(group.binlogs.iter().map(|log| format!("{folder}/{place}/{}/{}", group.field_id, log.log_id)));
        }
    }
    let deletes = segment.deltalogs.iter().flat_map(|group| &group.binlogs);
    names.extend(deletes.map(|log| format!("delta_log/{place}/{}", log.log_id)));
    names
}
