//! Notices a file of a bundle that was cut short, as by a move that broke off. Milvus' descriptions do not have the
//! true size of each file, so an export records them in files of Roost's own, which Milvus ignores.

use std::collections::BTreeMap;

use crate::objects::StorageClient;
use crate::objects::copier::CopyError;
use crate::objects::files::BinlogKind;

const FILE_BYTES_MAX: u64 = 64 << 20;
/// A Parquet file begins and ends with it.
const PARQUET_MAGIC: &[u8] = b"PAR1";
/// The first bytes of a binlog of Storage V1, which ends with a Parquet file.
const BINLOG_MAGIC: &[u8] = &0x00ff_fabc_u32.to_le_bytes();
const MAGIC_BYTES: u64 = 4;

/// The sizes of files, by their names below the bundle's directory `files`.
#[derive(Default)]
pub struct FileSizes(pub BTreeMap<String, u64>);

impl FileSizes {
    /// The name of a segment's list, below the bundle's directory `files`.
    pub fn file(segment_id: i64) -> String {
        format!("roost_sizes/{segment_id}.json")
    }

    pub fn encode(&self) -> Result<Vec<u8>, String> {
        serde_json::to_vec(&self.0).map_err(|error| error.to_string())
    }

    /// The list is empty for a bundle that Milvus has written.
    pub async fn read(store: &StorageClient, segment_id: i64) -> Result<Self, CopyError> {
        let name = Self::file(segment_id);
        // S3 denies a missing file to a caller who may not list the bucket.
        if let Err(CopyError::Permanent(_)) = store.size(&name).await {
            return Ok(FileSizes::default());
        }
        let sizes = serde_json::from_slice(&store.read_at_most(&name, FILE_BYTES_MAX).await?);
        sizes.map(FileSizes).map_err(|error| CopyError::Permanent(format!("invalid snapshot file {name}: {error}")))
    }

    /// Fails if the file, which now has `size` bytes, is incomplete.
    pub async fn check(&self, store: &StorageClient, name: &str, size: u64) -> Result<(), CopyError> {
        let reason = match self.0.get(name) {
            Some(exported) if *exported != size => format!("it had {exported} when it was exported"),
            None if has_rows(name) && lacks_end(store, name, size).await? => "its end is missing".to_owned(),
            _ => return Ok(()),
        };
        Err(CopyError::Permanent(format!("the bundle's file {name} has {size} bytes, and {reason}")))
    }
}

/// Whether the file holds rows or deletes.
fn has_rows(name: &str) -> bool {
    let is_log = [BinlogKind::Insert, BinlogKind::Deltas].iter().any(|kind| name.starts_with(kind.prefix()));
    is_log && !name.contains("/_stats/")
}

async fn lacks_end(store: &StorageClient, name: &str, size: u64) -> Result<bool, CopyError> {
    if size <= MAGIC_BYTES {
        return Ok(true);
    }
    if store.read_range(name, size - MAGIC_BYTES..size).await? == PARQUET_MAGIC {
        return Ok(false);
    }
    let head = store.read_range(name, 0..MAGIC_BYTES).await?;
    Ok(head == PARQUET_MAGIC || head == BINLOG_MAGIC)
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn without_sizes_a_file_of_rows_needs_its_end() {
        let store = StorageClient::new(Box::new(InMemory::new()), "").unwrap();
        let sizes = FileSizes::read(&store, 3).await.unwrap();
        for (name, content, is_whole) in [
            ("insert_log/1", &b"PAR1 rows PAR1"[..], true),
            ("insert_log/1", b"PAR1 rows", false),
            ("insert_log/1", b"PAR1", false),
            ("insert_log/1", b"", false),
            ("insert_log/1", b"another format", true),
            ("delta_log/1", b"\xbc\xfa\xff\x00 PAR1 deletes PAR1", true),
            ("delta_log/1", b"\xbc\xfa\xff\x00 PAR1 deletes", false),
            ("insert_log/1/_stats/lock", b"", true),
        ] {
            store.write(name, content.to_vec()).await.unwrap();
            let result = sizes.check(&store, name, content.len() as u64).await;
            assert_eq!(result.is_ok(), is_whole, "{name} with {content:?}: {result:?}");
        }
    }
}
