//! Fuzzes all subsystems together with random commands, under limits so small that every cleanup and batch step is
//! reached. No command may hit a broken invariant, and the tables must be consistent after each command.

mod catalog;
mod cluster;
mod collection_snapshots;
mod data;
mod history;
mod picker;
mod recording;
mod resources_and_commits;
mod schemas;

use std::collections::BTreeSet;

use picker::Picker;
use roost_machine::machine::Machine;

use crate::state::engine::limits::LIMIT_OVERRIDE;
use crate::state::testing::*;
use crate::state::*;

type Generator = fn(&mut Picker<'_>) -> Option<Command>;

/// ((generator, mean burst length), weight). Bursts from one generator let long chains of commands complete.
const GENERATORS: [((Generator, u32), u32); 22] = [
    ((catalog::databases_and_collections, 5), 4),
    ((catalog::dropped_collections, 12), 2),
    ((catalog::parts, 5), 4),
    ((catalog::loads, 5), 2),
    ((catalog::resource_groups, 4), 1),
    ((catalog::roles_and_grants, 10), 2),
    ((cluster::keys, 6), 2),
    ((cluster::workers, 4), 1),
    ((cluster::pchannels, 4), 1),
    ((cluster::broadcasts, 5), 1),
    ((cluster::deliver, 25), 2),
    ((cluster::backups, 4), 1),
    ((data::segments, 8), 4),
    ((data::tasks, 10), 4),
    ((data::imports, 10), 2),
    ((data::garbage, 8), 3),
    ((cluster::settings, 3), 1),
    ((cluster::operators, 3), 1),
    ((collection_snapshots::any, 14), 3),
    ((catalog::replacements, 6), 2),
    ((catalog::ceilings_and_overlaps, 3), 1),
    ((history::any, 14), 2),
];

/// Runs the commands of one seed. Returns the names of the accepted commands that changed their subsystem's rows.
fn run(seed: u64, steps: u64, apply_version: u32) -> BTreeSet<&'static str> {
    LIMIT_OVERRIDE.set(Some(2 + u8::from(seed % 2 == 1)));
    let mut world = World { apply_version, ..World::default() };
    let mut random = picker::seeded(seed);
    cluster::set_up(|command| Some(world.run(command)));
    let mut effective = BTreeSet::new();
    let mut facts = world.data_rows();
    let (mut subject, mut turn) = GENERATORS[0].0;
    let mut now_ms = START_MS;
    let mut request = request(0);
    // The last generators need newer apply versions.
    let generators = match apply_version {
        ..10 => &GENERATORS[..17],
        10..13 => &GENERATORS[..19],
        _ => &GENERATORS[..],
    };
    for step in 0..steps {
        let mut picker = Picker::new(&mut random, &world, TS + (step << LOGICAL_BITS));
        if picker.one_in(turn) {
            (subject, turn) = picker.weighted(generators);
        }
        let Some(command) = subject(&mut picker) else { continue };
        now_ms += if picker.one_in(100) { 25 * 3_600_000 } else { 1000 };
        request = picker.request_after(request);
        let entry = entry(now_ms, picker.one_in(3).then_some(request), command);
        let _context = Context(format!("seed {seed}, step {step}: {entry}"));
        assert_eq!(Roost.is_slow(&entry.encode().unwrap()), entry.command.flags().contains(Flags::LONG_RUNNING));
        let reply = Reply::decode(&world.apply(&entry).0).unwrap();
        let before = std::mem::replace(&mut facts, world.data_rows());
        if facts != before {
            assert!(!matches!(reply, Reply::Rejected(_)), "a rejected command has changed rows");
            effective.insert(entry.command.name());
        }
        assert_eq!(check::run(&world.tables, &|| false).unwrap().findings, []);
    }
    LIMIT_OVERRIDE.set(None);
    effective
}

/// Names the command if the test fails.
struct Context(String);

impl Drop for Context {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0);
        }
    }
}

/// Commands that must have had an effect: at least one per subsystem, and the last command of each chain.
const REQUIRED_COMMANDS: &str = "\
    create_database drop_collection erase_collection rename_collection undrop_collection create_partition \
    drop_partition create_alias create_index alloc_id extend_tso load_collection create_resource_group record_serving \
    grant drop_role sweep_grants etcd_put etcd_revoke_lease register_worker assign_pchannels \
    ack_broadcast keep_backup save_segment save_checkpoints finish_work order_compactions import_write import_complete \
    begin_garbage_run end_garbage_run discard_records forget_records change_settings change_operator \
    close_collection cut_collection_snapshot replace_index advance_index_replacement \
    set_ceilings rotate_password end_password_overlap \
    create_collection_snapshot drop_collection_snapshot restore_collection_snapshot finish_restore_task \
    restore_moment prune_history";

/// Runs seeds until all these commands have had an effect.
#[test]
fn no_sequence_of_commands_breaks_an_invariant() {
    let mut missed: BTreeSet<&str> = REQUIRED_COMMANDS.split(' ').collect();
    for seed in 0..20 {
        missed = &missed - &run(seed, 1500, Roost::APPLY_VERSION);
        if missed.is_empty() {
            return;
        }
    }
    panic!("without effect: {missed:?}");
}

/// Apply version 9 has a known bug: it deletes the row of a waiting run once later runs have overtaken it.
#[test]
#[should_panic(expected = "table garbage run has no row")]
fn the_random_commands_find_the_fault_of_version_9() {
    for seed in 0..10 {
        run(seed, 500, 9);
    }
}

/// `ROOST_SEEDS=100..200` chooses other seeds.
#[test]
#[ignore = "takes minutes"]
fn no_sequence_of_commands_breaks_an_invariant_with_many_seeds() {
    let seeds = std::env::var("ROOST_SEEDS").unwrap_or("10..30".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        run(seed, 3000, Roost::APPLY_VERSION);
    }
}
