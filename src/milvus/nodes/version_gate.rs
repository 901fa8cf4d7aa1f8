//! Identifies nodes that run an unsupported Milvus version. Their sessions are still stored, because they would
//! otherwise restart in a loop. The state machine drains them, so no coordinator gives them work.

use std::io;

use roost_config::MilvusSettings;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker::{self, MILVUS_3, VersionRange, exact_version, last_tested_before};

use super::auto_setting::{self, OLDEST_READER};
use crate::MILVUS_VERSION;

/// The supported Milvus versions, and whether nodes of other versions are denied work.
#[derive(Clone, Copy, Debug)]
pub struct VersionGate {
    supported: VersionRange,
    /// `milvus.refuse_unsupported_versions`.
    enforce: bool,
    /// Why older versions are no longer supported, as the end of a sentence.
    since: &'static str,
}

impl VersionGate {
    pub fn from_config(settings: &MilvusSettings) -> Self {
        let enforce = settings.refuse_unsupported_versions;
        VersionGate { supported: settings.supported_versions(), enforce, since: "" }
    }

    /// Adjusts the gate to the replicated state: nodes that cannot read what the cluster writes are unsupported.
    pub fn for_view(self, view: &View<'_>) -> io::Result<Self> {
        if worker::is_rollback_blocked(view.as_ref())? {
            return Ok(self.requiring(MILVUS_3, " since a feature of 3.0 was used (roostctl node features)"));
        }
        if auto_setting::is_on(view)? {
            return Ok(self.requiring(OLDEST_READER, " while function.enableWriteBeforeMaterialization is on"));
        }
        Ok(self)
    }

    fn requiring(self, oldest: [u32; 3], since: &'static str) -> Self {
        let [major, minor, _] = oldest;
        let supported = VersionRange { oldest, newest_minor: self.supported.newest_minor.max([major, minor]) };
        VersionGate { supported, since, ..self }
    }

    /// Returns the versions that a node must run to get work, or `None` if other versions only cause a warning.
    pub(super) fn allowed_versions(&self, view: &View<'_>) -> io::Result<Option<VersionRange>> {
        let VersionGate { supported, enforce, .. } = self.for_view(view)?;
        Ok(enforce.then_some(supported))
    }

    /// Returns the Milvus version reported to clients: the lowest among the supported nodes, because only its features
    /// are available on every node.
    pub fn advertised_version(&self, view: &View<'_>) -> io::Result<String> {
        let gate = self.for_view(view)?;
        let supported = view.workers()?.into_iter().filter(|worker| !gate.supported.excludes(&worker.version));
        let lowest = supported.filter_map(|worker| exact_version(&worker.version)).min();
        let version = lowest.or(view.access().is_milvus3()?.then_some(MILVUS_3));
        Ok(version.map_or_else(|| MILVUS_VERSION.to_owned(), format_version))
    }

    /// Returns a warning for operators about the worker's version, or `None` if it is supported.
    pub fn warning(&self, worker: &Worker) -> Option<String> {
        if !worker.refused && !self.supported.excludes(&worker.version) {
            return None;
        }
        let effect = match (worker.role(), worker.refused) {
            (WorkerRole::Proxy, true) => "Roost forwards no calls to it, and those of its own clients may be lost",
            (WorkerRole::Proxy, false) => "some calls through it may fail or be lost",
            (_, true) => "it gets no work",
            (_, false) => "it gets work until milvus.refuse_unsupported_versions is true",
        };
        let since = self.since;
        let version = worker.version.escape_debug();
        Some(format!("unsupported version {version}, Roost serves {}{since}; {effect}", self.supported))
    }
}

/// Returns a notice if the worker's version is newer than the tested ones. Such a node still gets work.
pub fn untested_version(worker: &Worker) -> Option<String> {
    let tested = format_version(last_tested_before(&worker.version)?);
    Some(format!(
        "version {} is newer than {tested}, the newest that Roost is tested with",
        worker.version.escape_debug()
    ))
}

fn format_version([major, minor, patch]: [u32; 3]) -> String {
    format!("{major}.{minor}.{patch}")
}
