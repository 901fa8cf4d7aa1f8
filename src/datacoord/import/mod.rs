//! Bulk import: turns users' files into segments. The state machine stores the jobs (`data::import`), and the leader
//! executes them.
//!
//! - `calls`: proxy and client RPCs; `options`: request options; `progress`: progress reports;
//! - `space`: segment size; `retries`: idempotency keys; `sources`: who may import which files;
//! - `commit`: two-phase import RPCs; `deletes`: keeps L0 and two-phase imports apart;
//! - `backup`: lists the segments of a backup; `allowed_dirs`: where a local backup may be located;
//! - `jobs`: the leader task; `drive`: drives one job; `task`: runs one task of a job on data nodes;
//! - `request`: builds data node requests like Milvus' coordinator does; `response`: parses the responses.

mod allowed_dirs;
mod backup;
mod calls;
mod commit;
mod deletes;
mod drive;
mod jobs;
mod options;
mod progress;
mod request;
mod response;
mod retries;
mod sources;
mod space;
mod task;
#[cfg(test)]
mod tests;

pub(crate) use allowed_dirs::is_allowed_path;
pub(super) use jobs::run;
pub(crate) use options::skips_disk_quota;
pub(crate) use progress::failure_reason;
pub(crate) use response::written_segment;
pub(crate) use sources::refuse_own_files;
