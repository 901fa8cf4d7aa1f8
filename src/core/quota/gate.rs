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

use super::bucket::{Buckets, Claim, Key};
use super::deny;
use super::limits::{Level, is_counted_by_leader, limit, share};
use crate::access::{AccessRequest, ObjectField, Rules};
use crate::cluster::call::Call;
use crate::cluster::leader::clock::Clock;
use crate::cluster::method_table::{MethodTable, Row};
use crate::cluster::replica::Replica;
use crate::config::{LiveConfig, Quota};
use crate::error::Rejection;
use crate::limits::COLLECTIONS_PER_FLUSH;
use crate::pb::internal::RateType;
use crate::pb::milvus::FlushRequest;
use crate::process::metrics::Metrics;
use crate::rpc::fields::texts;
use crate::rpc::handler::CallContext;
use crate::state::View;

/// A method with a rate, and the fields of its request that determine the buckets.
#[derive(Clone, Debug)]
pub struct Counted {
    kind: RateType,
    rule: crate::access::Rule,
    /// The field with the names of collections, for rates that apply to single collections.
    collections: Option<u32>,
}

impl Counted {
    /// Whether the handler counts the call on the leader, in place of the node that receives it.
    pub fn is_for_leader(&self) -> bool {
        is_counted_by_leader(self.kind)
    }
}

/// The labels of the metric: the kind of call and the result of the check.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    rate_type: &'static str,
    outcome: &'static str,
}

/// Enforces rates and denials.
pub struct Gate {
    replica: Arc<dyn Replica>,
    clock: Arc<dyn Clock>,
    config: LiveConfig,
    methods: HashMap<String, Counted>,
    buckets: Mutex<Buckets>,
    outcomes: Family<Outcome, Counter>,
}

impl Gate {
    /// Counts the methods of `table` that have a rate.
    pub fn new(
        replica: Arc<dyn Replica>,
        clock: Arc<dyn Clock>,
        config: LiveConfig,
        table: &MethodTable,
        metrics: &Metrics,
    ) -> Result<Self, prost::DecodeError> {
        let rules = Rules::known()?;
        let counted = |row: &Row| {
            let kind = row.rate?;
            let path = table.path(row);
            let rule = rules.get(&path)?.clone();
            let collections = match (kind, rule.need.map(|need| need.object)) {
                (RateType::DdlFlush, Some(ObjectField::Text { number, .. })) => Some(number),
                _ => None,
            };
            Some((path, Counted { kind, rule, collections }))
        };
        let methods = table.rows.iter().filter_map(counted).collect();
        let outcomes = Family::<Outcome, Counter>::default();
        metrics.register(|registry| {
            registry.register(
                "quota_checks",
                "Calls that are subject to a rate, by kind and outcome",
                outcomes.clone(),
            );
        });
        Ok(Gate { replica, clock, config, methods, buckets: Mutex::default(), outcomes })
    }

    /// Returns how the method is counted, or `None` if it has no rate or quotas are off.
    pub fn counted(&self, path: &str) -> Option<&Counted> {
        // Calls without a rate do not read the settings.
        self.methods.get(path).filter(|_| self.is_on())
    }

    fn is_on(&self) -> bool {
        self.config.get().quota.is_on()
    }

    /// Blocks until this node has applied everything that was acknowledged before the call. Changed denials then apply
    /// to the call, whichever node received the change.
    pub async fn catch_up(&self, call: &Call) -> Result<(), Rejection> {
        let passed = self.replica.read_barrier(call.deadline).await;
        passed.map(|_| ()).map_err(|error| Rejection::Unavailable { detail: format!("{error}; nothing was done") })
    }

    /// Counts a client's flush. Must run on the leader.
    pub async fn admit_flush(&self, asked: &CallContext<FlushRequest>) -> Result<(), Rejection> {
        let flush = self.methods.values().find(|counted| counted.kind == RateType::DdlFlush);
        let Some(counted) = flush.filter(|_| self.is_on()) else { return Ok(()) };
        self.catch_up(&asked.call).await?;
        let db_name = asked.database(&asked.message.db_name).to_owned();
        let request = FlushRequest { db_name, ..asked.message.clone() };
        self.admit(counted, &request.encode_to_vec(), &HeaderMap::new())
    }

    /// Counts the call, unless it is rejected: with code 9 if it is denied, or with code 8 (retriable) if a rate is
    /// exceeded.
    ///
    /// Databases and collections are read from this node's tables. Calls for missing objects count only for the
    /// cluster.
    pub fn admit(&self, counted: &Counted, message: &[u8], headers: &HeaderMap) -> Result<(), Rejection> {
        let admitted = self.check(counted, message, headers);
        let outcome = match &admitted {
            Ok(()) => "admitted",
            Err(Rejection::Denied { .. }) => "denied",
            Err(_) => "limited",
        };
        self.outcomes.get_or_create(&Outcome { rate_type: counted.kind.as_str_name(), outcome }).inc();
        admitted
    }

    fn check(&self, counted: &Counted, message: &[u8], headers: &HeaderMap) -> Result<(), Rejection> {
        let kind = counted.kind;
        let config = self.config.get();
        if !config.quota.is_on() {
            return Ok(());
        }
        let view = self.replica.view().map_err(unreadable)?;
        let quota = config.quota.in_force(&view).map_err(unreadable)?;
        if let Some(denial) = deny::by_settings(&quota).into_iter().find(|denial| denial.what.covers(kind)) {
            return Err(denial.rejection());
        }
        let scopes = Self::scopes(&view, &quota, counted, message, headers).map_err(unreadable)?;
        if let Some(denial) = scopes.denial {
            return Err(denial.rejection());
        }
        let nodes = self.replica.members().len();
        let mut claims = Vec::new();
        for (level, id) in scopes.ids {
            let Some(rate) = limit(&quota, kind, level) else { continue };
            if rate == 0.0 {
                return Err(Rejection::Denied { reason: format!("rate type: {}", kind.as_str_name()) });
            }
            claims.push((rate, Claim { key: Key { kind, level, id }, per_second: share(rate, kind, nodes) }));
        }
        let wanted: Vec<Claim> = claims.iter().map(|(_, claim)| *claim).collect();
        self.buckets.lock().take(&wanted, self.clock.monotonic_ms()).map_err(|short| {
            let rate = claims.iter().find(|(_, claim)| *claim == short).map_or(short.per_second, |(rate, _)| *rate);
            Rejection::RateExceeded { rate: rate.to_string() }
        })
    }

    /// Returns the levels at which the call counts.
    fn scopes(
        view: &View<'_>,
        quota: &Quota,
        counted: &Counted,
        message: &[u8],
        headers: &HeaderMap,
    ) -> io::Result<Scopes> {
        let mut scopes = Scopes { denial: None, ids: vec![(Level::Cluster, 0)] };
        // The handler will reject a request that cannot be decoded.
        let Ok(access) = AccessRequest::new(&counted.rule, message, headers) else { return Ok(scopes) };
        if counted.kind == RateType::Ddldb {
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
            deny::in_database(&database.properties).into_iter().find(|denial| denial.what.covers(counted.kind));
        scopes.ids.push((Level::Database, database.id));
        if let Some(field) = counted.collections.filter(|_| limit(quota, counted.kind, Level::Collection).is_some()) {
            let mut names = texts(message, field).unwrap_or_default();
            names.sort_unstable();
            names.dedup();
            if names.len() > COLLECTIONS_PER_FLUSH {
                // The handler rejects so many names too.
                return Ok(scopes);
            }
            for name in names {
                let found = view.collection(database.id, name)?;
                scopes.ids.extend(found.map(|collection| (Level::Collection, collection.id)));
            }
        }
        Ok(scopes)
    }
}

fn unreadable(error: io::Error) -> Rejection {
    tracing::error!(%error, "cannot read the tables");
    Rejection::Internal { detail: format!("cannot read the tables: {error}") }
}

struct Scopes {
    denial: Option<deny::Denial>,
    ids: Vec<(Level, i64)>,
}
