//! Commits a task's result. If it adds deletes or statistics to Storage V3 segments, the leader first writes manifests
//! that list them. One Raft entry then stores the result and points to these manifests. A crash in between leaves only
//! versions that nothing names.

use std::io;

use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use roost_cluster::leader::Leader;
use roost_config::ObjectStoreConfig;
use roost_platform::objects::StorageClient;
use roost_platform::objects::files::SegmentPath;
use roost_platform::objects::manifest::{CONCURRENT_MANIFESTS, Manifest, ManifestError, ManifestFile};
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::data::Binlog;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::task::{
    FinishOutcome, FinishTask, FinishTaskWithManifests, ManifestUpdate, TaskOutput,
};
use tokio::sync::{Mutex, OnceCell};

use crate::data_nodes::poll::AttemptError;

const LOCKS: usize = 31;

#[derive(Default)]
pub(crate) struct ManifestWriter {
    store: OnceCell<StorageClient>,
    /// By collection. Two tasks that start from the same manifest would make one of them run again.
    locks: [Mutex<()>; LOCKS],
}

/// The manifest that a statistics task has written on its node, and the one from which it started.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NodeManifest {
    pub base: String,
    pub new: String,
}

enum Addition {
    Deletes(Vec<Binlog>),
    Statistics(NodeManifest),
}

impl ManifestWriter {
    pub(super) async fn finish_task(
        &self,
        leader: &Leader,
        storage: &ObjectStoreConfig,
        task: &store::Task,
        output: TaskOutput,
        written: &NodeManifest,
    ) -> Result<FinishOutcome, AttemptError> {
        let finish = FinishTask { id: task.id, attempt: task.attempt, output };
        if additions(leader, task, &finish.output, written)?.is_empty() {
            return Ok(leader.propose(finish).await?);
        }
        let connect = || StorageClient::connect(storage);
        let store = self.store.get_or_try_init(connect).await.map_err(AttemptError::Retry)?;
        let _turn = self.locks[task.collection_id.unsigned_abs() as usize % LOCKS].lock().await;
        // Read the segments again, because the previous holder of the lock may have changed them.
        let current = stream::iter(additions(leader, task, &finish.output, written)?);
        let writes = current.map(|(segment, addition)| write(store, segment, addition));
        let updates: Result<Vec<_>, _> = writes.buffered(CONCURRENT_MANIFESTS).try_collect().await;
        let updates = updates.map_err(|error| AttemptError::Retry(error.to_string()))?;
        Ok(leader.propose(FinishTaskWithManifests { task: finish, manifests: updates }).await?)
    }
}

/// Returns what the output adds to each live V3 segment.
fn additions(
    leader: &Leader,
    task: &store::Task,
    output: &TaskOutput,
    written: &NodeManifest,
) -> io::Result<Vec<(store::Segment, Addition)>> {
    let view = leader.view()?;
    let is_live_v3 = |row: &store::Segment| row.is_v3() && row.state() == SegmentState::Flushed;
    let find = |id| io::Result::Ok(view.segments().get(id)?.filter(is_live_v3));
    let mut additions = Vec::new();
    match output {
        TaskOutput::Deletes(targets) => {
            for target in targets {
                let Some(segment) = find(target.segment_id)? else { continue };
                let groups = store::SegmentFiles::decode(target.files.as_slice())?.deltalogs;
                let logs = groups.into_iter().flat_map(|group| group.binlogs).collect();
                additions.push((segment, Addition::Deletes(logs)));
            }
        }
        TaskOutput::Statistics(_) => {
            additions.extend(find(task.segment_id)?.map(|row| (row, Addition::Statistics(written.clone()))));
        }
        TaskOutput::Sorted(_) | TaskOutput::Index(_) | TaskOutput::Compacted(_) => {}
    }
    Ok(additions)
}

async fn write(
    store: &StorageClient,
    segment: store::Segment,
    addition: Addition,
) -> Result<ManifestUpdate, ManifestError> {
    let current = ManifestFile::of(&segment)?;
    let new = match addition {
        Addition::Deletes(logs) => {
            let add = |manifest: &mut Manifest| {
                logs.iter().try_for_each(|log| manifest.add_delta_log(log.log_id, log.entries_num))
            };
            current.commit(store, add).await?
        }
        Addition::Statistics(written) => add_statistics(store, SegmentPath::of(&segment), current, &written).await?,
    };
    Ok(ManifestUpdate { segment_id: segment.id, base: segment.manifest_path, new: new.path().to_json() })
}

/// The node's manifest lacks the deletes that have arrived during the task. Its statistics are then carried over to the
/// current manifest, so that steady deletes cannot starve them.
async fn add_statistics(
    store: &StorageClient,
    segment: SegmentPath,
    current: ManifestFile,
    written: &NodeManifest,
) -> Result<ManifestFile, ManifestError> {
    if written.new == written.base {
        return Ok(current);
    }
    let base = ManifestFile::parse(segment, &written.base)?;
    let new = ManifestFile::parse(segment, &written.new)?;
    if base == current {
        return Ok(new);
    }
    let (base, new) = tokio::try_join!(base.read(store), new.read(store))?;
    current.commit(store, |manifest| manifest.add_statistics(&base, &new)).await
}
