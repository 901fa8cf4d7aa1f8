//! The stored bytes of commands, replies and keys.

use super::*;
use crate::state::data::collection_snapshot::{
    AdvanceSnapshot, ClaimCopy, DropSnapshot, FailSnapshotJob, FinishCopy, PinSnapshot, UnpinSnapshot,
};
use crate::state::engine::codec;
use crate::state::tests::golden;

#[test]
fn stored_bytes() {
    let of = |command| codec::encode(&Command::CollectionSnapshot(command)).unwrap();
    let reply = |reply| Reply::CollectionSnapshot(reply).encode().unwrap();
    let create = CreateSnapshot { collection_id: 1, name: "s".into(), description: "d".into(), protection_ms: 5 };
    let name = "s".into();
    let database = "d".into();
    let new_name = "n".into();
    let limits = DdlLimits::default();
    let mut restore =
        of(SnapshotCommand::Restore(RestoreSnapshot { collection_id: 1, name, database, new_name, ts: 5, limits }));
    // The remaining bytes are the limits, which the golden test of CreateCollection pins.
    restore.truncate(11);
    let found = [
        ("create", of(SnapshotCommand::Create(create))),
        ("drop", of(SnapshotCommand::Drop(DropSnapshot { collection_id: 1, name: "s".into() }))),
        ("pin", of(SnapshotCommand::Pin(PinSnapshot { collection_id: 1, name: "s".into(), for_ms: 5 }))),
        ("unpin", of(SnapshotCommand::Unpin(UnpinSnapshot { pin: 1 }))),
        ("restore", restore),
        ("tend", of(SnapshotCommand::Advance(AdvanceSnapshot { id: 1 }))),
        ("assign", of(SnapshotCommand::Assign(AssignCopy { job: 1, task: 3, node: 2, node_revision: 4 }))),
        ("finish", of(SnapshotCommand::Finish(FinishCopy { job: 1, task: 3, attempt: 2 }))),
        ("fail", of(SnapshotCommand::Fail(FailSnapshotJob { job: 1, reason: "r".into() }))),
        ("done", reply(SnapshotReply::Done)),
        ("gone", reply(SnapshotReply::Gone)),
        ("created", reply(SnapshotReply::Created { id: 1 })),
        ("name", NAMES.key(&(1, "s".into()))),
        ("segment", SNAPSHOT_SEGMENTS.key(&(1, EXCLUDED_GROUP, 3))),
        ("hold", HOLDS.key(&(3, 1))),
        ("task", TASKS.key(&(1, 3))),
        ("due", DUE.key(&(5, 1))),
    ];
    let pinned = [
        ("create", "011f00020173016405"),
        ("drop", "011f01020173"),
        ("pin", "011f0202017305"),
        ("unpin", "011f0302"),
        ("restore", "011f040201730164016e05"),
        ("tend", "011f0502"),
        ("assign", "011f0602030408"),
        ("finish", "011f07020304"),
        ("fail", "011f08020172"),
        ("done", "012200"),
        ("gone", "012201"),
        ("created", "01220202"),
        ("name", "45800000000000000173"),
        ("segment", "478000000000000001028000000000000003"),
        ("hold", "4880000000000000038000000000000001"),
        ("task", "4d80000000000000010000000000000003"),
        ("due", "4e00000000000000058000000000000001"),
    ];
    golden::check(&found, &pinned);
}

#[test]
fn stored_bytes_of_bundles() {
    let of = |command| codec::encode(&Command::CollectionSnapshot(command)).unwrap();
    let address = BundleAddress { uri: "u".into(), spec: "x".into() };
    let name = "s".into();
    let database = "d".into();
    let new_name = "n".into();
    let limits = DdlLimits::default();
    let restore = RestoreSnapshot { collection_id: 1, name, database, new_name, ts: 5, limits };
    let restore = RestoreBundle { address: address.clone(), files_dir: "f".into(), definition: vec![7], restore };
    let progress = ExportProgress { job: 1, files: 3, copied_files: 4, copied_bytes: 5, is_complete: true };
    let found = [
        ("claim", of(SnapshotCommand::Claim(ClaimCopy { job: 1, task: 3 }))),
        ("restore", of(SnapshotCommand::RestoreBundle(Box::new(restore)))[..19].to_vec()),
        ("ingest", of(SnapshotCommand::Ingest(IngestBatch { id: 1, batch: vec![7], is_last: true }))),
        ("export", of(SnapshotCommand::Export(ExportSnapshot { collection_id: 1, name: "s".into(), address }))),
        ("report", of(SnapshotCommand::ReportExport(progress))),
        ("unread", UNREAD.key(&(1, 3))),
        ("job", EXPORTS.key(&1)),
    ];
    let pinned = [
        ("claim", "011f090203"),
        ("restore", "011f0a01750178016601070201730164016e05"),
        ("ingest", "011f0b02010701"),
        ("export", "011f0c02017301750178"),
        ("report", "011f0d0203040501"),
        ("unread", "4380000000000000018000000000000003"),
        ("job", "4f8000000000000001"),
    ];
    golden::check(&found, &pinned);
}
