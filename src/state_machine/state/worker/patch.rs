//! What differs between the patch releases of Milvus. `apply` reads none of it, so a row can be corrected at any time.

use std::io;

use roost_raft::kv::Read;

use super::{all, parse_version};

/// The newest patch of each minor version that Roost is tested with.
const NEWEST_TESTED: [[u32; 3]; 2] = [[2, 6, 22], [3, 0, 0]];

/// A behaviour that a patch release has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchChange {
    /// Streaming nodes can compute the outputs of functions before they write to the WAL, and wait for a switch.
    WriteBeforeMaterialization,
    /// Proxies demand a privilege for imports of backups and of deletes.
    ImportBinlogPrivilege,
    /// A local store has its rows below its root path, and not below that path twice.
    SingleLocalRoot,
    HyphensInResourceGroups,
    /// No field can be named `like` in any case of letters.
    LikeInAnyCase,
}

impl PatchChange {
    /// The first patch of each minor version that has it. All later minor versions have it too.
    fn since(self) -> &'static [[u32; 3]] {
        match self {
            PatchChange::WriteBeforeMaterialization => &[[2, 6, 23], [3, 0, 2]],
            // Some patch of 2.6 after the tested ones has it. A grant that comes too early does no harm.
            PatchChange::ImportBinlogPrivilege => &[[2, 6, 23], [3, 0, 3]],
            PatchChange::SingleLocalRoot => &[[2, 6, 0], [3, 0, 2]],
            PatchChange::HyphensInResourceGroups | PatchChange::LikeInAnyCase => &[[3, 0, 5]],
        }
    }

    /// A version without a readable patch does not have it.
    pub fn is_in(self, version: &str) -> bool {
        exact_version(version)
            .is_some_and(|version| latest_before(self.since(), version).is_some_and(|it| it <= version))
    }

    /// Whether a node that gets work has it. Rules for clients follow the first such node.
    pub fn is_in_any_node(self, read: &dyn Read) -> io::Result<bool> {
        Ok(all(read)?.iter().any(|worker| !worker.refused && self.is_in(&worker.version)))
    }
}

/// Reads a version that names its patch.
pub fn exact_version(text: &str) -> Option<[u32; 3]> {
    parse_version(text).filter(|[.., patch]| *patch != u32::MAX)
}

/// Returns the newest tested version if this one is newer, and else `None`.
pub fn tested_before(version: &str) -> Option<[u32; 3]> {
    let version = exact_version(version)?;
    latest_before(&NEWEST_TESTED, version).filter(|tested| *tested < version)
}

/// Returns the entry for the minor version of `version`, or else for the latest earlier one.
fn latest_before(entries: &[[u32; 3]], [major, minor, _]: [u32; 3]) -> Option<[u32; 3]> {
    entries.iter().copied().rfind(|entry| *entry <= [major, minor, u32::MAX])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_minor_version_gets_a_change_with_a_patch_of_its_own() {
        let having = |change: PatchChange| {
            let versions = ["", "2.6", "2.5.30", "2.6.22", "2.6.23", "3.0.0-beta", "3.0.2", "v3.0.5", "3.1.0"];
            Vec::from_iter(versions.into_iter().filter(|version| change.is_in(version))).join(" ")
        };
        assert_eq!(having(PatchChange::ImportBinlogPrivilege), "2.6.23 v3.0.5 3.1.0");
        assert_eq!(having(PatchChange::SingleLocalRoot), "2.6.22 2.6.23 3.0.2 v3.0.5 3.1.0");
        assert_eq!(having(PatchChange::LikeInAnyCase), "v3.0.5 3.1.0");
    }

    #[test]
    fn only_a_newer_patch_is_untested() {
        for tested in ["", "2.6", "2.5.30", "2.6.14", "2.6.22", "3.0.0-beta"] {
            assert_eq!(tested_before(tested), None, "{tested}");
        }
        assert_eq!(["2.6.27", "3.0.8", "3.1.0"].map(tested_before), [[2, 6, 22], [3, 0, 0], [3, 0, 0]].map(Some));
    }
}
