//! Resource groups: the requested and maximum numbers of query nodes. Rules, codes and texts are those of Milvus.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use roost_raft::kv::Read;
use serde::{Deserialize, Serialize};

use super::place::{Groups, place};
use super::{ServingReply, load};
use crate::error::Rejection;
use crate::pb::rg::{ResourceGroupConfig, ResourceGroupLimit, ResourceGroupNodeFilter, ResourceGroupTransfer};
use crate::pb::store::{self, ResourceGroup};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::{MAX_NAME_BYTES, MAX_REPLICAS, MAX_RESOURCE_GROUPS, scaled};
use crate::state::tables::{LOADS, RESOURCE_GROUPS};
use crate::state::{memory, pairs, worker};

/// The group that always exists.
pub const DEFAULT_GROUP: &str = "__default_resource_group";
/// The limit of a group without a configured one, and the capacity of the default group.
pub const UNBOUNDED: i32 = 1_000_000;
/// The first apply version that records when a group was created, and checks a deletion in Milvus' order.
const CREATED_SINCE: u32 = 9;
/// The first apply version in which a group that is emptied hands all its nodes to its successor.
const SUCCESSORS_SINCE: u32 = 10;
/// Number of loads that are read at once.
const PAGE: usize = 1024;

/// The configuration of a group by a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupConfig {
    pub requests: i32,
    pub limits: i32,
    pub transfer_from: Vec<String>,
    pub transfer_to: Vec<String>,
    pub node_labels: Vec<(String, String)>,
}

/// Changes the replicas of a loaded collection to one in each of `groups`. Existing replicas are kept, and moved if
/// necessary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeReplicas {
    pub collection_id: i64,
    pub groups: Vec<String>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

type Applied = Result<ServingReply, Refusal>;

impl fmt::Display for GroupConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(true, true))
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
        let labels = pairs(&self.node_labels);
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
    /// Prints the configuration as protobuf does, because Milvus shows it in this form. A request may lack the numbers.
    pub fn text(&self, has_requests: bool, has_limits: bool) -> String {
        let nodes = |count: i32| if count == 0 { String::new() } else { format!("node_num:{count}") };
        let mut parts: Vec<String> = Vec::new();
        parts.extend(has_requests.then(|| format!("requests:{{{}}}", nodes(self.requests))));
        parts.extend(has_limits.then(|| format!("limits:{{{}}}", nodes(self.limits))));
        for (field, names) in [("transfer_from", &self.transfer_from), ("transfer_to", &self.transfer_to)] {
            parts.extend(names.iter().map(|name| format!("{field}:{{resource_group:{name:?}}}")));
        }
        parts.join(" ")
    }

    /// Returns the row of a group with this configuration.
    pub fn named(&self, name: &str) -> ResourceGroup {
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

    fn check(&self, name: &str, groups: &Groups) -> Result<(), Rejection> {
        let refused = |detail: String| {
            let (group, config) = (name.to_owned(), self.to_string());
            Err(Rejection::ResourceGroupConfig { group, config, detail })
        };
        if self.requests < 0 || self.limits < 0 {
            return refused("node num in `requests` or `limits` should not less than 0".to_owned());
        }
        if self.limits < self.requests {
            return refused("limits node num should not less than requests node num".to_owned());
        }
        for (field, others) in [("TransferFrom", &self.transfer_from), ("TransferTo", &self.transfer_to)] {
            for other in others {
                if other == name {
                    return refused(format!("resource group in `{field}` {other} should not be itself"));
                }
                if !groups.contains_key(other) {
                    return refused(format!("resource group in `{field}` {other} not exist"));
                }
            }
        }
        let labels = self.node_labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        if self.transfer_from.len() + self.transfer_to.len() > 2 * scaled(MAX_RESOURCE_GROUPS)
            || labels > MAX_REPLICAS * 64
        {
            return refused("the configuration is too long".to_owned());
        }
        Ok(())
    }
}

pub(super) fn unbounded(name: &str) -> ResourceGroup {
    ResourceGroup { name: name.to_owned(), limits: UNBOUNDED, ..Default::default() }
}

fn written(read: &dyn Read) -> io::Result<Groups> {
    Ok(RESOURCE_GROUPS.page(read, &(), None, usize::MAX)?.into_iter().collect())
}

/// Returns the groups with their current nodes.
pub fn all(read: &dyn Read) -> io::Result<Groups> {
    let mut groups = written(read)?;
    place(&mut groups, &worker::all(read)?);
    Ok(groups)
}

/// Whether the recorded nodes of groups are outdated. No record is needed while there is only the default group.
pub fn is_unplaced(read: &dyn Read) -> io::Result<bool> {
    let (written, now) = (written(read)?, all(read)?);
    Ok(written != now && !(written.is_empty() && now.len() == 1))
}

/// Writes all groups with their current nodes, after applying `changed`.
pub(super) fn save(ctx: &mut CommandContext<'_, '_>, changed: Option<Groups>) -> Applied {
    let old = written(ctx.txn)?;
    if let Some(changed) = &changed {
        let [before, after] = [&all(ctx.txn)?, changed].map(|groups| groups.values().map(memory::of_group).sum());
        memory::GROUPS.check_growth(ctx.apply_version, before, after)?;
    }
    let mut groups = changed.unwrap_or_else(|| old.clone());
    place(&mut groups, &worker::all(ctx.txn)?);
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
    ctx.events.push(Event::ServingChanged { collection_id: 0 });
    Ok(ServingReply::Recorded { changed: true })
}

pub(super) fn create(ctx: &mut CommandContext<'_, '_>, name: &str, config: &GroupConfig) -> Applied {
    if name.is_empty() {
        return Err(Rejection::missing("resource group name couldn't be empty").into());
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(Rejection::invalid(format!("the name of a resource group has {} bytes", name.len())).into());
    }
    let mut groups = all(ctx.txn)?;
    if let Some(old) = groups.get(name) {
        if (ResourceGroup { nodes: Vec::new(), created: 0, ..old.clone() }) == config.named(name) {
            return Ok(ServingReply::Recorded { changed: false });
        }
        return Err(Rejection::ResourceGroupExists { group: name.to_owned() }.into());
    }
    if groups.len() >= scaled(MAX_RESOURCE_GROUPS) {
        let limit = u64::try_from(scaled(MAX_RESOURCE_GROUPS)).unwrap_or(u64::MAX);
        return Err(Rejection::ResourceGroupLimit { group: name.to_owned(), limit }.into());
    }
    config.check(name, &groups)?;
    let created = if ctx.apply_version >= CREATED_SINCE { ctx.index } else { 0 };
    groups.insert(name.to_owned(), ResourceGroup { created, ..config.named(name) });
    save(ctx, Some(groups))
}

pub(super) fn update(ctx: &mut CommandContext<'_, '_>, changes: &[(String, GroupConfig)]) -> Applied {
    let mut groups = all(ctx.txn)?;
    for (name, config) in changes {
        if !groups.contains_key(name) {
            return Err(Rejection::ResourceGroupNotFound { group: name.clone() }.into());
        }
        config.check(name, &groups)?;
    }
    if ctx.apply_version >= SUCCESSORS_SINCE {
        hand_over(&mut groups, changes);
    }
    for (name, config) in changes {
        if let Some(group) = groups.get_mut(name) {
            let (nodes, created) = (std::mem::take(&mut group.nodes), group.created);
            *group = ResourceGroup { nodes, created, ..config.named(name) };
        }
    }
    save(ctx, Some(groups))
}

/// An update that empties a group and gives its former numbers to one without nodes is a renaming. The nodes stay
/// together, so that their replica can follow them without loading anything.
fn hand_over(groups: &mut Groups, changes: &[(String, GroupConfig)]) {
    let changes: BTreeMap<&String, &GroupConfig> = changes.iter().map(|(name, config)| (name, config)).collect();
    for (name, _) in changes.iter().filter(|(_, config)| config.limits == 0) {
        let Some(old) = groups.get(*name).filter(|old| old.requests > 0).cloned() else { continue };
        let succeeds = |(name, config): &(&&String, &&GroupConfig)| {
            config.requests == old.requests
                && config.limits == old.limits
                && groups.get(**name).is_some_and(|group| group.nodes.is_empty())
        };
        let Some((successor, _)) = changes.iter().find(succeeds) else { continue };
        groups.entry(old.name).and_modify(|group| group.nodes.clear());
        groups.entry((*successor).clone()).and_modify(|group| group.nodes = old.nodes);
    }
}

pub(super) fn drop(ctx: &mut CommandContext<'_, '_>, name: &str) -> Applied {
    let mut groups = all(ctx.txn)?;
    let Some(group) = groups.get(name) else { return Ok(ServingReply::Recorded { changed: false }) };
    let refused = |expected: &str, detail: String| {
        let (expected, actual) = (expected.to_owned(), name.to_owned());
        Err(Rejection::ParameterUnexpected { expected, actual, detail }.into())
    };
    let is_default = || refused("not default resource group", "default resource group is not deletable".to_owned());
    if name == DEFAULT_GROUP && ctx.apply_version < CREATED_SINCE {
        return is_default();
    }
    if let Some(collection) = replicas_of(ctx.txn, name)?.keys().next() {
        return Err(Rejection::ParameterUnexpected {
            expected: "empty resource group".to_owned(),
            actual: format!("resource group {name} has collection {collection} loaded"),
            detail: format!("some replicas still loaded in resource group[{name}], release it first"),
        }
        .into());
    }
    if name == DEFAULT_GROUP {
        return is_default();
    }
    if group.limits != 0 {
        return refused("not empty resource group", "resource group's limits node num is not 0".to_owned());
    }
    if let Some(node) = group.nodes.first() {
        return refused("not empty resource group", format!("node {node} is still in the resource group"));
    }
    for other in groups.values() {
        for (field, named) in [("TransferFrom", &other.transfer_from), ("TransferTo", &other.transfer_to)] {
            if named.iter().any(|named| named == name) {
                let used = format!("resource group {name} is used by {}'s `{field}`", other.name);
                let detail = format!("{used}, remove that configuration first");
                return refused(&format!("not `{field}` of resource group"), detail);
            }
        }
    }
    groups.remove(name);
    save(ctx, Some(groups))
}

/// Moves nodes as Milvus did before groups had configurations: reduces the request of one group and raises that of the
/// other.
pub(super) fn transfer(ctx: &mut CommandContext<'_, '_>, source: &str, target: &str, count: i32) -> Applied {
    if source == target {
        let both = "source resource group and target resource group should not be the same, resource group:";
        return Err(Rejection::invalid(format!("{both} {source}")).into());
    }
    if count <= 0 {
        let (expected, actual) = ("NumNode > 0".to_owned(), format!("invalid NumNode {count}"));
        return Err(Rejection::ParameterUnexpected { expected, actual, detail: String::new() }.into());
    }
    let mut groups = all(ctx.txn)?;
    for name in [source, target] {
        if !groups.contains_key(name) {
            return Err(Rejection::ResourceGroupNotFound { group: name.to_owned() }.into());
        }
    }
    let less = |number: i32| number.saturating_sub(count).max(0);
    if let Some(group) = groups.get_mut(source) {
        let (has, wanted) = (group.nodes.len() as u64, u64::from(count.unsigned_abs()));
        if has < wanted {
            return Err(Rejection::TooFewNodes { group: source.to_owned(), nodes: has, wanted }.into());
        }
        group.requests = less(group.requests);
        if source != DEFAULT_GROUP {
            group.limits = less(group.limits);
        }
    }
    if let Some(group) = groups.get_mut(target) {
        group.requests = group.requests.saturating_add(count);
        group.limits = group.limits.max(group.requests);
    }
    save(ctx, Some(groups))
}

impl ChangeReplicas {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Applied {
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
pub fn replicas_of(read: &dyn Read, name: &str) -> io::Result<BTreeMap<i64, i32>> {
    let (mut after, mut counts) = (None, BTreeMap::new());
    loop {
        let page = LOADS.page(read, &(), after.as_ref(), PAGE)?;
        let Some((last, _)) = page.last() else { return Ok(counts) };
        after = Some(*last);
        for (id, load) in page {
            let here = load.replicas.iter().filter(|replica| replica.resource_group == name).count();
            if here > 0 {
                counts.insert(id, i32::try_from(here).unwrap_or(i32::MAX));
            }
        }
    }
}
