//! What Milvus 3.0 stores beyond 2.6. It has the same keys for all else.
//!
//! - `resources`: file resources, in both directions;
//! - `uses`: the features that Roost serves, and that end the way back to 2.6;
//! - `refusals`: those that Roost does not serve.

mod refusals;
mod resources;
#[cfg(test)]
mod tests;
mod uses;

use roost_core::state::{View, woodpecker, worker};

use crate::catalogue::Catalogue;
use crate::kinds::{Fate, Kind};
use crate::{Meta, Records, Report, Result, cluster};

pub(crate) use resources::{export as export_resources, import as import_resources};

/// `<job>`. A restore of a snapshot copies segments.
const RESTORES: &str = "datacoord-meta/copy-segment-job/";
const OF_EXTERNAL: Fate = Fate::Left("refreshes of external collections");

pub(crate) const KINDS: &[Kind] = &[
    Kind { prefix: resources::FOLDER, fate: Fate::Message("milvus.proto.internal.FileResourceInfo") },
    Kind { prefix: resources::VERSION, fate: Fate::Left("the version of the file resources, which nodes learn anew") },
    Kind {
        prefix: "datacoord-meta/snapshot/",
        fate: Fate::Refused(
            "Roost cannot take over Milvus' snapshots: restore those that you need into collections, and drop all",
        ),
    },
    Kind { prefix: RESTORES, fate: Fate::Read },
    Kind { prefix: "datacoord-meta/copy-segment-task/", fate: Fate::Left("tasks of restores of snapshots") },
    Kind { prefix: "datacoord-meta/external-collection-refresh-job/", fate: OF_EXTERNAL },
    Kind { prefix: "datacoord-meta/external-collection-refresh-task/", fate: OF_EXTERNAL },
];

/// Names the features that keep the cluster from moving, and records those that keep it on 3.0.
pub(crate) fn import(
    meta: &Meta<'_>,
    catalogue: &Catalogue,
    logs: &cluster::Logs,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    if !cluster::is_of_3(meta)? {
        return Ok(());
    }
    refusals::check(meta, catalogue, report)?;
    uses::import(meta, catalogue, logs, records, report)
}

/// Returns why only Milvus 3.0 can go on with this state, or nothing if 2.6 can too.
pub(crate) fn reasons(view: &View<'_>, root_path: &str) -> Result<Vec<String>> {
    let mut names: Vec<String> = worker::first_uses(view.as_ref())?.into_iter().map(|(name, _)| name).collect();
    let log = worker::Feature::LogBelowRootPath.name().to_owned();
    if woodpecker::is_below(view.as_ref(), root_path)? && !names.contains(&log) {
        names.push(log);
    }
    Ok(names)
}
