//! Garbage collection keeps the files of backups.

use prost::Message;
use roost_state_machine::state::cluster::backup::{BACKUPS, BeginBackup, KeepBackup, RemoveBackup};
use roost_state_machine::state::data::garbage::RequestGc;
use roost_state_machine::state::engine::tables::INDEXES;

use super::*;

const OLD_SEGMENT: i64 = 1 << 52;
const NEW_SEGMENT: i64 = OLD_SEGMENT + 1;

impl Fixture {
    pub(super) async fn begin_backup(&self) -> rows::Backup {
        let name = self.leader().propose(BeginBackup { series: 1 }).await.unwrap().name;
        BACKUPS.get(self.raft.view().unwrap().as_ref(), &name).unwrap().unwrap()
    }

    async fn keep_backup(&self, row: rows::Backup) {
        let row = rows::Backup { ended_ms: row.begun_ms, lists_open_ids: true, ..row };
        self.run(KeepBackup { backup: row.encode_to_vec() }).await;
    }

    pub(super) async fn files_after_a_run(&self) -> BTreeSet<String> {
        self.collect().await.unwrap();
        self.all_files().await
    }
}

#[tokio::test]
async fn only_the_files_that_a_backup_names_outlast_their_records() {
    let env = Fixture::new().await;
    env.add(OLD_SEGMENT, &[]).await;
    let mut named: BTreeSet<String> = env.names(OLD_SEGMENT).into_iter().collect();
    let row = env.begin_backup().await;
    env.drop_segment(OLD_SEGMENT);
    assert_eq!(env.files_after_a_run().await, named, "the snapshot may have been taken");

    let name = row.name.clone();
    let collection_id = env.collection.id;
    env.keep_backup(rows::Backup { next_id: NEW_SEGMENT, open_ids: vec![3], ..row }).await;
    env.add(NEW_SEGMENT, &[]).await;
    env.drop_segment(NEW_SEGMENT);
    let [replaced, unknown] = [3, 4].map(|segment| format!("stats_log/{collection_id}/2/{segment}/100/5"));
    env.put(&replaced).await;
    env.put(&unknown).await;
    named.insert(replaced);
    env.run(RequestGc { dry: true }).await;
    let shown = env.collect().await.unwrap().examples;
    assert!(!shown.is_empty() && named.iter().all(|file| !shown.contains(&format!("files/{file}"))), "{shown:?}");
    assert_eq!(env.files_after_a_run().await, named);

    env.run(RemoveBackup { name }).await;
    assert_eq!(env.files_after_a_run().await, BTreeSet::new());
}

#[tokio::test]
async fn a_dropped_index_stays_for_a_backup() {
    let env = Fixture::new().await;
    env.add_with_rows(OLD_SEGMENT, &[], 5000).await;
    let built = env.finish_indexes(OLD_SEGMENT).pop().unwrap();
    let file = format!("index_files/{}/1/7/{OLD_SEGMENT}/part_0", built.build_id);
    env.put(&file).await;
    let row = env.begin_backup().await;
    env.keep_backup(rows::Backup { next_id: built.build_id + 1, ..row.clone() }).await;
    env.write(|txn| INDEXES.delete(txn, &(env.collection.id, built.index_id)));
    assert!(env.files_after_a_run().await.contains(&file));
    env.run(RemoveBackup { name: row.name }).await;
    assert!(!env.files_after_a_run().await.contains(&file));
}
