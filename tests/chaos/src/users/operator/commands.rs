//! Checks that every `roostctl` command is read-only, used or exempt, so that no new feature goes untested.

use std::path::Path;

use anyhow::{Result, ensure};

use super::routines::ROUTINES;
use crate::site::ctl::Roostctl;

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
    "overlaps",
    "plan",
    "problems",
    "recoveries",
    "show",
    "status",
    "tail",
    "verify",
    "version",
    "wait",
];

/// Commands that users give outside the routines.
const USED: &[&str] = &[
    "backup now",
    "backup restore",
    "channel balance",
    "channel move",
    "cluster recover",
    "collection undrop",
    "export milvus",
    "export undo",
    "gc pause",
    "gc release",
    "gc resume",
    "gc run",
    "import milvus",
    "import-job abort",
    "import-job commit",
    "leader transfer",
    "load balance",
    "member add",
    "member remove",
    "migrate abort",
    "migrate cutover",
    "migrate start",
    "node drain",
    "node freeze",
    "replica set",
    "wal change",
];

/// Command prefixes, each with the reason why nobody gives it.
const EXEMPT: &[(&str, &str)] = &[
    ("alarm disarm", "an alarm that lasts is a fault"),
    ("backup remove", "the rotation of backups proposes the same command"),
    ("backup skip-wal", "it gives up rows on purpose"),
    ("backup take-over", "the store of a run always has the old cluster's marker"),
    ("broadcast cancel", "it gives up a message on purpose"),
    ("cert create", "it only writes files"),
    ("cluster init", "only for fixed ids"),
    ("collection restore", "tenants make its calls themselves, so that they know when its job has begun"),
    ("collection-snapshot", "tenants do the same with Milvus' calls"),
    ("compaction run", "tenants do the same with Milvus' call"),
    ("export etcd", "it only reads this cluster"),
    ("file-resource", "no analyzer of a run needs a file"),
    ("group transfer", "it sets the sizes of groups, as `group alter` does"),
    ("import etcd", "needs an etcd with the keys of another application"),
    ("import-job start", "it makes the call that a proxy makes for a tenant's import"),
    ("load move", "drains of query nodes move segments"),
    ("load release", "tenants do the same with Milvus' call"),
    ("load start", "tenants do the same with Milvus' call"),
    ("member promote", "only for fixed ids"),
    ("member replace", "only for fixed ids"),
    ("replica transfer", "needs more query nodes than a run has"),
    ("snapshot restore", "`backup restore` takes the same path once it has the file"),
    ("snapshot save", "it only reads the cluster"),
    ("task cancel", "simulated tasks end before a command could name one"),
    ("tso now", "it only takes a timestamp"),
];

fn is_covered(command: &str) -> bool {
    let has_prefix = |line: &str, prefix: &str| format!("{line} ").starts_with(&format!("{prefix} "));
    command.rsplit(' ').next().is_some_and(|verb| READ_ONLY_VERBS.contains(&verb))
        || USED.contains(&command)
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
    ensure!(commands.len() > USED.len(), "the help of roostctl lists only {commands:?}");
    commands.retain(|command| !is_covered(command));
    ensure!(commands.is_empty(), "let the operator give these commands, or excuse them in {}: {commands:?}", file!());
    Ok(())
}
