//! The problems of the cluster as a whole: its leader, quotas, logs, backups and settings.

use crate::backup::BackupFinding;
use roost_core::pb::common::ErrorCode;
use roost_core::pb::settings::Ignored;
use roost_core::pb::store::BroadcastTask;
use roost_core::quota::{DISK_QUOTA_USED, Denial, Denied};
use roost_datacoord::RestoreFinding;

use super::draft::{Draft, degraded, ended, sentence, unhealthy};
use super::{
    BACKUP_FAILING, BROADCAST_LATE, CHANNEL_WAITING, CHECK_FAILED, CLOCK_AHEAD, EXPORTED, LEADER_NOT_READY,
    LEADER_STARTING, LOG_MISMATCH, MIGRATION_OPEN, NO_BACKUPS, NO_TIMESTAMPS, OPEN_ACCESS, REPLICATION_UNSUPPORTED,
    REQUESTS_DENIED, RESTORE_UNFINISHED, SETTING_IGNORED,
};

const LEADER: &str = "leader";

pub(super) fn failed(check: &str, error: &str) -> Draft {
    unhealthy(CHECK_FAILED, check)
        .title(format!("The leader cannot check {check}, whose calls may fail too"))
        .cause(sentence(error))
        .remedy("Read the leader's log. If this lasts, let another node lead, and report it with a bundle.")
        .command("leader transfer")
        .command("debug bundle")
}

pub(super) fn import(progress: &str) -> Draft {
    unhealthy(MIGRATION_OPEN, "import from Milvus")
        .title("An import from Milvus is open, so the cluster serves no clients")
        .cause(sentence(progress))
        .remedy("Let `roostctl import milvus` finish. If it was interrupted, repeat it or abort it.")
        .command("import --help")
}

pub(super) fn exported() -> Draft {
    unhealthy(EXPORTED, "export to Milvus")
        .title("The cluster was exported to Milvus, so it serves no clients")
        .cause("Milvus' own coordinators may use its logs and its files now.")
        .remedy("Stop the Roost nodes. Only if Milvus has never run on the export, take it back.")
        .command("export undo --help")
}

pub(super) fn timestamps_ahead(ms: u64) -> Draft {
    degraded(CLOCK_AHEAD, "timestamps")
        .title("Timestamps are ahead of the leader's clock, so new rows expire late")
        .cause(format!("They are {} minutes ahead: this clock is behind, or most clocks were ahead once.", ms / 60_000))
        .remedy(
            "Correct the clocks of the Roost nodes. Timestamps never go back, so this lasts until their time has come.",
        )
        .command("tso now")
}

pub(super) fn no_timestamps(error: &str) -> Draft {
    unhealthy(NO_TIMESTAMPS, LEADER)
        .title("The leader gives no timestamps, so writes and searches fail")
        .cause(sentence(error))
        .remedy("Check that the clocks of the Roost nodes agree. If only the leader's is wrong, let another node lead.")
        .command("tso now")
        .command("leader transfer")
}

pub(super) fn leader_not_ready(reasons: &[String]) -> Draft {
    unhealthy(LEADER_NOT_READY, LEADER)
        .title("The leader is not ready, so calls may fail")
        .cause(format!("It says: {}", ended(&reasons.join("; "))))
        .remedy("This passes within seconds at a start or a stop. If it lasts, let another node lead.")
        .command("leader transfer")
}

pub(super) fn unchecked() -> Draft {
    degraded(LEADER_STARTING, LEADER)
        .title("A new leader has not checked all loaded collections yet")
        .cause("It first asks each query node what it has. Searches continue meanwhile.")
        .remedy("Wait a few seconds. If this lasts, look for a query node that does not answer.")
        .command("node list --role querynode")
}

/// Returns `None` if Roost's own disks are the cause, which are problems of the members.
pub(super) fn denied(denial: Denial, is_out_of_space: bool) -> Option<Draft> {
    let what = match denial.what {
        Denied::Reading => "searches and queries",
        Denied::Writing => "writes",
        Denied::Adding => "inserts",
        Denied::Ddl | Denied::OneDdl(_) => "changes of the catalogue",
    };
    let (why, remedy) = match denial.code {
        ErrorCode::DiskQuotaExhausted if is_out_of_space && denial != DISK_QUOTA_USED => return None,
        ErrorCode::DiskQuotaExhausted => ("A disk quota", "Delete rows or drop collections, or raise that quota."),
        ErrorCode::MemoryQuotaExhausted => {
            ("A memory quota", "Give Milvus' nodes more memory, or release collections.")
        }
        ErrorCode::TimeTickLongDelay => ("A delay of the log", "Write less, or start more streaming and query nodes."),
        _ => ("An operator's setting", "Set quota.force_deny_writing, _reading or _ddl to false when that is over."),
    };
    let draft = degraded(REQUESTS_DENIED, format!("{what}: {}", denial.code.as_str_name()))
        .title(format!("{why} denies {what}"))
        .cause(format!("Clients are told: {}", ended(denial.reason())))
        .remedy(remedy);
    Some(draft.command("quota describe").command("config show quota --changed"))
}

pub(super) fn late_broadcast(oldest: &BroadcastTask, pending: u64) -> Draft {
    degraded(BROADCAST_LATE, "broadcasts")
        .title("Changes of the catalogue are slow to reach Milvus' logs, so their callers wait")
        .cause(format!("{} Pending broadcasts: {pending}.", sentence(&oldest.delay())))
        .remedy("Read the log of the channel's streaming node: usually it cannot write to its log in time.")
        .since(Some(oldest.created_ms))
        .command_with("broadcast show", &[&oldest.id.to_string()])
        .command("broadcast list")
}

pub(super) fn log_kinds(disagreement: &str) -> Draft {
    degraded(LOG_MISMATCH, "channels")
        .title("Streaming nodes use different kinds of log, so a channel that moves loses its messages")
        .cause(sentence(disagreement))
        .remedy("Give all nodes of Milvus the mq.type with which the cluster began, and restart those that differ.")
        .command("channel list")
}

pub(super) fn unfenced(wait: &str) -> Draft {
    degraded(CHANNEL_WAITING, "channels")
        .title("Channels cannot move yet, because their old streaming node might still write")
        .cause(ended(wait))
        .remedy("Make sure that the old process has ended. The channels then move by themselves.")
        .command("channel list")
}

pub(super) fn restore(left: &RestoreFinding) -> Draft {
    match left {
        RestoreFinding::Quarantine(why) => unhealthy(RESTORE_UNFINISHED, "channels")
            .title("The restored cluster assigns no channel yet, so inserts and deletes fail")
            .cause(sentence(why))
            .remedy("Stop the old cluster and its streaming nodes, and wait. Roost continues by itself.")
            .command("channel list"),
        RestoreFinding::WalLoss(why) => unhealthy(RESTORE_UNFINISHED, "channels")
            .title("The restored cluster cannot replay the WAL, so it assigns no channel")
            .cause(sentence(why))
            .remedy(
                "If files are missing, give Roost the WAL's files or restore a newer backup. Otherwise run `roostctl \
                 backup skip-wal`. That loses inserts that were not flushed before the backup, and rows that were \
                 deleted since then return.",
            )
            .command("backup skip-wal --help"),
        RestoreFinding::ClosedChannels(names) => degraded(RESTORE_UNFINISHED, "collections")
            .title("Some restored collections take no writes")
            .cause(format!("They or their partitions were dropped after the backup, which closed their logs: {names}."))
            .remedy(
                "Flush each with a client, and if that succeeds, run `roostctl collection drop NAME` and `roostctl \
                 collection undrop NAME`. If it fails, all of the collection was dropped, and its latest inserts and \
                 deletes are only in the log. An undrop would lose them: read its rows with a client now, and insert \
                 them into a new collection.",
            )
            .command("collection list"),
    }
}

pub(super) fn replication() -> Draft {
    degraded(REPLICATION_UNSUPPORTED, "replication")
        .title("Replication between clusters is configured, but no data is replicated")
        .cause("A client has stored a topology of clusters, and Roost does not replicate.")
        .remedy("Do not rely on the other cluster. Call UpdateReplicateConfiguration with an empty topology.")
}

pub(super) fn open_access(why: &str) -> Draft {
    degraded(OPEN_ACCESS, "cluster secret")
        .title("Some callers get in without the cluster's secret")
        .cause(sentence(why))
        .remedy(
            "Give the secret to the callers that the logs name. Then set security.strict on each node, and restart it.",
        )
        .command("config show security.strict")
}

pub(super) fn backup(finding: &BackupFinding) -> Draft {
    let (subject, title, remedy) = match finding {
        BackupFinding::Failed(_) | BackupFinding::Overdue { .. } => (
            "new backups",
            "No backup is written, so a restore would lose more than planned",
            "Make sure that each node can write to backup.url. Then write one with `roostctl backup now`.",
        ),
        BackupFinding::WaitsForUpgrade => {
            ("new backups", "No backup is written during an upgrade", "Upgrade the remaining Roost nodes.")
        }
        BackupFinding::NoUrl { .. } => (
            "backup.url",
            "Old backups keep files in the object store for ever",
            "Set backup.url again, or remove those backups.",
        ),
        BackupFinding::NotRemoved(_) => (
            "old backups",
            "Old backups cannot be removed, and use space",
            "Allow the nodes to delete at backup.url. Roost tries again by itself.",
        ),
        BackupFinding::Missing { .. } => (
            "missing backup",
            "A backup is missing, and cannot be restored",
            "Give all nodes the same folder or bucket at backup.url. If the backup was deleted, remove its record.",
        ),
    };
    let draft = degraded(BACKUP_FAILING, subject).title(title).cause(sentence(&finding.to_string())).remedy(remedy);
    draft.command("config show backup")
}

pub(super) fn no_backups() -> Draft {
    degraded(NO_BACKUPS, "backups")
        .title("The cluster makes no backups, so the loss of its disks would lose all collections")
        .cause("The setting backup.schedule is empty.")
        .remedy(
            "Set backup.url to store and backup.schedule to 6h on each node, and restart them one at a time. \
             If you save the state in another way, run `roostctl config set backup.external=true`.",
        )
        .command("config show backup")
}

pub(super) fn ignored_setting(Ignored { key, reason }: &Ignored) -> Draft {
    degraded(SETTING_IGNORED, key)
        .title(format!("The stored setting {key} is not in force"))
        .cause(format!("Roost ignores it: {}", ended(reason)))
        .remedy("Set a valid value with `roostctl config set`, or remove it with `roostctl config unset`.")
        .command("config show --changed")
}
