//! Garbage collection keeps the files of backups.

use prost::Message;
use roost_core::state::backup::{BACKUPS, BackupCommand, BackupReply};
use roost_core::state::tables::INDEXES;

use super::*;

const OLD_SEGMENT: i64 = 1 << 52;
const NEW_SEGMENT: i64 = OLD_SEGMENT + 1;

impl Fixture {
    async fn begin_backup(&self) -> rows::Backup {
        let reply = self.run(Command::Backup(BackupCommand::Begin { series: 1 })).await;
        let Reply::Backup(BackupReply::Begun { name }) = reply else { panic!("{reply:?}") };
        BACKUPS.get(self.raft.view().unwrap().as_ref(), &name).unwrap().unwrap()
    }

    async fn keep_backup(&self, row: rows::Backup) {
        let row = rows::Backup { ended_ms: row.begun_ms, lists_open_ids: true, ..row };
        self.run(Command::Backup(BackupCommand::Keep(row.encode_to_vec()))).await;
    }

    async fn files_after_a_run(&self) -> BTreeSet<String> {
        self.collect().await.unwrap();
        self.all_files().await
    }
}

#[tokio::test]
async fn only_the_files_that_a_backup_names_outlast_their_records() {
    let site = Fixture::new().await;
    site.add(OLD_SEGMENT, &[]).await;
    let mut named: BTreeSet<String> = site.names(OLD_SEGMENT).into_iter().collect();
    let row = site.begin_backup().await;
    site.drop_segment(OLD_SEGMENT);
    assert_eq!(site.files_after_a_run().await, named, "the snapshot may have been taken");

    let (name, collection_id) = (row.name.clone(), site.collection.id);
    site.keep_backup(rows::Backup { next_id: NEW_SEGMENT, open_ids: vec![3], ..row }).await;
    site.add(NEW_SEGMENT, &[]).await;
    site.drop_segment(NEW_SEGMENT);
    let [replaced, unknown] = [3, 4].map(|segment| format!("stats_log/{collection_id}/2/{segment}/100/5"));
    site.put(&replaced).await;
    site.put(&unknown).await;
    named.insert(replaced);
    site.run(Command::Garbage(GarbageCommand::Request { dry: true })).await;
    let shown = site.collect().await.unwrap().examples;
    assert!(!shown.is_empty() && named.iter().all(|file| !shown.contains(&format!("files/{file}"))), "{shown:?}");
    assert_eq!(site.files_after_a_run().await, named);

    site.run(Command::Backup(BackupCommand::Remove { name })).await;
    assert_eq!(site.files_after_a_run().await, BTreeSet::new());
}

#[tokio::test]
async fn a_dropped_index_stays_for_a_backup() {
    let site = Fixture::new().await;
    site.add_with_rows(OLD_SEGMENT, &[], 5000).await;
    let built = site.finish_indexes(OLD_SEGMENT).pop().unwrap();
    let file = format!("index_files/{}/1/7/{OLD_SEGMENT}/part_0", built.build_id);
    site.put(&file).await;
    let row = site.begin_backup().await;
    site.keep_backup(rows::Backup { next_id: built.build_id + 1, ..row.clone() }).await;
    site.write(|txn| INDEXES.delete(txn, &(site.collection.id, built.index_id)));
    assert!(site.files_after_a_run().await.contains(&file));
    site.run(Command::Backup(BackupCommand::Remove { name: row.name })).await;
    assert!(!site.files_after_a_run().await.contains(&file));
}
