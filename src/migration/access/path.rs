//! The etcd key layout of Milvus' users, roles and grants. All paths are relative to `<root path>/meta/`.

use md5::{Digest, Md5};
use roost_state_machine::state::access::GrantKey;

use crate::kinds::{Action, KeyKind};

pub(crate) const USERS: &str = "root-coord/credential/users/";
pub(crate) const ROLES: &str = "root-coord/credential/roles/";
/// Followed by `<user>/<role>`.
pub(crate) const MEMBERSHIPS: &str = "root-coord/credential/user-role-mapping/";
/// Followed by `<role>/<object type>/<database>.<object>`. The value is the id of this grantee.
pub(crate) const GRANTEES: &str = "root-coord/credential/grantee-privileges/";
/// Followed by `<grantee id>/<privilege>`. The value is the grantor.
pub(crate) const PRIVILEGES: &str = "root-coord/credential/grantee-id/";
pub(crate) const GROUPS: &str = "root-coord/privilege-group/";

pub(crate) const KINDS: &[KeyKind] = &[
    KeyKind { prefix: USERS, action: Action::Read },
    KeyKind { prefix: ROLES, action: Action::Read },
    KeyKind { prefix: MEMBERSHIPS, action: Action::Read },
    KeyKind { prefix: GRANTEES, action: Action::Read },
    KeyKind { prefix: PRIVILEGES, action: Action::Read },
    KeyKind { prefix: GROUPS, action: Action::Decode("milvus.proto.milvus.PrivilegeGroupInfo") },
];

/// Returns the path of a grant's grantee, which is Milvus' term for a role paired with an object.
pub(crate) fn grantee(key: &GrantKey) -> String {
    format!("{GRANTEES}{}/{}/{}.{}", key.role, key.object_type.name(), key.database, key.object)
}

pub(crate) fn grantee_id(path: &str) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(path).into()))
}
