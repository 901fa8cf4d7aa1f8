//! The keys of the old cluster at one revision, from its etcd or from a snapshot file. The etcd is only read.

use std::collections::BTreeSet;
use std::path::Path;

use roost_core::pb::etcd::api::RangeRequest;
use roost_core::pb::etcd::kv::KeyValue;
use roost_migration::Keys;
use roost_migration::source::{Snapshot, SortedKeys, SortedWriter};

use super::meter::Meter;
use super::{etcd_args, of_file, prefixes};
use crate::etcd::pages::{self, Pages};
use crate::etcd::store::{Denied, Store};
use crate::exit::{Failure, one_line};
use crate::output::{note, warn};

/// The etcd of a running cluster compacts its history every few minutes, which ends a read.
const READ_ATTEMPTS: usize = 3;
/// Limits of the search for other root paths, which only serves a message.
const ROOTS_MAX: usize = 10;
const SEARCH_PAGES_MAX: usize = 50;
const SEARCH_PAGE_KEYS: i64 = 1000;
/// What follows a root path in the keys of Milvus' coordinators.
const META: &str = "/meta/";

pub struct Source {
    pub keys: SortedKeys,
    pub description: String,
    /// `None` for a snapshot.
    etcd: Option<(Store, Seen)>,
}

/// What a later look at the etcd is compared with.
#[derive(Clone, Copy)]
struct Seen {
    revision: i64,
    /// The number of keys below the root path that have no lease.
    lasting: u64,
}

impl Source {
    pub async fn of_etcd(mut store: Store, root_path: &str) -> Result<Self, Failure> {
        let description = store.describe();
        for _ in 0..READ_ATTEMPTS {
            let revision = etcd_args::header(&mut store, root_path).await?.revision;
            let (keys, seen) = match read(&mut store, root_path, revision).await {
                Err(Denied::Compacted) => {
                    note(&format!("{description} has compacted revision {revision}; reading again"));
                    continue;
                }
                read => read?,
            };
            if !has_cluster(&keys, root_path) {
                return Err(no_cluster(&description, root_path, &search_roots(&mut store).await));
            }
            return Ok(Source { keys, description, etcd: Some((store, seen)) });
        }
        Err(Failure::Failed(format!("{description} compacts its history faster than it can be read: use --snapshot")))
    }

    pub fn of_snapshot(path: &Path, root_path: &str) -> Result<Self, Failure> {
        let prefixes = prefixes(root_path);
        let own = format!("{root_path}{META}");
        let mut roots = BTreeSet::new();
        let snapshot = Snapshot::read(path, &mut |key| {
            if roots.len() < ROOTS_MAX && !key.starts_with(own.as_bytes()) {
                roots.extend(root_of(key));
            }
            prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        });
        let Snapshot { keys, has_checksum, .. } = snapshot.map_err(|error| Failure::io(path.display(), &error))?;
        let description = one_line(&format!("the snapshot {}", path.display()));
        if !has_cluster(&keys, root_path) {
            return Err(no_cluster(&description, root_path, &roots));
        }
        if !has_checksum {
            warn(&format!(
                "{description} has no checksum. A member's own database may lack the last writes, unless that member \
                 was up to date and has stopped cleanly"
            ));
        }
        Ok(Source { keys, description, etcd: None })
    }

    pub fn is_snapshot(&self) -> bool {
        self.etcd.is_none()
    }

    /// Fails if a key of the cluster was written or deleted after it was read.
    pub async fn check_unchanged(&mut self, root_path: &str) -> Result<(), Failure> {
        let Some((store, seen)) = &mut self.etcd else { return Ok(()) };
        let Some(change) = first_change(store, root_path, *seen).await? else { return Ok(()) };
        Err(Failure::Failed(format!(
            "{} has changed during the import ({change}), so the import stays open. Stop all processes of Milvus and \
             repeat the command",
            self.description
        )))
    }
}

async fn read(store: &mut Store, root_path: &str, revision: i64) -> Result<(SortedKeys, Seen), Denied> {
    let failed = |error| Denied::Failed(of_file(error));
    let mut keys = SortedWriter::new().map_err(failed)?;
    let mut meter = Meter::new("keys read");
    let own = format!("{root_path}/");
    let mut lasting = 0;
    for prefix in prefixes(root_path) {
        let mut pages = Pages::new(prefix.as_bytes(), None, revision);
        loop {
            let rows = pages.next(store).await?;
            if rows.is_empty() {
                break;
            }
            rows.iter().try_for_each(|row| keys.put(&row.key, &row.value)).map_err(failed)?;
            meter.add(rows.len());
            lasting += count_lasting(&rows, &own);
        }
    }
    Ok((keys.finish().map_err(failed)?, Seen { revision, lasting }))
}

/// The leases of killed processes may end at any time.
fn count_lasting(rows: &[KeyValue], prefix: &str) -> u64 {
    rows.iter().filter(|row| row.lease == 0 && row.key.starts_with(prefix.as_bytes())).count() as u64
}

/// Describes a change below the root path. Other clusters may write Woodpecker's folder meanwhile, but no process of
/// this one does so without a session.
async fn first_change(store: &mut Store, root_path: &str, seen: Seen) -> Result<Option<String>, Failure> {
    if etcd_args::header(store, root_path).await?.revision == seen.revision {
        return Ok(None);
    }
    let own = format!("{root_path}/");
    let mut pages = Pages::new(own.as_bytes(), None, 0).without_values();
    let mut found = 0;
    loop {
        let rows = pages.next(store).await?;
        if let Some(row) = rows.iter().find(|row| row.mod_revision > seen.revision) {
            return Ok(Some(format!("{} was written", row.key.escape_ascii())));
        }
        if rows.is_empty() {
            return Ok((found != seen.lasting).then(|| format!("it has {found} keys instead of {}", seen.lasting)));
        }
        found += count_lasting(&rows, &own);
    }
}

fn has_cluster(keys: &SortedKeys, root_path: &str) -> bool {
    keys.scan(format!("{root_path}{META}").as_bytes()).next().is_some()
}

fn root_of(key: &[u8]) -> Option<String> {
    let (root_path, _) = str::from_utf8(key).ok()?.split_once(META)?;
    Some(root_path.to_owned())
}

/// Returns the root paths that a short search finds. The account may have no right to search.
async fn search_roots(store: &mut Store) -> BTreeSet<String> {
    let mut roots = BTreeSet::new();
    let (key, range_end) = pages::bounds(b"");
    let mut request = RangeRequest { key, range_end, limit: SEARCH_PAGE_KEYS, keys_only: true, ..Default::default() };
    for _ in 0..SEARCH_PAGES_MAX {
        let rows = store.range(request.clone()).await.map(|answer| answer.kvs).unwrap_or_default();
        let Some(last) = rows.last() else { break };
        roots.extend(rows.iter().filter_map(|row| root_of(&row.key)));
        request.key = match root_of(&last.key) {
            Some(root_path) => pages::bounds(format!("{root_path}{META}").as_bytes()).1,
            None => pages::after(&last.key),
        };
    }
    roots
}

fn no_cluster(description: &str, root_path: &str, roots: &BTreeSet<String>) -> Failure {
    let named: Vec<String> = roots.iter().take(ROOTS_MAX).map(|root| format!("{root:?}")).collect();
    let advice = if named.is_empty() {
        "no other root path was found".to_owned()
    } else {
        format!("set --root-path to Milvus' etcd.rootPath; found: {}", named.join(", "))
    };
    Failure::Failed(format!("{description} has no keys of Milvus below the root path {root_path:?}: {advice}"))
}
