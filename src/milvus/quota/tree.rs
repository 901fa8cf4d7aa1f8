//! Builds the limiter tree that proxies receive, as a pure function of the configuration, the catalog and the denials.
//!
//! If a scope is missing from the tree, a proxy resets the limits under that scope to its own configuration. The tree
//! therefore contains all databases, but only the collections and partitions that have limits.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_config::QuotaConfig;
use roost_state_machine::pb::internal::{Rate, RateType};
use roost_state_machine::pb::proxy::{Limiter, LimiterNode};
use roost_state_machine::pb::store;
use roost_state_machine::state::View;

use super::deny::{self, DISK_QUOTA_DENIAL, Denial, DeniedOps, MEMORY_CEILING_DENIAL};
use super::limits::{RATE_TYPES, RateScope, rate_ceiling, rate_limit};
use super::load::{RateFactor, WriteLimits};

/// Maximum number of nodes in the tree. At 100 bytes each they fit in a message to a proxy. Further collections use the
/// proxies' own configuration.
const LIMITER_NODES_MAX: usize = 262_144;

/// Milvus' value for no limit: Go's largest float64.
const UNLIMITED: f64 = f64::MAX;
const MIB: f64 = 1_048_576.0;

/// Collection properties that lower configured rates, with their units.
const MAX_RATE_PROPERTIES: [(RateType, &str, f64); 5] = [
    (RateType::DmlInsert, "collection.insertRate.max.mb", MIB),
    (RateType::DmlDelete, "collection.deleteRate.max.mb", MIB),
    (RateType::DmlBulkLoad, "collection.bulkLoadRate.max.mb", MIB),
    (RateType::DqlSearch, "collection.searchRate.max.vps", 1.0),
    (RateType::DqlQuery, "collection.queryRate.max.qps", 1.0),
];

/// Collection properties that lower the minimum of a throttled rate, in MiB per second.
const MIN_RATE_PROPERTIES: [(RateType, &str, f64); 2] = [
    (RateType::DmlInsert, "collection.insertRate.min.mb", MIB),
    (RateType::DmlDelete, "collection.deleteRate.min.mb", MIB),
];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatabaseLimits {
    pub denials: Vec<Denial>,
    /// Rates from the database's ceilings, per second and for the whole cluster.
    pub rates: BTreeMap<RateType, f64>,
    pub collections: BTreeMap<i64, CollectionLimits>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct CollectionLimits {
    /// Rates from the collection's properties, per second and for the whole cluster.
    pub rates: BTreeMap<RateType, f64>,
    /// The rates below which backpressure does not throttle the collection.
    pub min_rates: BTreeMap<RateType, f64>,
    pub partitions: Vec<i64>,
}

/// Limits by database id.
pub type CatalogLimits = BTreeMap<i64, DatabaseLimits>;

/// The inputs of the limiter tree, except for the catalog limits.
#[derive(Clone, Copy, Debug)]
pub struct LimiterTreeInput<'a> {
    pub quota: &'a QuotaConfig,
    /// Whether Roost's own disk is full.
    pub disk_full: bool,
    /// Number of proxies that share the rates.
    pub proxies: usize,
    /// The write rate factors, and the scopes that have exhausted their disk quota.
    pub factors: &'a WriteLimits,
}

/// Reads the limits from the catalog. This is slow with many collections, so it must run on a blocking thread.
/// Partitions are read only if a rate applies to them.
pub fn read(view: &View<'_>, quota: &QuotaConfig) -> io::Result<CatalogLimits> {
    read_up_to(LIMITER_NODES_MAX, view, quota)
}

/// Reads all databases, and collections and partitions until their total number reaches `most`.
pub(super) fn read_up_to(most: usize, view: &View<'_>, quota: &QuotaConfig) -> io::Result<CatalogLimits> {
    let has_partition_rates = RATE_TYPES.iter().any(|kind| rate_limit(quota, *kind, RateScope::Partition).is_some());
    let mut catalog = CatalogLimits::new();
    let mut nodes = 0_usize;
    for database in view.databases(None, usize::MAX)? {
        let denials = deny::database_denials(&database.properties);
        let rates = RATE_TYPES.into_iter().filter_map(|kind| Some((kind, rate_ceiling(&database, kind)?))).collect();
        let mut limits = DatabaseLimits { denials, rates, collections: BTreeMap::new() };
        let ids = if nodes <= most { view.collection_ids(database.id, None, usize::MAX)? } else { Vec::new() };
        for id in ids {
            let Some(row) = view.collection_by_id(id)? else { continue };
            let partitions = if has_partition_rates { view.partitions(id)? } else { Vec::new() };
            nodes += 1 + partitions.len();
            if nodes > most {
                tracing::warn!(most, "too many collections: some limits are not sent to proxies");
                break;
            }
            let partitions = partitions.into_iter().map(|partition| partition.id).collect();
            let rates = overrides(&row.properties);
            let min_rates = parse_rates(&row.properties, &MIN_RATE_PROPERTIES);
            limits.collections.insert(id, CollectionLimits { rates, min_rates, partitions });
        }
        catalog.insert(database.id, limits);
    }
    Ok(catalog)
}

/// Returns the rates that a collection's properties set. Invalid values are ignored.
pub fn overrides(properties: &[store::Property]) -> BTreeMap<RateType, f64> {
    parse_rates(properties, &MAX_RATE_PROPERTIES)
}

fn parse_rates(properties: &[store::Property], keys: &[(RateType, &str, f64)]) -> BTreeMap<RateType, f64> {
    let rate = |&(kind, key, unit): &(RateType, &str, f64)| {
        let value: f64 = properties.iter().find(|property| property.key == key)?.value.parse().ok()?;
        (value >= 0.0 && value.is_finite()).then_some((kind, value * unit))
    };
    keys.iter().filter_map(rate).collect()
}

/// Builds the whole tree. The rates are those of a single proxy.
pub fn build(input: LimiterTreeInput<'_>, catalog: &CatalogLimits) -> LimiterNode {
    let children = catalog.iter().map(|(id, database)| (*id, database_node(input, *id, database))).collect();
    let mut denials = deny::cluster_denials(input.quota, input.disk_full);
    denials.extend(disk_denial(input.factors.full.cluster));
    build_node(input, RateScope::Cluster, &denials, &BTreeMap::new(), children)
}

fn disk_denial(is_full: bool) -> Option<Denial> {
    is_full.then_some(DISK_QUOTA_DENIAL)
}

fn database_node(input: LimiterTreeInput<'_>, id: i64, database: &DatabaseLimits) -> LimiterNode {
    let full = &input.factors.full;
    let at_memory_ceiling = full.memory.get(&id);
    let collections = database.collections.iter().filter_map(|(id, collection)| {
        let partitions = partition_nodes(input, *id, collection);
        let factor = input.factors.throttled.get(id);
        let mut denials: Vec<Denial> = factor.and_then(RateFactor::denial).into_iter().collect();
        denials.extend(disk_denial(full.collections.contains(id)));
        denials.extend(at_memory_ceiling.is_some_and(|loaded| loaded.contains(id)).then_some(MEMORY_CEILING_DENIAL));
        let limited = is_limited(input.quota, RateScope::Collection)
            || !collection.rates.is_empty()
            || !partitions.is_empty()
            || !denials.is_empty();
        let mut node =
            limited.then(|| build_node(input, RateScope::Collection, &denials, &collection.rates, partitions))?;
        if let Some(factor) = factor.filter(|factor| factor.value > 0.0) {
            throttle(&mut node, factor.value, |kind| min_rate_share(input, collection, kind));
        }
        Some((*id, node))
    });
    let mut denials = database.denials.clone();
    denials.extend(disk_denial(full.databases.contains(&id)));
    build_node(input, RateScope::Database, &denials, &database.rates, collections.collect())
}

/// Returns the nodes of the partitions that have a rate limit or have exhausted their disk quota.
fn partition_nodes(input: LimiterTreeInput<'_>, id: i64, collection: &CollectionLimits) -> BTreeMap<i64, LimiterNode> {
    let limited = collection.partitions.iter().filter(|_| is_limited(input.quota, RateScope::Partition));
    let full = input.factors.full.partitions.get(&id);
    let ids: BTreeSet<i64> = limited.chain(full.into_iter().flatten()).copied().collect();
    let node = |id: i64| {
        let denial = disk_denial(full.is_some_and(|full| full.contains(&id)));
        (id, build_node(input, RateScope::Partition, denial.as_slice(), &BTreeMap::new(), BTreeMap::new()))
    };
    ids.into_iter().map(node).collect()
}

/// Returns one proxy's share of the minimum rate.
fn min_rate_share(input: LimiterTreeInput<'_>, collection: &CollectionLimits, kind: RateType) -> f64 {
    let configured = match kind {
        RateType::DmlInsert => input.quota.dml.insert_min,
        _ => input.quota.dml.delete_min,
    };
    let own = collection.min_rates.get(&kind).copied().unwrap_or(f64::INFINITY);
    own.min(configured.bytes_per_second()) / input.proxies.max(1) as f64
}

/// Scales the finite insert and delete rates by the factor, but not below their minimum.
fn throttle(node: &mut LimiterNode, factor: f64, min_rate: impl Fn(RateType) -> f64) {
    let rates = node.limiter.iter_mut().flat_map(|limiter| &mut limiter.rates);
    for rate in rates.filter(|rate| matches!(rate.rt(), RateType::DmlInsert | RateType::DmlDelete)) {
        if rate.r < UNLIMITED {
            rate.r = (rate.r * factor).max(min_rate(rate.rt()).min(rate.r));
        }
    }
}

fn is_limited(quota: &QuotaConfig, level: RateScope) -> bool {
    RATE_TYPES.iter().any(|kind| rate_limit(quota, *kind, level).is_some())
}

/// Whether proxies have a rate of this kind at this level.
fn has_rate(kind: RateType, level: RateScope) -> bool {
    match level {
        RateScope::Cluster => true,
        RateScope::Database => kind != RateType::Ddldb,
        RateScope::Collection => kind == RateType::DdlFlush || !deny::is_ddl(kind),
        RateScope::Partition => !deny::is_ddl(kind),
    }
}

fn build_node(
    input: LimiterTreeInput<'_>,
    level: RateScope,
    denials: &[Denial],
    own_rates: &BTreeMap<RateType, f64>,
    children: BTreeMap<i64, LimiterNode>,
) -> LimiterNode {
    let share = |rate: f64| rate / input.proxies.max(1) as f64;
    let rate = |kind: RateType| {
        let denied = denials.iter().any(|denial| denial.ops.covers(kind));
        let own = own_rates.get(&kind).copied();
        // An operator sets the rates of a database, but its users set those of a collection.
        let setting = rate_limit(input.quota, kind, level).filter(|_| level != RateScope::Database || own.is_none());
        let configured = own.into_iter().chain(setting).reduce(f64::min);
        let r = if denied { 0.0 } else { configured.map_or(UNLIMITED, share) };
        Rate { rt: kind.into(), r }
    };
    let rates: Vec<Rate> = RATE_TYPES.into_iter().filter(|kind| has_rate(*kind, level)).map(rate).collect();
    // Each state is listed once, with its first reason. A single denied kind of DDL has a rate of 0 but no state.
    let mut states: Vec<Denial> = Vec::new();
    for denial in denials.iter().filter(|denial| !matches!(denial.ops, DeniedOps::DdlType(_))) {
        if states.iter().all(|other| other.ops.state() != denial.ops.state()) {
            states.push(*denial);
        }
    }
    let limiter = Limiter {
        rates,
        states: states.iter().map(|denial| denial.ops.state().into()).collect(),
        codes: states.iter().map(|denial| denial.code.into()).collect(),
        reasons: states.iter().map(|denial| denial.detail(level).to_owned()).collect(),
    };
    LimiterNode { limiter: Some(limiter), children }
}
