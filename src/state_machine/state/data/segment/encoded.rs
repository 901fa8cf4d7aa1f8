//! A segment's binlog lists, with each binlog entry left encoded. A save appends a few entries to a long list, and
//! would otherwise spend most of its time decoding and re-encoding the existing ones.

use prost::{DecodeError, Message};

use crate::pb::store;

/// Wire-compatible with `store::SegmentFiles`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EncodedFiles {
    #[prost(message, repeated, tag = "1")]
    pub binlogs: Vec<EncodedGroup>,
    #[prost(message, repeated, tag = "2")]
    pub statslogs: Vec<EncodedGroup>,
    #[prost(message, repeated, tag = "3")]
    pub deltalogs: Vec<EncodedGroup>,
    #[prost(message, repeated, tag = "4")]
    pub bm25_logs: Vec<EncodedGroup>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub text_stats: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub json_stats: Vec<Vec<u8>>,
    #[prost(int64, repeated, tag = "10")]
    pub expiry_quantiles: Vec<i64>,
}

/// Wire-compatible with `data::FieldBinlog`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EncodedGroup {
    #[prost(int64, tag = "1")]
    pub field_id: i64,
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub binlogs: Vec<Vec<u8>>,
    #[prost(int64, repeated, tag = "3")]
    pub child_fields: Vec<i64>,
    #[prost(string, tag = "4")]
    pub format: String,
}

/// The size fields of a `data::Binlog`.
#[derive(Message)]
struct BinlogSizes {
    #[prost(int64, tag = "1")]
    entries_num: i64,
    #[prost(int64, tag = "5")]
    log_size: i64,
    #[prost(int64, tag = "7")]
    memory_size: i64,
}

/// Row and byte totals over a segment's files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FileTotals {
    /// The maximum over the column groups, because every group holds the same rows.
    pub rows: i64,
    pub deleted_rows: i64,
    pub disk_bytes: u64,
    pub memory_bytes: u64,
}

impl EncodedFiles {
    pub fn from_files(files: &store::SegmentFiles) -> Result<Self, DecodeError> {
        Self::decode(files.encode_to_vec().as_slice())
    }

    pub(super) fn totals(&self) -> Result<FileTotals, DecodeError> {
        let mut totals = FileTotals::default();
        for group in &self.binlogs {
            let rows = totals.add_bytes(group)?;
            totals.rows = totals.rows.max(rows);
        }
        for group in &self.deltalogs {
            let rows = totals.add_bytes(group)?;
            totals.deleted_rows = totals.deleted_rows.saturating_add(rows);
        }
        for group in self.statslogs.iter().chain(&self.bm25_logs) {
            totals.add_bytes(group)?;
        }
        Ok(totals)
    }
}

impl FileTotals {
    /// Adds the bytes of a group, and returns its number of rows.
    fn add_bytes(&mut self, group: &EncodedGroup) -> Result<i64, DecodeError> {
        let bytes = |size: i64| u64::try_from(size).unwrap_or(0);
        let mut rows: i64 = 0;
        for binlog in &group.binlogs {
            let sizes = BinlogSizes::decode(binlog.as_slice())?;
            rows = rows.saturating_add(sizes.entries_num);
            self.disk_bytes = self.disk_bytes.saturating_add(bytes(sizes.log_size));
            self.memory_bytes = self.memory_bytes.saturating_add(bytes(sizes.memory_size));
        }
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;
    use crate::pb::FILE_DESCRIPTOR_SET;
    use crate::pb::data::{Binlog, FieldBinlog, JsonKeyStats, TextIndexStats};

    #[test]
    fn encoded_files_have_the_bytes_and_sums_of_decoded_ones() {
        let binlog = |entries_num: &i64| Binlog {
            entries_num: *entries_num,
            log_size: 10,
            log_id: 4,
            memory_size: 100,
            timestamp_to: u64::MAX,
            field_null_counts: [(100, 0), (101, 3)].into(),
            ..Binlog::default()
        };
        let group = |field_id, rows: &[i64]| FieldBinlog {
            field_id,
            binlogs: rows.iter().map(binlog).chain([Binlog::default()]).collect(),
            child_fields: vec![100, 0],
            format: "parquet".into(),
        };
        let files = store::SegmentFiles {
            binlogs: vec![group(0, &[5, 6]), group(101, &[5])],
            statslogs: vec![group(100, &[1000])],
            deltalogs: vec![group(0, &[1]), group(1, &[2])],
            bm25_logs: vec![group(102, &[1000])],
            text_stats: [(0, TextIndexStats::default()), (103, TextIndexStats { version: 1, ..Default::default() })]
                .into(),
            json_stats: [(104, JsonKeyStats { version: 2, ..Default::default() })].into(),
            expiry_quantiles: vec![1, 2, 3, 4, 5],
        };
        let encoded = EncodedFiles::from_files(&files).unwrap();
        assert_eq!(encoded.encode_to_vec(), files.encode_to_vec());
        assert_eq!(encoded.totals(), Ok(FileTotals { rows: 11, deleted_rows: 3, disk_bytes: 70, memory_bytes: 700 }));
    }

    /// Saving a segment would lose any protobuf field that `EncodedFiles` or `EncodedGroup` lacks.
    #[test]
    fn the_stored_messages_have_no_further_fields() {
        let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
        let fields = |name: &str| pool.get_message_by_name(name).unwrap().fields().count();
        assert_eq!((fields("roost.store.v1.SegmentFiles"), fields("milvus.proto.data.FieldBinlog")), (7, 4));
    }
}
