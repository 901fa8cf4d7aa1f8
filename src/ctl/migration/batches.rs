//! The records of an import as numbered batches, in a temporary file. The digest of all of them names the import, so
//! none is sent before the last one is made.

use std::io;

use prost::Message;
use roost_core::pb::migration::record::Subject;
use roost_core::pb::migration::{Batch, Record};
use roost_core::state::migration::{Digest, MAX_BATCH_BYTES};
use roost_migration::source::{SortedKeys, SortedWriter};
use roost_migration::{Keys, Records, Report};

use super::meter::Meter;
use super::of_file;
use crate::exit::Failure;

/// The size of a batch, unless a single record is larger. Changing it changes the digests.
const BATCH_BYTES: usize = 1 << 20;

pub struct Batches {
    /// By their numbers.
    file: SortedKeys,
    pub digest: Digest,
}

impl Batches {
    /// They must not be sent if the report has refusals.
    pub fn of(keys: &dyn Keys, root_path: &str) -> Result<(Batches, Report), Failure> {
        let mut writer = Writer::new().map_err(of_file)?;
        let mut report = roost_migration::import(keys, root_path, &mut writer)?;
        if writer.largest > MAX_BATCH_BYTES {
            let bytes = writer.largest;
            report.refusals.add(format!("a record has {bytes} bytes, and a log entry holds {MAX_BATCH_BYTES}"));
        }
        Ok((writer.finish().map_err(of_file)?, report))
    }

    pub fn count(&self) -> u64 {
        self.file.count()
    }

    pub fn get(&self, number: u64) -> Result<Vec<u8>, Failure> {
        let batch = self.file.get(&number.to_be_bytes()).map_err(of_file)?;
        batch.ok_or_else(|| Failure::Failed(format!("there is no batch {number}")))
    }
}

struct Writer {
    file: SortedWriter,
    /// The encoded records of the open batch. Encoded batches in a row are one batch with all their records.
    open: Vec<u8>,
    count: u64,
    digest: Digest,
    /// The size of the largest batch.
    largest: usize,
    meter: Meter,
}

impl Writer {
    fn new() -> io::Result<Self> {
        let meter = Meter::new("batches made");
        Ok(Writer {
            file: SortedWriter::new()?,
            open: Vec::new(),
            count: 0,
            digest: Digest::default(),
            largest: 0,
            meter,
        })
    }

    fn close_batch(&mut self) -> io::Result<()> {
        if self.open.is_empty() {
            return Ok(());
        }
        self.file.put(&self.count.to_be_bytes(), &self.open)?;
        self.digest = self.digest.with(&self.open);
        self.count += 1;
        self.open.clear();
        self.meter.add(1);
        Ok(())
    }

    fn finish(mut self) -> io::Result<Batches> {
        self.close_batch()?;
        Ok(Batches { file: self.file.finish()?, digest: self.digest })
    }
}

impl Records for Writer {
    fn add(&mut self, record: Subject) -> roost_migration::Result<()> {
        let encoded = Batch { records: vec![Record { subject: Some(record) }] }.encode_to_vec();
        if self.open.len() + encoded.len() > BATCH_BYTES {
            self.close_batch()?;
        }
        self.open.extend(encoded);
        self.largest = self.largest.max(self.open.len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use roost_core::pb::migration::Key;

    use super::*;

    #[test]
    fn records_keep_their_order_in_bounded_batches() {
        let sizes = [10, BATCH_BYTES / 2, BATCH_BYTES / 2, 2 * BATCH_BYTES, 0, 20];
        let records = sizes.map(|bytes| Subject::Key(Key { key: vec![1], value: vec![2; bytes] }));
        let mut writer = Writer::new().unwrap();
        records.iter().for_each(|record| writer.add(record.clone()).unwrap());
        assert!(writer.largest > 2 * BATCH_BYTES);
        let batches = writer.finish().unwrap();
        let encoded: Vec<_> = (0..batches.count()).map(|number| batches.get(number).unwrap()).collect();
        assert_eq!(encoded.iter().fold(Digest::default(), |digest, batch| digest.with(batch)), batches.digest);
        let decoded: Vec<_> = encoded.iter().map(|batch| Batch::decode(batch.as_slice()).unwrap().records).collect();
        assert_eq!(decoded.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 1, 2]);
        assert!(decoded.into_iter().flatten().filter_map(|record| record.subject).eq(records));
    }
}
