//! Changes of a segment's files. Streaming nodes always send all files; the log contains only the new ones.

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
    pub binlogs: Vec<GroupChange>,
    pub statslogs: Vec<GroupChange>,
    pub deltalogs: Vec<GroupChange>,
    pub bm25_logs: Vec<GroupChange>,
}

/// The change of one group of files. There is one for each group after the change, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupChange {
    /// How many of the group's first files stay.
    pub kept: u32,
    /// An encoded `data.FieldBinlog` with the group and the files after those that stay.
    #[serde(with = "serde_bytes")]
    pub added: Vec<u8>,
}

impl FilesChange {
    pub fn between(base: u64, old: &store::SegmentFiles, new: &store::SegmentFiles) -> Self {
        FilesChange {
            base,
            binlogs: difference(&old.binlogs, &new.binlogs),
            statslogs: difference(&old.statslogs, &new.statslogs),
            deltalogs: difference(&old.deltalogs, &new.deltalogs),
            bm25_logs: difference(&old.bm25_logs, &new.bm25_logs),
        }
    }

    /// Returns the files after the change. Lists that are not part of the change stay as they are.
    pub(super) fn applied(&self, old: EncodedFiles) -> Result<EncodedFiles, Rejection> {
        Ok(EncodedFiles {
            binlogs: changed(old.binlogs, &self.binlogs)?,
            statslogs: changed(old.statslogs, &self.statslogs)?,
            deltalogs: changed(old.deltalogs, &self.deltalogs)?,
            bm25_logs: changed(old.bm25_logs, &self.bm25_logs)?,
            ..old
        })
    }
}

fn difference(old: &[FieldBinlog], new: &[FieldBinlog]) -> Vec<GroupChange> {
    let change = |group: &FieldBinlog| {
        let before = old.iter().find(|old| old.field_id == group.field_id).map_or(&[][..], |old| &old.binlogs);
        let kept = before.iter().zip(&group.binlogs).take_while(|(old, new)| old == new).count();
        let binlogs = group.binlogs.iter().skip(kept).map(Message::encode_to_vec).collect();
        let (child_fields, format) = (group.child_fields.clone(), group.format.clone());
        let added = EncodedGroup { field_id: group.field_id, binlogs, child_fields, format };
        GroupChange { kept: u32::try_from(kept).unwrap_or(u32::MAX), added: added.encode_to_vec() }
    };
    new.iter().map(change).collect()
}

fn changed(old: Vec<EncodedGroup>, changes: &[GroupChange]) -> Result<Vec<EncodedGroup>, Rejection> {
    let mut old: BTreeMap<i64, EncodedGroup> = old.into_iter().map(|group| (group.field_id, group)).collect();
    let change = |change: &GroupChange| {
        let unreadable = |error| Rejection::invalid(format!("a group of files cannot be read: {error}"));
        let mut group = EncodedGroup::decode(change.added.as_slice()).map_err(unreadable)?;
        // New files are decoded completely, so that the stored row can always be read.
        group.binlogs.iter().try_for_each(|log| Binlog::decode(log.as_slice()).map(drop)).map_err(unreadable)?;
        let mut binlogs = old.remove(&group.field_id).map(|old| old.binlogs).unwrap_or_default();
        binlogs.truncate(change.kept as usize);
        binlogs.append(&mut group.binlogs);
        Ok(EncodedGroup { binlogs, ..group })
    };
    changes.iter().map(change).collect()
}
