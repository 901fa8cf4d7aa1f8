//! Lists all collections of a database, or the loaded ones.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use roost_core::access::keep_lines;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::{existing, named_collection};
use roost_core::error::Rejection;
use roost_core::pb::milvus::{ShowCollectionsRequest, ShowCollectionsResponse, ShowType};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;
use roost_core::{limits, schema};
use roost_querycoord::collection_percent;

use super::read::was_there;
use crate::cache::Listing;
use crate::catalog::Catalog;
use crate::describe;

impl Catalog {
    /// Returns all collections of a database, or the loaded ones. If the request names collections, only those are
    /// returned. In a request for loaded ones, all of them must be loaded.
    pub async fn show_collections(
        &self,
        asked: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let ShowCollectionsRequest { r#type, time_stamp, collection_names: named, .. } = &asked.message;
        schema::not_too_many(named)?;
        if *r#type == i32::from(ShowType::InMemory) {
            return self.show_loaded(asked).await;
        }
        let mut list = self.listing(asked).await?.reply()?;
        let named: BTreeSet<&String> = named.iter().collect();
        let is_seen = |(name, created): (&String, &u64)| {
            (named.is_empty() || named.contains(name)) && was_there(*created, *time_stamp)
        };
        let seen: Vec<bool> = list.collection_names.iter().zip(&list.created_timestamps).map(is_seen).collect();
        if seen.contains(&false) {
            keep_lines(&mut list, &seen);
        }
        Ok(list)
    }

    /// Returns the encoded reply to a request for all collections. Returns `None` for other requests and on errors, for
    /// which the caller must use [`Catalog::show_collections`].
    pub async fn encoded_listing(&self, asked: &CallContext<ShowCollectionsRequest>) -> Option<Listing> {
        let ShowCollectionsRequest { r#type, time_stamp, collection_names, .. } = &asked.message;
        if *r#type == i32::from(ShowType::InMemory) || *time_stamp != 0 || !collection_names.is_empty() {
            return None;
        }
        self.listing(asked).await.ok()
    }

    async fn listing(&self, asked: &CallContext<ShowCollectionsRequest>) -> Result<Listing, CallError> {
        let database = asked.database(&asked.message.db_name);
        self.metastore.barrier(&asked.call).await?;
        if let Some(known) = self.cache.listing(database) {
            return Ok(known);
        }
        let (cache, database) = (self.cache.clone(), database.to_owned());
        let reading = cache.reading();
        let read = move |view: &View<'_>| {
            let database = existing(view, &database)?;
            let mut list = empty();
            each_line(view, &database, |line| {
                describe::list(&mut list, line);
                Ok(())
            })?;
            let listing = Listing::of(&list)?;
            cache.keep_listing(&reading, &database, listing.clone());
            Ok(listing)
        };
        self.metastore.list(&asked.call, read).await
    }

    async fn show_loaded(
        &self,
        asked: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let ShowCollectionsRequest { db_name, time_stamp, collection_names: named, .. } = &asked.message;
        let (database, time_stamp, named) = (asked.database(db_name).to_owned(), *time_stamp, named.clone());
        let read = move |view: &View<'_>| {
            let database = existing(view, &database)?;
            let mut list = empty();
            // A name may be repeated, and its row may be large.
            let mut known = HashMap::new();
            for name in &named {
                let (line, percent) = match known.entry(name) {
                    Entry::Occupied(found) => found.into_mut(),
                    Entry::Vacant(place) => place.insert(loaded_line(view, &database.name, name)?),
                };
                describe::list_loaded(&mut list, line.clone(), *percent);
            }
            if named.is_empty() {
                each_line(view, &database, |line| {
                    let percent = match was_there(line.created_ts, time_stamp) {
                        true => collection_percent(view, line.id)?,
                        false => None,
                    };
                    percent.into_iter().for_each(|percent| describe::list_loaded(&mut list, line.clone(), percent));
                    Ok(())
                })?;
            }
            Ok(list)
        };
        self.metastore.list(&asked.call, read).await
    }
}

/// Returns a loaded collection and the percentage of its load.
fn loaded_line(view: &View<'_>, database: &str, name: &str) -> Result<(store::CollectionLine, i64), CallError> {
    let store::Collection { id, name, shards, created_ts, .. } = named_collection(view, database, name)?;
    let missing = || Rejection::CollectionNotLoaded { collection: name.clone(), detail: String::new() };
    let percent = collection_percent(view, id)?.ok_or_else(missing)?;
    Ok((store::CollectionLine { id, name, shards, created_ts }, percent))
}

fn empty() -> ShowCollectionsResponse {
    ShowCollectionsResponse { status: Some(common::Status::default()), ..ShowCollectionsResponse::default() }
}

/// Calls `show` for each collection of a database, ordered by name.
fn each_line(
    view: &View<'_>,
    database: &store::Database,
    mut show: impl FnMut(store::CollectionLine) -> Result<(), CallError>,
) -> Result<(), CallError> {
    let mut after: Option<String> = None;
    loop {
        let page = view.collection_lines(database.id, after.as_deref(), limits::LIST_PAGE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.name.clone());
        page.into_iter().try_for_each(&mut show)?;
    }
}
