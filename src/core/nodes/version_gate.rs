//! Names the nodes whose version of Milvus Roost cannot serve. Their sessions are stored all the same, because they
//! would otherwise restart in a loop. The log drains them (`state/worker`), so no coordinator gives them work.

use std::io;

use crate::config::Milvus;
use crate::pb::store::{Worker, WorkerRole};
use crate::state::View;
use crate::state::worker::VersionRange;

/// The supported versions, and the operator's choice about the others.
#[derive(Clone, Copy, Debug)]
pub struct VersionGate {
    supported: VersionRange,
    refuses: Option<bool>,
}

impl VersionGate {
    pub fn of(settings: &Milvus) -> Self {
        VersionGate { supported: settings.supported_versions(), refuses: settings.refuse_unsupported_versions }
    }

    /// Returns the versions outside which nodes must get no work, or `None` if the cluster only warns.
    pub(super) fn served(&self, view: &View<'_>) -> io::Result<Option<VersionRange>> {
        let refuses = self.refuses.unwrap_or(!view.has_old_defaults()?);
        Ok(refuses.then_some(self.supported))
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
        Some(format!(
            "unsupported version {}, Roost serves {}; {effect}",
            worker.version.escape_debug(),
            self.supported
        ))
    }
}
