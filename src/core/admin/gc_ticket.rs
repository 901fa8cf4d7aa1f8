//! The ticket of a pause of garbage collection, which also names the paused collection. It has the form that Milvus'
//! proxies give it, so that a pause can begin at a proxy and end at Roost, or the other way round.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// Returns a ticket that no other pause has. `None` stands for all collections.
pub fn new(collection_id: Option<&str>) -> String {
    let token = format!("{:032x}", rand::random::<u128>());
    BASE64_STANDARD.encode(json!({ "collection_id": collection_id.unwrap_or("-1"), "token": token }).to_string())
}

/// Returns the id of the collection, as the text that [`new`] was given.
pub fn collection(ticket: &str) -> Result<String, String> {
    let text = BASE64_STANDARD.decode(ticket).map_err(|error| error.to_string())?;
    let fields: Value = crate::schema::embedded_json::parse(text).map_err(|error| error.to_string())?;
    fields["collection_id"].as_str().map(str::to_owned).ok_or_else(|| "it names no collection".to_owned())
}
