//! Diffs of a segment's binlog lists. Streaming nodes always send the full lists; the Raft log stores only the diff.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::encoded::{EncodedFiles, EncodedGroup};
use crate::error::Rejection;
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::store;

/// The difference between the old and the new files of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesChange {
    /// The segment's `files_revision` before the change.
    pub base: u64,
    pub binlogs: Vec<BinlogGroupChange>,
    pub statslogs: Vec<BinlogGroupChange>,
    pub deltalogs: Vec<BinlogGroupChange>,
    pub bm25_logs: Vec<BinlogGroupChange>,
}

/// The diff of one binlog group (a `data.FieldBinlog`). There is one for each group of the new list, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinlogGroupChange {
    /// The number of leading binlogs that are unchanged.
    pub kept: u32,
    /// An encoded `data.FieldBinlog` with the group's metadata and the binlogs that follow the unchanged ones.
    #[serde(with = "serde_bytes")]
    pub added: Vec<u8>,
}

impl FilesChange {
    pub fn between(base: u64, old: &store::SegmentFiles, new: &store::SegmentFiles) -> Self {
        FilesChange {
            base,
            binlogs: diff(&old.binlogs, &new.binlogs),
            statslogs: diff(&old.statslogs, &new.statslogs),
            deltalogs: diff(&old.deltalogs, &new.deltalogs),
            bm25_logs: diff(&old.bm25_logs, &new.bm25_logs),
        }
    }

    /// Returns the files after the change. Lists that are not part of the change stay as they are.
    pub(super) fn apply_to(&self, old: EncodedFiles) -> Result<EncodedFiles, Rejection> {
        Ok(EncodedFiles {
            binlogs: patch(old.binlogs, &self.binlogs)?,
            statslogs: patch(old.statslogs, &self.statslogs)?,
            deltalogs: patch(old.deltalogs, &self.deltalogs)?,
            bm25_logs: patch(old.bm25_logs, &self.bm25_logs)?,
            ..old
        })
    }
}

fn diff(old: &[FieldBinlog], new: &[FieldBinlog]) -> Vec<BinlogGroupChange> {
    let change = |group: &FieldBinlog| {
        let before = old.iter().find(|old| old.field_id == group.field_id).map_or(&[][..], |old| &old.binlogs);
        let kept = before.iter().zip(&group.binlogs).take_while(|(old, new)| old == new).count();
        let binlogs = group.binlogs.iter().skip(kept).map(Message::encode_to_vec).collect();
        let child_fields = group.child_fields.clone();
        let format = group.format.clone();
        let added = EncodedGroup { field_id: group.field_id, binlogs, child_fields, format };
        BinlogGroupChange { kept: u32::try_from(kept).unwrap_or(u32::MAX), added: added.encode_to_vec() }
    };
    new.iter().map(change).collect()
}

fn patch(old: Vec<EncodedGroup>, changes: &[BinlogGroupChange]) -> Result<Vec<EncodedGroup>, Rejection> {
    let mut old: BTreeMap<i64, EncodedGroup> = old.into_iter().map(|group| (group.field_id, group)).collect();
    let change = |change: &BinlogGroupChange| {
        let decode_error = |error| Rejection::invalid(format!("a group of files cannot be read: {error}"));
        let mut group = EncodedGroup::decode(change.added.as_slice()).map_err(decode_error)?;
        // New files are decoded completely, so that the stored row can always be read.
        group.binlogs.iter().try_for_each(|raw| Binlog::decode(raw.as_slice()).map(drop)).map_err(decode_error)?;
        let mut binlogs = old.remove(&group.field_id).map(|old| old.binlogs).unwrap_or_default();
        binlogs.truncate(change.kept as usize);
        binlogs.append(&mut group.binlogs);
        Ok(EncodedGroup { binlogs, ..group })
    };
    changes.iter().map(change).collect()
}
