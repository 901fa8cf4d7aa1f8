//! Checks that every `roostctl` command is read-only, used by a step, or exempt, so that no new feature goes untested.

use std::path::Path;

use anyhow::{Result, ensure};

use super::routines::ROUTINES;
use crate::ctl::Roostctl;

const READ_ONLY_VERBS: &[&str] = &[
    "bundle",
    "completion",
    "decode",
    "describe",
    "diff",
    "doctor",
    "dropped",
    "explain",
    "features",
    "hash",
    "health",
    "history",
    "jobs",
    "list",
    "ok-to-stop",
    "plan",
    "problems",
    "recoveries",
    "show",
    "status",
    "tail",
    "verify",
    "version",
];

/// Commands used by steps other than the routines.
const USED_BY_STEPS: &[&str] = &[
    "backup now",
    "backup restore",
    "cert create",
    "cluster recover",
    "collection undrop",
    "collection-snapshot create",
    "collection-snapshot drop",
    "collection-snapshot restore",
    "compaction run",
    "export milvus",
    "export undo",
    "file-resource add",
    "file-resource remove",
    "gc pause",
    "gc release",
    "gc resume",
    "gc run",
    "import milvus",
    "leader transfer",
    "member add",
    "member remove",
];

/// Command prefixes, each with the reason why no step runs it.
const EXEMPT: &[(&str, &str)] = &[
    ("backup remove", "the rotation of backups proposes the same command"),
    ("backup skip-wal", "it gives up rows on purpose, after which the model would be wrong"),
    ("backup take-over", "the store of a run always has the old cluster's marker"),
    ("broadcast cancel", "it gives up a message on purpose, after which the model would be wrong"),
    ("channel move", "crashes and drains of workers move channels, and the older chaos checks their owners"),
    ("cluster init", "only for fixed ids"),
    ("collection-snapshot export", "a step begins the same job with Milvus' call"),
    ("collection-snapshot restore-bundle", "a step begins the same job with Milvus' call"),
    ("collection-snapshot unpin", "only clients make pins"),
    ("export etcd", "it only reads this cluster"),
    ("group transfer", "it sets the sizes of groups, as `group alter` does"),
    ("import etcd", "needs an etcd with the keys of another application"),
    ("import-job", "needs nodes of 3.0; the model of rows and files has it"),
    ("load move", "drains of query nodes move segments"),
    ("member promote", "only for fixed ids"),
    ("member replace", "only for fixed ids; the older chaos has it"),
    ("replica transfer", "needs more query nodes than a run has"),
    ("snapshot restore", "`backup restore` takes the same path once it has the file"),
    ("snapshot save", "it only reads the cluster"),
    ("task cancel", "simulated tasks end before a command could name one"),
    ("tso now", "it only takes a timestamp"),
];

fn is_covered(command: &str) -> bool {
    let has_prefix = |line: &str, prefix: &str| format!("{line} ").starts_with(&format!("{prefix} "));
    command.rsplit(' ').next().is_some_and(|verb| READ_ONLY_VERBS.contains(&verb))
        || USED_BY_STEPS.contains(&command)
        || ROUTINES.iter().copied().flatten().any(|[line, ..]| has_prefix(line, command))
        || EXEMPT.iter().any(|(prefix, _)| has_prefix(command, prefix))
}

pub fn check_all_covered(roostd: &Path) -> Result<()> {
    let roostctl = Roostctl::next_to(roostd, Vec::new());
    let mut commands = Vec::new();
    for noun in roostctl.subcommands(&[])? {
        let verbs = roostctl.subcommands(&[&noun])?;
        commands.extend(verbs.is_empty().then(|| noun.clone()));
        commands.extend(verbs.iter().map(|verb| format!("{noun} {verb}")));
    }
    ensure!(commands.len() > USED_BY_STEPS.len(), "the help of roostctl lists only {commands:?}");
    commands.retain(|command| !is_covered(command));
    ensure!(commands.is_empty(), "make steps of these commands, or excuse them in {}: {commands:?}", file!());
    Ok(())
}
