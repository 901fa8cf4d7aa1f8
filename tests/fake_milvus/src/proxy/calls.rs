//! Clients' calls about rows: from the request to the answer or the refusal.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use tokio::time::Instant;

use super::collection::{Collection, failed, unserved};
use super::filter::Filter;
use super::fusion::Fusion;
use super::insert::complete;
use super::output::{COUNT, Output, integers};
use super::predicate::Predicate;
use super::rows::{
    DeleteRequest, HybridSearchRequest, MutationResult, QueryRequest, QueryResults, SearchRequest, SearchResultData,
    SearchResults, TemplateValue, WriteRequest,
};
use super::search::{Hit, Metric, Page, Search, invalid, number};
use super::{PROXY_WAIT, Proxy};
use crate::expiry::Expiry;
use crate::limits;
use crate::reads::{Refusal, code, status};
use crate::refusals::with_advice;
use crate::shards::NewRows;
use crate::store::Row;
use roost_core::error::{Rejection, ok_status};
use roost_core::pb::common::{KeyValuePair, Status};
use roost_core::pb::internal::RateType;
use roost_core::pb::sim::Rows;

/// Milvus' code for a client with an outdated schema. The client then reads the schema and tries again.
const SCHEMA_MISMATCH: i32 = 109;

fn parsed<'c>(
    collection: &'c Collection,
    text: &str,
    templates: &BTreeMap<String, TemplateValue>,
) -> Result<Predicate<'c>, Status> {
    Predicate::of(&collection.schema, Filter::parse(text, templates).map_err(|what| unserved(&what))?)
}

impl Proxy {
    /// Describes a collection. The database of the call takes precedence over that of the connection.
    pub(super) async fn collection(&self, own: &str, connected: &str, name: &str) -> Result<Collection, Status> {
        Collection::describe(&self.world, &self.caches, if own.is_empty() { connected } else { own }, name).await
    }

    /// Serves Insert, and with `replacing` Upsert.
    pub async fn put(&self, database: &str, sent: &WriteRequest, replacing: bool) -> Result<MutationResult, Status> {
        let collection = self.collection(&sent.db_name, database, &sent.collection_name).await?;
        if sent.schema_timestamp != 0 && sent.schema_timestamp != collection.changed {
            return Err(status(Err(Refusal(SCHEMA_MISMATCH, "collection schema mismatch".to_owned()))));
        }
        if sent.partial_update || !sent.field_ops.is_empty() || sent.namespace.is_some() {
            return Err(unserved("partial updates or namespaces"));
        }
        if replacing && collection.primary.auto_id {
            return Err(unserved("upserts in collections that make their keys"));
        }
        if sent.num_rows == 0 {
            return Err(invalid("num_rows should be greater than 0"));
        }
        let partition_id = collection.partition(&sent.partition_name)?;
        self.rates.admit(RateType::DmlInsert, &collection, partition_id, sent.encoded_len())?;
        let numbers = self.world.ids(sent.num_rows).await.map_err(failed)?;
        let complete = complete(&collection, sent, &numbers)?;
        let keys = complete.keys;
        if replacing && keys.iter().collect::<BTreeSet<_>>().len() != keys.len() {
            return Err(invalid("duplicate primary keys are not allowed in the same batch"));
        }
        if !self.world.fields.put(collection.id, numbers.clone(), complete.columns) {
            let detail = with_advice("the simulated nodes have no memory left for rows: drop a collection");
            return Err(Rejection::QuotaExceeded { detail }.to_status());
        }
        let written = keys.iter().zip(numbers.clone()).map(|(key, id)| Row { time_tick: 0, key: *key, id });
        let ids = collection.keys().ids(&written.collect::<Vec<_>>())?;
        let rows = Rows { keys, row_ids: numbers.collect() };
        let new = NewRows { partition_id, rows, replacing };
        let timestamp = self.insert(&collection.channels, &new).await.map_err(failed)?;
        let count = i64::from(sent.num_rows);
        Ok(MutationResult {
            status: Some(ok_status()),
            i_ds: Some(ids),
            succ_index: (0..sent.num_rows).collect(),
            acknowledged: true,
            insert_cnt: count,
            upsert_cnt: if replacing { count } else { 0 },
            timestamp,
            ..MutationResult::default()
        })
    }

    /// Deletes listed keys without a search, like Milvus. Any other filter needs a loaded collection.
    pub async fn remove(&self, database: &str, sent: &DeleteRequest) -> Result<MutationResult, Status> {
        let collection = self.collection(&sent.db_name, database, &sent.collection_name).await?;
        self.rates.admit(RateType::DmlDelete, &collection, 0, sent.encoded_len())?;
        let filter = parsed(&collection, &sent.expr, &sent.expr_template_values)?;
        if filter.is_empty() {
            return Err(invalid(format!("delete plan can't be empty or always true : {}", sent.expr)));
        }
        if !sent.partition_name.is_empty() {
            return Err(unserved("deletes in one partition"));
        }
        let keys = match filter.keys(&collection.primary) {
            Some(keys) => keys,
            None => self.filtered(&collection, &filter, &[]).await?.iter().map(|row| row.key).collect(),
        };
        let timestamp = self.delete(&collection.channels, &keys).await.map_err(failed)?;
        Ok(MutationResult {
            status: Some(ok_status()),
            i_ds: Some(collection.keys().ids(&[])?),
            acknowledged: true,
            delete_cnt: i64::try_from(keys.len()).unwrap_or(i64::MAX),
            timestamp,
            ..MutationResult::default()
        })
    }

    /// Returns the rows that pass a filter. `names` are the partitions to read; empty means all.
    async fn filtered(
        &self,
        collection: &Collection,
        filter: &Predicate<'_>,
        names: &[String],
    ) -> Result<Vec<Row>, Status> {
        let partitions = collection.partitions(names)?;
        let (since, mut found) = (Instant::now(), Vec::new());
        let mut rows = loop {
            match self.rows(collection, &partitions).await {
                // Like a real proxy, it asks again while channels and segments move.
                Err(refusal) if is_temporary(&refusal) && since.elapsed() < PROXY_WAIT => {
                    tokio::time::sleep(limits::DRAIN_LOOK).await;
                }
                answer => break answer?,
            }
        };
        let expiry = Expiry::of(&collection.schema, &self.world.fields);
        rows.retain(|row| !expiry.has_passed(row));
        for row in rows {
            if filter.passes(&self.world.fields, &row)? {
                found.push(row);
            }
        }
        Ok(found)
    }

    pub async fn query(&self, database: &str, asked: &QueryRequest) -> Result<QueryResults, Status> {
        let collection = self.collection(&asked.db_name, database, &asked.collection_name).await?;
        self.rates.admit(RateType::DqlQuery, &collection, 0, 1)?;
        let followed = |pair: &&KeyValuePair| match pair.key.as_str() {
            "limit" | "offset" | "collection_id" => true,
            "ignore_growing" | "reduce_stop_for_best" | "iterator" => pair.value.eq_ignore_ascii_case("false"),
            _ => false,
        };
        if let Some(other) = asked.query_params.iter().find(|pair| !followed(pair)) {
            return Err(unserved(&format!("queries with {}", other.key)));
        }
        let filter = parsed(&collection, &asked.expr, &asked.expr_template_values)?;
        let limited = number(&asked.query_params, "limit")?.is_some_and(|limit| limit >= 0);
        let page = if limited { Some(Page::of(&asked.query_params, "limit")?) } else { None };
        let (status, collection_name) = (Some(ok_status()), collection.name.clone());
        let primary_field_name = collection.primary.name.clone();
        let answer = QueryResults { status, collection_name, primary_field_name, ..QueryResults::default() };
        if asked.output_fields == [COUNT] {
            if limited {
                return Err(invalid("count entities with pagination is not allowed"));
            }
            let count = self.filtered(&collection, &filter, &asked.partition_names).await?.len();
            let counted = integers(COUNT, 0, vec![i64::try_from(count).unwrap_or(i64::MAX)]);
            return Ok(QueryResults { fields_data: vec![counted], output_fields: vec![COUNT.to_owned()], ..answer });
        }
        if filter.is_empty() && !limited {
            return Err(invalid("empty expression should be used with limit"));
        }
        let output = Output::of(&collection, &asked.output_fields)?.with_key(&collection.primary);
        let mut rows = self.filtered(&collection, &filter, &asked.partition_names).await?;
        // Only the newest row of each key is returned.
        rows.sort_by_cached_key(|row| (collection.keys().rank(row), Reverse(row.time_tick)));
        rows.dedup_by_key(|row| row.key);
        if let Some(Page { offset, limit, .. }) = page {
            rows = rows.into_iter().skip(offset).take(limit).collect();
        }
        let fields_data = output.columns(&self.world.fields, &rows)?;
        Ok(QueryResults { fields_data, output_fields: output.names, ..answer })
    }

    pub async fn search(&self, database: &str, asked: &SearchRequest) -> Result<SearchResults, Status> {
        let collection = self.collection(&asked.db_name, database, &asked.collection_name).await?;
        self.rates.admit(RateType::DqlSearch, &collection, 0, asked.nq as usize)?;
        let (_, hits) = self.hits(&collection, asked, &asked.partition_names).await?;
        let limit = number(&asked.search_params, "topk")?.unwrap_or_default();
        self.found(&collection, &hits, limit, &asked.output_fields)
    }

    /// Runs one search. Returns the metric, and the hits of each query.
    async fn hits(
        &self,
        collection: &Collection,
        asked: &SearchRequest,
        names: &[String],
    ) -> Result<(Metric, Vec<Vec<Hit>>), Status> {
        let filter = parsed(collection, &asked.dsl, &asked.expr_template_values)?;
        // The rows come first, because a collection that is not loaded may have no index either.
        let rows = self.filtered(collection, &filter, names).await?;
        let search = Search::of(collection, asked).await?;
        let hits = search.run(&self.world.fields, &rows)?;
        Ok((search.metric, hits.into_iter().map(|hits| search.page.cut(hits)).collect()))
    }

    fn found(
        &self,
        collection: &Collection,
        hits: &[Vec<Hit>],
        top_k: i64,
        wanted: &[String],
    ) -> Result<SearchResults, Status> {
        let output = Output::of(collection, wanted)?;
        let (rows, scores): (Vec<Row>, Vec<f32>) = hits.iter().flatten().copied().unzip();
        let count = |hits: usize| i64::try_from(hits).unwrap_or(i64::MAX);
        let results = SearchResultData {
            num_queries: count(hits.len()),
            top_k,
            fields_data: output.columns(&self.world.fields, &rows)?,
            scores,
            ids: Some(collection.keys().ids(&rows)?),
            topks: hits.iter().map(|hits| count(hits.len())).collect(),
            output_fields: output.names,
            primary_field_name: collection.primary.name.clone(),
        };
        Ok(SearchResults {
            status: Some(ok_status()),
            results: Some(results),
            collection_name: collection.name.clone(),
        })
    }

    /// Joins the hits of several searches, each with one query.
    pub async fn hybrid_search(&self, database: &str, asked: &HybridSearchRequest) -> Result<SearchResults, Status> {
        let collection = self.collection(&asked.db_name, database, &asked.collection_name).await?;
        let vectors = asked.requests.iter().map(|part| part.nq as usize).sum();
        self.rates.admit(RateType::DqlSearch, &collection, 0, vectors)?;
        if asked.function_score.is_some() || asked.namespace.is_some() {
            return Err(unserved("hybrid searches with functions or namespaces"));
        }
        let fusion = Fusion::of(&asked.rank_params, asked.requests.len())?;
        let page = Page::of(&asked.rank_params, "limit")?;
        let mut searches = Vec::new();
        for search in &asked.requests {
            let (metric, mut found) = self.hits(&collection, search, &asked.partition_names).await?;
            match (found.pop(), found.is_empty()) {
                (Some(hits), true) => searches.push((metric, hits)),
                _ => return Err(unserved("hybrid searches for several queries")),
            }
        }
        let limit = i64::try_from(page.limit).unwrap_or(i64::MAX);
        let joined = fusion.join(&searches, |row| collection.keys().rank(row));
        self.found(&collection, &[page.cut(joined)], limit, &asked.output_fields)
    }
}

/// Whether a repeated call may succeed: a node or a channel is just being replaced.
fn is_temporary(refusal: &Status) -> bool {
    refusal.retriable || [code::CHANNEL_NOT_AVAILABLE, code::NODE_NOT_FOUND].contains(&refusal.code)
}
