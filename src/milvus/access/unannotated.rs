//! What a client needs for the calls whose requests have no privilege annotation. Milvus lets every user make them.

/// What a user needs besides a password.
#[derive(Clone, Copy, Debug)]
pub(super) enum Need {
    Nothing,
    /// The privilege with this API name, on the request's collection if it has one.
    Privilege(&'static str),
    OnCollection(CollectionNeed),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CollectionNeed {
    /// Whether any grant on the collection is enough, as it is to describe it.
    pub any_grant: bool,
    /// Each of these privileges is enough too.
    pub privileges: &'static [&'static str],
    /// The request's field with the id of a job, which stands for the job's collection.
    pub job: Option<(JobKind, &'static str)>,
    /// Whether a request without a collection concerns all collections of the cluster, instead of none.
    pub defaults_to_all: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobKind {
    Compaction,
    Import,
    Restore,
}

const ANY_GRANT: CollectionNeed =
    CollectionNeed { any_grant: true, privileges: &[], job: None, defaults_to_all: false };

/// Returns `None` for a method that nobody may call.
pub(super) fn need(method: &str) -> Option<Need> {
    let of_job = |kind, field| CollectionNeed { job: Some((kind, field)), ..ANY_GRANT };
    Some(match method {
        "Connect" | "GetVersion" | "CheckHealth" | "GetComponentStates" | "AllocTimestamp" => Need::Nothing,
        // Their handlers list only what the user may see.
        "ShowCollections" | "ListDatabases" => Need::Nothing,
        // Obsolete calls, which read nothing.
        "Dummy" | "RegisterLink" | "CalcDistance" | "ReplicateMessage" => Need::Nothing,
        "ListIndexedSegment" | "DescribeSegmentIndexData" => Need::Nothing,

        "GetPartitionStatistics" => Need::Privilege("GetStatistics"),
        "GetFlushAllState" => Need::Privilege("FlushAll"),
        // Both show the nodes and their addresses.
        "GetMetrics" => Need::Privilege("DescribeResourceGroup"),

        "GetPersistentSegmentInfo" | "GetQuerySegmentInfo" | "GetReplicas" => Need::OnCollection(ANY_GRANT),
        // Clients ask this before they create or drop a collection.
        "HasCollection" => Need::OnCollection(CollectionNeed {
            privileges: &["CreateCollection", "DropCollection", "ShowCollections"],
            ..ANY_GRANT
        }),
        // It runs on the collection's query nodes, and wakes an idle collection.
        "RunAnalyzer" => {
            Need::OnCollection(CollectionNeed { any_grant: false, privileges: &["Search", "Query"], ..ANY_GRANT })
        }
        "ListImportTasks" => Need::OnCollection(CollectionNeed { defaults_to_all: true, ..ANY_GRANT }),
        "GetImportState" => Need::OnCollection(of_job(JobKind::Import, "task")),
        "GetCompactionState" | "GetCompactionStateWithPlans" => {
            Need::OnCollection(of_job(JobKind::Compaction, "compactionID"))
        }
        "GetRestoreSnapshotState" => Need::OnCollection(CollectionNeed {
            privileges: &["RestoreExternalSnapshot"],
            ..of_job(JobKind::Restore, "job_id")
        }),
        _ => return None,
    })
}
