//! Describes cluster-wide problems: the leader, quotas, WALs, backups and settings.

use roost_datacoord::{ClosedCollection, RestoreFinding};
use roost_milvus::quota::{DISK_QUOTA_DENIAL, Denial, DeniedOps};
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::settings::Ignored;
use roost_state_machine::pb::store::BroadcastTask;
use roost_state_machine::state::reopen::Repair;

use super::draft::{ProblemDraft, degraded, sentence, unhealthy, with_period};
use super::{
    BACKUP_FAILING, BROADCAST_LATE, CHANNEL_WAITING, CHECK_FAILED, CLOCK_AHEAD, EXPORTED, LEADER_NOT_READY,
    LEADER_STARTING, MIGRATION_OPEN, NO_BACKUPS, NO_TIMESTAMPS, OPEN_ACCESS, REPLICATION_UNSUPPORTED, REQUESTS_DENIED,
    RESTORE_UNFINISHED, SETTING_IGNORED, WAL_CHANGE_BLOCKED, WAL_MISMATCH,
};
use crate::backup::BackupProblem;

const LEADER: &str = "leader";

pub(super) fn check_failed(check: &str, error: &str) -> ProblemDraft {
    unhealthy(CHECK_FAILED, check)
        .title(format!("The leader cannot check {check}, whose calls may fail too"))
        .cause(sentence(error))
        .remedy("Read the leader's log. If this lasts, let another node lead, and report it with a bundle.")
        .command("leader transfer")
        .command("debug bundle")
}

pub(super) fn import(progress: &str) -> ProblemDraft {
    unhealthy(MIGRATION_OPEN, "import from Milvus")
        .title("An import from Milvus is open, so the cluster serves no clients")
        .cause(sentence(progress))
        .remedy("Let `roostctl import milvus` finish. If it was interrupted, repeat it or abort it.")
        .command("import --help")
}

pub(super) fn exported() -> ProblemDraft {
    unhealthy(EXPORTED, "export to Milvus")
        .title("The cluster was exported to Milvus, so it serves no clients")
        .cause("Milvus' own coordinators may use its WALs and its files now.")
        .remedy("Stop the Roost nodes. Only if Milvus has never run on the export, undo the export.")
        .command("export undo --help")
}

pub(super) fn timestamps_ahead(ms: u64) -> ProblemDraft {
    degraded(CLOCK_AHEAD, "timestamps")
        .title("Timestamps are ahead of the leader's clock, so new rows expire late")
        .cause(format!("They are {} minutes ahead: this clock is behind, or most clocks were ahead once.", ms / 60_000))
        .remedy(
            "Correct the clocks of the Roost nodes. Timestamps never go back, so this lasts until their time has come.",
        )
        .command("tso now")
}

pub(super) fn no_timestamps(error: &str) -> ProblemDraft {
    unhealthy(NO_TIMESTAMPS, LEADER)
        .title("The leader gives no timestamps, so writes and searches fail")
        .cause(sentence(error))
        .remedy("Check that the clocks of the Roost nodes agree. If only the leader's is wrong, let another node lead.")
        .command("tso now")
        .command("leader transfer")
}

pub(super) fn leader_not_ready(reasons: &[String]) -> ProblemDraft {
    unhealthy(LEADER_NOT_READY, LEADER)
        .title("The leader is not ready, so calls may fail")
        .cause(format!("It says: {}", with_period(&reasons.join("; "))))
        .remedy("This passes within seconds at a start or a stop. If it lasts, let another node lead.")
        .command("leader transfer")
}

pub(super) fn unchecked() -> ProblemDraft {
    degraded(LEADER_STARTING, LEADER)
        .title("A new leader has not checked all loaded collections yet")
        .cause("It first asks each query node what it has. Searches continue meanwhile.")
        .remedy("Wait a few seconds. If this lasts, look for a query node that does not answer.")
        .command("node list --role querynode")
}

/// Returns `None` if Roost's own disks are full, which is reported as a member problem.
pub(super) fn denied(denial: Denial, is_out_of_space: bool) -> Option<ProblemDraft> {
    let operations = match denial.ops {
        DeniedOps::Reading => "searches and queries",
        DeniedOps::Writing => "writes",
        DeniedOps::Inserting => "inserts",
        DeniedOps::Ddl | DeniedOps::DdlType(_) => "changes of the catalogue",
    };
    let (reason, remedy) = match denial.code {
        ErrorCode::DiskQuotaExhausted if is_out_of_space && denial != DISK_QUOTA_DENIAL => return None,
        ErrorCode::DiskQuotaExhausted => ("A disk quota", "Delete rows or drop collections, or raise that quota."),
        ErrorCode::MemoryQuotaExhausted => {
            ("A memory quota", "Give Milvus' nodes more memory, or release collections.")
        }
        ErrorCode::TimeTickLongDelay => ("WAL lag", "Write less, or start more streaming and query nodes."),
        _ => ("An operator's setting", "Set quota.force_deny_writing, _reading or _ddl to false when that is over."),
    };
    let draft = degraded(REQUESTS_DENIED, format!("{operations}: {}", denial.code.as_str_name()))
        .title(format!("{reason} denies {operations}"))
        .cause(format!("Clients are told: {}", with_period(denial.reason())))
        .remedy(remedy);
    Some(draft.command("quota describe").command("config show quota --changed"))
}

pub(super) fn late_broadcast(oldest: &BroadcastTask, pending: u64) -> ProblemDraft {
    degraded(BROADCAST_LATE, "broadcasts")
        .title("Catalog changes are slow to reach Milvus' WALs, so their callers wait")
        .cause(format!("{} Pending broadcasts: {pending}.", sentence(&oldest.timeout_reason())))
        .remedy(
            "Read the log of the channel's streaming node: usually it cannot write to its WAL in time. \
             A new partition of a loaded collection first waits for its query nodes.",
        )
        .since(Some(oldest.created_ms))
        .command_with("broadcast show", &[&oldest.id.to_string()])
        .command("broadcast list")
}

pub(super) fn wal_kind_mismatch(mismatch: &str) -> ProblemDraft {
    degraded(WAL_MISMATCH, "channels")
        .title("Channels are in different kinds of WAL, so every streaming node needs access to all of them")
        .cause(sentence(mismatch))
        .remedy("Keep these WALs running, and move all channels to one of them with `roostctl wal change`.")
        .command("wal status")
}

pub(super) fn wal_change_blocked(obstacle: &str) -> ProblemDraft {
    degraded(WAL_CHANGE_BLOCKED, "channels")
        .title("The change of the WAL makes no progress")
        .cause(sentence(obstacle))
        .remedy("Remove the cause, and the change goes on by itself. Keep both WALs running until it has ended.")
        .command("wal status")
}

pub(super) fn unfenced(reason: &str) -> ProblemDraft {
    degraded(CHANNEL_WAITING, "channels")
        .title("Channels cannot move yet, because their old streaming node might still write")
        .cause(with_period(reason))
        .remedy("Make sure that the old process has ended. The channels then move by themselves.")
        .command("channel list")
}

pub(super) fn restore(finding: &RestoreFinding) -> ProblemDraft {
    match finding {
        RestoreFinding::Quarantine(reason) => unhealthy(RESTORE_UNFINISHED, "channels")
            .title("The restored cluster assigns no channel yet, so inserts and deletes fail")
            .cause(sentence(reason))
            .remedy("Stop the old cluster and its streaming nodes, and wait. Roost continues by itself.")
            .command("channel list"),
        RestoreFinding::WalLoss(reason) => unhealthy(RESTORE_UNFINISHED, "channels")
            .title("The restored cluster cannot replay the WAL, so it assigns no channel")
            .cause(sentence(reason))
            .remedy(
                "If files are missing, give Roost the WAL's files or restore a newer backup. Otherwise run `roostctl \
                 backup skip-wal`. That loses inserts that were not flushed before the backup, and rows that were \
                 deleted since then return.",
            )
            .command("backup skip-wal --help"),
        RestoreFinding::NoMarker => unhealthy(RESTORE_UNFINISHED, "channels")
            .title("The restored cluster cannot tell whether the old one is gone, so it assigns no channel")
            .cause("The directory roost_clusters of the object store has no marker of the old cluster.")
            .remedy(
                "Make sure that no other cluster uses this WAL, and that the clocks are not behind the old cluster's \
                 timestamps. Otherwise acknowledged rows are lost. Then run `roostctl backup take-over`.",
            )
            .command("backup take-over --help"),
        RestoreFinding::ClosedChannels(collections) => closed_collections(finding, collections),
    }
}

fn closed_collections(finding: &RestoreFinding, collections: &[ClosedCollection]) -> ProblemDraft {
    let draft = degraded(RESTORE_UNFINISHED, "collections")
        .title("Some restored collections take no writes")
        .cause(sentence(&finding.to_string()));
    let Some(first) = collections.iter().find(|collection| matches!(collection.repair, Repair::Manual(_))) else {
        return draft
            .remedy("Roost reopens them by itself, once what they wait for has ended.")
            .command("channel list");
    };
    let ClosedCollection { database, name, .. } = first;
    draft
        .remedy(format!(
            "Roost cannot reopen {database}.{name}, whose latest inserts and deletes may be only in the WAL. Read its \
             rows with a client now, and insert them into a new collection. Then drop the old one."
        ))
        .command_with("collection describe", &[name, "--db", database])
}

pub(super) fn replication() -> ProblemDraft {
    degraded(REPLICATION_UNSUPPORTED, "replication")
        .title("Replication between clusters is configured, but no data is replicated")
        .cause("A client has stored a topology of clusters, and Roost does not replicate.")
        .remedy("Do not rely on the other cluster. Call UpdateReplicateConfiguration with an empty topology.")
}

pub(super) fn open_proxies(addresses: &str) -> ProblemDraft {
    degraded(OPEN_ACCESS, "proxies")
        .title("Clients that connect directly to a proxy need no password")
        .cause(format!("Roost checks users, but these proxies do not: {addresses}."))
        .remedy("Set common.security.authorizationEnabled to true for Milvus' proxies, and restart them.")
        .command("node list --role proxy")
}

pub(super) fn open_beside_closed_proxy() -> ProblemDraft {
    unhealthy(OPEN_ACCESS, "client port")
        .title("Roost serves no clients, because they would get around the passwords of Milvus' proxies")
        .cause("A proxy checks users, but security.authorization_enabled is false.")
        .remedy("Set it to true on each Roost node, and restart them one at a time.")
        .command("config show security.authorization_enabled")
}

pub(super) fn backup(finding: &BackupProblem) -> ProblemDraft {
    let (subject, title, remedy) = match finding {
        BackupProblem::Failed(_) | BackupProblem::Overdue { .. } => (
            "new backups",
            "No backup is written, so a restore would lose more than planned",
            "Make sure that each node can write to backup.url. Then write one with `roostctl backup now`.",
        ),
        BackupProblem::NoUrl { .. } => (
            "backup.url",
            "Old backups keep files in the object store for ever",
            "Set backup.url again, or remove those backups.",
        ),
        BackupProblem::NotRemoved(_) => (
            "old backups",
            "Old backups cannot be removed, and use space",
            "Allow the nodes to delete at backup.url. Roost tries again by itself.",
        ),
        BackupProblem::Faulty { .. } => (
            "faulty backup",
            "A backup has failed its verification, so a restore of it may fail",
            "Remove the cause and verify it again. If it is damaged, write a new one and remove this one.",
        ),
        BackupProblem::Missing { .. } => (
            "missing backup",
            "A backup is missing, and cannot be restored",
            "Give all nodes the same folder or bucket at backup.url. If the backup was deleted, remove its record.",
        ),
        BackupProblem::Incomplete(_) => (
            "incomplete backup",
            "The last backup lacks writes that are only in the WAL",
            "Make sure that the streaming nodes serve all channels. Then write one with `roostctl backup now`.",
        ),
        BackupProblem::RemovalsNotRecorded(_) => (
            "removals of access",
            "A restore would bring back users, grants or passwords that were removed",
            "Make sure that each node can write to backup.url. Roost tries again by itself.",
        ),
    };
    let draft = degraded(BACKUP_FAILING, subject).title(title).cause(sentence(&finding.to_string())).remedy(remedy);
    draft.command(if matches!(finding, BackupProblem::Incomplete(_)) { "backup now" } else { "config show backup" })
}

pub(super) fn no_backups() -> ProblemDraft {
    degraded(NO_BACKUPS, "backups")
        .title("The cluster makes no backups, so the loss of its disks would lose all collections")
        .cause("The setting backup.schedule is empty.")
        .remedy(
            "Set backup.url to store and backup.schedule to 6h on each node, and restart them one at a time. \
             If you save the state in another way, run `roostctl config set backup.external=true`.",
        )
        .command("config show backup")
}

pub(super) fn unknown_metadata(keys: &[String]) -> ProblemDraft {
    degraded(super::UNKNOWN_METADATA, "request metadata")
        .title("Milvus' processes send metadata that Roost does not know, so a feature of their release may not work")
        .cause(format!("In the last hour Roost has ignored these keys in their calls: {}.", keys.join(", ")))
        .remedy(
            "Upgrade Roost, or report these keys with Milvus' version. If its release notes show that a key is \
             harmless, list it in milvus.ignored_metadata.",
        )
        .command("node list")
}

pub(super) fn ignored_setting(Ignored { key, reason }: &Ignored) -> ProblemDraft {
    degraded(SETTING_IGNORED, key)
        .title(format!("The stored setting {key} is not in force"))
        .cause(format!("Roost ignores it: {}", with_period(reason)))
        .remedy("Set a valid value with `roostctl config set`, or remove it with `roostctl config unset`.")
        .command("config show --changed")
}
