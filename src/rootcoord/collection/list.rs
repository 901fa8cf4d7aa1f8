//! Lists all collections of a database, or the loaded ones.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::{require_collection, require_database};
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::access::retain_collections;
use roost_milvus::schema;
use roost_querycoord::collection_percent;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::milvus::{ShowCollectionsRequest, ShowCollectionsResponse, ShowType};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::View;

use super::read::existed_at;
use crate::cache::EncodedListing;
use crate::catalog::Catalog;
use crate::describe;

impl Catalog {
    /// Lists all collections of a database, or only the loaded ones for type InMemory. If the request names
    /// collections, only those are returned, and for InMemory each must be loaded.
    pub async fn show_collections(
        &self,
        request: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let ShowCollectionsRequest { r#type, time_stamp, collection_names: names, .. } = &request.message;
        schema::check_name_count(names)?;
        if *r#type == i32::from(ShowType::InMemory) {
            return self.show_loaded(request).await;
        }
        let mut list = self.listing(request).await?.decode()?;
        let names: BTreeSet<&String> = names.iter().collect();
        let is_included = |(name, created_ts): (&String, &u64)| {
            (names.is_empty() || names.contains(name)) && existed_at(*created_ts, *time_stamp)
        };
        let mask: Vec<bool> = list.collection_names.iter().zip(&list.created_timestamps).map(is_included).collect();
        if mask.contains(&false) {
            retain_collections(&mut list, &mask);
        }
        Ok(list)
    }

    /// Returns the encoded reply to a request for all collections. Returns `None` for other requests and on errors, for
    /// which the caller must use [`Catalog::show_collections`].
    pub async fn encoded_listing(&self, request: &CallContext<ShowCollectionsRequest>) -> Option<EncodedListing> {
        let ShowCollectionsRequest { r#type, time_stamp, collection_names, .. } = &request.message;
        if *r#type == i32::from(ShowType::InMemory) || *time_stamp != 0 || !collection_names.is_empty() {
            return None;
        }
        self.listing(request).await.ok()
    }

    async fn listing(&self, request: &CallContext<ShowCollectionsRequest>) -> Result<EncodedListing, CallError> {
        let database = request.database(&request.message.db_name);
        self.metastore.read_barrier(&request.call).await?;
        if let Some(cached) = self.cache.listing(database) {
            return Ok(cached);
        }
        let cache = self.cache.clone();
        let database = database.to_owned();
        let token = cache.begin_read();
        let read = move |view: &View<'_>| {
            let database = require_database(view, &database)?;
            let mut list = empty_response();
            for_each_collection(view, &database, |row| {
                describe::push_collection(&mut list, row);
                Ok(())
            })?;
            let listing = EncodedListing::encode(&list)?;
            cache.insert_listing(&token, &database, listing.clone());
            Ok(listing)
        };
        self.metastore.list(&request.call, read).await
    }

    async fn show_loaded(
        &self,
        request: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let ShowCollectionsRequest { db_name, time_stamp, collection_names: names, .. } = &request.message;
        let database = request.database(db_name).to_owned();
        let time_stamp = *time_stamp;
        let names = names.clone();
        let read = move |view: &View<'_>| {
            let database = require_database(view, &database)?;
            let mut list = empty_response();
            // Look up each name only once: names may repeat, and a collection row can be large.
            let mut cached = HashMap::new();
            for name in &names {
                let (row, percent) = match cached.entry(name) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(loaded_summary(view, &database.name, name)?),
                };
                describe::push_loaded(&mut list, row.clone(), *percent);
            }
            if names.is_empty() {
                for_each_collection(view, &database, |row| {
                    let percent =
                        if existed_at(row.created_ts, time_stamp) { collection_percent(view, row.id)? } else { None };
                    if let Some(percent) = percent {
                        describe::push_loaded(&mut list, row.clone(), percent);
                    }
                    Ok(())
                })?;
            }
            Ok(list)
        };
        self.metastore.list(&request.call, read).await
    }
}

/// Returns the summary of a loaded collection and its load percentage.
fn loaded_summary(view: &View<'_>, database: &str, name: &str) -> Result<(store::CollectionLine, i64), CallError> {
    let store::Collection { id, name, shards, created_ts, .. } = require_collection(view, database, name)?;
    let not_loaded = || Rejection::CollectionNotLoaded { collection: name.clone(), detail: String::new() };
    let percent = collection_percent(view, id)?.ok_or_else(not_loaded)?;
    Ok((store::CollectionLine { id, name, shards, created_ts }, percent))
}

fn empty_response() -> ShowCollectionsResponse {
    ShowCollectionsResponse { status: Some(common::Status::default()), ..ShowCollectionsResponse::default() }
}

/// Calls `visit` for each collection of a database, in name order.
fn for_each_collection(
    view: &View<'_>,
    database: &store::Database,
    mut visit: impl FnMut(store::CollectionLine) -> Result<(), CallError>,
) -> Result<(), CallError> {
    let mut after: Option<String> = None;
    loop {
        let page = view.collection_summaries(database.id, after.as_deref(), limits::LIST_PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.name.clone());
        page.into_iter().try_for_each(&mut visit)?;
    }
}
