//! What belongs to a cluster as a whole: its version, its counters, and the keys that its processes go on using.

mod counters;
mod logs;
mod shared;
#[cfg(test)]
mod tests;
mod woodpecker;

use roost_core::config::Config;
use roost_core::state::View;
use roost_core::state::worker::{PatchChange, is_3, parse_version};

use crate::kinds::{Fate, Kind};
use crate::{Error, Meta, Records, Report, Result, Target, milvus3};

pub(crate) use logs::Logs;
pub use shared::prefixes;

const SESSIONS: &str = "session/";
/// The next server id.
const SERVER_ID: &str = "session/id";
/// The version of the last coordinator.
const VERSION: &str = "session/version";
/// The versions whose keys an export writes. Milvus 3.0 reads both, and 2.6 does not start with the second.
const EXPORTED_VERSION: &str = "2.6.20";
const EXPORTED_VERSION_3: &str = "3.0.0";

pub(crate) const KINDS: &[Kind] = &[
    Kind { prefix: SESSIONS, fate: Fate::Left("sessions of processes, which register again") },
    Kind { prefix: SERVER_ID, fate: Fate::Read },
    Kind { prefix: VERSION, fate: Fate::Read },
    Kind { prefix: counters::DATA_IDS, fate: Fate::Read },
];

/// Returns the names of the registered processes, such as `querynode-2`.
pub fn sessions(meta: &Meta<'_>) -> Result<Vec<String>> {
    let lasting = [meta.key(SERVER_ID), meta.key(VERSION)];
    let mut names = Vec::new();
    for entry in meta.scan(SESSIONS) {
        let entry = entry?;
        if !lasting.contains(&entry.key) {
            names.push(entry.rest().to_owned());
        }
    }
    Ok(names)
}

/// Whether this module reads a key that lies outside the folder `meta`, or copies it.
pub(crate) fn reads(root_path: &str, logs: &Logs) -> impl Fn(&[u8]) -> bool {
    let folders = shared::folders(root_path, &logs.folders);
    let counters = counters::keys(root_path);
    move |key| {
        folders.iter().any(|folder| folder.holds(root_path, key))
            || counters.iter().any(|counter| key == counter.as_bytes())
    }
}

/// Fails unless a Milvus that Roost can serve has written the keys. Those of other versions would only mislead.
pub(crate) fn check_version(meta: &Meta<'_>) -> Result<()> {
    let served = Config::default().milvus.supported_versions();
    let Some(entry) = meta.get(VERSION)? else {
        let key = meta.key(VERSION);
        let problem = format!("there is no key {key}, so this is an older Milvus than Roost serves ({served})");
        return Err(Error::Unsupported(format!("{problem}: upgrade it first")));
    };
    let version = std::str::from_utf8(&entry.value).ok().filter(|text| parse_version(text).is_some());
    let version = version.ok_or_else(|| entry.damaged("it is no version"))?;
    if served.excludes(version) {
        return Err(Error::Unsupported(format!("the metadata is that of Milvus {version}, but Roost serves {served}")));
    }
    Ok(())
}

/// Whether the last coordinator was one of Milvus 3.0.
pub(crate) fn is_of_3(meta: &Meta<'_>) -> Result<bool> {
    Ok(meta.get(VERSION)?.is_some_and(|entry| is_3(&String::from_utf8_lossy(&entry.value))))
}

pub(crate) fn import(meta: &Meta<'_>, logs: &Logs, records: &mut dyn Records, report: &mut Report) -> Result<()> {
    let version = meta.get(VERSION)?.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
    report.needs.doubles_local_root = version.is_some_and(|version| !PatchChange::SingleLocalRoot.is_in(&version));
    counters::import(meta, records, report)?;
    logs.check(meta, report)?;
    shared::import(meta, &logs.folders, records, report)
}

pub(crate) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    let reasons = milvus3::reasons(view, target.root_path)?;
    target.put(VERSION, if reasons.is_empty() { EXPORTED_VERSION } else { EXPORTED_VERSION_3 }.into())?;
    if !reasons.is_empty() {
        report.changed.add(format!("only Milvus 3.0 can go on, because the cluster has used: {}", reasons.join(", ")));
    }
    counters::export(view, target)?;
    shared::export(view, target, report)
}
