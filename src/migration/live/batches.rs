//! Packs records into Raft log entries.

use prost::Message;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{Batch, OutdatedSegments, Record};

/// The size of a batch, unless a single record is larger.
const BATCH_BYTES: usize = 1 << 20;
/// Each id may cost as much to apply as a whole segment.
const IDS_PER_RECORD: usize = 4096;

/// Returns encoded batches that take back the copies of the `outdated` segments, and then apply `records`.
pub(super) fn pack(outdated: &[i64], records: Vec<Subject>) -> Vec<Vec<u8>> {
    let outdated = outdated.chunks(IDS_PER_RECORD).map(|ids| OutdatedSegments { ids: ids.to_vec() });
    let mut batches: Vec<Vec<u8>> = Vec::new();
    for subject in outdated.map(Subject::OutdatedSegments).chain(records) {
        // Concatenated batches decode as one.
        let encoded = Batch { records: vec![Record { subject: Some(subject) }] }.encode_to_vec();
        match batches.last_mut() {
            Some(batch) if batch.len() + encoded.len() <= BATCH_BYTES => batch.extend(encoded),
            _ => batches.push(encoded),
        }
    }
    batches
}
