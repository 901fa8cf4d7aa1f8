//! Decides which calls are audited. A method is audited unless it is known to be harmless, so a new one needs no entry
//! here.

/// A method only reads if its name begins or ends with one of these words.
const FIRST_WORDS: [&str; 12] =
    ["Get", "List", "Describe", "Show", "Has", "Select", "Check", "Plan", "Explain", "Inspect", "Read", "Watch"];
const LAST_WORDS: [&str; 6] = ["Get", "List", "Show", "Status", "Health", "Hash"];
/// Reads whose replies contain secrets, although their names are those of ordinary reads.
const SECRET_READS: [&str; 1] = ["GetCredential"];
/// Services that only programs call, all the time.
const ROUTINE_SERVICES: [&str; 6] = [
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "roost.tso.v1.Timestamp",
];
/// Other reads, and the steady traffic of clients and of Milvus' processes.
const ROUTINE: &[&str] = &[
    "Ack",
    "AllocID",
    "AllocSegment",
    "AllocTimestamp",
    "AssignSegmentID",
    "AssignmentDiscover",
    "Authenticate",
    "BatchDescribeCollection",
    "Broadcast",
    "Connect",
    "DropVirtualChannel",
    "Dummy",
    "Flush",
    "GcConfirm",
    "HashKV",
    "InvalidateCollectionMetaCache",
    "KeepAlive",
    "RegisterLink",
    "ReportDataNodeTtMsgs",
    "RunAnalyzer",
    "SaveBinlogPaths",
    "TsoNow",
    "UpdateChannelCheckpoint",
    "UpdateChannelTimeTick",
    "UpdateSegmentStatistics",
    "ValidateAnalyzer",
    "VerifyBackup",
];

/// Last segments of the REST API's paths that read or write rows, or read metadata.
const REST_ROUTINE: [&str; 10] =
    ["get", "list", "describe", "has", "query", "search", "insert", "upsert", "delete", "analyzer"];

/// `writes` means that the method is routed as a write, which counts more than its name.
pub fn is_audited(service: &str, method: &str, writes: bool) -> bool {
    if ROUTINE_SERVICES.contains(&service) || ROUTINE.contains(&method) {
        return false;
    }
    writes || SECRET_READS.contains(&method) || !is_named_as_read(method)
}

fn is_named_as_read(method: &str) -> bool {
    let is_word_end = |rest: &str| !rest.starts_with(|next: char| next.is_ascii_lowercase());
    FIRST_WORDS.iter().any(|word| method.strip_prefix(word).is_some_and(is_word_end))
        || LAST_WORDS.iter().any(|word| method.ends_with(word))
}

/// Whether a POST to this path of Milvus' REST API is audited. Its actions are words like `get_stats`.
pub fn is_rest_audited(path: &str) -> bool {
    let action = path.rsplit('/').next().unwrap_or_default();
    action != "flush" && !action.split('_').any(|word| REST_ROUTINE.contains(&word))
}
