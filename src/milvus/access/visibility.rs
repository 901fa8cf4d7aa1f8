//! Filters databases and collections by the caller's grants. As in Milvus, a user without any privilege on a collection
//! does not see it in listings. The user cannot describe it either, although a Milvus proxy allows that from its cache.

use std::sync::Arc;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{DescribeCollectionResponse, ListDatabasesResponse, ShowCollectionsResponse};
use roost_state_machine::state::access::{ADMIN, ROOT};

use super::condition::Condition;
use super::guard::holds_now;
use super::policy::UserPolicy;
use super::policy_cache::AccessPolicy;
use super::{PolicyCache, RbacManager};

/// The part of the catalog that a user may see.
pub enum Visibility {
    All,
    /// The call is `None` if a proxy makes it. As in the proxy, grants with a condition then count for nothing.
    User(Arc<AccessPolicy>, Arc<UserPolicy>, Option<Call>),
}

fn holds_for(call: Option<&Call>, condition: &Condition, database: &str, collection: &str) -> bool {
    call.is_some_and(|call| holds_now(condition, &call.principal, call, database, collection))
}

impl Visibility {
    /// Whether one of the user's own roles has any collection-level privilege on the collection. Grants of `public` do
    /// not count.
    pub fn is_collection_visible(&self, database: &str, collection: &str) -> bool {
        match self {
            Visibility::All => true,
            Visibility::User(_, user, call) => user.has_collection_grant(database, collection, &mut |condition| {
                holds_for(call.as_ref(), condition, database, collection)
            }),
        }
    }

    /// Whether one of the user's own roles has a grant in this database or in all databases.
    pub fn is_database_visible(&self, database: &str) -> bool {
        match self {
            Visibility::All => true,
            Visibility::User(_, user, _) => user.has_database_grant(database),
        }
    }

    pub fn filter_databases(&self, list: &mut ListDatabasesResponse) {
        let visible: Vec<bool> = list.db_names.iter().map(|name| self.is_database_visible(name)).collect();
        retain_visible(&mut list.db_names, &visible);
        retain_visible(&mut list.created_timestamp, &visible);
        retain_visible(&mut list.db_ids, &visible);
    }

    pub fn check_database(&self, name: &str) -> Result<(), Rejection> {
        if self.is_database_visible(name) {
            Ok(())
        } else {
            let detail = format!("not allowed to access database, db name: {name}");
            Err(Rejection::NotPermitted { detail })
        }
    }

    pub fn filter_collections(&self, database: &str, list: &mut ShowCollectionsResponse) {
        let visible: Vec<bool> =
            list.collection_names.iter().map(|name| self.is_collection_visible(database, name)).collect();
        if visible.iter().all(|visible| *visible) {
            return;
        }
        retain_collections(list, &visible);
    }

    /// Returns an error if the caller may not describe the collection.
    pub fn check_collection(&self, response: &DescribeCollectionResponse) -> Result<(), Rejection> {
        let name = &response.collection_name;
        let may_describe = match self {
            Visibility::All => true,
            Visibility::User(policy, user, call) => {
                user.may_describe(policy.public(), &response.db_name, name, &mut |condition| {
                    holds_for(call.as_ref(), condition, &response.db_name, name)
                })
            }
        };
        if may_describe {
            Ok(())
        } else {
            let detail = format!("not allowed to access collection, collection name: {name}");
            Err(Rejection::NotPermitted { detail })
        }
    }
}

/// Removes hidden collections from a listing, whose fields are parallel lists.
pub fn retain_collections(list: &mut ShowCollectionsResponse, visible: &[bool]) {
    retain_visible(&mut list.collection_names, visible);
    retain_visible(&mut list.collection_ids, visible);
    retain_visible(&mut list.created_timestamps, visible);
    retain_visible(&mut list.created_utc_timestamps, visible);
    retain_visible(&mut list.in_memory_percentages, visible);
    retain_visible(&mut list.query_service_available, visible);
    retain_visible(&mut list.shards_num, visible);
}

/// Filters one of the parallel lists. Lists that the request left empty stay empty.
fn retain_visible<T>(list: &mut Vec<T>, visible: &[bool]) {
    let mut visible = visible.iter();
    list.retain(|_| visible.next().copied().unwrap_or(true));
}

impl RbacManager {
    /// Returns the visibility for a call from a Milvus process. The process has verified the name of the user that it
    /// acts for; without a name it acts for itself and sees everything.
    pub fn internal_visibility(&self, policy: &PolicyCache, call: &Call) -> Result<Visibility, CallError> {
        if call.user().is_none() {
            Ok(Visibility::All)
        } else {
            Ok(match self.visibility(policy, call)? {
                Visibility::All => Visibility::All,
                Visibility::User(policy, user, _) => Visibility::User(policy, user, None),
            })
        }
    }

    /// Returns the caller's visibility. If authorization is disabled, everything is visible.
    pub fn visibility(&self, policy: &PolicyCache, call: &Call) -> Result<Visibility, CallError> {
        let is_root = call.principal == ROOT && !self.security.root_should_bind_role;
        if !self.security.authorization_enabled || is_root {
            return Ok(Visibility::All);
        }
        let policy = policy.current()?;
        match policy.user(&call.principal).cloned() {
            Some(user) if user.has_role(ADMIN) => Ok(Visibility::All),
            Some(user) => Ok(Visibility::User(policy, user, Some(call.clone()))),
            None => {
                let detail = format!("there is no user {} any more", call.principal);
                Err(Rejection::NotAuthenticated { detail }.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::state::access::{GrantKey, ObjectType};

    use super::*;
    use crate::access::policy::{GroupMembers, RolePolicy};

    fn visibility(grants: &[(ObjectType, &str, &str, &str)]) -> Visibility {
        let key = |(object_type, database, object, privilege): &(ObjectType, &str, &str, &str)| GrantKey {
            role: "r".into(),
            object_type: *object_type,
            database: database.to_string(),
            object: object.to_string(),
            privilege: privilege.to_string(),
        };
        let role =
            RolePolicy::compile("r", grants.iter().map(|grant| (key(grant), None)).collect(), &GroupMembers::new());
        let raft = roost_cluster::testing::SoloRaftNode::new();
        let policy = PolicyCache::new(raft, Default::default()).current().unwrap();
        Visibility::User(policy, Arc::new(UserPolicy::new("".into(), 1, vec![Arc::new(role)])), None)
    }

    #[test]
    fn a_filtered_listing_stays_consistent() {
        let mut list = ShowCollectionsResponse {
            collection_names: ["a", "b", "c"].map(str::to_owned).into(),
            collection_ids: vec![1, 2, 3],
            shards_num: vec![7, 8, 9],
            ..ShowCollectionsResponse::default()
        };
        visibility(&[(ObjectType::Collection, "default", "b", "PrivilegeLoad")])
            .filter_collections("default", &mut list);
        assert_eq!((list.collection_names, list.collection_ids, list.shards_num), (vec!["b".into()], vec![2], vec![8]));
    }

    #[test]
    fn any_grant_in_a_database_shows_it() {
        let list = |visibility: &Visibility| {
            let mut list = ListDatabasesResponse {
                db_names: ["default", "sales", "stock"].map(str::to_owned).into(),
                db_ids: vec![1, 2, 3],
                created_timestamp: vec![4, 5, 6],
                ..ListDatabasesResponse::default()
            };
            visibility.filter_databases(&mut list);
            list
        };
        let sales_only = visibility(&[(ObjectType::Collection, "sales", "books", "PrivilegeLoad")]);
        let visible = list(&sales_only);
        assert_eq!(
            (visible.db_names, visible.db_ids, visible.created_timestamp),
            (vec!["sales".into()], vec![2], vec![5])
        );
        sales_only.check_database("sales").unwrap();
        let error = sales_only.check_database("stock").unwrap_err();
        assert_eq!(error.code(), 1401);
        assert!(error.reason().starts_with("not allowed to access database, db name: stock"), "{error}");
        assert_eq!(list(&visibility(&[(ObjectType::Global, "*", "*", "PrivilegeListDatabases")])).db_ids, [1, 2, 3]);
        assert!(list(&visibility(&[])).db_names.is_empty());
        assert_eq!(list(&Visibility::All).db_ids, [1, 2, 3]);
    }

    #[test]
    fn any_privilege_on_a_collection_shows_it() {
        use ObjectType::*;
        for (grant, expected) in [
            ((Collection, "default", "books", "PrivilegeLoad"), true),
            ((Collection, "*", "*", "PrivilegeLoad"), true),
            ((Global, "default", "books", "PrivilegeGroupCollectionReadOnly"), true),
            ((Global, "default", "*", "PrivilegeAll"), true),
            ((Collection, "sales", "books", "PrivilegeLoad"), false),
            ((Collection, "default", "maps", "PrivilegeLoad"), false),
            ((Global, "default", "*", "PrivilegeGroupDatabaseAdmin"), false),
            ((Global, "*", "*", "PrivilegeGroupClusterAdmin"), false),
            // A custom group counts whatever its members are.
            ((Global, "default", "books", "some_group"), true),
            ((Global, "default", "*", "some_group"), true),
            ((Global, "default", "maps", "some_group"), false),
        ] {
            let visibility = visibility(&[grant]);
            assert_eq!(visibility.is_collection_visible("default", "books"), expected, "{grant:?}");
            let collection_name = "books".to_owned();
            let db_name = "default".to_owned();
            let response = DescribeCollectionResponse { collection_name, db_name, ..Default::default() };
            assert_eq!(
                visibility.check_collection(&response).map_err(|error| error.code()),
                if expected { Ok(()) } else { Err(1401) }
            );
        }
    }
}
