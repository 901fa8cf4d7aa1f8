//! Checks file resources, and the list of the collections that use them.

use std::collections::BTreeSet;

use super::checker::Checker;
use crate::pb::store::CollectionState;
use crate::state::file_resource::{FILE_RESOURCE_BOOK, FILE_RESOURCE_USERS, FILE_RESOURCES};
use crate::state::tables::COLLECTIONS;

pub(super) fn check(checker: &mut Checker<'_>) {
    let mut ids = BTreeSet::new();
    let count = checker.each(&FILE_RESOURCES, |row, _, resource| {
        row.require(ids.insert(resource.id), "another resource has its id");
        Ok(())
    });
    let mut was_used = false;
    checker.only(&FILE_RESOURCE_BOOK, |row, book| {
        was_used = book.version > 0;
        row.counts("file resources", book.count, count);
        Ok(())
    });
    checker.each(&FILE_RESOURCE_USERS, |row, (id, collection_id), _| {
        row.require(ids.contains(id), "its resource is missing");
        let Some(collection) = row.refers(&COLLECTIONS, collection_id)? else { return Ok(()) };
        row.require(collection.state() == CollectionState::Created, "its collection is dropped");
        row.require(collection.decoded_schema()?.file_resource_ids.contains(id), "its collection does not name it");
        Ok(())
    });
    if !was_used {
        return;
    }
    checker.each(&COLLECTIONS, |row, collection_id, collection| {
        if collection.state() != CollectionState::Created {
            return Ok(());
        }
        let named = collection.decoded_schema()?.file_resource_ids;
        named.into_iter().try_for_each(|id| row.needs(&FILE_RESOURCE_USERS, &(id, *collection_id)))
    });
}
