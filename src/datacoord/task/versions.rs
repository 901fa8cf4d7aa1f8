//! The index versions that query nodes can load, from their sessions. Indexes of newer versions would be useless.

use std::io;

use roost_core::pb::store::WorkerRole;
use roost_core::state::{View, keyspace};
use roost_raft::kv::Read;
use serde::Deserialize;

/// The versions that all query nodes support.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Versions {
    /// The version of vector indexes; 0 if there is no query node.
    pub(super) vector: i32,
    pub(super) scalar: i32,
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

impl Versions {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let mut sessions = Vec::new();
        for worker in View::new(read).workers()? {
            if worker.role() == WorkerRole::QueryNode {
                let row = keyspace::get(read, &worker.key)?;
                // A worker is only registered if its session could be read.
                sessions.push(row.and_then(|row| serde_json::from_slice(&row.value).ok()).unwrap_or_default());
            }
        }
        Ok(Self::of(&sessions))
    }

    fn of(sessions: &[Session]) -> Self {
        Versions {
            vector: common(sessions.iter().map(|session| session.index_engine_version)),
            scalar: common(sessions.iter().map(|session| session.scalar_index_engine_version)),
            non_encoding: !sessions.is_empty() && sessions.iter().all(|session| session.index_non_encoding),
        }
    }
}

/// Returns the oldest current version, within the range that all nodes can load.
fn common(ranges: impl Iterator<Item = Range> + Clone) -> i32 {
    let Some(current) = ranges.clone().map(|range| range.current).min() else { return 0 };
    let least = ranges.clone().map(|range| range.least).max().unwrap_or(0);
    // Older nodes do not report a maximum.
    let most = ranges.map(|range| range.most).filter(|most| *most > 0).min().unwrap_or(i32::MAX);
    current.max(least).min(most)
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
        let of = |texts: &[&str]| Versions::of(&texts.iter().map(|text| session(text)).collect::<Vec<_>>());
        assert_eq!(of(&[new, new]), Versions { vector: 8, scalar: 3, non_encoding: true });
        assert_eq!(of(&[new, old]), Versions { vector: 6, scalar: 0, non_encoding: false });
        assert_eq!(of(&[]), Versions::default());
    }
}
