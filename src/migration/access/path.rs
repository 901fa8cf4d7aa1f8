//! Where Milvus keeps users, roles and grants. All paths begin below `<root path>/meta/`.

use md5::{Digest, Md5};
use roost_core::state::access::GrantKey;

use crate::kinds::{Fate, Kind};

pub(crate) const USERS: &str = "root-coord/credential/users/";
pub(crate) const ROLES: &str = "root-coord/credential/roles/";
/// Followed by `<user>/<role>`.
pub(crate) const MEMBERSHIPS: &str = "root-coord/credential/user-role-mapping/";
/// Followed by `<role>/<object type>/<database>.<object>`. The value is the id of this grantee.
pub(crate) const GRANTEES: &str = "root-coord/credential/grantee-privileges/";
/// Followed by `<grantee id>/<privilege>`. The value is the grantor.
pub(crate) const PRIVILEGES: &str = "root-coord/credential/grantee-id/";
pub(crate) const GROUPS: &str = "root-coord/privilege-group/";

pub(crate) const KINDS: &[Kind] = &[
    Kind { prefix: USERS, fate: Fate::Read },
    Kind { prefix: ROLES, fate: Fate::Read },
    Kind { prefix: MEMBERSHIPS, fate: Fate::Read },
    Kind { prefix: GRANTEES, fate: Fate::Read },
    Kind { prefix: PRIVILEGES, fate: Fate::Read },
    Kind { prefix: GROUPS, fate: Fate::Message("milvus.proto.milvus.PrivilegeGroupInfo") },
];

/// Returns the path of the role and the object of a grant.
pub(crate) fn grantee(key: &GrantKey) -> String {
    format!("{GRANTEES}{}/{}/{}.{}", key.role, key.object_type.name(), key.database, key.object)
}

/// Returns the id that Milvus gives to the grantee at this path.
pub(crate) fn grantee_id(path: &str) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(path).into()))
}
