//! File resources, imports in two phases and dropped fields among the other subjects. They need Milvus 3.0.

use std::collections::BTreeSet;

use prost::Message;

use super::dice::{self, Dice};
use super::{Context, Subject, catalogue, cluster, data, schemas};
use crate::pb::store::ImportStage;
use crate::state::import::tables::IMPORT_JOBS;
use crate::state::limits::SCALED_TO;
use crate::state::testing::imports::register_node_of_3;
use crate::state::testing::*;
use crate::state::tests::file_resource::{add, create_reading, reading, remove};
use crate::state::*;

const SUBJECTS: [((Subject, u32), u32); 10] = [
    ((catalogue::databases_and_collections, 4), 1),
    ((catalogue::dropped_collections, 8), 1),
    ((catalogue::parts, 4), 1),
    ((cluster::deliver, 25), 2),
    ((data::tasks, 10), 2),
    ((data::garbage, 8), 1),
    ((resources, 6), 2),
    ((imports, 30), 4),
    ((schemas::fields, 6), 2),
    ((catalogue::loads, 4), 1),
];

fn resources(dice: &mut Dice<'_>) -> Option<Command> {
    let name = dice.name(&["r", "s"]);
    Some(match dice.below(6) {
        0 | 1 => add(&name, &dice.name(&["p", "q"])),
        2 | 3 => remove(&name),
        4 => create_reading(&dice.name(&["a", "b", "c"]), &name),
        _ => change(CollectionChange::AddField(add_field(&dice.collection()?.name, reading(&name).encode_to_vec()))),
    })
}

fn imports(dice: &mut Dice<'_>) -> Option<Command> {
    match dice.row(&IMPORT_JOBS).map(|(job, row)| (job, row.stage())) {
        Some((job, _)) if dice.one_in(60) => return Some(Command::Import(ImportCommand::Abort { job })),
        Some((job, ImportStage::Uncommitted)) => return Some(Command::Import(ImportCommand::Commit { job })),
        Some((_, ImportStage::Committing)) => return cluster::deliver(dice),
        _ => {}
    }
    Some(match data::imports(dice)? {
        Command::Import(ImportCommand::Submit(submit)) => Command::Import(ImportCommand::SubmitInTwoPhases(submit)),
        other => other,
    })
}

/// Returns the names of the commands that changed rows.
fn run(seed: u64) -> BTreeSet<&'static str> {
    SCALED_TO.set(Some(3));
    let (mut world, mut random) = (World::default(), dice::seeded(seed));
    cluster::set_up(|command| Some(world.run(command)));
    let old = worker::all(&world.tables).unwrap()[0].id;
    world.run(Command::Worker(WorkerCommand::Leave { id: old }));
    register_node_of_3(&mut world);
    let (mut effective, (mut subject, mut turn)) = (BTreeSet::new(), SUBJECTS[0].0);
    for step in 0..800 {
        let mut dice = Dice::new(&mut random, &world, TS + (step << LOGICAL_BITS));
        if dice.one_in(turn) {
            (subject, turn) = dice.weighted(&SUBJECTS);
        }
        let Some(command) = subject(&mut dice) else { continue };
        let entry = entry(START_MS + step * 1000, None, command);
        let _context = Context(format!("seed {seed}, step {step}: {entry}"));
        let before = world.facts();
        world.apply(&entry);
        if world.facts() != before {
            effective.insert(entry.command.name());
        }
        assert_eq!(check::run(&world.tables, &|| false).unwrap().findings, []);
    }
    SCALED_TO.set(None);
    effective
}

#[test]
fn no_sequence_with_them_breaks_an_invariant() {
    let mut missed = BTreeSet::from(["file_resource_add", "file_resource_remove", "import_commit", "import_abort"]);
    missed.extend(["drop_collection_field", "add_collection_struct_field"]);
    for seed in 0..10 {
        missed = &missed - &run(seed);
        if missed.is_empty() {
            return;
        }
    }
    panic!("without effect: {missed:?}");
}
