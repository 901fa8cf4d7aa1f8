//! Names the nodes whose version of Milvus Roost cannot serve. Their sessions are stored all the same, because they
//! would otherwise restart in a loop. The log drains them (`state/worker`), so no coordinator gives them work.

use std::io;

use crate::MILVUS_VERSION;
use crate::config::Milvus;
use crate::pb::store::{Worker, WorkerRole};
use crate::state::View;
use crate::state::worker::{self, MILVUS_3, VersionRange, exact_version, tested_before};

/// The supported versions, and the operator's choice about the others.
#[derive(Clone, Copy, Debug)]
pub struct VersionGate {
    supported: VersionRange,
    refuses: Option<bool>,
    has_way_back_ended: bool,
}

impl VersionGate {
    pub fn of(settings: &Milvus) -> Self {
        let refuses = settings.refuse_unsupported_versions;
        VersionGate { supported: settings.supported_versions(), refuses, has_way_back_ended: false }
    }

    /// Returns the gate for this state. A cluster that has used a feature of Milvus 3.0 is lost to older nodes.
    pub fn at(self, view: &View<'_>) -> io::Result<Self> {
        if !worker::has_way_back_ended(view.as_ref())? {
            return Ok(self);
        }
        let [major, minor, _] = MILVUS_3;
        let supported =
            VersionRange { oldest: MILVUS_3, newest_minor: self.supported.newest_minor.max([major, minor]) };
        Ok(VersionGate { supported, refuses: self.refuses.or(Some(true)), has_way_back_ended: true })
    }

    /// Returns the versions outside which nodes must get no work, or `None` if the cluster only warns.
    pub(super) fn served(&self, view: &View<'_>) -> io::Result<Option<VersionRange>> {
        let VersionGate { supported, refuses, .. } = self.at(view)?;
        Ok(refuses.unwrap_or(!view.has_old_defaults()?).then_some(supported))
    }

    /// Returns the version of Milvus that clients are told: the lowest among the supported nodes, since every node has
    /// its features.
    pub fn for_clients(&self, view: &View<'_>) -> io::Result<String> {
        let gate = self.at(view)?;
        let supported = view.workers()?.into_iter().filter(|worker| !gate.supported.excludes(&worker.version));
        let lowest = supported.filter_map(|worker| exact_version(&worker.version)).min();
        let known = lowest.or(view.access().runs_3()?.then_some(MILVUS_3));
        Ok(known.map_or_else(|| MILVUS_VERSION.to_owned(), dotted))
    }

    /// Returns what an operator must know about the worker's version, or `None` if it is supported.
    pub fn complaint(&self, worker: &Worker) -> Option<String> {
        if !worker.refused && !self.supported.excludes(&worker.version) {
            return None;
        }
        let effect = match (worker.role(), worker.refused) {
            (WorkerRole::Proxy, _) => "some calls through it may fail or be lost",
            (_, true) => "it gets no work",
            (_, false) => "it gets work until milvus.refuse_unsupported_versions is true",
        };
        let since =
            if self.has_way_back_ended { " since a feature of 3.0 was used (roostctl node features)" } else { "" };
        let version = worker.version.escape_debug();
        Some(format!("unsupported version {version}, Roost serves {}{since}; {effect}", self.supported))
    }
}

/// Names a version that is newer than the tested ones. That is no fault, and the node gets work.
pub fn untested_version(worker: &Worker) -> Option<String> {
    let tested = dotted(tested_before(&worker.version)?);
    Some(format!(
        "version {} is newer than {tested}, the newest that Roost is tested with",
        worker.version.escape_debug()
    ))
}

fn dotted([major, minor, patch]: [u32; 3]) -> String {
    format!("{major}.{minor}.{patch}")
}
