//! Tests that a move gives the metadata of an import, whatever Milvus changes after its segments were copied.

use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::data::{Binlog, FieldBinlog, SegmentInfo};
use roost_state_machine::pb::etcd::api::CompactionRequest;
use roost_state_machine::pb::etcd_meta::PartitionInfo;
use roost_state_machine::pb::index::{FieldIndex, SegmentIndex};

use super::env::edit;
use super::*;
use crate::support::forwarder::Forwarder;
use crate::support::old_milvus::NodeSessions;

const META: &str = "by-dev/meta/";
/// The kinds of keys that a segment has.
const SEGMENT_KINDS: [&str; 4] =
    ["datacoord-meta/s", "datacoord-meta/binlog", "datacoord-meta/statslog", "segment-index"];
/// Above the recorded ids, and below the recorded allocator's bound.
const NEW_ID: i64 = 471_221_620_496_900_000;
/// The last id that this test uses.
const LAST_ID: i64 = NEW_ID + 99;

/// The ids in the key of a segment.
#[derive(Clone, Copy)]
struct Segment {
    collection: i64,
    partition: i64,
    id: i64,
}

/// Two sorted segments of the first collection, the input of the first one's sort, and one of each other collection.
const FIRST: Segment =
    Segment { collection: 471221620495877213, partition: 471221620495877217, id: 471221620496078233 };
const SECOND: Segment = Segment { id: 471221620496188236, ..FIRST };
const INPUT: Segment = Segment { id: 471221620496077226, ..FIRST };
const WITH_INDEX: Segment =
    Segment { collection: 471221620496398297, partition: 471221620496398298, id: 471221620496398312 };
const WITH_PARTITION: Segment =
    Segment { collection: 471221620496558365, partition: 471221620496558369, id: 471221620496558386 };
const WITH_COLLECTION: Segment =
    Segment { collection: 471221620496718411, partition: 471221620496718412, id: 471221620496718426 };

impl Segment {
    fn key(self, kind: &str) -> String {
        format!("{META}{kind}/{}/{}/{}", self.collection, self.partition, self.id)
    }

    /// Writes a segment with the files and indexes of this one.
    async fn copy_to(self, etcd: &EtcdEndpoints, to: Segment, inputs: &[i64]) {
        for kind in ["datacoord-meta/binlog", "datacoord-meta/statslog"] {
            for row in etcd.get_prefix(&self.key(kind)).await {
                etcd.put(&String::from_utf8(row.key).unwrap().replace(&self.key(kind), &to.key(kind)), &row.value, 0)
                    .await;
            }
        }
        let change = |info: &mut SegmentInfo| {
            info.id = to.id;
            info.partition_id = to.partition;
            info.compaction_from = inputs.to_vec();
        };
        edit(etcd, &self.key(SEGMENT_KINDS[0]), &to.key(SEGMENT_KINDS[0]), change).await;
        for (row, build_id) in etcd.get_prefix(&self.key("segment-index")).await.iter().zip(to.id + 1..) {
            let change = |index: &mut SegmentIndex| {
                index.segment_id = to.id;
                index.partition_id = to.partition;
                index.build_id = build_id;
            };
            edit(etcd, str::from_utf8(&row.key).unwrap(), &format!("{}/{build_id}", to.key("segment-index")), change)
                .await;
        }
    }

    async fn drop_as_input(self, etcd: &EtcdEndpoints) {
        let key = self.key(SEGMENT_KINDS[0]);
        let change = |info: &mut SegmentInfo| {
            info.set_state(SegmentState::Dropped);
            info.compacted = true;
            info.dropped_at = 1_799_000_000_000_000_000;
        };
        edit(etcd, &key, &key, change).await;
    }

    /// Only the key of the file changes, not that of the segment.
    async fn add_deletes(self, etcd: &EtcdEndpoints, log_id: i64) {
        let file = Binlog { entries_num: 3, log_id, log_size: 100, memory_size: 100, ..Binlog::default() };
        let files = FieldBinlog { binlogs: vec![file], ..FieldBinlog::default() };
        etcd.put(&format!("{}/0", self.key("datacoord-meta/deltalog")), &files.encode_to_vec(), 0).await;
    }
}

async fn delete(etcd: &EtcdEndpoints, prefix: &str) {
    let deleted = etcd.insist(|client| async move { client.delete_prefix(prefix).await }).await;
    assert!(deleted > 0, "there is no key {prefix}");
}

/// Garbage collection, deletes, and a new segment.
async fn change_segments(etcd: &EtcdEndpoints) {
    for kind in &SEGMENT_KINDS[..3] {
        delete(etcd, &INPUT.key(kind)).await;
    }
    WITH_INDEX.add_deletes(etcd, NEW_ID + 1).await;
    FIRST.copy_to(etcd, Segment { id: NEW_ID + 10, ..FIRST }, &[]).await;
}

/// A compaction, and a segment that loses its indexes.
async fn compact(etcd: &EtcdEndpoints) {
    FIRST.copy_to(etcd, Segment { id: NEW_ID + 20, ..FIRST }, &[FIRST.id]).await;
    FIRST.drop_as_input(etcd).await;
    delete(etcd, &Segment { id: NEW_ID + 10, ..FIRST }.key("segment-index")).await;
}

/// These change what becomes of segments whose own keys stay as they are.
async fn change_catalog(etcd: &EtcdEndpoints) {
    let index = format!("{META}field-index/{}/471221620496558329", WITH_INDEX.collection);
    edit(etcd, &index, &index, |index: &mut FieldIndex| index.deleted = true).await;
    let partitions = format!("{META}root-coord/partitions/{}", WITH_PARTITION.collection);
    let added = Segment { partition: NEW_ID + 30, id: NEW_ID + 40, ..WITH_PARTITION };
    let rename = |partition: &mut PartitionInfo| {
        partition.partition_id = added.partition;
        partition.partition_name = "added".to_owned();
    };
    let dropped = format!("{partitions}/{}", WITH_PARTITION.partition);
    edit(etcd, &dropped, &format!("{partitions}/{}", added.partition), rename).await;
    WITH_PARTITION.copy_to(etcd, added, &[]).await;
    delete(etcd, &dropped).await;
    for kind in ["database/collection-info/471221620495877209", "partitions", "fields"] {
        delete(etcd, &format!("{META}root-coord/{kind}/{}", WITH_COLLECTION.collection)).await;
    }
    // The result of a compaction is saved, but its input is not dropped yet.
    SECOND.copy_to(etcd, Segment { id: NEW_ID + 50, ..SECOND }, &[SECOND.id]).await;
    Segment { id: NEW_ID + 20, ..FIRST }.add_deletes(etcd, NEW_ID + 2).await;
}

/// Returns a cluster's metadata as Milvus' keys, without those that only say when and how it has moved.
async fn exported(cluster: &Cluster, etcd: &mut RealEtcd) -> BTreeMap<String, String> {
    etcd.start_empty().await;
    run(cluster, &format!("export milvus --yes --etcd {}", etcd.endpoint())).await.ok();
    let is_comparable = |key: &str| {
        // Roost gives root a new password, whose hash has a random salt.
        !(key.to_lowercase().ends_with("timestamp") || key.starts_with(SESSIONS) || key.ends_with("/users/root"))
    };
    let keys = all_keys(&etcd.client()).await.into_iter().filter(|(key, _)| is_comparable(key));
    keys.map(|(key, value)| comparable(key, &value)).collect()
}

fn comparable(key: String, value: &[u8]) -> (String, String) {
    if key.starts_with(&format!("{META}datacoord-meta/s/")) {
        // A segment of a dropped partition gets the time of the move.
        let info = SegmentInfo::decode(value).unwrap();
        return (key, format!("{:?}", SegmentInfo { dropped_at: info.dropped_at.min(1), ..info }));
    }
    if key.starts_with(&format!("{META}segment-index/"))
        && let index = SegmentIndex::decode(value).unwrap()
        && index.build_id > LAST_ID
    {
        // Roost has begun this build with an id of its own.
        let key = key.replace(&index.build_id.to_string(), &format!("new/{}", index.index_id));
        return (key, format!("{:?}", SegmentIndex { build_id: 0, ..index }));
    }
    (key, value.escape_ascii().to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_gives_the_metadata_of_an_import() {
    let (mut env, mut scratch) = tokio::join!(MoveEnv::prepare(1), RealEtcd::start());
    let mut link = Forwarder::listen().unwrap();
    link.forward(&env.etcd.endpoint()).unwrap();
    env.run(&format!("migrate start --etcd {}", link.address())).await.ok();
    let mixcoord = env.start_milvus().await;
    env.wait_until_ready().await;
    change_segments(&env.roost()).await;
    env.wait_until_ready().await;

    // The leader misses some changes, and the old etcd forgets them.
    link.kill().await;
    compact(&env.old()).await;
    let revision = env.etcd.client().put("other", "", 0).await.unwrap();
    timed(env.etcd.client().kv.compact(CompactionRequest { revision, physical: true })).await.unwrap();
    link.forward(&env.etcd.endpoint()).unwrap();
    env.wait_until_ready_with(1).await;
    change_catalog(&env.roost()).await;
    env.cut_over().await;
    drop(mixcoord);
    env.run("doctor").await.ok();

    let mut keys = all_keys(&env.etcd.client()).await;
    keys.retain(|key, _| !key.starts_with(SESSIONS) || key.ends_with("/version"));
    let client = scratch.client();
    futures::future::try_join_all(keys.into_iter().map(async |(key, value)| client.put(&key, value, 0).await))
        .await
        .unwrap();
    let imported = Cluster::start_with(1, store_settings(env.store.path())).await;
    run(&imported, &format!("import milvus --yes --etcd {}", scratch.endpoint())).await.ok();

    NodeSessions::take(&env.roost()).await;
    for row in env.roost().get_prefix(&format!("{SESSIONS}mixcoord-")).await {
        Lease::revoke(row.lease, &env.roost()).await;
    }
    let expected = exported(&imported, &mut scratch).await;
    let found = exported(&env.cluster, &mut scratch).await;
    let differs = |key: &&String| found.get(*key) != expected.get(*key);
    let keys = std::collections::BTreeSet::from_iter(expected.keys().chain(found.keys()).filter(differs));
    let describe =
        |key: &String| format!("{key}\n  moved: {:?}\n  imported: {:?}\n", found.get(key), expected.get(key));
    assert!(keys.is_empty(), "{}", String::from_iter(keys.into_iter().map(describe)));
    assert!(found.contains_key(&Segment { id: NEW_ID + 20, ..FIRST }.key(SEGMENT_KINDS[0])));
}
