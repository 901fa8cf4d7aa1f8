//! The proxy's DML and DQL handlers: insert, upsert, delete, query, search and hybrid search.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use roost_state_machine::error::{Rejection, ok_status};
use roost_state_machine::pb::common::{KeyValuePair, Status};
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::sim::Rows;
use tokio::time::Instant;

use super::collection::{Collection, rpc_error, unsupported};
use super::filter::Filter;
use super::fusion::Fusion;
use super::insert::validate_rows;
use super::output::{COUNT, OutputFields, int64_column};
use super::predicate::Predicate;
use super::rows::{
    DeleteRequest, HybridSearchRequest, MutationResult, QueryRequest, QueryResults, SearchRequest, SearchResultData,
    SearchResults, TemplateValue, WriteRequest,
};
use super::search::{Hit, Metric, Page, Search, int_param, invalid};
use super::{Proxy, RETRY_TIMEOUT};
use crate::advice::with_advice;
use crate::expiry::RowExpiry;
use crate::limits;
use crate::query_state::{MilvusError, code, to_status};
use crate::shards::NewRows;
use crate::store::Row;

/// Milvus' code for a client with an outdated schema. The client then reads the schema and tries again.
const SCHEMA_MISMATCH: i32 = 109;

fn parse_filter<'c>(
    collection: &'c Collection,
    text: &str,
    templates: &BTreeMap<String, TemplateValue>,
) -> Result<Predicate<'c>, Status> {
    Predicate::new(&collection.schema, Filter::parse(text, templates).map_err(|what| unsupported(&what))?)
}

impl Proxy {
    /// Describes a collection. The database of the call takes precedence over that of the connection.
    pub(super) async fn collection(
        &self,
        request_db: &str,
        connection_db: &str,
        name: &str,
    ) -> Result<Collection, Status> {
        Collection::describe(
            &self.world,
            &self.caches,
            if request_db.is_empty() { connection_db } else { request_db },
            name,
        )
        .await
    }

    /// Serves Insert and Upsert.
    pub async fn put(&self, database: &str, request: &WriteRequest, is_upsert: bool) -> Result<MutationResult, Status> {
        let collection = self.collection(&request.db_name, database, &request.collection_name).await?;
        if request.schema_timestamp != 0 && request.schema_timestamp != collection.update_ts {
            return Err(to_status(Err(MilvusError(SCHEMA_MISMATCH, "collection schema mismatch".to_owned()))));
        }
        if request.partial_update || !request.field_ops.is_empty() || request.namespace.is_some() {
            return Err(unsupported("partial updates or namespaces"));
        }
        if is_upsert && collection.primary.auto_id {
            return Err(unsupported("upserts in collections that make their keys"));
        }
        if request.num_rows == 0 {
            return Err(invalid("num_rows should be greater than 0"));
        }
        let partition_id = collection.partition(&request.partition_name)?;
        self.rates.admit(RateType::DmlInsert, &collection, partition_id, request.encoded_len())?;
        let row_ids = self.world.alloc_ids(request.num_rows).await.map_err(rpc_error)?;
        let validated = validate_rows(&collection, request, &row_ids)?;
        let keys = validated.keys;
        if is_upsert && keys.iter().collect::<BTreeSet<_>>().len() != keys.len() {
            return Err(invalid("duplicate primary keys are not allowed in the same batch"));
        }
        if !self.world.fields.put(collection.id, row_ids.clone(), validated.columns) {
            let detail = with_advice("the simulated nodes have no memory left for rows: drop a collection");
            return Err(Rejection::QuotaExceeded { detail }.to_status());
        }
        let written = keys.iter().zip(row_ids.clone()).map(|(key, id)| Row { time_tick: 0, key: *key, id });
        let ids = collection.keys().ids(&written.collect::<Vec<_>>())?;
        let rows = Rows { keys, row_ids: row_ids.collect() };
        let new_rows = NewRows { partition_id, rows, is_upsert };
        let timestamp = self.insert(&collection.channels, &new_rows).await.map_err(rpc_error)?;
        let count = i64::from(request.num_rows);
        Ok(MutationResult {
            status: Some(ok_status()),
            i_ds: Some(ids),
            succ_index: (0..request.num_rows).collect(),
            acknowledged: true,
            insert_cnt: count,
            upsert_cnt: if is_upsert { count } else { 0 },
            timestamp,
            ..MutationResult::default()
        })
    }

    /// Deletes listed keys without a search, like Milvus. Any other filter needs a loaded collection.
    pub async fn remove(&self, database: &str, request: &DeleteRequest) -> Result<MutationResult, Status> {
        let collection = self.collection(&request.db_name, database, &request.collection_name).await?;
        self.rates.admit(RateType::DmlDelete, &collection, 0, request.encoded_len())?;
        let filter = parse_filter(&collection, &request.expr, &request.expr_template_values)?;
        if filter.is_empty() {
            return Err(invalid(format!("delete plan can't be empty or always true : {}", request.expr)));
        }
        if !request.partition_name.is_empty() {
            return Err(unsupported("deletes in one partition"));
        }
        let keys = match filter.keys(&collection.primary) {
            Some(keys) => keys,
            None => self.matching_rows(&collection, &filter, &[]).await?.iter().map(|row| row.key).collect(),
        };
        let timestamp = self.delete(&collection.channels, &keys).await.map_err(rpc_error)?;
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
    async fn matching_rows(
        &self,
        collection: &Collection,
        filter: &Predicate<'_>,
        names: &[String],
    ) -> Result<Vec<Row>, Status> {
        let partitions = collection.partitions(names)?;
        let start = Instant::now();
        let mut matches = Vec::new();
        let mut rows = loop {
            match self.rows(collection, &partitions).await {
                // Like a real proxy, retry while channels and segments move.
                Err(error) if is_transient(&error) && start.elapsed() < RETRY_TIMEOUT => {
                    tokio::time::sleep(limits::POLL_INTERVAL).await;
                }
                result => break result?,
            }
        };
        let expiry = RowExpiry::new(&collection.schema, &self.world.fields);
        rows.retain(|row| !expiry.is_expired(row));
        for row in rows {
            if filter.matches(&self.world.fields, &row)? {
                matches.push(row);
            }
        }
        Ok(matches)
    }

    pub async fn query(&self, database: &str, request: &QueryRequest) -> Result<QueryResults, Status> {
        let collection = self.collection(&request.db_name, database, &request.collection_name).await?;
        self.rates.admit(RateType::DqlQuery, &collection, 0, 1)?;
        let is_supported = |pair: &&KeyValuePair| match pair.key.as_str() {
            "limit" | "offset" | "collection_id" => true,
            "ignore_growing" | "reduce_stop_for_best" | "iterator" => pair.value.eq_ignore_ascii_case("false"),
            _ => false,
        };
        if let Some(other) = request.query_params.iter().find(|pair| !is_supported(pair)) {
            return Err(unsupported(&format!("queries with {}", other.key)));
        }
        let filter = parse_filter(&collection, &request.expr, &request.expr_template_values)?;
        let has_limit = int_param(&request.query_params, "limit")?.is_some_and(|limit| limit >= 0);
        let page = if has_limit { Some(Page::parse(&request.query_params, "limit")?) } else { None };
        let status = Some(ok_status());
        let collection_name = collection.name.clone();
        let primary_field_name = collection.primary.name.clone();
        let result = QueryResults { status, collection_name, primary_field_name, ..QueryResults::default() };
        if request.output_fields == [COUNT] {
            if has_limit {
                return Err(invalid("count entities with pagination is not allowed"));
            }
            let count = self.matching_rows(&collection, &filter, &request.partition_names).await?.len();
            let column = int64_column(COUNT, 0, vec![i64::try_from(count).unwrap_or(i64::MAX)]);
            return Ok(QueryResults { fields_data: vec![column], output_fields: vec![COUNT.to_owned()], ..result });
        }
        if filter.is_empty() && !has_limit {
            return Err(invalid("empty expression should be used with limit"));
        }
        let output = OutputFields::new(&collection, &request.output_fields)?.with_key(&collection.primary);
        let mut rows = self.matching_rows(&collection, &filter, &request.partition_names).await?;
        rows.sort_by_cached_key(|row| (collection.keys().sort_key(row), Reverse(row.time_tick), row.id));
        drop_older_versions(&mut rows);
        if let Some(Page { offset, limit, .. }) = page {
            rows = rows.into_iter().skip(offset).take(limit).collect();
        }
        let fields_data = output.columns(&self.world.fields, &rows)?;
        Ok(QueryResults { fields_data, output_fields: output.names, ..result })
    }

    pub async fn search(&self, database: &str, request: &SearchRequest) -> Result<SearchResults, Status> {
        let collection = self.collection(&request.db_name, database, &request.collection_name).await?;
        self.rates.admit(RateType::DqlSearch, &collection, 0, request.nq as usize)?;
        let (_, hits) = self.run_search(&collection, request, &request.partition_names).await?;
        let limit = int_param(&request.search_params, "topk")?.unwrap_or_default();
        self.build_results(&collection, &hits, limit, &request.output_fields)
    }

    /// Runs one search. Returns the metric, and the hits of each query.
    async fn run_search(
        &self,
        collection: &Collection,
        request: &SearchRequest,
        names: &[String],
    ) -> Result<(Metric, Vec<Vec<Hit>>), Status> {
        let filter = parse_filter(collection, &request.dsl, &request.expr_template_values)?;
        // Read the rows first, so that "not loaded" is reported rather than a missing index.
        let rows = self.matching_rows(collection, &filter, names).await?;
        let search = Search::parse(collection, request).await?;
        let hits = search.run(&self.world.fields, &rows)?;
        Ok((search.metric, hits.into_iter().map(|hits| search.page.apply(hits)).collect()))
    }

    fn build_results(
        &self,
        collection: &Collection,
        hits: &[Vec<Hit>],
        top_k: i64,
        output_fields: &[String],
    ) -> Result<SearchResults, Status> {
        let output = OutputFields::new(collection, output_fields)?;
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

    /// Fuses the hits of several searches, each with one query vector.
    pub async fn hybrid_search(&self, database: &str, request: &HybridSearchRequest) -> Result<SearchResults, Status> {
        let collection = self.collection(&request.db_name, database, &request.collection_name).await?;
        let vectors = request.requests.iter().map(|part| part.nq as usize).sum();
        // Milvus 2.6 does not limit them.
        if self.node.as_ref().is_some_and(|node| node.is_v3()) {
            self.rates.admit(RateType::DqlSearch, &collection, 0, vectors)?;
        }
        if request.function_score.is_some() || request.namespace.is_some() {
            return Err(unsupported("hybrid searches with functions or namespaces"));
        }
        let fusion = Fusion::parse(&request.rank_params, request.requests.len())?;
        let page = Page::parse(&request.rank_params, "limit")?;
        let mut searches = Vec::new();
        for search in &request.requests {
            let (metric, mut results) = self.run_search(&collection, search, &request.partition_names).await?;
            match (results.pop(), results.is_empty()) {
                (Some(hits), true) => searches.push((metric, hits)),
                _ => return Err(unsupported("hybrid searches for several queries")),
            }
        }
        let limit = i64::try_from(page.limit).unwrap_or(i64::MAX);
        let fused = fusion.fuse(&searches, |row| collection.keys().sort_key(row));
        self.build_results(&collection, &[page.apply(fused)], limit, &request.output_fields)
    }
}

/// Keeps the first row of each key, like Milvus. But a row that is served twice shows twice: the coordinator has erred.
fn drop_older_versions(rows: &mut Vec<Row>) {
    let mut previous: Option<Row> = None;
    rows.retain(|row| previous.replace(*row).is_none_or(|previous| previous.key != row.key || previous == *row));
}

/// Whether a retry may succeed, because a node or a channel is being replaced.
fn is_transient(error: &Status) -> bool {
    error.retriable || [code::CHANNEL_NOT_AVAILABLE, code::NODE_NOT_FOUND].contains(&error.code)
}
