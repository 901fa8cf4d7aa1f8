//! Builds the tree of limits for proxies, a pure function of the configuration, the catalogue and the denials.
//!
//! If the tree lacks a node, a proxy deletes its own limits below that node and creates new ones from its
//! configuration. The tree therefore contains all databases, but only limited collections and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::deny::{self, DISK_QUOTA_USED, Denial, Denied};
use super::limits::{KINDS, Level, limit};
use super::load::{Factor, WriteLimits};
use crate::config::Quota;
use crate::limits::LIST_PAGE;
use crate::pb::internal::{Rate, RateType};
use crate::pb::proxy::{Limiter, LimiterNode};
use crate::pb::store;
use crate::state::View;

/// Maximum number of nodes in the tree. At 100 bytes each they fit in a message to a proxy. Further collections use the
/// proxies' own configuration.
const LIMITER_NODES_MAX: usize = 262_144;

/// Milvus' value for no limit: Go's largest float64.
const UNLIMITED: f64 = f64::MAX;
const MIB: f64 = 1_048_576.0;

/// Collection properties that override configured rates, with their units.
const OVERRIDES: [(RateType, &str, f64); 5] = [
    (RateType::DmlInsert, "collection.insertRate.max.mb", MIB),
    (RateType::DmlDelete, "collection.deleteRate.max.mb", MIB),
    (RateType::DmlBulkLoad, "collection.bulkLoadRate.max.mb", MIB),
    (RateType::DqlSearch, "collection.searchRate.max.vps", 1.0),
    (RateType::DqlQuery, "collection.queryRate.max.qps", 1.0),
];

/// Collection properties that set the minimum of a lowered rate, in MiB per second.
const LEAST: [(RateType, &str, f64); 2] = [
    (RateType::DmlInsert, "collection.insertRate.min.mb", MIB),
    (RateType::DmlDelete, "collection.deleteRate.min.mb", MIB),
];

/// The limits of a database.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatabaseLimits {
    pub denials: Vec<Denial>,
    pub collections: BTreeMap<i64, CollectionLimits>,
}

/// The limits of a collection.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CollectionLimits {
    /// Rates from the collection's properties, per second and for the whole cluster.
    pub rates: BTreeMap<RateType, f64>,
    /// The minimum rates, however full nodes are.
    pub least: BTreeMap<RateType, f64>,
    pub partitions: Vec<i64>,
}

/// Limits by database id.
pub type Catalogue = BTreeMap<i64, DatabaseLimits>;

/// The inputs of the tree, except for the catalogue.
#[derive(Clone, Copy, Debug)]
pub struct TreeInput<'a> {
    pub quota: &'a Quota,
    pub disk_full: bool,
    /// Number of proxies that share the rates.
    pub proxies: usize,
    /// Factors that lower the rates of writes, and the scopes without disk space.
    pub factors: &'a WriteLimits,
}

/// Reads the catalogue. With many collections this takes long, so it must run on a thread that may block. Partitions
/// are read only if a rate applies to partitions.
pub fn read(view: &View<'_>, quota: &Quota) -> io::Result<Catalogue> {
    read_up_to(LIMITER_NODES_MAX, view, quota)
}

/// Reads all databases, and as many collections and partitions as may be in the tree.
pub(super) fn read_up_to(most: usize, view: &View<'_>, quota: &Quota) -> io::Result<Catalogue> {
    let by_partition = KINDS.iter().any(|kind| limit(quota, *kind, Level::Partition).is_some());
    let (mut catalogue, mut nodes) = (Catalogue::new(), 0_usize);
    let mut after: Option<String> = None;
    loop {
        let page = view.databases(after.as_deref(), LIST_PAGE)?;
        after = page.last().map(|database| database.name.clone());
        for database in &page {
            let denials = deny::in_database(&database.properties);
            let mut found = DatabaseLimits { denials, collections: BTreeMap::new() };
            let mut last: Option<i64> = None;
            while nodes <= most {
                let ids = view.collection_ids(database.id, last, LIST_PAGE)?;
                last = ids.last().copied();
                for id in &ids {
                    let Some(row) = view.collection_by_id(*id)? else { continue };
                    let partitions = if by_partition { view.partitions(*id)? } else { Vec::new() };
                    nodes += 1 + partitions.len();
                    if nodes > most {
                        tracing::warn!(most, "too many collections: some limits are not sent to proxies");
                        break;
                    }
                    let partitions = partitions.into_iter().map(|partition| partition.id).collect();
                    let rates = if quota.only_protects { BTreeMap::new() } else { overrides(&row.properties) };
                    let least = least(&row.properties);
                    found.collections.insert(*id, CollectionLimits { rates, least, partitions });
                }
                if ids.len() < LIST_PAGE {
                    break;
                }
            }
            catalogue.insert(database.id, found);
        }
        if page.len() < LIST_PAGE {
            return Ok(catalogue);
        }
    }
}

/// Returns the rates that a collection's properties set. Invalid values are ignored.
pub fn overrides(properties: &[store::Property]) -> BTreeMap<RateType, f64> {
    set_by(properties, &OVERRIDES)
}

fn least(properties: &[store::Property]) -> BTreeMap<RateType, f64> {
    set_by(properties, &LEAST)
}

fn set_by(properties: &[store::Property], keys: &[(RateType, &str, f64)]) -> BTreeMap<RateType, f64> {
    let rate = |&(kind, key, unit): &(RateType, &str, f64)| {
        let value: f64 = properties.iter().find(|property| property.key == key)?.value.parse().ok()?;
        (value >= 0.0 && value.is_finite()).then_some((kind, value * unit))
    };
    keys.iter().filter_map(rate).collect()
}

/// Builds the whole tree. The rates are those of a single proxy.
pub fn build(now: TreeInput<'_>, catalogue: &Catalogue) -> LimiterNode {
    let children = catalogue.iter().map(|(id, database)| (*id, of_database(now, *id, database))).collect();
    let mut denials = deny::in_cluster(now.quota, now.disk_full);
    denials.extend(without_space(now.factors.full.cluster));
    node(now, Level::Cluster, &denials, &BTreeMap::new(), children)
}

fn without_space(is_full: bool) -> Option<Denial> {
    is_full.then_some(DISK_QUOTA_USED)
}

fn of_database(now: TreeInput<'_>, id: i64, database: &DatabaseLimits) -> LimiterNode {
    let full = &now.factors.full;
    let collections = database.collections.iter().filter_map(|(id, collection)| {
        let partitions = partitions(now, *id, collection);
        let factor = now.factors.lowered.get(id);
        let mut denials: Vec<Denial> = factor.and_then(Factor::denial).into_iter().collect();
        denials.extend(without_space(full.collections.contains(id)));
        let limited = is_limited(now.quota, Level::Collection)
            || !collection.rates.is_empty()
            || !partitions.is_empty()
            || !denials.is_empty();
        let mut node = limited.then(|| node(now, Level::Collection, &denials, &collection.rates, partitions))?;
        if let Some(factor) = factor.filter(|factor| factor.value > 0.0) {
            lower(&mut node, factor.value, |kind| least_of(now, collection, kind));
        }
        Some((*id, node))
    });
    let mut denials = database.denials.clone();
    denials.extend(without_space(full.databases.contains(&id)));
    node(now, Level::Database, &denials, &BTreeMap::new(), collections.collect())
}

/// Returns the nodes of the partitions that have a rate or no space.
fn partitions(now: TreeInput<'_>, id: i64, collection: &CollectionLimits) -> BTreeMap<i64, LimiterNode> {
    let limited = collection.partitions.iter().filter(|_| is_limited(now.quota, Level::Partition));
    let full = now.factors.full.partitions.get(&id);
    let ids: BTreeSet<i64> = limited.chain(full.into_iter().flatten()).copied().collect();
    let node = |id: i64| {
        let denial = without_space(full.is_some_and(|full| full.contains(&id)));
        (id, node(now, Level::Partition, denial.as_slice(), &BTreeMap::new(), BTreeMap::new()))
    };
    ids.into_iter().map(node).collect()
}

/// Returns one proxy's share of the minimum rate.
fn least_of(now: TreeInput<'_>, collection: &CollectionLimits, kind: RateType) -> f64 {
    let configured = match kind {
        RateType::DmlInsert => now.quota.dml.insert_min,
        _ => now.quota.dml.delete_min,
    };
    let own = collection.least.get(&kind).copied();
    own.unwrap_or_else(|| configured.bytes_per_second()) / now.proxies.max(1) as f64
}

/// Multiplies the limited rates of writes by the factor, but not below the minimum rate of each kind.
fn lower(node: &mut LimiterNode, factor: f64, least: impl Fn(RateType) -> f64) {
    let rates = node.limiter.iter_mut().flat_map(|limiter| &mut limiter.rates);
    for rate in rates.filter(|rate| matches!(rate.rt(), RateType::DmlInsert | RateType::DmlDelete)) {
        if rate.r < UNLIMITED {
            rate.r = (rate.r * factor).max(least(rate.rt()).min(rate.r));
        }
    }
}

fn is_limited(quota: &Quota, level: Level) -> bool {
    KINDS.iter().any(|kind| limit(quota, *kind, level).is_some())
}

/// Whether proxies have a rate of this kind at this level.
fn has_rate(kind: RateType, level: Level) -> bool {
    match level {
        Level::Cluster => true,
        Level::Database => kind != RateType::Ddldb,
        Level::Collection => kind == RateType::DdlFlush || !deny::is_ddl(kind),
        Level::Partition => !deny::is_ddl(kind),
    }
}

fn node(
    now: TreeInput<'_>,
    level: Level,
    denials: &[Denial],
    own: &BTreeMap<RateType, f64>,
    children: BTreeMap<i64, LimiterNode>,
) -> LimiterNode {
    let share = |rate: f64| rate / now.proxies.max(1) as f64;
    let rate = |kind: RateType| {
        let denied = denials.iter().any(|denial| denial.what.covers(kind));
        let set = own.get(&kind).copied().or_else(|| limit(now.quota, kind, level));
        let r = if denied { 0.0 } else { set.map_or(UNLIMITED, share) };
        Rate { rt: kind.into(), r }
    };
    let mut rates: Vec<Rate> = KINDS.into_iter().filter(|kind| has_rate(*kind, level)).map(rate).collect();
    if now.quota.only_protects {
        // A proxy uses its own setting for a rate that is left out, as it did before the upgrade.
        rates.retain(|rate| rate.r < UNLIMITED);
    }
    // Each state is listed once, with its first reason. A single denied kind of DDL has a rate of 0 but no state.
    let mut states: Vec<Denial> = Vec::new();
    for denial in denials.iter().filter(|denial| !matches!(denial.what, Denied::OneDdl(_))) {
        if states.iter().all(|known| known.what.state() != denial.what.state()) {
            states.push(*denial);
        }
    }
    let limiter = Limiter {
        rates,
        states: states.iter().map(|denial| denial.what.state().into()).collect(),
        codes: states.iter().map(|denial| denial.code.into()).collect(),
        reasons: states.iter().map(|denial| denial.detail(level).to_owned()).collect(),
    };
    LimiterNode { limiter: Some(limiter), children }
}
