//! Migrates cluster-wide metadata: the Milvus version, the allocators, and the keys that Milvus nodes access directly.

mod counters;
mod node_keys;
#[cfg(test)]
mod tests;
mod wals;
mod woodpecker;

use roost_config::Config;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker::{Feature, PatchChange, first_uses, is_milvus3, parse_version};
use roost_state_machine::state::keyspace::woodpecker::is_under_root;

use crate::kinds::{Action, KeyKind};
use crate::{KvSink, MetaKv, MigrationError, MigrationReport, RecordSink, Result};

pub(crate) use counters::keys as counter_keys;
pub use node_keys::prefixes;
pub(crate) use wals::Wals;

const SESSIONS: &str = "session/";
/// Holds the next server id.
const SERVER_ID: &str = "session/id";
/// Holds the Milvus version of the last coordinator that ran.
const VERSION: &str = "session/version";
/// The Milvus versions that an export can declare. Milvus 3.0 accepts both; 2.6 refuses to start with the second.
const EXPORTED_VERSION: &str = "2.6.20";
const EXPORTED_VERSION_3: &str = "3.0.0";

pub(crate) const KINDS: &[KeyKind] = &[
    KeyKind { prefix: SESSIONS, action: Action::Skip("sessions of processes, which register again") },
    KeyKind { prefix: SERVER_ID, action: Action::Read },
    KeyKind { prefix: VERSION, action: Action::Read },
    KeyKind { prefix: counters::DATA_ID_KEY, action: Action::Read },
];

/// Returns the names of the registered processes, such as `querynode-2`.
pub fn sessions(meta: &MetaKv<'_>) -> Result<Vec<String>> {
    let non_sessions = [meta.key(SERVER_ID), meta.key(VERSION)];
    let mut names = Vec::new();
    for entry in meta.scan(SESSIONS) {
        let entry = entry?;
        if !non_sessions.contains(&entry.key) {
            names.push(entry.suffix().to_owned());
        }
    }
    Ok(names)
}

/// Returns a predicate for the keys that this module reads or copies in addition to those in `KINDS`.
pub(crate) fn key_filter(root_path: &str, wals: &Wals) -> impl Fn(&[u8]) -> bool {
    let groups = node_keys::key_groups(root_path, &wals.prefixes);
    let counters = counters::keys(root_path);
    move |key| {
        groups.iter().any(|group| group.contains(root_path, key))
            || counters.iter().any(|counter| key == counter.as_bytes())
    }
}

/// Fails unless a supported Milvus version wrote the keys. A report on any other version would be misleading.
pub(crate) fn check_version(meta: &MetaKv<'_>) -> Result<()> {
    let supported = Config::default().milvus.supported_versions();
    let Some(entry) = meta.get(VERSION)? else {
        let key = meta.key(VERSION);
        let problem = format!("there is no key {key}, so this is an older Milvus than Roost serves ({supported})");
        return Err(MigrationError::Unsupported(format!("{problem}: upgrade it first")));
    };
    let version = std::str::from_utf8(&entry.value).ok().filter(|text| parse_version(text).is_some());
    let version = version.ok_or_else(|| entry.damaged("it is not a version"))?;
    if supported.excludes(version) {
        return Err(MigrationError::Unsupported(format!(
            "the metadata is that of Milvus {version}, but Roost serves {supported}"
        )));
    }
    Ok(())
}

pub(crate) fn has_milvus3_version(meta: &MetaKv<'_>) -> Result<bool> {
    Ok(meta.get(VERSION)?.is_some_and(|entry| is_milvus3(&String::from_utf8_lossy(&entry.value))))
}

/// Returns the used features that require Milvus 3.0. If there are none, Milvus 2.6 can use the export too.
pub(crate) fn used_features(view: &View<'_>, root_path: &str) -> Result<Vec<String>> {
    let mut names: Vec<String> = first_uses(view.as_ref())?.into_iter().map(|(name, _)| name).collect();
    let wal_feature = Feature::WalUnderRootPath.name().to_owned();
    if is_under_root(view.as_ref(), root_path)? && !names.contains(&wal_feature) {
        names.push(wal_feature);
    }
    Ok(names)
}

pub(crate) fn import(
    meta: &MetaKv<'_>,
    wals: &Wals,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let version = meta.get(VERSION)?.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
    report.needs.doubles_local_root = version.is_some_and(|version| !PatchChange::SingleLocalRoot.is_in(&version));
    counters::import(meta, records, report)?;
    wals.check(meta, report)?;
    node_keys::import(meta, &wals.prefixes, records, report)
}

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    let used = used_features(view, sink.root_path)?;
    sink.put(VERSION, if used.is_empty() { EXPORTED_VERSION } else { EXPORTED_VERSION_3 }.into())?;
    if !used.is_empty() {
        report
            .changed
            .add(format!("only Milvus 3.0 can use this export, because the cluster has used: {}", used.join(", ")));
    }
    counters::export(view, sink)?;
    node_keys::export(view, sink, report)
}
