//! Chooses index engine versions that all query nodes can load, according to their sessions. The settings may select
//! another version within that range, and may have segments rewritten to reach it.
//!
//! Versions that Milvus 2.6 cannot read are used only once all nodes run 3.0, because they make a rollback impossible.

use std::io;

use roost_config::IndexConfig;
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::catalog::index_kind::{NEW_SCALAR_VERSION, NEW_VECTOR_VERSION};
use roost_state_machine::state::cluster::worker::{self, Feature};
use roost_state_machine::state::{View, keyspace};
use serde::Deserialize;

/// The highest versions that the data nodes may build now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ceiling {
    vector: i32,
    scalar: i32,
}

impl Ceiling {
    fn read(view: &View<'_>) -> io::Result<Self> {
        if worker::blocker(view.as_ref(), Feature::NewIndexVersion)?.is_none() {
            return Ok(Ceiling { vector: i32::MAX, scalar: i32::MAX });
        }
        let is_v3 = |node: &store::Worker| node.role() == WorkerRole::DataNode && worker::is_milvus3(&node.version);
        // Only 3.0 data nodes write this version in the new format, so it is safe while there are none.
        let vector = NEW_VECTOR_VERSION - i32::from(view.workers()?.iter().any(is_v3));
        Ok(Ceiling { vector, scalar: NEW_SCALAR_VERSION - 1 })
    }
}

/// The versions that all query nodes support.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexVersions {
    /// The version of vector indexes; 0 if there is no query node.
    pub(crate) vector: i32,
    pub(crate) scalar: i32,
    /// Whether all query nodes can read vector indexes without an additional encoding.
    pub(super) non_encoding: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Session {
    index_engine_version: VersionRange,
    scalar_index_engine_version: VersionRange,
    index_non_encoding: bool,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct VersionRange {
    #[serde(rename = "MinimalIndexVersion")]
    min: i32,
    #[serde(rename = "CurrentIndexVersion")]
    current: i32,
    #[serde(rename = "MaximumIndexVersion")]
    max: i32,
}

/// Decides which index versions are stale. A segment with a stale index is rewritten, which rebuilds its indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RebuildPolicy {
    vector: StaleIf,
    scalar: StaleIf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum StaleIf {
    #[default]
    Never,
    Below(i32),
    OtherThan(i32),
}

/// Selects the version of vector or scalar indexes from the settings and the query nodes' supported ranges.
struct VersionSelector {
    ranges: Vec<VersionRange>,
    /// The configured version; negative if unset.
    target: i32,
    /// Whether the target applies even if it is older than the nodes' current version.
    is_forced: bool,
}

impl IndexVersions {
    pub(crate) fn read(view: &View<'_>, settings: &IndexConfig) -> io::Result<Self> {
        let desired = Self::from_sessions(&sessions(view)?, settings);
        let ceiling = Ceiling::read(view)?;
        Ok(IndexVersions {
            vector: desired.vector.min(ceiling.vector),
            scalar: desired.scalar.min(ceiling.scalar),
            ..desired
        })
    }

    fn from_sessions(sessions: &[Session], settings: &IndexConfig) -> Self {
        IndexVersions {
            vector: VersionSelector::for_vectors(sessions, settings).version(),
            scalar: VersionSelector::for_scalars(sessions, settings).version(),
            non_encoding: !sessions.is_empty() && sessions.iter().all(|session| session.index_non_encoding),
        }
    }
}

impl RebuildPolicy {
    pub(crate) fn read(view: &View<'_>, settings: &IndexConfig) -> io::Result<Self> {
        if !(settings.auto_upgrade || settings.rebuild_vectors || settings.rebuild_scalars) {
            return Ok(Self::default());
        }
        let desired = Self::from_sessions(&sessions(view)?, settings);
        let ceiling = Ceiling::read(view)?;
        Ok(RebuildPolicy { vector: desired.vector.cap(ceiling.vector), scalar: desired.scalar.cap(ceiling.scalar) })
    }

    fn from_sessions(sessions: &[Session], settings: &IndexConfig) -> Self {
        RebuildPolicy {
            vector: VersionSelector::for_vectors(sessions, settings).stale_if(settings.auto_upgrade),
            scalar: VersionSelector::for_scalars(sessions, settings).stale_if(settings.auto_upgrade),
        }
    }

    /// An index without files has no version, and is never rebuilt.
    pub(crate) fn needs_rebuild(self, build: &store::SegmentIndex, is_vector: bool) -> bool {
        let version = if is_vector { build.engine_version } else { build.scalar_engine_version };
        let stale = if is_vector { self.vector } else { self.scalar };
        match stale {
            _ if build.files.is_empty() => false,
            StaleIf::Never => false,
            StaleIf::Below(current) => version < current,
            StaleIf::OtherThan(target) => version != target,
        }
    }
}

impl StaleIf {
    /// Disables rebuilds if the desired version is above the ceiling, because a rebuild could not reach it.
    fn cap(self, ceiling: i32) -> Self {
        match self {
            StaleIf::Below(version) | StaleIf::OtherThan(version) if version > ceiling => StaleIf::Never,
            other => other,
        }
    }
}

impl VersionSelector {
    fn for_vectors(sessions: &[Session], settings: &IndexConfig) -> Self {
        let ranges = sessions.iter().map(|session| session.index_engine_version).collect();
        VersionSelector { ranges, target: settings.vector_version, is_forced: settings.rebuild_vectors }
    }

    fn for_scalars(sessions: &[Session], settings: &IndexConfig) -> Self {
        let ranges = sessions.iter().map(|session| session.scalar_index_engine_version).collect();
        VersionSelector { ranges, target: settings.scalar_version, is_forced: settings.rebuild_scalars }
    }

    fn forced_target(&self) -> Option<i32> {
        (self.is_forced && self.target >= 0).then_some(self.target)
    }

    fn current(&self) -> i32 {
        self.ranges.iter().map(|range| range.current).min().unwrap_or(0)
    }

    /// Returns the version of new indexes, within the range that all nodes can load.
    fn version(&self) -> i32 {
        let min = self.ranges.iter().map(|range| range.min).max().unwrap_or(0);
        // Older nodes do not report a maximum.
        let max = self.ranges.iter().map(|range| range.max.max(range.current)).filter(|max| *max > 0).min();
        self.forced_target().unwrap_or(self.current().max(self.target)).max(min).min(max.unwrap_or(i32::MAX))
    }

    /// A newly built index must never be stale, or its segment would be rewritten forever.
    fn stale_if(&self, auto_upgrade: bool) -> StaleIf {
        if self.ranges.is_empty() {
            StaleIf::Never
        } else if self.forced_target().is_some() {
            StaleIf::OtherThan(self.version())
        } else if auto_upgrade {
            StaleIf::Below(self.current())
        } else {
            StaleIf::Never
        }
    }
}

fn sessions(view: &View<'_>) -> io::Result<Vec<Session>> {
    let mut sessions = Vec::new();
    for worker in view.workers()? {
        if worker.role() == WorkerRole::QueryNode {
            let row = keyspace::get(view.as_ref(), &worker.key)?;
            // The default is only a fallback: a worker is registered only if its session could be read.
            sessions.push(row.and_then(|row| serde_json::from_slice(&row.value).ok()).unwrap_or_default());
        }
    }
    Ok(sessions)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(text: &str) -> Session {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn the_oldest_query_node_decides() {
        let new = r#"{"ServerID":3,"IndexEngineVersion":{"CurrentIndexVersion":8,"MaximumIndexVersion":10},
            "ScalarIndexEngineVersion":{"CurrentIndexVersion":3,"MaximumIndexVersion":3},"IndexNonEncoding":true}"#;
        let old = r#"{"IndexEngineVersion":{"CurrentIndexVersion":6},"ScalarIndexEngineVersion":{}}"#;
        let from_sessions = |texts: &[&str]| {
            IndexVersions::from_sessions(
                &texts.iter().map(|text| session(text)).collect::<Vec<_>>(),
                &IndexConfig::default(),
            )
        };
        assert_eq!(from_sessions(&[new, new]), IndexVersions { vector: 8, scalar: 3, non_encoding: true });
        assert_eq!(from_sessions(&[new, old]), IndexVersions { vector: 6, scalar: 0, non_encoding: false });
        assert_eq!(from_sessions(&[]), IndexVersions::default());
    }

    #[test]
    fn settings_choose_a_version_and_the_indexes_that_are_rebuilt() {
        let node = r#"{"IndexEngineVersion":{"MinimalIndexVersion":5,"CurrentIndexVersion":8,
            "MaximumIndexVersion":10}}"#;
        for (vector_version, rebuild_vectors, auto_upgrade, version, rebuilt) in [
            (-1, true, false, 8, &[][..]),
            (-1, false, true, 8, &[5, 7]),
            (7, false, false, 8, &[]),
            (99, false, true, 10, &[5, 7]),
            (7, true, true, 7, &[5, 8, 10]),
            (1, true, false, 5, &[7, 8, 10]),
        ] {
            let settings = IndexConfig { vector_version, rebuild_vectors, auto_upgrade, ..IndexConfig::default() };
            assert_eq!(IndexVersions::from_sessions(&[session(node)], &settings).vector, version);
            let policy = RebuildPolicy::from_sessions(&[session(node)], &settings);
            let build =
                |engine_version| store::SegmentIndex { engine_version, files: vec!["f".into()], ..Default::default() };
            let stale: Vec<i32> =
                [5, 7, 8, 10].into_iter().filter(|old| policy.needs_rebuild(&build(*old), true)).collect();
            assert_eq!(stale, rebuilt, "{vector_version} {rebuild_vectors} {auto_upgrade}");
            assert!(
                !policy.needs_rebuild(&build(5), false) && !policy.needs_rebuild(&store::SegmentIndex::default(), true)
            );
            assert_eq!(RebuildPolicy::from_sessions(&[], &settings), RebuildPolicy::default());
        }
    }
}
