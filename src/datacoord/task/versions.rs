//! The index versions that query nodes can load, from their sessions. Indexes of newer versions would be useless.
//! The settings may choose another version within that range, and have segments rewritten to get it.
//!
//! Versions that Milvus 2.6 cannot read wait until all nodes run 3.0, because they end the way back.

use std::io;

use roost_core::config::Index;
use roost_core::pb::store::{self, WorkerRole};
use roost_core::state::worker::{self, Feature};
use roost_core::state::{View, keyspace};
use serde::Deserialize;

/// The first version of vector indexes that 3.0 writes in a format of its own. Nodes of 2.6 report it too, but write
/// and expect the older format of sparse vectors.
pub(crate) const NEW_VECTOR_VERSION: i32 = 10;
/// The first version of scalar indexes that 2.6 lacks.
pub(crate) const NEW_SCALAR_VERSION: i32 = 4;

/// The highest versions that the data nodes may build now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ceiling {
    vector: i32,
    scalar: i32,
}

impl Ceiling {
    fn read(view: &View<'_>) -> io::Result<Self> {
        if worker::obstacle(view.as_ref(), Feature::NewIndexVersion)?.is_none() {
            return Ok(Ceiling { vector: i32::MAX, scalar: i32::MAX });
        }
        let is_newer = |one: &store::Worker| one.role() == WorkerRole::DataNode && worker::is_3(&one.version);
        let vector = NEW_VECTOR_VERSION - i32::from(view.workers()?.iter().any(is_newer));
        Ok(Ceiling { vector, scalar: NEW_SCALAR_VERSION - 1 })
    }
}

/// The versions that all query nodes support.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    /// The version of vector indexes; 0 if there is no query node.
    pub(crate) vector: i32,
    pub(crate) scalar: i32,
    /// Whether all query nodes can read vector indexes without an additional encoding.
    pub(super) non_encoding: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Session {
    index_engine_version: Range,
    scalar_index_engine_version: Range,
    index_non_encoding: bool,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct Range {
    #[serde(rename = "MinimalIndexVersion")]
    least: i32,
    #[serde(rename = "CurrentIndexVersion")]
    current: i32,
    #[serde(rename = "MaximumIndexVersion")]
    most: i32,
}

/// The versions for which a segment is rewritten, so that its indexes are built again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rebuild {
    vector: Stale,
    scalar: Stale,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stale {
    #[default]
    Never,
    Below(i32),
    OtherThan(i32),
}

/// What the settings and the query nodes say about one kind of index.
struct Choice {
    ranges: Vec<Range>,
    /// Negative: none.
    target: i32,
    /// Whether the target counts also if it is older than the nodes' version.
    is_forced: bool,
}

impl Versions {
    pub(crate) fn read(view: &View<'_>, settings: &Index) -> io::Result<Self> {
        let (wanted, ceiling) = (Self::of(&sessions(view)?, settings), Ceiling::read(view)?);
        Ok(Versions { vector: wanted.vector.min(ceiling.vector), scalar: wanted.scalar.min(ceiling.scalar), ..wanted })
    }

    fn of(sessions: &[Session], settings: &Index) -> Self {
        Versions {
            vector: Choice::of_vectors(sessions, settings).version(),
            scalar: Choice::of_scalars(sessions, settings).version(),
            non_encoding: !sessions.is_empty() && sessions.iter().all(|session| session.index_non_encoding),
        }
    }
}

impl Rebuild {
    pub(crate) fn read(view: &View<'_>, settings: &Index) -> io::Result<Self> {
        if !(settings.auto_upgrade || settings.rebuild_vectors || settings.rebuild_scalars) {
            return Ok(Self::default());
        }
        let (wanted, ceiling) = (Self::of(&sessions(view)?, settings), Ceiling::read(view)?);
        Ok(Rebuild { vector: wanted.vector.up_to(ceiling.vector), scalar: wanted.scalar.up_to(ceiling.scalar) })
    }

    fn of(sessions: &[Session], settings: &Index) -> Self {
        Rebuild {
            vector: Choice::of_vectors(sessions, settings).stale(settings.auto_upgrade),
            scalar: Choice::of_scalars(sessions, settings).stale(settings.auto_upgrade),
        }
    }

    /// Whether the index must be built again. One without files has no version.
    pub(crate) fn wants(self, built: &store::SegmentIndex, of_vectors: bool) -> bool {
        let version = if of_vectors { built.engine_version } else { built.scalar_engine_version };
        let stale = if of_vectors { self.vector } else { self.scalar };
        match stale {
            _ if built.files.is_empty() => false,
            Stale::Never => false,
            Stale::Below(current) => version < current,
            Stale::OtherThan(target) => version != target,
        }
    }
}

impl Stale {
    /// No segment is rewritten for a version that it would not get.
    fn up_to(self, ceiling: i32) -> Self {
        match self {
            Stale::Below(version) | Stale::OtherThan(version) if version > ceiling => Stale::Never,
            other => other,
        }
    }
}

impl Choice {
    fn of_vectors(sessions: &[Session], settings: &Index) -> Self {
        let ranges = sessions.iter().map(|session| session.index_engine_version).collect();
        Choice { ranges, target: settings.vector_version, is_forced: settings.rebuild_vectors }
    }

    fn of_scalars(sessions: &[Session], settings: &Index) -> Self {
        let ranges = sessions.iter().map(|session| session.scalar_index_engine_version).collect();
        Choice { ranges, target: settings.scalar_version, is_forced: settings.rebuild_scalars }
    }

    fn forced(&self) -> Option<i32> {
        (self.is_forced && self.target >= 0).then_some(self.target)
    }

    fn current(&self) -> i32 {
        self.ranges.iter().map(|range| range.current).min().unwrap_or(0)
    }

    /// Returns the version of new indexes, within the range that all nodes can load.
    fn version(&self) -> i32 {
        let least = self.ranges.iter().map(|range| range.least).max().unwrap_or(0);
        // Older nodes do not report a maximum.
        let most = self.ranges.iter().map(|range| range.most.max(range.current)).filter(|most| *most > 0).min();
        self.forced().unwrap_or(self.current().max(self.target)).max(least).min(most.unwrap_or(i32::MAX))
    }

    /// A new index is never stale, or its segment would be rewritten for ever.
    fn stale(&self, upgrades: bool) -> Stale {
        if self.ranges.is_empty() {
            Stale::Never
        } else if self.forced().is_some() {
            Stale::OtherThan(self.version())
        } else if upgrades {
            Stale::Below(self.current())
        } else {
            Stale::Never
        }
    }
}

fn sessions(view: &View<'_>) -> io::Result<Vec<Session>> {
    let mut sessions = Vec::new();
    for worker in view.workers()? {
        if worker.role() == WorkerRole::QueryNode {
            let row = keyspace::get(view.as_ref(), &worker.key)?;
            // A worker is only registered if its session could be read.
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
        let of = |texts: &[&str]| {
            Versions::of(&texts.iter().map(|text| session(text)).collect::<Vec<_>>(), &Index::default())
        };
        assert_eq!(of(&[new, new]), Versions { vector: 8, scalar: 3, non_encoding: true });
        assert_eq!(of(&[new, old]), Versions { vector: 6, scalar: 0, non_encoding: false });
        assert_eq!(of(&[]), Versions::default());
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
            let settings = Index { vector_version, rebuild_vectors, auto_upgrade, ..Index::default() };
            assert_eq!(Versions::of(&[session(node)], &settings).vector, version);
            let rebuild = Rebuild::of(&[session(node)], &settings);
            let built =
                |engine_version| store::SegmentIndex { engine_version, files: vec!["f".into()], ..Default::default() };
            let found: Vec<i32> = [5, 7, 8, 10].into_iter().filter(|old| rebuild.wants(&built(*old), true)).collect();
            assert_eq!(found, rebuilt, "{vector_version} {rebuild_vectors} {auto_upgrade}");
            assert!(!rebuild.wants(&built(5), false) && !rebuild.wants(&store::SegmentIndex::default(), true));
            assert_eq!(Rebuild::of(&[], &settings), Rebuild::default());
        }
    }
}
