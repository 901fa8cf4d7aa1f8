//! Bulk imports: files of users become segments. The state machine keeps the jobs (`state/import`), and the leader
//! executes them.
//!
//! - `calls`: the calls of proxies and clients; `options`: the options of a request; `progress`: what users see of a
//!   job; `space`: the size of segments, and disk quotas;
//! - `commit`: the calls about the second phase of a job; `deletes`: the imports that it excludes;
//! - `backup`: finds the segments of a backup; `folders`: where it may be;
//! - `jobs`: the leader's task; `drive`: executes one job; `task`: executes one task of a job on data nodes;
//! - `order`: the requests to a node, as Milvus' own coordinator sends them; `answer`: interprets its answers.

mod answer;
mod backup;
mod calls;
mod commit;
mod deletes;
mod drive;
mod folders;
mod jobs;
mod options;
mod order;
mod progress;
mod space;
mod task;
#[cfg(test)]
mod tests;

pub(crate) use folders::{Tolerated, is_in_folders};
pub(super) use jobs::run;
pub(crate) use progress::reason;
