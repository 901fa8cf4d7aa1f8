//! Checks clients' calls against the rates, on the node that received the call and before the call is executed or
//! forwarded. Each node enforces its share of the cluster's rates. The leader alone counts flushes.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use http::HeaderMap;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::leader::clock::Clock;
use roost_cluster::method_table::{MethodSpec, MethodTable};
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::fields::strings;
use roost_cluster::rpc::handler::CallContext;
use roost_config::{LiveConfig, QuotaConfig};
use roost_platform::process::metrics::Metrics;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::COLLECTIONS_PER_FLUSH;
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::milvus::FlushRequest;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker::PatchChange;

use super::bucket::{BucketKey, TokenBuckets, TokenRequest};
use super::deny;
use super::limits::{RateScope, is_counted_by_leader, node_share, rate_ceiling, rate_limit};
use crate::access::{AccessRequest, AccessRules, ObjectField};

/// A rate-limited method, and the request fields that select its token buckets.
#[derive(Clone, Debug)]
pub struct RateLimitedMethod {
    kind: RateType,
    rule: crate::access::AccessRule,
    /// The number of the request field with collection names, for per-collection rates.
    collections_field: Option<u32>,
}

impl RateLimitedMethod {
    /// Whether the handler counts the call on the leader, instead of on the node that receives it.
    pub fn is_counted_by_leader(&self) -> bool {
        is_counted_by_leader(self.kind)
    }
}

/// The ceiling of a database's searches, for those that its proxies do not count.
#[derive(Clone, Copy, Debug)]
pub struct SearchCeiling {
    database_id: i64,
    per_second: f64,
    /// Whether the proxies count hybrid searches, and the searches that leave out `nq`.
    pub counts_hybrid: bool,
    pub counts_undeclared: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabels {
    rate_type: &'static str,
    outcome: &'static str,
}

pub struct RateLimiter {
    raft: Arc<dyn RaftNode>,
    clock: Arc<dyn Clock>,
    config: LiveConfig,
    methods: HashMap<String, RateLimitedMethod>,
    buckets: Mutex<TokenBuckets>,
    outcomes: Family<OutcomeLabels, Counter>,
}

impl RateLimiter {
    /// Creates a limiter for the methods in `table` that have a rate type.
    pub fn new(
        raft: Arc<dyn RaftNode>,
        clock: Arc<dyn Clock>,
        config: LiveConfig,
        table: &MethodTable,
        metrics: &Metrics,
    ) -> Result<Self, prost::DecodeError> {
        let rules = AccessRules::load()?;
        let to_method = |spec: &MethodSpec| {
            let kind = spec.rate?;
            let path = table.path(spec);
            let rule = rules.get(&path)?.clone();
            let collections_field = match (kind, rule.required.privilege().map(|requirement| requirement.object)) {
                (RateType::DdlFlush, Some(ObjectField::Text { number, .. })) => Some(number),
                _ => None,
            };
            Some((path, RateLimitedMethod { kind, rule, collections_field }))
        };
        let methods = table.methods.iter().filter_map(to_method).collect();
        let outcomes = Family::<OutcomeLabels, Counter>::default();
        metrics.register(|registry| {
            registry.register(
                "quota_checks",
                "Calls that are subject to a rate, by kind and outcome",
                outcomes.clone(),
            );
        });
        Ok(RateLimiter { raft, clock, config, methods, buckets: Mutex::default(), outcomes })
    }

    /// Returns `None` if the method has no rate type or quotas are disabled.
    pub fn limited_method(&self, path: &str) -> Option<&RateLimitedMethod> {
        // Calls without a rate do not read the settings.
        self.methods.get(path).filter(|_| self.is_enabled())
    }

    fn is_enabled(&self) -> bool {
        self.config.get().quota.enabled
    }

    /// Blocks until this node has applied everything that was acknowledged before the call. Changed denials then apply
    /// to the call, whichever node received the change.
    pub async fn read_barrier(&self, call: &Call) -> Result<(), Rejection> {
        let result = self.raft.read_barrier(call.deadline).await;
        result.map(|_| ()).map_err(|error| Rejection::Unavailable { detail: format!("{error}; nothing was done") })
    }

    /// Counts a client's flush. Must run on the leader.
    pub async fn admit_flush(&self, request: &CallContext<FlushRequest>) -> Result<(), Rejection> {
        let flush = self.methods.values().find(|method| method.kind == RateType::DdlFlush);
        let Some(method) = flush.filter(|_| self.is_enabled()) else { return Ok(()) };
        self.read_barrier(&request.call).await?;
        let db_name = request.database(&request.message.db_name).to_owned();
        let request = FlushRequest { db_name, ..request.message.clone() };
        self.admit(method, &request.encode_to_vec(), &HeaderMap::new())
    }

    /// Returns `None` if the database has no ceiling for searches.
    pub fn search_ceiling(&self, database: &str) -> Option<SearchCeiling> {
        let view = self.raft.view().ok().filter(|_| self.is_enabled())?;
        let row = view.database(database).ok()??;
        Some(SearchCeiling {
            database_id: row.id,
            per_second: rate_ceiling(&row, RateType::DqlSearch)?,
            counts_hybrid: view.access().is_milvus3().unwrap_or(false),
            counts_undeclared: PatchChange::CountsUndeclaredVectors.is_in_all_nodes(view.as_ref()).unwrap_or(false),
        })
    }

    /// Counts a search against this node's share of the ceiling.
    pub fn admit_search(&self, ceiling: SearchCeiling, vectors: u64) -> Result<(), Rejection> {
        let kind = RateType::DqlSearch;
        if ceiling.per_second == 0.0 {
            return Err(zero_rate(kind));
        }
        let key = BucketKey { kind, level: RateScope::Database, id: ceiling.database_id };
        let request = TokenRequest { key, per_second: node_share(ceiling.per_second, kind, self.raft.members().len()) };
        let admitted = self.buckets.lock().try_acquire_many(request, vectors, self.clock.monotonic_ms());
        admitted.map_err(|_| Rejection::RateExceeded { rate: ceiling.per_second.to_string() })
    }

    /// Counts the call, unless it is rejected: with code 9 if it is denied, or with code 8 (retriable) if a rate is
    /// exceeded.
    ///
    /// Databases and collections are read from this node's tables. Calls for missing objects count only for the
    /// cluster.
    pub fn admit(&self, method: &RateLimitedMethod, message: &[u8], headers: &HeaderMap) -> Result<(), Rejection> {
        let result = self.check(method, message, headers);
        let outcome = match &result {
            Ok(()) => "admitted",
            Err(Rejection::Denied { .. }) => "denied",
            Err(_) => "limited",
        };
        self.outcomes.get_or_create(&OutcomeLabels { rate_type: method.kind.as_str_name(), outcome }).inc();
        result
    }

    fn check(&self, method: &RateLimitedMethod, message: &[u8], headers: &HeaderMap) -> Result<(), Rejection> {
        let kind = method.kind;
        let config = self.config.get();
        if !config.quota.enabled {
            return Ok(());
        }
        let view = self.raft.view().map_err(read_error)?;
        let quota = &config.quota;
        if let Some(denial) = deny::configured_denials(quota).into_iter().find(|denial| denial.ops.covers(kind)) {
            return Err(denial.rejection());
        }
        let scopes = Self::scopes(&view, quota, method, message, headers).map_err(read_error)?;
        if let Some(denial) = scopes.denial {
            return Err(denial.rejection());
        }
        let nodes = self.raft.members().len();
        let mut rates = Vec::new();
        for (level, id) in scopes.ids {
            let ceiling = scopes.ceiling.filter(|_| level == RateScope::Database);
            let Some(rate) = ceiling.or_else(|| rate_limit(quota, kind, level)) else { continue };
            if rate == 0.0 {
                return Err(zero_rate(kind));
            }
            rates.push((
                rate,
                TokenRequest { key: BucketKey { kind, level, id }, per_second: node_share(rate, kind, nodes) },
            ));
        }
        let requests: Vec<TokenRequest> = rates.iter().map(|(_, request)| *request).collect();
        self.buckets.lock().try_acquire(&requests, self.clock.monotonic_ms()).map_err(|failed| {
            let rate =
                rates.iter().find(|(_, request)| *request == failed).map_or(failed.per_second, |(rate, _)| *rate);
            Rejection::RateExceeded { rate: rate.to_string() }
        })
    }

    /// Returns the scopes that the call counts against, and any denial by its database.
    fn scopes(
        view: &View<'_>,
        quota: &QuotaConfig,
        method: &RateLimitedMethod,
        message: &[u8],
        headers: &HeaderMap,
    ) -> io::Result<Scopes> {
        let mut scopes = Scopes { denial: None, ceiling: None, ids: vec![(RateScope::Cluster, 0)] };
        // The handler will reject a request that cannot be decoded.
        let Ok(access) = AccessRequest::new(&method.rule, message, headers) else { return Ok(scopes) };
        if method.kind == RateType::Ddldb {
            return Ok(scopes);
        }
        // Handlers find a collection by its id in any database.
        let by_id = access.collection_id().ok().flatten().map(|id| view.collection_by_id(id)).transpose()?.flatten();
        let database = match by_id {
            Some(collection) => view.database_by_id(collection.database_id)?,
            None => view.database(access.database)?,
        };
        let Some(database) = database else { return Ok(scopes) };
        scopes.denial =
            deny::database_denials(&database.properties).into_iter().find(|denial| denial.ops.covers(method.kind));
        scopes.ceiling = rate_ceiling(&database, method.kind);
        scopes.ids.push((RateScope::Database, database.id));
        if let Some(field) =
            method.collections_field.filter(|_| rate_limit(quota, method.kind, RateScope::Collection).is_some())
        {
            let mut names = strings(message, field).unwrap_or_default();
            names.sort_unstable();
            names.dedup();
            if names.len() > COLLECTIONS_PER_FLUSH {
                // The handler will reject a request with this many names.
                return Ok(scopes);
            }
            for name in names {
                let row = view.collection(database.id, name)?;
                scopes.ids.extend(row.map(|collection| (RateScope::Collection, collection.id)));
            }
        }
        Ok(scopes)
    }
}

fn zero_rate(kind: RateType) -> Rejection {
    Rejection::Denied { reason: format!("rate type: {}", kind.as_str_name()) }
}

fn read_error(error: io::Error) -> Rejection {
    tracing::error!(%error, "cannot read the tables");
    Rejection::Internal { detail: format!("cannot read the tables: {error}") }
}

struct Scopes {
    denial: Option<deny::Denial>,
    /// The database's own rate.
    ceiling: Option<f64>,
    ids: Vec<(RateScope, i64)>,
}
