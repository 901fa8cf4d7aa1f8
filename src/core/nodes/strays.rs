//! Processes of Milvus that call this node under another name. They wait for their coordinator before they register,
//! so only their calls show them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A process of another cluster may try an outdated address for a moment.
const INSISTS_FOR: Duration = Duration::from_secs(3);
const GONE_AFTER: Duration = Duration::from_secs(30);
const NAMES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 512;

#[derive(Debug, Default)]
pub struct StrayCallers {
    /// The clusters that refused calls have named.
    pub clusters: RepeatedNames,
    /// The folders of sessions in which callers have found no coordinator.
    pub session_folders: RepeatedNames,
}

impl StrayCallers {
    /// Takes any read of the key space.
    pub fn note_read(&self, key: &[u8], is_found: bool) {
        let folder = key.strip_suffix(b"mixcoord").filter(|folder| folder.ends_with(b"/session/"));
        let Some(folder) = folder.map(String::from_utf8_lossy) else { return };
        if is_found {
            self.session_folders.0.lock().remove(&*folder);
        } else {
            self.session_folders.note(&folder);
        }
    }
}

/// When each name was first and last seen.
#[derive(Debug, Default)]
pub struct RepeatedNames(Mutex<BTreeMap<String, Range<Instant>>>);

impl RepeatedNames {
    pub(super) fn note(&self, name: &str) {
        let (mut names, now) = (self.0.lock(), Instant::now());
        names.retain(|_, seen| seen.end.elapsed() < GONE_AFTER);
        if let Some(seen) = names.get_mut(name) {
            seen.end = now;
        } else if names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            names.insert(name.to_owned(), now..now);
        }
    }

    /// Returns those that keep coming.
    pub fn current(&self) -> Vec<String> {
        let insists = |seen: &Range<Instant>| seen.end - seen.start >= INSISTS_FOR && seen.end.elapsed() < GONE_AFTER;
        self.0.lock().iter().filter(|(_, seen)| insists(seen)).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_counts_while_it_keeps_looking_in_vain() {
        let strays = StrayCallers::default();
        let look =
            |root: &str, is_found| strays.note_read(format!("{root}/meta/session/mixcoord").as_bytes(), is_found);
        ["once", "lost", "early"].iter().for_each(|root| look(root, false));
        tokio::time::advance(INSISTS_FOR).await;
        ["lost", "early"].iter().for_each(|root| look(root, false));
        look("early", true);
        assert_eq!(strays.session_folders.current(), ["lost/meta/session/"]);
        tokio::time::advance(GONE_AFTER).await;
        assert!(strays.session_folders.current().is_empty());
    }
}
