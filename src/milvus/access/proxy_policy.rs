//! The policy as Milvus' proxies hold it: a set of Casbin lines, and the roles of users. It tracks its size and its
//! recent changes, so that a proxy needs the whole of it only once. Proxies know no conditions, so grants with one are
//! left out and allow nothing there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use roost_cluster::rpc::fields;
use roost_state_machine::limits::REPLY_BYTES_MAX;
use roost_state_machine::pb::common;
use roost_state_machine::pb::internal::ListPolicyResponse;
use roost_state_machine::pb::milvus::PrivilegeGroupInfo;
use roost_state_machine::state::access::{ANY, GrantKey, ObjectType};

use super::built_in::legacy_group;
use super::policy::{GroupMembers, compile_grant, effective_object, ignores_object};
use super::privilege::Privilege;

/// No change may grow the policy beyond this. The rest of a reply is left for the built-in groups, which Milvus 3.0
/// enlarges by a quarter. A reply of this size also fits the smallest memory budget.
pub const POLICY_BYTES_MAX: usize = 48 << 20;
/// A proxy that is further behind reads the whole policy. So many of the longest lines fit into one request to it.
const CHANGES_MAX: usize = 16_384;
/// The tag and the length of a string in the reply, at most.
const FIELD_OVERHEAD: usize = 3;
/// The most that the reply's lines and roles may take. The status needs the remainder.
const READABLE_BYTES_MAX: usize = REPLY_BYTES_MAX - FIELD_OVERHEAD;

/// A role and an object as a Casbin line begins with them.
type LinePrefix = Arc<str>;

/// One element of the policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    /// `None` is the privilege `*`.
    Line(LinePrefix, Option<Privilege>),
    /// `user/role`.
    UserRole(Arc<str>),
}

/// What a proxy must change to reach `version`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PolicyDelta {
    pub version: u64,
    pub removed_lines: Vec<String>,
    pub removed_user_roles: Vec<String>,
    pub added_lines: Vec<String>,
    pub added_user_roles: Vec<String>,
}

#[derive(Debug, Default)]
pub struct ProxyPolicy {
    /// How many grants yield each item. Several groups may contain one privilege, and global privileges lose their
    /// object.
    counts: BTreeMap<Item, u32>,
    bytes: usize,
    /// Counts the batches of changes, also those that cancel out: a proxy may have read the state in between.
    version: u64,
    /// The items that came or went, each with the version that it led to. Complete for versions from `complete_from`.
    changes: VecDeque<(u64, Item)>,
    complete_from: u64,
    /// The encoded reply of this version.
    reply: Option<Bytes>,
}

impl Item {
    fn user_role(user: &str, role: &str) -> Self {
        Item::UserRole(format!("{user}/{role}").into())
    }

    fn parts(&self) -> [&str; 3] {
        match self {
            Item::Line(prefix, privilege) => [prefix, privilege.map_or(ANY, Privilege::stored_name), "\"}"],
            Item::UserRole(text) => [text, "", ""],
        }
    }

    fn bytes(&self) -> usize {
        self.parts().iter().map(|part| part.len()).sum::<usize>() + FIELD_OVERHEAD
    }
}

/// Converts a grant to its lines. Proxies know only v1 groups, and global privileges take no object there.
fn lines(key: &GrantKey, groups: &GroupMembers) -> Vec<Item> {
    let prefix = |object_type: ObjectType, object: &str| -> LinePrefix {
        let role = serde_json::Value::from(key.role.as_str());
        let resource = serde_json::Value::from(format!("{}-{}.{object}", object_type.name(), key.database));
        format!(r#"{{"PType":"p","V0":{role},"V1":{resource},"V2":""#).into()
    };
    if ignores_object(key) || key.privilege == ANY || legacy_group(&key.privilege).is_some() {
        let privilege = Privilege::from_stored_name(&key.privilege);
        return vec![Item::Line(prefix(key.object_type, effective_object(key)), privilege)];
    }
    let mut lines = Vec::new();
    for entry in compile_grant(key, groups) {
        let object = if entry.object_type == ObjectType::Global { ANY } else { &key.object };
        let prefix = prefix(entry.object_type, object);
        lines.extend(entry.privileges.iter().map(|member| Item::Line(prefix.clone(), Some(member))));
    }
    lines
}

impl ProxyPolicy {
    /// The size of the lines and roles in a reply.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether one reply holds all of it.
    pub fn is_readable(&self) -> bool {
        self.bytes <= READABLE_BYTES_MAX
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    /// Begins a batch of changes.
    pub(super) fn next_version(&mut self) {
        self.version += 1;
        self.reply = None;
    }

    /// Empties the policy before it is read again. Proxies must then read all of it too.
    pub(super) fn clear(&mut self) {
        *self = ProxyPolicy { version: self.version + 1, ..ProxyPolicy::default() };
        self.forget_changes();
    }

    fn forget_changes(&mut self) {
        self.changes.clear();
        self.complete_from = self.version;
    }

    pub fn add_grant(&mut self, key: &GrantKey, groups: &GroupMembers) {
        for line in lines(key, groups) {
            self.add(line);
        }
    }

    /// `groups` must be those with which the grant was added.
    pub(super) fn remove_grant(&mut self, key: &GrantKey, groups: &GroupMembers) {
        for line in lines(key, groups) {
            self.remove(line);
        }
    }

    pub fn add_user_role(&mut self, user: &str, role: &str) {
        self.add(Item::user_role(user, role));
    }

    pub(super) fn remove_user_role(&mut self, user: &str, role: &str) {
        self.remove(Item::user_role(user, role));
    }

    fn add(&mut self, item: Item) {
        let count = self.counts.entry(item.clone()).or_default();
        *count += 1;
        if *count == 1 {
            self.bytes += item.bytes();
            self.record(item);
        }
    }

    fn remove(&mut self, item: Item) {
        let Some(count) = self.counts.get_mut(&item) else { return };
        *count -= 1;
        if *count == 0 {
            let was_readable = self.is_readable();
            self.counts.remove(&item);
            self.bytes -= item.bytes();
            self.record(item);
            // Proxies lack what did not fit into their reply.
            if self.is_readable() && !was_readable {
                self.forget_changes();
            }
        }
    }

    fn record(&mut self, item: Item) {
        if self.changes.len() == CHANGES_MAX
            && let Some((version, _)) = self.changes.pop_front()
        {
            self.complete_from = self.complete_from.max(version);
        }
        self.changes.push_back((self.version, item));
    }

    /// Returns the changes for a proxy that has exactly `version`, or `None` if they are no longer known.
    pub fn changes_since(&self, version: u64) -> Option<PolicyDelta> {
        if version < self.complete_from {
            return None;
        }
        let newer = self.changes.iter().rev().take_while(|(changed_in, _)| *changed_in > version);
        // An item comes and goes in turns, so an even number of changes leaves it as it was.
        let mut changed = BTreeSet::<&Item>::new();
        for (_, item) in newer {
            if !changed.remove(item) {
                changed.insert(item);
            }
        }
        let mut delta = PolicyDelta { version: self.version, ..PolicyDelta::default() };
        for item in changed {
            let list = match item {
                Item::Line(..) if self.counts.contains_key(item) => &mut delta.added_lines,
                Item::Line(..) => &mut delta.removed_lines,
                Item::UserRole(_) if self.counts.contains_key(item) => &mut delta.added_user_roles,
                Item::UserRole(_) => &mut delta.removed_user_roles,
            };
            list.push(item.parts().concat());
        }
        Some(delta)
    }

    /// The bytes that this policy would gain if the grants of `added` replaced those of `removed`.
    pub(super) fn growth(&self, added: &ProxyPolicy, removed: &ProxyPolicy) -> usize {
        let gained: usize = added.counts.keys().filter(|item| !self.counts.contains_key(*item)).map(Item::bytes).sum();
        let is_lost =
            |item: &&Item| self.counts.get(*item) == removed.counts.get(*item) && !added.counts.contains_key(*item);
        gained.saturating_sub(removed.counts.keys().filter(is_lost).map(Item::bytes).sum())
    }

    /// Returns the reply to ListPolicy as a gRPC frame, which all proxies share. A proxy exits if it gets no reply at
    /// its start, so what does not fit is left out: the groups, which proxies ignore, and then lines, which denies.
    pub(super) fn reply(&mut self, groups: Vec<PrivilegeGroupInfo>) -> Bytes {
        if let Some(reply) = &self.reply {
            return reply.clone();
        }
        let mut reply = ListPolicyResponse { status: Some(common::Status::default()), ..ListPolicyResponse::default() };
        reply.privilege_groups = groups;
        if self.bytes + reply.encoded_len() > READABLE_BYTES_MAX {
            reply.privilege_groups.clear();
        }
        let mut bytes = 0;
        // In reverse, the users' roles come first. No line has an effect without them.
        for item in self.counts.keys().rev() {
            bytes += item.bytes();
            match item {
                _ if bytes > READABLE_BYTES_MAX => break,
                Item::Line(..) => reply.policy_infos.push(item.parts().concat()),
                Item::UserRole(text) => reply.user_roles.push(text.to_string()),
            }
        }
        reply.policy_infos.reverse();
        reply.user_roles.reverse();
        self.reply.insert(fields::frame(&reply.encode_to_vec())).clone()
    }
}
