//! Validates settings and their combinations. All problems are reported at once, so operators can fix them together.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;

use roost_state_machine::limits::{BCRYPT_BYTES_MAX, BCRYPT_COST_RANGE, MAX_NAME_BYTES};
use roost_state_machine::state::upgrade::OLDEST_SERVED_VERSION;
use serde_yaml_ng::Value;
use tracing_subscriber::EnvFilter;

use super::{Config, ConfigProblem, HostPort, MemberConfig};

/// Faster heartbeats cost more than the time that they save in a fail-over.
const HEARTBEAT_MS_MIN: u64 = 10;
/// A cluster that needs longer to replace a dead leader is not useful.
const ELECTION_MS_MAX: u64 = 60_000;
/// A shorter window needs too many Raft writes; a longer one means a long wait after a clock step.
const TSO_WINDOW_MS: RangeInclusive<u64> = 100..=60_000;
/// One day. A larger `tso.max_clock_ahead_ms` would no longer keep a wrong clock from advancing timestamps.
const CLOCK_AHEAD_MS_MAX: u64 = 86_400_000;
/// One command must always fit: the etcd API's maximum of 1.5 MiB, with a margin.
const PROPOSAL_BYTES_MIN: u64 = 4 << 20;
/// With less, a snapshot would be taken every few seconds.
const SNAPSHOT_LOG_BYTES_MIN: u64 = 64 << 10;
/// Raft entries also have a size limit, so more commands would rarely fit.
const BATCH_COMMANDS: RangeInclusive<usize> = 1..=4096;
/// RocksDB is very slow with less memory.
const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Upper bound of every `limits.*` setting. Message sizes and memory are exhausted before it is reached.
pub(super) const LIMIT_MAX: u64 = 1 << 28;
/// Allowed (min, max) of `quota.collect_interval_ms`. Shorter intervals cost too much; longer ones give stale rates.
pub(super) const COLLECT_INTERVAL_MS: (u64, u64) = (100, 600_000);
/// A year. 0 means no limit.
const CACHE_TTL_MS_MAX: u64 = 365 * 86_400_000;
/// More threads would only wait for the same disk.
const WARM_UP_THREADS_MAX: usize = 64;
/// More than any useful history; a larger number is a mistake.
const REVISIONS_MAX: u64 = 1 << 40;
/// No size is meant to exceed a tebibyte; a larger number has the wrong unit.
const SIZE_BYTES_MAX: u64 = 1 << 40;

impl Config {
    /// Returns all problems in the order of the file's sections.
    pub(super) fn validate(&self) -> Vec<ConfigProblem> {
        let mut errors = ErrorList::default();
        self.check_node(&mut errors);
        self.check_cluster(&mut errors);
        self.check_join(&mut errors);
        self.check_addresses(&mut errors);
        self.tls.check(&mut errors);
        self.check_raft(&mut errors);
        self.check_sizes(&mut errors);
        self.check_tso(&mut errors);
        self.check_cache(&mut errors);
        self.check_etcd(&mut errors);
        self.check_limits(&mut errors);
        self.check_quota(&mut errors);
        self.milvus.check(&mut errors);
        self.streaming.check(&mut errors);
        self.broadcast.check(&mut errors);
        self.query.check(&mut errors);
        for (key, reason) in self.object_storage.validate() {
            errors.check(false, key, || reason);
        }
        self.compaction.check(&mut errors);
        self.tasks.check(&mut errors);
        self.index.check(&mut errors);
        for (key, reason) in self.backup.validate(&self.object_storage, &self.node.data_dir) {
            errors.check(false, key, || reason);
        }
        self.check_security(&mut errors);
        self.check_log(&mut errors);
        self.trace.check(&mut errors);
        errors.list
    }

    fn check_node(&self, errors: &mut ErrorList) {
        let hint = "must be set to this node's number, unless cluster.join lists the nodes (or start with --dev)";
        errors.check(self.node.id != 0 || self.uses_join(), "node.id", || hint.to_owned());
        errors.check(!self.node.data_dir.as_os_str().is_empty(), "node.data_dir", || "must not be empty".to_owned());
    }

    fn check_cluster(&self, errors: &mut ErrorList) {
        self.check_secrets(errors);
        let mut ids = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for (position, member) in self.cluster.initial_members.iter().enumerate() {
            let key = |name: &str| format!("cluster.initial_members[{position}].{name}");
            errors.check(member.id != 0, key("id"), || "must be 1 or more".to_owned());
            errors.check(ids.insert(member.id), key("id"), || format!("{} is listed twice", member.id));
            for (name, address) in member_addresses(member) {
                errors.check(address.is_dialable(), key(name), || format!("{address} cannot be connected to"));
                errors.check(addresses.insert(address.clone()), key(name), || format!("{address} is listed twice"));
            }
        }
    }

    fn check_addresses(&self, errors: &mut ErrorList) {
        let listen = &self.listen;
        let listeners = [
            ("listen.client", listen.client),
            ("listen.internal", listen.internal),
            ("listen.peer", listen.peer),
            ("listen.http", listen.http),
        ];
        for (position, (key, address)) in listeners.iter().enumerate() {
            let earlier = listeners.iter().take(position);
            for (other, bound) in earlier.filter(|(_, bound)| address.port() != 0 && bound.port() == address.port()) {
                let clash = bound.ip() == address.ip() || bound.ip().is_unspecified() || address.ip().is_unspecified();
                errors.check(!clash, *key, || format!("{address} is already taken by {other} ({bound})"));
            }
        }
        // A node may not know its own `cluster.join` entry until startup, and any entry will do for this check.
        for (name, address) in member_addresses(&self.member_at(self.cluster.join.first())) {
            let key = format!("advertise.{name}");
            errors.check(address.is_dialable(), key, || {
                format!("must be set: others cannot connect to {address}, the address of listen.{name}")
            });
        }
    }

    fn check_raft(&self, errors: &mut ErrorList) {
        let raft = &self.raft;
        let heartbeat = raft.heartbeat_ms;
        let min = raft.election_min_ms;
        let max = raft.election_max_ms;
        errors.check(heartbeat >= HEARTBEAT_MS_MIN, "raft.heartbeat_ms", || {
            format!("{heartbeat} must be at least {HEARTBEAT_MS_MIN}")
        });
        // One lost heartbeat must not start an election.
        errors.check(min > heartbeat.saturating_mul(2), "raft.election_min_ms", || {
            format!("{min} must be more than twice raft.heartbeat_ms ({heartbeat})")
        });
        errors.check(max > min, "raft.election_max_ms", || {
            format!("{max} must be more than raft.election_min_ms ({min})")
        });
        errors.check(max <= ELECTION_MS_MAX, "raft.election_max_ms", || {
            format!("{max} must be at most {ELECTION_MS_MAX}")
        });
        // Allow for the leader lease plus the longest election timeout, during which an election may be in progress.
        let probe = raft.quorum_loss_probe_ms;
        errors.check(probe >= max.saturating_mul(2), "raft.quorum_loss_probe_ms", || {
            format!("{probe} must be at least twice raft.election_max_ms ({max})")
        });
        errors.check(raft.keep_log_bytes >= raft.snapshot_log_bytes, "raft.keep_log_bytes", || {
            let keep = raft.keep_log_bytes;
            let snapshot = raft.snapshot_log_bytes;
            format!("{keep} must be at least raft.snapshot_log_bytes ({snapshot})")
        });
        errors.check_range("raft.batch_commands_max", raft.batch_commands_max, BATCH_COMMANDS);
        let wait = raft.batch_wait_max_ms;
        let min = raft.election_min_ms;
        errors.check(wait < min, "raft.batch_wait_max_ms", || {
            format!("{wait} must be less than raft.election_min_ms ({min})")
        });
        if let Some(version) = raft.apply_version_max {
            errors.check(version >= OLDEST_SERVED_VERSION, "raft.apply_version_max", || {
                format!("{version} must be at least {OLDEST_SERVED_VERSION}, because Roost serves at no lower version")
            });
        }
    }

    fn check_sizes(&self, errors: &mut ErrorList) {
        let raft = &self.raft;
        let storage = &self.storage;
        let sizes = [
            ("node.memory_bytes", self.node.memory_bytes, 0),
            ("raft.snapshot_log_bytes", raft.snapshot_log_bytes, SNAPSHOT_LOG_BYTES_MIN),
            ("raft.keep_log_bytes", raft.keep_log_bytes, SNAPSHOT_LOG_BYTES_MIN),
            ("raft.max_proposal_bytes_in_flight", raft.max_proposal_bytes_in_flight, PROPOSAL_BYTES_MIN),
            ("storage.min_free_bytes", storage.min_free_bytes, 0),
            ("storage.ballast_bytes", storage.ballast_bytes, 0),
            ("storage.block_cache_bytes", storage.block_cache_bytes, MEMORY_BYTES_MIN),
            ("storage.write_buffer_bytes", storage.write_buffer_bytes, MEMORY_BYTES_MIN),
        ];
        for (key, bytes, min) in sizes {
            errors.check((min..=SIZE_BYTES_MAX).contains(&bytes), key, || {
                format!("{bytes} must be from {min} to {SIZE_BYTES_MAX} bytes")
            });
        }
    }

    fn check_tso(&self, errors: &mut ErrorList) {
        let window = self.tso.window_ms;
        errors.check_range("tso.window_ms", window, TSO_WINDOW_MS);
        let ahead = self.tso.max_clock_ahead_ms;
        errors.check((window..=CLOCK_AHEAD_MS_MAX).contains(&ahead), "tso.max_clock_ahead_ms", || {
            format!("{ahead} must be from tso.window_ms ({window}) to {CLOCK_AHEAD_MS_MAX}")
        });
    }

    fn check_cache(&self, errors: &mut ErrorList) {
        let cache = &self.cache;
        let message = || format!("must be at most {SIZE_BYTES_MAX}");
        errors.check(cache.capacity_bytes <= SIZE_BYTES_MAX, "cache.capacity_bytes", message);
        let message = || format!("must be at most {CACHE_TTL_MS_MAX}");
        errors.check(cache.time_to_live_ms <= CACHE_TTL_MS_MAX, "cache.time_to_live_ms", message);
        let message = || format!("must be at most {WARM_UP_THREADS_MAX}");
        errors.check(cache.warm_up_threads <= WARM_UP_THREADS_MAX, "cache.warm_up_threads", message);
    }

    fn check_etcd(&self, errors: &mut ErrorList) {
        let revisions = self.etcd.auto_compaction_revisions;
        errors.check(revisions <= REVISIONS_MAX, "etcd.auto_compaction_revisions", || {
            format!("{revisions} must be at most {REVISIONS_MAX}; 0 for no automatic compaction")
        });
        let root = &self.etcd.root_path;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
        let is_valid = root.bytes().all(is_allowed) && (1..=MAX_NAME_BYTES).contains(&root.len());
        let is_reachable = self.etcd.enabled || self.etcd.publish_coordinators != Some(true);
        errors.check(is_reachable, "etcd.publish_coordinators", || {
            "needs etcd.enabled, because the keys are read through the etcd API".to_owned()
        });
        errors.check(is_valid && !root.ends_with('/'), "etcd.root_path", || {
            format!("`{root}` must be letters, digits and -_./, with no / at its end")
        });
    }

    fn check_limits(&self, errors: &mut ErrorList) {
        // Serialize the section to range-check all of its numeric fields without listing them.
        if let Ok(Value::Mapping(limits)) = serde_yaml_ng::to_value(&self.limits) {
            for (name, value) in limits.iter().filter(|(_, value)| value.is_number()) {
                let is_valid = value.as_u64().is_some_and(|value| (1..=LIMIT_MAX).contains(&value));
                errors.check(is_valid, format!("limits.{}", name.as_str().unwrap_or_default()), || {
                    let value = value.as_i64().map_or_else(|| "it".to_owned(), |value| value.to_string());
                    format!("{value} must be from 1 to {LIMIT_MAX}")
                });
            }
        }
        let vectors = self.limits.max_vector_fields;
        let fields = self.limits.max_fields;
        errors.check(vectors <= fields, "limits.max_vector_fields", || {
            format!("{vectors} must be at most limits.max_fields ({fields})")
        });
    }

    fn check_quota(&self, errors: &mut ErrorList) {
        for (key, rate) in self.quota.rates() {
            errors.check(rate.is_valid(), key, || "must be a number of 0 or more, or -1 for no limit".to_owned());
        }
        let (min, max) = COLLECT_INTERVAL_MS;
        errors.check_range("quota.collect_interval_ms", self.quota.collect_interval_ms, min..=max);
        self.check_protections(errors);
    }

    fn check_protections(&self, errors: &mut ErrorList) {
        let protections = &self.quota.protections;
        let memory = protections.memory;
        let growing = protections.growing_segments;
        for (key, low, high) in [
            ("quota.protections.memory.data_node", memory.data_node_low, memory.data_node_high),
            ("quota.protections.memory.query_node", memory.query_node_low, memory.query_node_high),
            ("quota.protections.growing_segments", growing.low, growing.high),
        ] {
            errors.check(0.0 <= low && low < high && high <= 1.0, key, || {
                format!("levels must be from 0 to 1, and the low one ({low}) below the high one ({high})")
            });
        }
        for (key, low, high) in [
            ("quota.protections.deleted_rows", protections.deleted_rows.low, protections.deleted_rows.high),
            ("quota.protections.deleted_bytes", protections.deleted_bytes.low, protections.deleted_bytes.high),
            ("quota.protections.level0_rows", protections.level0_rows.low, protections.level0_rows.high),
        ] {
            errors.check(low < high, key, || format!("the low level ({low}) must be below the high one ({high})"));
        }
        errors.check_range("quota.protections.growing_segments.min_ratio", growing.min_ratio, 0.0..=1.0);
        errors.check_range("quota.factor_change_threshold", self.quota.factor_change_threshold, 0.0..=1.0);
        let delay = protections.time_tick.max_delay_ms;
        errors.check(delay > 0, "quota.protections.time_tick.max_delay_ms", || "must not be 0".to_owned());
    }

    fn check_security(&self, errors: &mut ErrorList) {
        errors.check_range("security.bcrypt_cost", self.security.bcrypt_cost, BCRYPT_COST_RANGE);
        let min = self.limits.min_password_bytes;
        let max = self.limits.max_password_bytes;
        errors.check(min <= max && max <= BCRYPT_BYTES_MAX, "limits.max_password_bytes", || {
            format!("{max} must be from limits.min_password_bytes ({min}) to {BCRYPT_BYTES_MAX}")
        });
        // As in Milvus, the limits hold only for passwords that clients set.
        let password_len = self.security.default_root_password.expose().len();
        errors.check((1..=BCRYPT_BYTES_MAX).contains(&password_len), "security.default_root_password", || {
            format!("must have from 1 to {BCRYPT_BYTES_MAX} bytes")
        });
        for (key, bytes) in [
            ("limits.max_username_bytes", self.limits.max_username_bytes),
            ("limits.max_name_bytes", self.limits.max_name_bytes),
        ] {
            errors.check(bytes <= MAX_NAME_BYTES, key, || format!("{bytes} must be at most {MAX_NAME_BYTES}"));
        }
        self.security.privilege_groups.check(errors);
    }

    fn check_log(&self, errors: &mut ErrorList) {
        let level = &self.log.level;
        let parsed = EnvFilter::builder().parse(level);
        errors.check(parsed.is_ok() && !level.is_empty(), "log.level", || {
            format!("`{level}` is not a level (error, warn, info, debug, trace) or a list of tracing directives")
        });
    }
}

fn member_addresses(member: &MemberConfig) -> [(&'static str, HostPort); 3] {
    [("client", member.client.clone()), ("internal", member.internal.clone()), ("peer", member.peer.clone())]
}

#[derive(Default)]
pub(super) struct ErrorList {
    list: Vec<ConfigProblem>,
}

impl ErrorList {
    pub(super) fn check(&mut self, is_valid: bool, key: impl Into<String>, reason: impl FnOnce() -> String) {
        if !is_valid {
            self.list.push(ConfigProblem { key: key.into(), reason: reason() });
        }
    }

    pub(super) fn check_range<T: PartialOrd + Display>(&mut self, key: &str, value: T, range: RangeInclusive<T>) {
        self.check(range.contains(&value), key, || {
            format!("{value} must be from {} to {}", range.start(), range.end())
        });
    }

    /// Also rejects infinity and NaN.
    pub(super) fn check_at_least(&mut self, key: &str, value: f64, min: f64) {
        self.check(value.is_finite() && value >= min, key, || format!("{value} must be a number of {min} or more"));
    }
}
