//! The leader's in-memory index of the collections on each pchannel. It is loaded when a node becomes leader and then
//! updated from applied events, because scanning all collections for each plan would take longer than planning.

use std::collections::BTreeMap;
use std::io;

use roost_state_machine::state::{DEFAULT_DATABASE_ID, Event, View};

/// Number of rows read from the tables at a time during the initial load.
const PAGE_SIZE: usize = 256;

/// Maps collections to pchannels and back.
#[derive(Debug, Default)]
pub struct ChannelCollections {
    by_collection: BTreeMap<i64, Vec<String>>,
    /// Contains one entry for each vchannel.
    by_channel: BTreeMap<String, Vec<i64>>,
}

impl ChannelCollections {
    pub fn read(view: &View<'_>) -> io::Result<Self> {
        let mut collections = ChannelCollections::default();
        let mut databases = vec![DEFAULT_DATABASE_ID];
        let mut after: Option<String> = None;
        loop {
            let page = view.databases(after.as_deref(), PAGE_SIZE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());
            databases.extend(page.iter().map(|row| row.id).filter(|id| *id != DEFAULT_DATABASE_ID));
        }
        for database in databases {
            let mut after = None;
            loop {
                let page = view.collection_ids(database, after, PAGE_SIZE)?;
                let Some(last) = page.last() else { break };
                after = Some(*last);
                page.iter().try_for_each(|id| collections.insert(view, *id))?;
            }
        }
        Ok(collections)
    }

    pub fn apply(&mut self, view: &View<'_>, event: &Event) -> io::Result<()> {
        match event {
            Event::CollectionCreated { collection_id, .. } => self.insert(view, *collection_id)?,
            Event::CollectionDropped { collection_id, .. } => self.remove(*collection_id),
            _ => {}
        }
        Ok(())
    }

    pub fn is_affected_by(event: &Event) -> bool {
        matches!(event, Event::CollectionCreated { .. } | Event::CollectionDropped { .. })
    }

    /// Returns the collection of each vchannel of a pchannel, sorted.
    pub fn get(&self, channel: &str) -> Vec<i64> {
        self.by_channel.get(channel).cloned().unwrap_or_default()
    }

    fn insert(&mut self, view: &View<'_>, id: i64) -> io::Result<()> {
        self.remove(id);
        // The collection may have been dropped since; its drop event follows.
        let Some(row) = view.collection_by_id(id)? else { return Ok(()) };
        for channel in &row.pchannels {
            let ids = self.by_channel.entry(channel.clone()).or_default();
            let index = ids.partition_point(|other| *other <= id);
            ids.insert(index, id);
        }
        self.by_collection.insert(id, row.pchannels);
        Ok(())
    }

    fn remove(&mut self, id: i64) {
        for channel in self.by_collection.remove(&id).unwrap_or_default() {
            if let Some(ids) = self.by_channel.get_mut(&channel)
                && let Ok(index) = ids.binary_search(&id)
            {
                ids.remove(index);
            }
        }
    }
}
