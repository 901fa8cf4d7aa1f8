//! The report of `roostctl collection restore --dry-run`.

use roost_cluster::client::data::RestorePreview;
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use super::history::Event;
use crate::data::{format_time, text_or_dash};
use crate::output::{Report, format_pairs, table};
use crate::storage::format_size;

#[derive(Debug, Serialize)]
pub(super) struct Preview {
    database: String,
    collection: String,
    collection_id: i64,
    at_ms: u64,
    fields: Vec<String>,
    partitions: Vec<String>,
    indexes: Vec<String>,
    segments: u64,
    bytes: u64,
    rows: u64,
    deletes: u64,
    undone: Vec<Event>,
}

impl From<RestorePreview> for Preview {
    fn from(preview: RestorePreview) -> Self {
        Preview {
            database: preview.database,
            collection: preview.collection,
            collection_id: preview.collection_id,
            at_ms: preview.at_ms,
            fields: preview.fields,
            partitions: preview.partitions,
            indexes: preview.indexes,
            segments: preview.segments,
            bytes: preview.bytes,
            rows: preview.rows,
            deletes: preview.deletes,
            undone: preview.undone.into_iter().map(Event::from).collect(),
        }
    }
}

impl Report for Preview {
    fn table(&self) -> String {
        let name = QualifiedName::new(&self.database, &self.collection);
        let facts = format_pairs(&[
            ("collection", format!("{name} (id {})", self.collection_id)),
            ("moment", format_time(self.at_ms)),
            ("fields", text_or_dash(&self.fields.join(", "))),
            ("partitions", text_or_dash(&self.partitions.join(", "))),
            ("indexes", text_or_dash(&self.indexes.join(", "))),
            ("rows", format!("at most {}, with the deleted ones", self.rows)),
            ("deletes", format!("at most {}", self.deletes)),
            ("segments", format!("{}, with {}", self.segments, format_size(self.bytes))),
        ]);
        if self.undone.is_empty() {
            return facts;
        }
        format!("{facts}\n\n{}", table(&["TIME", "WOULD BE UNDONE"], self.undone.iter().map(Event::cells)))
    }
}
