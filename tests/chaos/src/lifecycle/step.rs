//! The steps of a lifecycle run: their definition, text format and random generation.

use std::fmt;

use anyhow::{Result, anyhow};
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

const STEPS_PER_RUN: usize = 30;
const STEPS_BEFORE_OLDER_BACKUP: usize = 4;
const NODES_MAX: usize = 5;
/// One in this many runs ends with a wait of several hours.
const RUNS_PER_LONGEST_WAIT: u64 = 200;

/// What a step does. Those about one node take the step's node, and some take its variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Verb {
    Put,
    DeleteKeys,
    /// Writes so much that the disks have several logs and tables.
    Age,
    /// Begins writes that last until the next cure.
    WriteSteadily,
    /// Until the next cure, each node has a call open whose message does not come.
    CallSlowly,
    /// Only the simulation waits long. A variant of 100 means four hours.
    Wait,
    Insert,
    DeleteRows,
    Flush,
    Import,
    /// Imports rows with old times, as from a backup of Milvus.
    ImportOld,
    Truncate,
    AddField,
    Compact,
    /// With a variant from 80 on, new rows must be sorted while such compactions never cease.
    CompactDeletes,
    AddPartition,
    DropPartition,
    SetReplicas,
    /// From now on the collection is released when idle. The variant chooses what happens before the next search.
    /// From 80 on, full query nodes evict it.
    Idle,
    /// With an odd variant, a backup is made in between.
    DropAndUndrop,
    /// Takes a snapshot of the collection. The next one, a drop or a cure restores and checks it.
    Snapshot,
    /// Exports a snapshot, drops it, and restores the export. With an odd variant the node restarts in both jobs.
    ExportSnapshot,
    /// Turns Storage V3 on or off amid writes. With an even variant it waits until all segments are rewritten.
    SwitchStorage,
    /// Turns Storage V3 on, and adds a TEXT field.
    AddText,
    /// Adds a BM25 function and waits for its backfill. With an odd variant the node restarts in between.
    AddFunction,
    /// With an odd variant and a TEXT field, even the newest garbage goes.
    Collect,
    Backup,
    /// Gives some changing commands of `roostctl`, each twice.
    Routine,
    Lead,
    Kill,
    Restart,
    /// SIGSTOP until the next cure.
    Freeze,
    /// Packets from the node, to it, or both are lost until the next cure. Only in the simulation.
    Cut,
    /// With an odd variant, all nodes lose it.
    LosePower,
    /// A running node meets a bad sector, or a flipped bit. With an odd variant it leads.
    SpoilReads,
    /// Harms one file of a stopped node, and starts it.
    Damage,
    CopyVolume,
    RollBack,
    /// Two nodes that lack acknowledged writes elect a leader, one from an earlier copy of its disk. Its term is
    /// higher than that of the third node; with variant 1 it is the same, and with variant 2 it is lower.
    Fork,
    /// All clocks are a year ahead for a moment.
    LeapClocks,
    /// Creates collections and asks for them, while Raft's thread stalls.
    RaceCaches,
    /// With an even variant, a stream is open at the node.
    FillDisk,
    FreeDisk,
    RemoveMember,
    RemoveAdmin,
    /// Syncs take long until the next cure.
    SlowDisk,
    /// The disk of a running node hangs while the others take keys and rows. With an odd variant the node leads.
    HangDisk,
    SlowLog,
    /// Until the next cure, the object store and the backups' folder are slow. With an odd variant they also refuse
    /// some requests.
    SlowStore,
    /// The mount of the object store and of the backups hangs for all nodes, which go on without it.
    HangStore,
    /// A change reaches the logs, but its caller and Roost get no answer, and a streaming node crashes.
    LoseAnswers,
    StallWal,
    /// Until the next cure, a streaming or query node is lost, hangs or is busy, or all of them are busy.
    /// With a variant from 80 on, all of them crash and start again.
    TroubleWorker,
    LoseDataNode,
    FillQueryNodes,
    /// Causes one of the problems that no other step reaches, and applies its remedy.
    CauseProblem,
    /// Only as the first step: the cluster has five nodes.
    BeginFive,
    /// Only as the first step: all nodes begin with an older binary.
    BeginOlder,
    Upgrade,
    Downgrade,
    Restore,
    /// Restores the same backup again while the node is down, and then starts all.
    RestoreWithout,
    /// Drops the collection by mistake, or with an odd variant a partition, and restores a backup.
    RestoreDropped,
    /// Restores only this node, while the others run.
    RestoreOnly,
    /// Recovers from this node, and then starts the old machines.
    Recover,
    /// Restores the last backup at a second site with a copied configuration, and works there. With variant 1 it has
    /// its own copy of the bucket.
    Drill,
    /// Restores the last backup as a cluster of one node, at the addresses of this one.
    DrillOnSpare,
    /// With an odd variant, an empty cluster then imports the export. Otherwise the export is undone.
    Export,
    /// Follows the remedies of `roostctl problems`, and checks everything.
    Cure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub verb: Verb,
    /// Zero-based, whereas the text format counts from 1.
    pub node: usize,
    pub variant: usize,
}

/// Groups of verbs whose features interact. A run that uses a theme always includes the theme's first verb.
const THEMES: [&[Verb]; 6] = {
    use Verb::*;
    [
        &[Cure, Kill, Restart, Freeze, Cut, LosePower, SpoilReads, HangDisk, Damage, Lead, CallSlowly, Wait],
        &[TroubleWorker, SetReplicas, AddPartition, DropPartition, Import, FillQueryNodes, Wait, Idle],
        &[DeleteRows, Compact, CompactDeletes, Import, Truncate, LoseDataNode, Snapshot, Collect, Lead, CauseProblem],
        &[Restore, Backup, DropAndUndrop, StallWal, DeleteRows, Export],
        &[SwitchStorage, AddFunction, DeleteRows, Compact, CompactDeletes, Import, ExportSnapshot, Restart, Export],
        &[Collect, AddText, DeleteRows, Compact, CompactDeletes, Snapshot, Backup, Restore, DropAndUndrop],
    ]
};

impl Verb {
    /// Real Milvus nodes have no fault injection, get only keys and vectors, and use their own clocks.
    pub fn needs_simulated_nodes(self) -> bool {
        use Verb::*;
        matches!(
            self,
            ImportOld
                | AddText
                | AddFunction
                | LeapClocks
                | SlowLog
                | LoseAnswers
                | StallWal
                | FillQueryNodes
                | RestoreDropped
        )
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = self.verb.to_possible_value().unwrap_or_default();
        write!(f, "{} {} {}", verb.get_name(), self.node + 1, self.variant)
    }
}

pub fn format_list(steps: &[Step]) -> String {
    steps.iter().map(Step::to_string).collect::<Vec<_>>().join(", ")
}

/// Parses steps of the form `VERB [NODE [VARIANT]]`, separated by newlines or commas. `#` starts a comment.
pub fn parse(text: &str) -> Result<Vec<Step>> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let lines = lines.flat_map(|line| line.split(',')).filter(|line| !line.trim().is_empty());
    let step = |line: &str| {
        let mut words = line.split_whitespace();
        let verb = Verb::from_str(words.next()?, false).ok()?;
        let node =
            words.next().map_or(Some(1), |word| word.parse().ok()).filter(|node| (1..=NODES_MAX).contains(node))?;
        let variant = words.next().map_or(Some(0), |word| word.parse().ok())?;
        Some(Step { verb, node: node - 1, variant })
    };
    lines.map(|line| step(line).ok_or_else(|| anyhow!("`{line}` is not VERB [NODE [VARIANT]]"))).collect()
}

/// Generates a random run. It uses only a few verbs, mostly from one theme, so that they interact often.
pub fn generate(seed: u64) -> Vec<Step> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let theme = THEMES.get(rng.random_range(0..=THEMES.len())).copied().unwrap_or(Verb::value_variants());
    let mut verbs = Vec::from_iter(theme[1..].sample(rng, 4).chain(&theme[..1]).copied()).repeat(2);
    verbs.extend(Verb::value_variants().sample(rng, 4));
    verbs.retain(|verb| ![Verb::BeginOlder, Verb::BeginFive, Verb::Upgrade, Verb::Downgrade].contains(verb));
    verbs.extend([Verb::Put, Verb::Insert, Verb::Flush]);
    let first = match rng.random_range(0..10) {
        0 => Verb::BeginOlder,
        1 => Verb::BeginFive,
        2..5 => Verb::SetReplicas,
        5 => Verb::SwitchStorage,
        6 => Verb::AddText,
        7 => Verb::Idle,
        _ => Verb::Insert,
    };
    if first == Verb::BeginOlder {
        verbs.extend([Verb::Upgrade; 6].into_iter().chain([Verb::Downgrade]));
    }
    let chosen =
        Vec::from_iter([first].into_iter().chain((1..STEPS_PER_RUN).filter_map(|_| verbs.choose(rng).copied())));
    let nodes = if first == Verb::BeginFive { NODES_MAX } else { 3 };
    let step = |verb| Step { verb, node: rng.random_range(0..nodes), variant: rng.random_range(0..100) };
    let mut steps: Vec<Step> = chosen.into_iter().map(step).collect();
    if first == Verb::BeginOlder && rng.random_bool(0.5) {
        steps.splice(STEPS_BEFORE_OLDER_BACKUP..STEPS_BEFORE_OLDER_BACKUP, restore_older_backup(rng));
    }
    let longest_wait = Step { verb: Verb::Wait, node: 0, variant: 100 };
    steps.extend((seed % RUNS_PER_LONGEST_WAIT == RUNS_PER_LONGEST_WAIT - 1).then_some(longest_wait));
    steps
}

/// Leaves upgraded nodes at an older apply version, which random steps hardly ever do.
fn restore_older_backup(rng: &mut StdRng) -> [Step; 5] {
    use Verb::*;
    let backup = if rng.random_bool(0.5) { Backup } else { DropAndUndrop };
    let steps = [(backup, 0), (Upgrade, 0), (Upgrade, 1), (Upgrade, 2), (RestoreWithout, rng.random_range(0..3))];
    // With an odd variant, a backup is taken between the drop and the undrop.
    steps.map(|(verb, node)| Step { verb, node, variant: 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_run_is_read_back() {
        let steps = generate(1);
        assert_eq!(parse(&format!("# remark\n\n{}", format_list(&steps))).unwrap(), steps);
        assert!(parse("kill 6").is_err() && parse("fly").is_err());
    }
}
