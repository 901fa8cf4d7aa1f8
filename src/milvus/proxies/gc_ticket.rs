//! The ticket that identifies a garbage collection pause and the paused collection. It uses the format of Milvus'
//! proxies, so that GC can be paused through a proxy and resumed through Roost, or vice versa.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// Returns a unique ticket. `None` means all collections.
pub fn new(collection_id: Option<&str>) -> String {
    let token = format!("{:032x}", rand::random::<u128>());
    BASE64_STANDARD.encode(json!({ "collection_id": collection_id.unwrap_or("-1"), "token": token }).to_string())
}

/// Returns the collection id string that was passed to [`new`].
pub fn collection_id(ticket: &str) -> Result<String, String> {
    let text = BASE64_STANDARD.decode(ticket).map_err(|error| error.to_string())?;
    let fields: Value = crate::schema::embedded_json::parse(text).map_err(|error| error.to_string())?;
    fields["collection_id"].as_str().map(str::to_owned).ok_or_else(|| "it names no collection".to_owned())
}
