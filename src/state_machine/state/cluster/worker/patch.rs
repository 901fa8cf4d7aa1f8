//! Behavior differences between Milvus patch releases. Apply never reads these tables, so they can change at any time.

use std::io;

use roost_machine::kv::Read;

use super::{all, parse_version};

/// The newest patch of each minor version that Roost is tested with.
const NEWEST_TESTED: [[u32; 3]; 2] = [[2, 6, 22], [3, 0, 0]];

/// A behavior change that a patch release introduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchChange {
    /// Streaming nodes can compute function outputs before they write to the WAL, once this is switched on.
    WriteBeforeMaterialization,
    /// ClusterAdmin has the privilege to import backups and L0 deletes.
    ImportBinlogPrivilege,
    /// Local storage keeps its data directly under its root path, instead of repeating that path.
    SingleLocalRoot,
    HyphensInResourceGroups,
    /// The field names `like`, `and`, `or`, `not` and `in` are reserved regardless of letter case.
    OperatorsInAnyCase,
    /// A proxy's limiter counts the vectors of a search that leaves out `nq`, as those of REST v2 do.
    CountsUndeclaredVectors,
}

impl PatchChange {
    /// The first patch of each minor version that has the change. All later minor versions have it too.
    fn since(self) -> &'static [[u32; 3]] {
        match self {
            PatchChange::WriteBeforeMaterialization => &[[2, 6, 23], [3, 0, 2]],
            // The exact 2.6 patch is unknown, but newer than the tested ones. Granting too early is harmless.
            PatchChange::ImportBinlogPrivilege => &[[2, 6, 23], [3, 0, 3]],
            PatchChange::SingleLocalRoot => &[[2, 6, 0], [3, 0, 2]],
            PatchChange::HyphensInResourceGroups | PatchChange::OperatorsInAnyCase => &[[3, 0, 5]],
            PatchChange::CountsUndeclaredVectors => &[[2, 6, 28], [3, 0, 8]],
        }
    }

    /// Whether this version has the change. False if the version has no parsable patch number.
    pub fn is_in(self, version: &str) -> bool {
        exact_version(version)
            .is_some_and(|version| entry_for(self.since(), version).is_some_and(|first| first <= version))
    }

    /// Whether any node of a supported version has the change. Client-facing rules switch as soon as one does.
    pub fn is_in_any_node(self, read: &dyn Read) -> io::Result<bool> {
        Ok(all(read)?.iter().any(|worker| !worker.refused && self.is_in(&worker.version)))
    }

    /// False without any node.
    pub fn is_in_all_nodes(self, read: &dyn Read) -> io::Result<bool> {
        let workers = all(read)?;
        Ok(!workers.is_empty() && workers.iter().all(|worker| self.is_in(&worker.version)))
    }
}

/// Parses a version, requiring an explicit patch number.
pub fn exact_version(text: &str) -> Option<[u32; 3]> {
    parse_version(text).filter(|[.., patch]| *patch != u32::MAX)
}

/// If `version` is newer than what Roost is tested with, returns the closest tested version.
pub fn last_tested_before(version: &str) -> Option<[u32; 3]> {
    let version = exact_version(version)?;
    entry_for(&NEWEST_TESTED, version).filter(|tested| *tested < version)
}

/// Returns the entry for the minor version of `version`, or else for the latest earlier one.
fn entry_for(entries: &[[u32; 3]], [major, minor, _]: [u32; 3]) -> Option<[u32; 3]> {
    entries.iter().copied().rfind(|entry| *entry <= [major, minor, u32::MAX])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_minor_version_gets_a_change_with_a_patch_of_its_own() {
        let with = |change: PatchChange| {
            let versions = ["", "2.6", "2.5.30", "2.6.22", "2.6.23", "3.0.0-beta", "3.0.2", "v3.0.5", "3.1.0"];
            Vec::from_iter(versions.into_iter().filter(|version| change.is_in(version))).join(" ")
        };
        assert_eq!(with(PatchChange::ImportBinlogPrivilege), "2.6.23 v3.0.5 3.1.0");
        assert_eq!(with(PatchChange::SingleLocalRoot), "2.6.22 2.6.23 3.0.2 v3.0.5 3.1.0");
        assert_eq!(with(PatchChange::OperatorsInAnyCase), "v3.0.5 3.1.0");
    }

    #[test]
    fn only_a_newer_patch_is_untested() {
        for tested in ["", "2.6", "2.5.30", "2.6.14", "2.6.22", "3.0.0-beta"] {
            assert_eq!(last_tested_before(tested), None, "{tested}");
        }
        assert_eq!(["2.6.27", "3.0.8", "3.1.0"].map(last_tested_before), [[2, 6, 22], [3, 0, 0], [3, 0, 0]].map(Some));
    }
}
