//! The tables of bulk imports.

use crate::pb::store;
use crate::state::engine::table::Table;

/// Keyed by id.
pub const IMPORT_JOBS: Table<i64, store::ImportJob> = Table::new(0xe8, "import job");
/// The schema, files and options of each job. Keyed by job.
pub const IMPORT_INPUTS: Table<i64, store::ImportInput> = Table::new(0xe9, "import input");
/// Keyed by job, task.
pub const IMPORT_TASKS: Table<(i64, i64), store::ImportTask> = Table::new(0xea, "import task");
/// Keyed by job. Contains the jobs that have not ended, and failed jobs whose segments are still to be dropped.
pub const OPEN_IMPORTS: Table<i64, store::Present> = Table::new(0xeb, "open import");
/// The jobs that were started with an idempotency key. Keyed by collection, key.
pub const IMPORT_KEYS: Table<(i64, String), store::ImportKey> = Table::new(0xec, "import key");
