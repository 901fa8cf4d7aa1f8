//! Names the nodes whose version of Milvus Roost cannot serve. Their sessions are stored all the same, because they
//! would otherwise restart in a loop. The log drains them (`state/worker`), so no coordinator gives them work.

use std::io;

use crate::config::Milvus;
use crate::pb::store::{Worker, WorkerRole};
use crate::state::View;
use crate::state::worker::{self, MILVUS_3, VersionRange};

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
