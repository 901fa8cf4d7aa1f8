//! The destination of an import.

use roost_state_machine::pb::migration::record::Subject;

use crate::Result;

/// Receives the records of an import, in the order in which they must be applied.
pub trait RecordSink {
    fn add(&mut self, record: Subject) -> Result<()>;
}

impl RecordSink for Vec<Subject> {
    fn add(&mut self, record: Subject) -> Result<()> {
        self.push(record);
        Ok(())
    }
}
