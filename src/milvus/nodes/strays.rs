//! Tracks Milvus processes that call this node with the wrong cluster name or root path. They wait for their
//! coordinator before they register, so their calls are the only sign of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::unknown_metadata::UnknownMetadata;

/// How long a name must recur before it is reported. A process of another cluster may briefly try a stale address.
const REPORT_AFTER: Duration = Duration::from_secs(3);
const EXPIRE_AFTER: Duration = Duration::from_secs(30);
const NAMES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 512;

#[derive(Debug, Default)]
pub struct StrayCallers {
    /// The cluster names sent by rejected calls.
    pub clusters: RepeatedNames,
    /// The session prefixes under which callers found no coordinator.
    pub session_prefixes: RepeatedNames,
    /// The metadata of accepted calls that Roost has ignored.
    pub metadata: UnknownMetadata,
}

impl StrayCallers {
    /// Records a key space read if it looks up a coordinator, and ignores all other reads.
    pub fn record_read(&self, key: &[u8], is_found: bool) {
        let prefix = key.strip_suffix(b"mixcoord").filter(|prefix| prefix.ends_with(b"/session/"));
        let Some(prefix) = prefix.map(String::from_utf8_lossy) else { return };
        if is_found {
            self.session_prefixes.0.lock().remove(&*prefix);
        } else {
            self.session_prefixes.record(&prefix);
        }
    }
}

/// When each name was first and last seen.
#[derive(Debug, Default)]
pub struct RepeatedNames(Mutex<BTreeMap<String, Range<Instant>>>);

impl RepeatedNames {
    pub(super) fn record(&self, name: &str) {
        let mut names = self.0.lock();
        let now = Instant::now();
        names.retain(|_, seen| seen.end.elapsed() < EXPIRE_AFTER);
        if let Some(seen) = names.get_mut(name) {
            seen.end = now;
        } else if names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            names.insert(name.to_owned(), now..now);
        }
    }

    /// Returns the names that have recurred for long enough and were seen recently.
    pub fn recurring(&self) -> Vec<String> {
        let recurs = |seen: &Range<Instant>| seen.end - seen.start >= REPORT_AFTER && seen.end.elapsed() < EXPIRE_AFTER;
        self.0.lock().iter().filter(|(_, seen)| recurs(seen)).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_is_reported_while_its_lookups_keep_failing() {
        let strays = StrayCallers::default();
        let lookup =
            |root: &str, is_found| strays.record_read(format!("{root}/meta/session/mixcoord").as_bytes(), is_found);
        for root in ["once", "lost", "early"] {
            lookup(root, false);
        }
        tokio::time::advance(REPORT_AFTER).await;
        for root in ["lost", "early"] {
            lookup(root, false);
        }
        lookup("early", true);
        assert_eq!(strays.session_prefixes.recurring(), ["lost/meta/session/"]);
        tokio::time::advance(EXPIRE_AFTER).await;
        assert!(strays.session_prefixes.recurring().is_empty());
    }
}
