//! The JSON and table views of members and alarms. Enums appear as names, unknown values as `null`, and hashes in hex.

use roost_state_machine::pb::admin;
use serde::Serialize;

use super::data::non_empty;
use super::exit::one_line;
use super::output::{or_dash, table};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberView {
    pub id: u64,
    pub name: Option<String>,
    pub role: &'static str,
    pub address: admin::Address,
    /// Identifies the member's disk, so that another disk under the same node id is rejected.
    pub incarnation: String,
    pub matched_index: Option<u64>,
    pub lag_entries: Option<u64>,
}

impl From<admin::Member> for MemberView {
    fn from(member: admin::Member) -> Self {
        MemberView {
            id: member.id,
            role: role_name(member.role()),
            name: non_empty(member.name),
            address: member.address.unwrap_or_default(),
            incarnation: member.incarnation,
            matched_index: member.matched_index,
            lag_entries: member.lag_entries,
        }
    }
}

pub fn to_views<P, V: From<P>>(items: Vec<P>) -> Vec<V> {
    items.into_iter().map(V::from).collect()
}

pub fn role_name(role: admin::Role) -> &'static str {
    match role {
        admin::Role::Unspecified => "unknown",
        admin::Role::Voter => "voter",
        admin::Role::Learner => "learner",
    }
}

pub fn state_name(state: admin::NodeState) -> &'static str {
    match state {
        admin::NodeState::Unspecified => "unknown",
        admin::NodeState::Uninitialized => "uninitialized",
        admin::NodeState::Learner => "learner",
        admin::NodeState::Follower => "follower",
        admin::NodeState::Candidate => "candidate",
        admin::NodeState::Leader => "leader",
        admin::NodeState::Shutdown => "shutdown",
        admin::NodeState::Removed => "removed",
    }
}

pub fn member_table(members: &[MemberView]) -> String {
    let rows = members.iter().map(|member| {
        vec![
            member.id.to_string(),
            member.role.to_owned(),
            member.address.peer.clone(),
            member.address.client.clone(),
            member.address.internal.clone(),
            or_dash(member.lag_entries),
            or_dash(member.name.as_ref()),
        ]
    });
    table(&["ID", "ROLE", "PEER", "CLIENT", "INTERNAL", "LAG", "NAME"], rows)
}

pub fn alarm_table(alarms: &[admin::Alarm]) -> String {
    let rows = alarms.iter().map(|alarm| vec![alarm.kind.clone(), alarm.node_id.to_string(), one_line(&alarm.message)]);
    table(&["KIND", "NODE", "MESSAGE"], rows)
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_numbers_of_a_newer_server_are_shown_as_unknown() {
        let member = admin::Member { id: 7, role: 99, ..Default::default() };
        let view = MemberView::from(member);
        assert_eq!(view.role, "unknown");
        assert_eq!(view.address, admin::Address::default());
    }

    #[test]
    fn alarms_on_one_line_each() {
        let alarm =
            admin::Alarm { kind: "NOSPACE".into(), node_id: 2, message: "disk\nfull".into(), ..Default::default() };
        let text = alarm_table(&[alarm]);
        assert_eq!(text, "KIND     NODE  MESSAGE\nNOSPACE  2     disk full");
    }

    #[test]
    fn hex_is_two_digits_a_byte() {
        assert_eq!(hex(&[0, 15, 255]), "000fff");
    }
}
