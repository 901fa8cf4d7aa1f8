//! Filters databases and collections by the caller's grants. As in Milvus, a user without any privilege on a collection
//! does not see it in listings. Nor can the user describe it, which a proxy of Milvus allows from its cache.

use std::sync::Arc;

use super::policy::UserPolicy;
use super::policy_cache::Policy;
use super::{Accounts, PolicyCache};
use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::error::Rejection;
use crate::pb::milvus::{DescribeCollectionResponse, ListDatabasesResponse, ShowCollectionsResponse};
use crate::state::access::{ADMIN, ROOT};

/// The part of the catalog that a user may see.
pub enum Visibility {
    Everything,
    Of(Arc<Policy>, Arc<UserPolicy>),
}

impl Visibility {
    /// Whether one of the user's own roles has any collection-level privilege on the collection. Grants of `public` do
    /// not count.
    pub fn shows(&self, database: &str, collection: &str) -> bool {
        match self {
            Visibility::Everything => true,
            Visibility::Of(policy, user) => user.touches(database, collection, policy.groups()),
        }
    }

    /// Whether one of the user's own roles has a grant in this database or in all databases.
    pub fn shows_database(&self, database: &str) -> bool {
        match self {
            Visibility::Everything => true,
            Visibility::Of(_, user) => user.touches_database(database),
        }
    }

    /// Removes hidden databases from a listing.
    pub fn filter_databases(&self, list: &mut ListDatabasesResponse) {
        let seen: Vec<bool> = list.db_names.iter().map(|name| self.shows_database(name)).collect();
        keep(&mut list.db_names, &seen);
        keep(&mut list.created_timestamp, &seen);
        keep(&mut list.db_ids, &seen);
    }

    /// Returns an error if the database is hidden.
    pub fn check_database(&self, name: &str) -> Result<(), Rejection> {
        match self.shows_database(name) {
            true => Ok(()),
            false => {
                let detail = format!("not allowed to access database, db name: {name}");
                Err(Rejection::NotPermitted { detail })
            }
        }
    }

    /// Removes hidden collections from a listing.
    pub fn filter(&self, database: &str, list: &mut ShowCollectionsResponse) {
        let seen: Vec<bool> = list.collection_names.iter().map(|name| self.shows(database, name)).collect();
        if seen.iter().all(|seen| *seen) {
            return;
        }
        keep_lines(list, &seen);
    }

    /// Returns an error if the caller may not describe the collection.
    pub fn check(&self, described: &DescribeCollectionResponse) -> Result<(), Rejection> {
        let name = &described.collection_name;
        let may_describe = match self {
            Visibility::Everything => true,
            Visibility::Of(policy, user) => {
                user.may_describe(policy.public(), &described.db_name, name, policy.groups())
            }
        };
        match may_describe {
            true => Ok(()),
            false => {
                let detail = format!("not allowed to access collection, collection name: {name}");
                Err(Rejection::NotPermitted { detail })
            }
        }
    }
}

/// Removes hidden collections from a listing, whose fields are parallel lists.
pub fn keep_lines(list: &mut ShowCollectionsResponse, seen: &[bool]) {
    keep(&mut list.collection_names, seen);
    keep(&mut list.collection_ids, seen);
    keep(&mut list.created_timestamps, seen);
    keep(&mut list.created_utc_timestamps, seen);
    keep(&mut list.in_memory_percentages, seen);
    keep(&mut list.query_service_available, seen);
    keep(&mut list.shards_num, seen);
}

/// Filters one of the parallel lists. Lists that the request left empty stay empty.
fn keep<T>(list: &mut Vec<T>, seen: &[bool]) {
    let mut seen = seen.iter();
    list.retain(|_| seen.next().copied().unwrap_or(true));
}

impl Accounts {
    /// Returns the visibility for a call from a Milvus process. The process has verified the name of the user that it
    /// acts for; without a name it acts for itself and sees everything.
    pub fn sight_of_process(&self, policy: &PolicyCache, call: &Call) -> Result<Visibility, CallError> {
        match call.user().is_none() {
            true => Ok(Visibility::Everything),
            false => self.sight(policy, call),
        }
    }

    /// Returns the caller's visibility. Without authorization everything is visible; otherwise the name is verified.
    pub fn sight(&self, policy: &PolicyCache, call: &Call) -> Result<Visibility, CallError> {
        let root = call.principal == ROOT && !self.security.root_should_bind_role;
        if !self.security.authorization_enabled || root {
            return Ok(Visibility::Everything);
        }
        let policy = policy.current()?;
        match policy.user(&call.principal).cloned() {
            Some(user) if user.has_role(ADMIN) => Ok(Visibility::Everything),
            Some(user) => Ok(Visibility::Of(policy, user)),
            None => {
                let detail = format!("there is no user {} any more", call.principal);
                Err(Rejection::NotAuthenticated { detail }.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::policy::{Groups, RolePolicy};
    use crate::state::access::{GrantKey, ObjectType};

    fn sight(grants: &[(ObjectType, &str, &str, &str)]) -> Visibility {
        let key = |(object_type, database, object, privilege): &(ObjectType, &str, &str, &str)| GrantKey {
            role: "r".into(),
            object_type: *object_type,
            database: database.to_string(),
            object: object.to_string(),
            privilege: privilege.to_string(),
        };
        let role = RolePolicy::compile("r", grants.iter().map(|grant| (key(grant), None)).collect(), &Groups::new());
        let replica = crate::testing::SoloReplica::new();
        let policy = PolicyCache::new(replica, Default::default()).current().unwrap();
        Visibility::Of(policy, Arc::new(UserPolicy::new("".into(), 1, vec![Arc::new(role)])))
    }

    #[test]
    fn a_filtered_listing_stays_consistent() {
        let mut list = ShowCollectionsResponse {
            collection_names: ["a", "b", "c"].map(str::to_owned).into(),
            collection_ids: vec![1, 2, 3],
            shards_num: vec![7, 8, 9],
            ..ShowCollectionsResponse::default()
        };
        sight(&[(ObjectType::Collection, "default", "b", "PrivilegeLoad")]).filter("default", &mut list);
        assert_eq!((list.collection_names, list.collection_ids, list.shards_num), (vec!["b".into()], vec![2], vec![8]));
    }

    #[test]
    fn any_grant_in_a_database_shows_it() {
        let list = |sight: &Visibility| {
            let mut list = ListDatabasesResponse {
                db_names: ["default", "sales", "stock"].map(str::to_owned).into(),
                db_ids: vec![1, 2, 3],
                created_timestamp: vec![4, 5, 6],
                ..ListDatabasesResponse::default()
            };
            sight.filter_databases(&mut list);
            list
        };
        let one = sight(&[(ObjectType::Collection, "sales", "books", "PrivilegeLoad")]);
        let seen = list(&one);
        assert_eq!((seen.db_names, seen.db_ids, seen.created_timestamp), (vec!["sales".into()], vec![2], vec![5]));
        one.check_database("sales").unwrap();
        let refusal = one.check_database("stock").unwrap_err();
        assert_eq!(refusal.code(), 1401);
        assert!(refusal.reason().starts_with("not allowed to access database, db name: stock"), "{refusal}");
        assert_eq!(list(&sight(&[(ObjectType::Global, "*", "*", "PrivilegeListDatabases")])).db_ids, [1, 2, 3]);
        assert!(list(&sight(&[])).db_names.is_empty());
        assert_eq!(list(&Visibility::Everything).db_ids, [1, 2, 3]);
    }

    #[test]
    fn any_privilege_on_a_collection_shows_it() {
        use ObjectType::*;
        for (grant, shown) in [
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
            let sight = sight(&[grant]);
            assert_eq!(sight.shows("default", "books"), shown, "{grant:?}");
            let (collection_name, db_name) = ("books".to_owned(), "default".to_owned());
            let described = DescribeCollectionResponse { collection_name, db_name, ..Default::default() };
            assert_eq!(
                sight.check(&described).map_err(|refused| refused.code()),
                if shown { Ok(()) } else { Err(1401) }
            );
        }
    }
}
