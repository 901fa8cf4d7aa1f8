//! Consistency checks for file resources, and for the index of the collections that use them.

use std::collections::BTreeSet;

use super::checker::Checker;
use crate::pb::store::CollectionState;
use crate::state::catalog::file_resource::{FILE_RESOURCE_META, FILE_RESOURCE_USERS, FILE_RESOURCES};
use crate::state::engine::tables::COLLECTIONS;

pub(super) fn check(checker: &mut Checker<'_>) {
    let mut ids = BTreeSet::new();
    let count = checker.for_each(&FILE_RESOURCES, |row, _, resource| {
        row.require(ids.insert(resource.id), "another resource has its id");
        Ok(())
    });
    let mut was_used = false;
    checker.singleton(&FILE_RESOURCE_META, |row, registry| {
        was_used = registry.version > 0;
        row.require_count("file resources", registry.count, count);
        Ok(())
    });
    checker.for_each(&FILE_RESOURCE_USERS, |row, (id, collection_id), _| {
        row.require(ids.contains(id), "its resource is missing");
        let Some(collection) = row.require_get(&COLLECTIONS, collection_id)? else { return Ok(()) };
        row.require(collection.state() == CollectionState::Created, "its collection is dropped");
        row.require(collection.decoded_schema()?.file_resource_ids.contains(id), "its collection does not name it");
        Ok(())
    });
    if !was_used {
        return;
    }
    checker.for_each(&COLLECTIONS, |row, collection_id, collection| {
        if collection.state() != CollectionState::Created {
            return Ok(());
        }
        let resource_ids = collection.decoded_schema()?.file_resource_ids;
        resource_ids.into_iter().try_for_each(|id| row.require_key(&FILE_RESOURCE_USERS, &(id, *collection_id)))
    });
}
