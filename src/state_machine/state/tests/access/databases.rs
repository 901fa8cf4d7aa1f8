//! Tests that a dropped database takes its grants along, however many they are.

use super::*;
use crate::state::access::SweepGrants;
use crate::state::engine::limits::GRANT_BATCH;

const ROLES: [&str; 3] = ["b", "aa", "c"];

fn create_shop(world: &mut World) {
    let create = CreateDatabase { name: "shop".into(), properties: Vec::new(), ts: 1, limits: DdlLimits::default() };
    world.run(Command::CreateDatabase(create));
}

fn in_shop(role: &str, object: &str, object_type: ObjectType) -> GrantKey {
    GrantKey { database: "shop".into(), object_type, ..key(role, object, "p") }
}

fn add(world: &mut World, key: &GrantKey) {
    world.access(AccessCommand::Grant(grant(key.clone(), false)));
}

fn visible(world: &World) -> Vec<GrantKey> {
    let view = world.view();
    ROLES.iter().flat_map(|role| view.access().role_grants(role).unwrap()).map(|(key, _)| key).collect()
}

#[test]
fn the_next_database_of_a_name_inherits_no_grant() {
    for collections in [1, GRANT_BATCH] {
        let mut world = World::default();
        create_shop(&mut world);
        for role in ROLES {
            world.access(create_role(role));
            add(&mut world, &in_shop(role, ANY, ObjectType::Global));
            for number in 0..collections {
                add(&mut world, &in_shop(role, &format!("c{number}"), ObjectType::Collection));
            }
        }
        let elsewhere = key("b", ANY, "p");
        add(&mut world, &elsewhere);
        world.run(Command::DropDatabase(DropDatabase { name: "shop".into() }));
        create_shop(&mut world);
        assert_eq!(visible(&world), std::slice::from_ref(&elsewhere));

        // A new grant under an old key outlives the sweep.
        let renewed = in_shop("c", ANY, ObjectType::Global);
        add(&mut world, &renewed);
        while world.view().access().totals().unwrap().sweeps > 0 {
            world.access(AccessCommand::Sweep(SweepGrants));
        }
        assert_eq!(visible(&world), [elsewhere, renewed]);
        assert_eq!(world.view().access().totals().unwrap().grants, 2);
    }
}
