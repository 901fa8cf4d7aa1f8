//! Fuzzes file resources, two-phase imports and dropped fields, which need Milvus 3.0, along with other commands.

use std::collections::BTreeSet;

use prost::Message;

use super::picker::{self, Picker};
use super::{Context, Generator, catalog, cluster, data, schemas};
use crate::pb::store::ImportStage;
use crate::state::cluster::worker;
use crate::state::cluster::worker::DeregisterWorker;
use crate::state::data::import::tables::IMPORT_JOBS;
use crate::state::data::import::{AbortImport, CommitImport, SubmitImportInTwoPhases};
use crate::state::engine::limits::LIMIT_OVERRIDE;
use crate::state::testing::imports::register_milvus3_node;
use crate::state::testing::*;
use crate::state::tests::file_resource::{add, create_using, field_using, remove};
use crate::state::*;

const GENERATORS: [((Generator, u32), u32); 10] = [
    ((catalog::databases_and_collections, 4), 1),
    ((catalog::dropped_collections, 8), 1),
    ((catalog::parts, 4), 1),
    ((cluster::deliver, 25), 2),
    ((data::tasks, 10), 2),
    ((data::garbage, 8), 1),
    ((resources, 6), 2),
    ((imports, 30), 4),
    ((schemas::fields, 6), 2),
    ((catalog::loads, 4), 1),
];

fn resources(picker: &mut Picker<'_>) -> Option<Command> {
    let name = picker.name(&["r", "s"]);
    Some(match picker.below(6) {
        0 | 1 => add(&name, &picker.name(&["p", "q"])),
        2 | 3 => remove(&name),
        4 => create_using(&picker.name(&["a", "b", "c"]), &name),
        _ => change(CollectionChange::AddField(add_field(
            &picker.collection()?.name,
            field_using(&name).encode_to_vec(),
        ))),
    })
}

fn imports(picker: &mut Picker<'_>) -> Option<Command> {
    match picker.row(&IMPORT_JOBS).map(|(job, row)| (job, row.stage())) {
        Some((job, _)) if picker.one_in(60) => return Some(Command::Import(ImportCommand::Abort(AbortImport { job }))),
        Some((job, ImportStage::Uncommitted)) => {
            return Some(Command::Import(ImportCommand::Commit(CommitImport { job })));
        }
        Some((_, ImportStage::Committing)) => return cluster::deliver(picker),
        _ => {}
    }
    Some(match data::imports(picker)? {
        Command::Import(ImportCommand::Submit(submit)) => {
            Command::Import(ImportCommand::SubmitInTwoPhases(SubmitImportInTwoPhases { import: submit }))
        }
        other => other,
    })
}

/// Returns the names of the commands that changed rows.
fn run(seed: u64) -> BTreeSet<&'static str> {
    LIMIT_OVERRIDE.set(Some(3));
    let mut world = World::default();
    let mut random = picker::seeded(seed);
    cluster::set_up(|command| Some(world.run(command)));
    let old = worker::all(&world.tables).unwrap()[0].id;
    world.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id: old })));
    register_milvus3_node(&mut world);
    let mut effective = BTreeSet::new();
    let (mut subject, mut turn) = GENERATORS[0].0;
    for step in 0..800 {
        let mut picker = Picker::new(&mut random, &world, TS + (step << LOGICAL_BITS));
        if picker.one_in(turn) {
            (subject, turn) = picker.weighted(&GENERATORS);
        }
        let Some(command) = subject(&mut picker) else { continue };
        let entry = entry(START_MS + step * 1000, None, command);
        let _context = Context(format!("seed {seed}, step {step}: {entry}"));
        let before = world.data_rows();
        world.apply(&entry);
        if world.data_rows() != before {
            effective.insert(entry.command.name());
        }
        assert_eq!(check::run(&world.tables, &|| false).unwrap().findings, []);
    }
    LIMIT_OVERRIDE.set(None);
    effective
}

#[test]
fn milvus3_commands_break_no_invariant() {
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
