//! The range of supported Milvus versions. Nodes outside the range get no work.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::store;

/// An inclusive range of versions, each as major, minor and patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRange {
    pub oldest: [u32; 3],
    /// All patches of this minor version are included.
    pub newest_minor: [u32; 2],
}

/// Parses a version such as `2.6.20`, `v2.6` or `3.0.0-beta`. A missing patch number is treated as the newest.
pub fn parse_version(text: &str) -> Option<[u32; 3]> {
    let numbers = text.trim_start_matches('v').split(['-', '+']).next()?;
    let mut parts = numbers.split('.').map(|part| part.parse().ok());
    Some([parts.next()??, parts.next()??, parts.next().unwrap_or(Some(u32::MAX))?])
}

impl VersionRange {
    /// Whether the version is outside the range. An unparsable version is treated as supported.
    pub fn excludes(&self, version: &str) -> bool {
        let [major, minor] = self.newest_minor;
        parse_version(version).is_some_and(|version| version < self.oldest || version > [major, minor, u32::MAX])
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.oldest;
        let [newest_major, newest_minor] = self.newest_minor;
        write!(f, "{major}.{minor}.{patch} to {newest_major}.{newest_minor}.x")
    }
}

impl store::WorkerBook {
    /// Returns the supported versions, or `None` if all versions are allowed.
    pub fn supported(&self) -> Option<VersionRange> {
        let oldest = self.oldest_served.as_slice().try_into().ok()?;
        Some(VersionRange { oldest, newest_minor: self.newest_served.as_slice().try_into().ok()? })
    }

    pub(super) fn set_supported(&mut self, supported: Option<VersionRange>) {
        self.oldest_served = supported.map(|range| range.oldest.into()).unwrap_or_default();
        self.newest_served = supported.map(|range| range.newest_minor.into()).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        let range = VersionRange { oldest: [2, 6, 14], newest_minor: [2, 6] };
        for inside in ["2.6.14", "2.6.100", "v2.6.20", "2.6.20-dev+1", "2.6", "", "master", "2.x.1", "9999999999.1.1"] {
            assert!(!range.excludes(inside), "{inside}");
        }
        for outside in ["2.6.13", "2.6.2", "2.5.99", "2.7.0", "2.10.0", "3.0.0", "v3.0.0-beta", "3.1"] {
            assert!(range.excludes(outside), "{outside}");
        }
    }
}
