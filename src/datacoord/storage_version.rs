//! Chooses the storage version in which tasks and imports write segments.

use std::io;

use roost_config::TasksConfig;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::state::data::segment::{V2, V3, is_v3_available};
use roost_state_machine::state::{View, has_text_field};

/// Whether the operator has turned Storage V3 on, and all nodes can work with it.
pub fn writes_storage_v3(view: &View<'_>, settings: &TasksConfig) -> io::Result<bool> {
    Ok(settings.storage_v3 && is_v3_available(view.as_ref())?)
}

/// V2 cannot hold long TEXT values, so their collections stay on V3 when it is turned off.
pub(crate) fn storage_version(schema: &CollectionSchema, writes_v3: bool) -> i64 {
    if writes_v3 || has_text_field(schema) { V3 } else { V2 }
}
