//! Tests of recording a collection's creator, and of the per-user collection limit.

use super::access::{access, root};
use crate::state::access::AccessCommand;
use crate::state::access::LimitCollections;
use crate::state::testing::*;
use crate::state::*;

fn creator_of_new(world: &mut World, name: &str) -> Result<String, i32> {
    match world.run(create_collection("", name)) {
        Reply::CollectionCreated { collection_id, .. } => {
            Ok(world.view().collection_by_id(collection_id).unwrap().unwrap().created_by)
        }
        Reply::Rejected(rejection) => Err(rejection.code()),
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn a_limit_counts_the_collections_that_name_the_user_as_creator() {
    let mut world = World { apply_version: 8, ..World::default() };
    let limit = |limit| access(AccessCommand::LimitCollections(LimitCollections { user: "root".into(), limit }));
    world.run(access(root()));
    assert_eq!(creator_of_new(&mut world, "old"), Ok(String::new()));
    world.apply_version = 9;
    world.run(limit(Some(1)));
    assert_eq!(creator_of_new(&mut world, "a"), Ok("root".into()));
    world.run(drop_collection("", "old"));
    assert_eq!(creator_of_new(&mut world, "b"), Err(102));
    world.run(drop_collection("", "a"));
    creator_of_new(&mut world, "b").unwrap();
    world.run(limit(None));
    creator_of_new(&mut world, "c").unwrap();
}
