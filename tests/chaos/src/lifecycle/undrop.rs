//! Brings the dropped collection back, and checks its rows.

use anyhow::Result;

use super::checks::{Promise, insist, items};
use super::world::World;
use crate::workload::rows::COLLECTION;

impl World<'_> {
    pub async fn undrop(&mut self) -> Result<()> {
        insist(Promise::Progress, async || self.try_undrop().await).await?;
        self.site.command("gc resume").await?;
        self.site.command(&format!("load start {COLLECTION}")).await?;
        self.check_rows().await
    }

    /// Whether a channel has changed its node since the drop, which may have made the drop incomplete.
    async fn has_moved_since_drop(&self) -> Result<bool, String> {
        let dropped = self.site.try_command("collection dropped").await.map_err(|error| error.text)?;
        let row = items(&dropped["collections"]).iter().find(|row| row["id"] == self.collection.collection_id);
        let Some(dropped_ms) = row.and_then(|row| row["dropped_ms"].as_u64()) else { return Ok(false) };
        let list = self.site.try_command("channel list").await.map_err(|error| error.text)?;
        Ok(items(&list["channels"]).iter().any(|channel| channel["changed_ms"].as_u64() >= Some(dropped_ms)))
    }

    /// An undrop that has timed out may have succeeded, so only the list of collections tells the result.
    async fn try_undrop(&self) -> Result<(), String> {
        // The rows must be complete even with this consent: these steps flush where the drop cannot.
        let is_excused = self.has_older_version() || self.was_restored || self.has_moved_since_drop().await?;
        let consent = if is_excused { " --allow-incomplete" } else { "" };
        let undrop = format!("collection undrop --id {}{consent}", self.collection.collection_id);
        let refusal = self.site.try_command(&undrop).await.err().map(|error| error.text);
        if refusal.as_ref().is_some_and(|text| text.contains("pause and then release garbage collection")) {
            self.end_store_errors().map_err(|error| error.to_string())?;
            for remedy in ["gc pause --minutes 10", "gc run --dry-run --wait", "gc release"] {
                self.site.try_command(remedy).await.map_err(|error| error.text)?;
            }
        }
        let listed = self.site.try_command("collection list").await.map_err(|error| error.text)?;
        let is_listed = listed.to_string().contains(&format!(r#""name":"{COLLECTION}""#));
        if is_listed { Ok(()) } else { Err(format!("the collection has not returned: {refusal:?}")) }
    }
}
