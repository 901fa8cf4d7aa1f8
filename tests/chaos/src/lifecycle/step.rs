//! The steps of a run, their text, and how they are drawn.

use std::fmt;

use anyhow::{Result, anyhow};
use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// What a step does. Those about one node take the step's node, and some take its variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Verb {
    Put,
    DeleteKeys,
    /// Writes so much that the disks have several logs and tables.
    Age,
    /// Begins writes that last until the next cure.
    WriteSteadily,
    Insert,
    DeleteRows,
    Flush,
    Import,
    /// Imports rows with old times, as from a backup of Milvus.
    ImportOld,
    Truncate,
    AddField,
    Compact,
    DropAndUndrop,
    /// Takes a snapshot of the collection. The next one, a drop or a cure restores and checks it.
    Snapshot,
    Collect,
    Backup,
    /// Gives some changing commands of `roostctl`, each twice.
    Routine,
    Lead,
    Kill,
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
    /// A change reaches the logs, but its caller and Roost get no answer, and a streaming node crashes.
    LoseAnswers,
    CrashWorker,
    /// A query node cannot load.
    FillQueryNode,
    /// Only as the first step: all nodes begin with an older binary.
    BeginOlder,
    Upgrade,
    Downgrade,
    Restore,
    /// Restores the same backup again while the node is down, and then starts all.
    RestoreWithout,
    /// Drops the collection by mistake, and restores a backup.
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
    Export,
    /// Follows the remedies of `roostctl problems`, and checks everything.
    Cure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub verb: Verb,
    /// From 0. The text counts from 1.
    pub node: usize,
    pub variant: usize,
}

impl Step {
    pub fn needs_older_start(&self) -> bool {
        self.verb == Verb::BeginOlder
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = self.verb.to_possible_value().unwrap_or_default();
        write!(f, "{} {} {}", verb.get_name(), self.node + 1, self.variant)
    }
}

pub fn listed(steps: &[Step], between: &str) -> String {
    steps.iter().map(Step::to_string).collect::<Vec<_>>().join(between)
}

/// Reads lines of the form `VERB [NODE [VARIANT]]`. A `#` begins a remark.
pub fn parse(text: &str) -> Result<Vec<Step>> {
    let lines = text.lines().filter_map(|line| line.split('#').next()).filter(|line| !line.trim().is_empty());
    let step = |line: &str| {
        let mut words = line.split_whitespace();
        let verb = Verb::from_str(words.next()?, false).ok()?;
        let node = words.next().map_or(Some(1), |word| word.parse().ok()).filter(|node| (1..=3).contains(node))?;
        let variant = words.next().map_or(Some(0), |word| word.parse().ok())?;
        Some(Step { verb, node: node - 1, variant })
    };
    lines.map(|line| step(line).ok_or_else(|| anyhow!("`{line}` is not VERB [NODE [VARIANT]]"))).collect()
}

/// Draws a run. It uses only some of the verbs, so that these meet each other often.
pub fn draw(dice: &mut StdRng, count: usize) -> Vec<Step> {
    let mut verbs: Vec<Verb> = Verb::value_variants().sample(dice, 9).copied().collect();
    verbs.extend([Verb::Put, Verb::Insert, Verb::Flush]);
    let is_upgrade = verbs.contains(&Verb::BeginOlder);
    verbs.retain(|verb| ![Verb::BeginOlder, Verb::Upgrade, Verb::Downgrade].contains(verb));
    let mut chosen = Vec::new();
    if is_upgrade {
        chosen.push(Verb::BeginOlder);
        verbs.extend([Verb::Upgrade, Verb::Upgrade, Verb::Upgrade, Verb::Downgrade]);
    }
    chosen.extend((0..count).filter_map(|_| verbs.choose(dice)));
    let step = |verb| Step { verb, node: dice.random_range(0..3), variant: dice.random_range(0..100) };
    chosen.into_iter().map(step).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_printed_run_is_read_back() {
        let steps = draw(&mut StdRng::seed_from_u64(1), 50);
        assert_eq!(parse(&format!("# remark\n\n{}", listed(&steps, "\n"))).unwrap(), steps);
        assert!(parse("kill 4").is_err() && parse("fly").is_err());
    }
}
