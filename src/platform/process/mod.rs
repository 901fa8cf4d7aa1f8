//! The process and its host: signals, logging, metrics, boot id.

pub mod backoff;
pub mod boot_id;
pub mod file_pool;
pub mod host_stats;
mod log_queue;
pub mod manuals;
pub mod metrics;
mod noise;
pub mod recent_log;
pub mod series;
pub mod shutdown;
pub mod sockets;
pub mod supervisor;
pub mod telemetry;
pub mod throttle;
