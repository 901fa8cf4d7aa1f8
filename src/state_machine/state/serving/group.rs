//! Creates, updates and drops resource groups of query nodes. Rules, error codes and messages match Milvus.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::placement::{GroupMap, place_nodes};
use super::{ServingReply, load};
use crate::error::Rejection;
use crate::pb::rg::{ResourceGroupConfig, ResourceGroupLimit, ResourceGroupNodeFilter, ResourceGroupTransfer};
use crate::pb::store::{self, ResourceGroup};
use crate::state::catalog::memory;
use crate::state::cluster::worker;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_REPLICAS, MAX_RESOURCE_GROUPS, test_scaled};
use crate::state::engine::tables::{LOADS, RESOURCE_GROUPS};
use crate::state::to_pairs;

/// The group that always exists.
pub const DEFAULT_GROUP: &str = "__default_resource_group";
/// The node limit of a group that has none configured, and the capacity of the default group.
pub const UNBOUNDED: i32 = 1_000_000;
/// The first apply version that records when a group was created, and validates a drop in the same order as Milvus.
const CREATED_SINCE: u32 = 9;
/// The first apply version that detects a group rename in an update; see `hand_over_nodes`.
const RENAME_SINCE: u32 = 10;
const PAGE_SIZE: usize = 1024;
const MAX_LABEL_BYTES: usize = MAX_REPLICAS * 64;

/// A resource group's configuration. `requests` and `limits` are its minimum and maximum number of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupConfig {
    pub requests: i32,
    pub limits: i32,
    pub transfer_from: Vec<String>,
    pub transfer_to: Vec<String>,
    pub node_labels: Vec<(String, String)>,
}

/// Gives a loaded collection one replica per entry of `groups`. Existing replicas are kept, and moved if necessary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeReplicas {
    pub collection_id: i64,
    pub groups: Vec<String>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

type ServingResult = Result<ServingReply, ApplyError>;

impl fmt::Display for GroupConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_proto_text(true, true))
    }
}

impl From<&ResourceGroupConfig> for GroupConfig {
    fn from(config: &ResourceGroupConfig) -> Self {
        let names = |list: &[ResourceGroupTransfer]| list.iter().map(|other| other.resource_group.clone()).collect();
        let labels = config.node_filter.iter().flat_map(|filter| &filter.node_labels);
        GroupConfig {
            requests: config.requests.unwrap_or_default().node_num,
            limits: config.limits.unwrap_or_default().node_num,
            transfer_from: names(&config.transfer_from),
            transfer_to: names(&config.transfer_to),
            node_labels: labels.map(|label| (label.key.clone(), label.value.clone())).collect(),
        }
    }
}

impl ResourceGroup {
    /// Returns the configuration in Milvus' form.
    pub fn config(&self) -> ResourceGroupConfig {
        let transfer = |name: &String| ResourceGroupTransfer { resource_group: name.clone() };
        let labels = to_pairs(&self.node_labels);
        ResourceGroupConfig {
            requests: Some(ResourceGroupLimit { node_num: self.requests }),
            limits: Some(ResourceGroupLimit { node_num: self.limits }),
            transfer_from: self.transfer_from.iter().map(transfer).collect(),
            transfer_to: self.transfer_to.iter().map(transfer).collect(),
            node_filter: (!labels.is_empty()).then_some(ResourceGroupNodeFilter { node_labels: labels }),
        }
    }
}

impl GroupConfig {
    /// Formats the configuration as protobuf text, as Milvus does. A request may omit `requests` or `limits`.
    pub fn to_proto_text(&self, has_requests: bool, has_limits: bool) -> String {
        let nodes = |count: i32| if count == 0 { String::new() } else { format!("node_num:{count}") };
        let mut parts: Vec<String> = Vec::new();
        parts.extend(has_requests.then(|| format!("requests:{{{}}}", nodes(self.requests))));
        parts.extend(has_limits.then(|| format!("limits:{{{}}}", nodes(self.limits))));
        for (field, names) in [("transfer_from", &self.transfer_from), ("transfer_to", &self.transfer_to)] {
            parts.extend(names.iter().map(|name| format!("{field}:{{resource_group:{name:?}}}")));
        }
        parts.join(" ")
    }

    pub fn to_row(&self, name: &str) -> ResourceGroup {
        let label = |(key, value): &(String, String)| store::Property { key: key.clone(), value: value.clone() };
        ResourceGroup {
            name: name.to_owned(),
            requests: self.requests,
            limits: self.limits,
            transfer_from: self.transfer_from.clone(),
            transfer_to: self.transfer_to.clone(),
            node_labels: self.node_labels.iter().map(label).collect(),
            ..ResourceGroup::default()
        }
    }

    fn check(&self, name: &str, groups: &GroupMap) -> Result<(), Rejection> {
        let reject = |detail: String| {
            let group = name.to_owned();
            let config = self.to_string();
            Err(Rejection::ResourceGroupConfig { group, config, detail })
        };
        if self.requests < 0 || self.limits < 0 {
            return reject("node num in `requests` or `limits` should not less than 0".to_owned());
        }
        if self.limits < self.requests {
            return reject("limits node num should not less than requests node num".to_owned());
        }
        for (field, others) in [("TransferFrom", &self.transfer_from), ("TransferTo", &self.transfer_to)] {
            for other in others {
                if other == name {
                    return reject(format!("resource group in `{field}` {other} should not be itself"));
                }
                if !groups.contains_key(other) {
                    return reject(format!("resource group in `{field}` {other} not exist"));
                }
            }
        }
        let label_bytes = self.node_labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        if self.transfer_from.len() + self.transfer_to.len() > 2 * test_scaled(MAX_RESOURCE_GROUPS)
            || label_bytes > MAX_LABEL_BYTES
        {
            return reject("the configuration is too long".to_owned());
        }
        Ok(())
    }
}

pub(super) fn unbounded_group(name: &str) -> ResourceGroup {
    ResourceGroup { name: name.to_owned(), limits: UNBOUNDED, ..Default::default() }
}

fn stored_groups(read: &dyn Read) -> io::Result<GroupMap> {
    Ok(RESOURCE_GROUPS.page(read, &(), None, usize::MAX)?.into_iter().collect())
}

/// Returns the groups with their current nodes.
pub fn all(read: &dyn Read) -> io::Result<GroupMap> {
    let mut groups = stored_groups(read)?;
    place_nodes(&mut groups, &worker::all(read)?);
    Ok(groups)
}

/// Whether the stored node placement is stale. Nothing needs to be stored while there is only the default group.
pub fn needs_placement(read: &dyn Read) -> io::Result<bool> {
    let stored = stored_groups(read)?;
    let current = all(read)?;
    Ok(stored != current && !(stored.is_empty() && current.len() == 1))
}

/// Places the live nodes into the `updated` groups, or else into the stored ones, and writes the result.
pub(super) fn save(ctx: &mut CommandContext<'_, '_>, updated: Option<GroupMap>) -> ServingResult {
    let old = stored_groups(ctx.txn)?;
    if let Some(updated) = &updated {
        let [before, after] = [&all(ctx.txn)?, updated].map(|groups| groups.values().map(memory::group_size).sum());
        memory::GROUPS.check_growth(ctx.apply_version, before, after)?;
    }
    let mut groups = updated.unwrap_or_else(|| old.clone());
    place_nodes(&mut groups, &worker::all(ctx.txn)?);
    if groups == old {
        return Ok(ServingReply::Recorded { changed: false });
    }
    for name in old.keys().filter(|name| !groups.contains_key(*name)) {
        RESOURCE_GROUPS.delete(ctx.txn, name);
    }
    for (name, group) in &groups {
        if old.get(name) != Some(group) {
            RESOURCE_GROUPS.put(ctx.txn, name, group);
        }
    }
    ctx.events.push(Event::ServingChanged { collection_id: Event::CLUSTER_WIDE });
    Ok(ServingReply::Recorded { changed: true })
}

pub(super) fn create(ctx: &mut CommandContext<'_, '_>, name: &str, config: &GroupConfig) -> ServingResult {
    if name.is_empty() {
        return Err(Rejection::missing("resource group name couldn't be empty").into());
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(Rejection::invalid(format!("the name of a resource group has {} bytes", name.len())).into());
    }
    let mut groups = all(ctx.txn)?;
    if let Some(old) = groups.get(name) {
        if (ResourceGroup { nodes: Vec::new(), created: 0, ..old.clone() }) == config.to_row(name) {
            return Ok(ServingReply::Recorded { changed: false });
        }
        return Err(Rejection::ResourceGroupExists { group: name.to_owned() }.into());
    }
    if groups.len() >= test_scaled(MAX_RESOURCE_GROUPS) {
        let limit = u64::try_from(test_scaled(MAX_RESOURCE_GROUPS)).unwrap_or(u64::MAX);
        return Err(Rejection::ResourceGroupLimit { group: name.to_owned(), limit }.into());
    }
    config.check(name, &groups)?;
    let created = if ctx.apply_version >= CREATED_SINCE { ctx.index } else { 0 };
    groups.insert(name.to_owned(), ResourceGroup { created, ..config.to_row(name) });
    save(ctx, Some(groups))
}

pub(super) fn update(ctx: &mut CommandContext<'_, '_>, changes: &[(String, GroupConfig)]) -> ServingResult {
    let mut groups = all(ctx.txn)?;
    for (name, config) in changes {
        if !groups.contains_key(name) {
            return Err(Rejection::ResourceGroupNotFound { group: name.clone() }.into());
        }
        config.check(name, &groups)?;
    }
    if ctx.apply_version >= RENAME_SINCE {
        hand_over_nodes(&mut groups, changes);
    }
    for (name, config) in changes {
        if let Some(group) = groups.get_mut(name) {
            let nodes = std::mem::take(&mut group.nodes);
            let created = group.created;
            *group = ResourceGroup { nodes, created, ..config.to_row(name) };
        }
    }
    save(ctx, Some(groups))
}

/// Treats an update that empties a group and gives its requests and limits to an empty group as a rename. The nodes
/// move together, so that their replica can follow them without loading anything.
fn hand_over_nodes(groups: &mut GroupMap, changes: &[(String, GroupConfig)]) {
    let changes: BTreeMap<&String, &GroupConfig> = changes.iter().map(|(name, config)| (name, config)).collect();
    for (name, _) in changes.iter().filter(|(_, config)| config.limits == 0) {
        let Some(old) = groups.get(*name).filter(|old| old.requests > 0).cloned() else { continue };
        let is_successor = |(name, config): &(&&String, &&GroupConfig)| {
            config.requests == old.requests
                && config.limits == old.limits
                && groups.get(**name).is_some_and(|group| group.nodes.is_empty())
        };
        let Some((successor, _)) = changes.iter().find(is_successor) else { continue };
        groups.entry(old.name).and_modify(|group| group.nodes.clear());
        groups.entry((*successor).clone()).and_modify(|group| group.nodes = old.nodes);
    }
}

pub(super) fn drop(ctx: &mut CommandContext<'_, '_>, name: &str) -> ServingResult {
    let mut groups = all(ctx.txn)?;
    let Some(group) = groups.get(name) else { return Ok(ServingReply::Recorded { changed: false }) };
    let reject = |expected: &str, detail: String| {
        let expected = expected.to_owned();
        let actual = name.to_owned();
        Err(Rejection::ParameterUnexpected { expected, actual, detail }.into())
    };
    let reject_default = || reject("not default resource group", "default resource group is not deletable".to_owned());
    if name == DEFAULT_GROUP && ctx.apply_version < CREATED_SINCE {
        return reject_default();
    }
    if let Some(collection) = replica_counts(ctx.txn, name)?.keys().next() {
        return Err(Rejection::ParameterUnexpected {
            expected: "empty resource group".to_owned(),
            actual: format!("resource group {name} has collection {collection} loaded"),
            detail: format!("some replicas still loaded in resource group[{name}], release it first"),
        }
        .into());
    }
    if name == DEFAULT_GROUP {
        return reject_default();
    }
    if group.limits != 0 {
        return reject("not empty resource group", "resource group's limits node num is not 0".to_owned());
    }
    if let Some(node) = group.nodes.first() {
        return reject("not empty resource group", format!("node {node} is still in the resource group"));
    }
    for other in groups.values() {
        for (field, peers) in [("TransferFrom", &other.transfer_from), ("TransferTo", &other.transfer_to)] {
            if peers.iter().any(|peers| peers == name) {
                let message = format!("resource group {name} is used by {}'s `{field}`", other.name);
                let detail = format!("{message}, remove that configuration first");
                return reject(&format!("not `{field}` of resource group"), detail);
            }
        }
    }
    groups.remove(name);
    save(ctx, Some(groups))
}

/// Implements Milvus' legacy TransferNode: lowers the source group's `requests` and raises the target's.
pub(super) fn transfer(ctx: &mut CommandContext<'_, '_>, source: &str, target: &str, count: i32) -> ServingResult {
    if source == target {
        let message = "source resource group and target resource group should not be the same, resource group:";
        return Err(Rejection::invalid(format!("{message} {source}")).into());
    }
    if count <= 0 {
        let expected = "NumNode > 0".to_owned();
        let actual = format!("invalid NumNode {count}");
        return Err(Rejection::ParameterUnexpected { expected, actual, detail: String::new() }.into());
    }
    let mut groups = all(ctx.txn)?;
    for name in [source, target] {
        if !groups.contains_key(name) {
            return Err(Rejection::ResourceGroupNotFound { group: name.to_owned() }.into());
        }
    }
    let reduce = |number: i32| number.saturating_sub(count).max(0);
    if let Some(group) = groups.get_mut(source) {
        let nodes = group.nodes.len() as u64;
        let wanted = u64::from(count.unsigned_abs());
        if nodes < wanted {
            return Err(Rejection::TooFewNodes { group: source.to_owned(), nodes, wanted }.into());
        }
        group.requests = reduce(group.requests);
        if source != DEFAULT_GROUP {
            group.limits = reduce(group.limits);
        }
    }
    if let Some(group) = groups.get_mut(target) {
        group.requests = group.requests.saturating_add(count);
        group.limits = group.limits.max(group.requests);
    }
    save(ctx, Some(groups))
}

impl ChangeReplicas {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> ServingResult {
        let groups = all(ctx.txn)?;
        if let Some(unknown) = self.groups.iter().find(|name| !groups.contains_key(*name)) {
            return Err(Rejection::ResourceGroupNotFound { group: unknown.clone() }.into());
        }
        if self.groups.is_empty() || self.groups.len() > MAX_REPLICAS {
            let detail = format!("the number of replicas must be in 1..={MAX_REPLICAS}, got {}", self.groups.len());
            return Err(Rejection::invalid(detail).into());
        }
        let changed = load::change_replicas(ctx, self.collection_id, &self.groups, self.ts)?;
        Ok(ServingReply::Recorded { changed })
    }
}

/// Returns the number of replicas in the group, by collection.
pub fn replica_counts(read: &dyn Read, name: &str) -> io::Result<BTreeMap<i64, i32>> {
    let mut after = None;
    let mut counts = BTreeMap::new();
    loop {
        let page = LOADS.page(read, &(), after.as_ref(), PAGE_SIZE)?;
        let Some((last, _)) = page.last() else { return Ok(counts) };
        after = Some(*last);
        for (id, load) in page {
            let count = load.replicas.iter().filter(|replica| replica.resource_group == name).count();
            if count > 0 {
                counts.insert(id, i32::try_from(count).unwrap_or(i32::MAX));
            }
        }
    }
}
