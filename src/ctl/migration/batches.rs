//! Splits the records of an import into numbered batches in a temporary file. The digest over all batches identifies
//! the import, so no batch is sent until the last one is built.

use std::io;

use prost::Message;
use roost_migration::source::{SortedKeys, SortedWriter};
use roost_migration::{KvSource, MigrationReport, RecordSink};
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{Batch, Record};
use roost_state_machine::state::cluster::migration::{MAX_BATCH_BYTES, MigrationDigest};

use super::file_error;
use super::meter::ProgressMeter;
use crate::exit::CtlError;

/// The size of a batch, unless a single record is larger. Changing it changes the digests.
const BATCH_BYTES: usize = 1 << 20;

pub struct ImportBatches {
    /// The encoded batches, keyed by batch number.
    file: SortedKeys,
    pub digest: MigrationDigest,
}

impl ImportBatches {
    /// Converts Milvus' keys into batches. The batches must not be sent if the report rejects the import.
    pub fn build(keys: &dyn KvSource, root_path: &str) -> Result<(ImportBatches, MigrationReport), CtlError> {
        let mut writer = BatchWriter::new().map_err(file_error)?;
        let mut report = roost_migration::import(keys, root_path, &mut writer)?;
        if writer.max_batch_bytes > MAX_BATCH_BYTES {
            let bytes = writer.max_batch_bytes;
            report.refusals.add(format!("a record has {bytes} bytes, and a Raft log entry holds {MAX_BATCH_BYTES}"));
        }
        Ok((writer.finish().map_err(file_error)?, report))
    }

    pub fn count(&self) -> u64 {
        self.file.count()
    }

    pub fn get(&self, number: u64) -> Result<Vec<u8>, CtlError> {
        let batch = self.file.get(&number.to_be_bytes()).map_err(file_error)?;
        batch.ok_or_else(|| CtlError::Failed(format!("there is no batch {number}")))
    }
}

struct BatchWriter {
    file: SortedWriter,
    /// The encoded batch being filled. Concatenated protobuf batches decode as one batch with all their records.
    current: Vec<u8>,
    count: u64,
    digest: MigrationDigest,
    max_batch_bytes: usize,
    meter: ProgressMeter,
}

impl BatchWriter {
    fn new() -> io::Result<Self> {
        let meter = ProgressMeter::new("batches made");
        Ok(BatchWriter {
            file: SortedWriter::new()?,
            current: Vec::new(),
            count: 0,
            digest: MigrationDigest::default(),
            max_batch_bytes: 0,
            meter,
        })
    }

    fn close_batch(&mut self) -> io::Result<()> {
        if self.current.is_empty() {
            return Ok(());
        }
        self.file.put(&self.count.to_be_bytes(), &self.current)?;
        self.digest = self.digest.chain(&self.current);
        self.count += 1;
        self.current.clear();
        self.meter.add(1);
        Ok(())
    }

    fn finish(mut self) -> io::Result<ImportBatches> {
        self.close_batch()?;
        Ok(ImportBatches { file: self.file.finish()?, digest: self.digest })
    }
}

impl RecordSink for BatchWriter {
    fn add(&mut self, record: Subject) -> roost_migration::Result<()> {
        let encoded = Batch { records: vec![Record { subject: Some(record) }] }.encode_to_vec();
        if self.current.len() + encoded.len() > BATCH_BYTES {
            self.close_batch()?;
        }
        self.current.extend(encoded);
        self.max_batch_bytes = self.max_batch_bytes.max(self.current.len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::migration::Key;

    use super::*;

    #[test]
    fn records_keep_their_order_in_bounded_batches() {
        let sizes = [10, BATCH_BYTES / 2, BATCH_BYTES / 2, 2 * BATCH_BYTES, 0, 20];
        let records = sizes.map(|bytes| Subject::Key(Key { key: vec![1], value: vec![2; bytes] }));
        let mut writer = BatchWriter::new().unwrap();
        for record in &records {
            writer.add(record.clone()).unwrap();
        }
        assert!(writer.max_batch_bytes > 2 * BATCH_BYTES);
        let batches = writer.finish().unwrap();
        let encoded: Vec<_> = (0..batches.count()).map(|number| batches.get(number).unwrap()).collect();
        assert_eq!(
            encoded.iter().fold(MigrationDigest::default(), |digest, batch| digest.chain(batch)),
            batches.digest
        );
        let decoded: Vec<_> = encoded.iter().map(|batch| Batch::decode(batch.as_slice()).unwrap().records).collect();
        assert_eq!(decoded.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 1, 2]);
        assert!(decoded.into_iter().flatten().filter_map(|record| record.subject).eq(records));
    }
}
