//! The leader's mirror of the old etcd, and the copy of its segments in the tables. A new leader reads all again.

mod follower;

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use roost_cluster::leader::Leader;
use roost_migration::live::{CopyStep, Mirror, MirrorBuilder};
use roost_migration::source::pages::PageReader;
use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::pb::store::Present;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::migration::live::AddMoveBatch;
use roost_state_machine::state::engine::tables::SEGMENTS;
use roost_state_machine::state::keyspace::woodpecker;

use crate::error::MoveError;
use crate::old_etcd::OldEtcdClient;
use follower::Follower;

/// Bounds the memory of a step. Each step also translates the whole catalog.
const SEGMENTS_PER_STEP: usize = 20_000;

pub(crate) struct MetadataCopy {
    pub etcd: Arc<OldEtcdClient>,
    pub follower: Follower,
    mirror: Arc<Mutex<Mirror>>,
}

impl MetadataCopy {
    /// Reads each page at its own revision, because Milvus' etcd may compact its history faster than it can be read.
    /// The watch, which starts first, makes up for that.
    pub async fn read(leader: &Leader, etcd: Arc<OldEtcdClient>, root_path: &str) -> Result<Self, MoveError> {
        let revision = etcd.header(root_path).await?.revision;
        let follower = Follower::start(etcd.clone(), root_path, revision);
        let mut builder = MirrorBuilder::new(root_path)?;
        let mut pages = PageReader::new(format!("{root_path}/").as_bytes(), None, 0);
        while let Some(rows) = pages.next(&mut &*etcd).await? {
            builder = blocking(move || {
                rows.into_iter().try_for_each(|row| builder.add(row))?;
                Ok(builder)
            })
            .await?;
        }
        let mut mirror = builder.finish(revision)?;
        mirror.mark_pending(leader.read(stored_segments).await?);
        Ok(MetadataCopy { etcd, follower, mirror: Arc::new(Mutex::new(mirror)) })
    }

    /// Runs `work` on a thread that may block.
    pub async fn with_mirror<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Mirror) -> Result<T, MoveError> + Send + 'static,
    ) -> Result<T, MoveError> {
        let mirror = self.mirror.clone();
        blocking(move || work(&mut mirror.lock())).await
    }

    /// Applies the events that have arrived. Returns the mirror's revision.
    pub async fn catch_up(&self) -> Result<i64, MoveError> {
        let inbox = self.follower.inbox.clone();
        self.with_mirror(move |mirror| {
            inbox.deliver(mirror)?;
            Ok(mirror.revision())
        })
        .await
    }

    /// Reads the keys that Milvus 2.6 keeps outside its root path. Revision 0 is the latest.
    pub async fn read_woodpecker(&self, revision: i64) -> Result<(), MoveError> {
        let mut pages = PageReader::new(woodpecker::DEFAULT_PREFIX.as_bytes(), None, revision);
        let mut rows: Vec<KeyValue> = Vec::new();
        while let Some(page) = pages.next(&mut &*self.etcd).await? {
            rows.extend(page);
        }
        self.with_mirror(|mirror| {
            mirror.set_outside_keys(rows);
            Ok(())
        })
        .await
    }

    /// Copies the next pending segments. Returns where the round goes on.
    pub async fn step(&self, leader: &Leader, from: i64) -> Result<Option<i64>, MoveError> {
        self.catch_up().await?;
        let step = self.with_mirror(move |mirror| Ok(mirror.copy(from, SEGMENTS_PER_STEP)?)).await?;
        let CopyStep { batches, copied, refusals, next } = step;
        for batch in batches {
            if let Err(error) = leader.propose(AddMoveBatch { is_of_cut: false, batch }).await {
                self.mirror.lock().mark_pending(copied);
                return Err(error.into());
            }
        }
        MoveError::unless_empty(refusals.lines)?;
        Ok(next)
    }
}

fn stored_segments(view: &View<'_>) -> io::Result<Vec<i64>> {
    let mut ids = Vec::new();
    SEGMENTS.read_as::<Present>().for_each(view.as_ref(), &(), |id, _| ids.push(id))?;
    Ok(ids)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MoveError> + Send + 'static,
) -> Result<T, MoveError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| MoveError::Failed(error.to_string()))?
}
