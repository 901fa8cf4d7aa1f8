//! Reads the old cluster's keys at one revision, from its etcd or from an etcd snapshot file, and fences that etcd.

use std::collections::BTreeSet;
use std::path::Path;

use roost_migration::KvSource;
use roost_migration::fence::Fence;
use roost_migration::source::pages::{self, PageReader};
use roost_migration::source::{EtcdSnapshot, SortedKeys, SortedWriter};
use roost_state_machine::pb::etcd::api::RangeRequest;
use roost_state_machine::pb::etcd::kv::KeyValue;

use super::counter::ServerIdCounter;
use super::meter::ProgressMeter;
use super::{etcd_args, file_error, prefixes};
use crate::etcd::client::{EtcdCallError, EtcdClient};
use crate::exit::{CtlError, one_line};
use crate::output::{note, warn};

/// A running cluster's etcd compacts its history every few minutes, which aborts a read at an older revision.
const READ_ATTEMPTS: usize = 3;
/// Limits on the search for other root paths, which only feeds a hint in an error message.
const ROOTS_MAX: usize = 10;
const SEARCH_PAGES_MAX: usize = 50;
const SEARCH_PAGE_KEYS: i64 = 1000;
/// The path segment that follows the root path in the keys of Milvus' coordinators.
const META: &str = "/meta/";

pub struct ImportSource {
    pub keys: SortedKeys,
    pub description: String,
    /// Whether an import has fenced it. `keys` then has the counter that the fence has replaced.
    pub is_fenced: bool,
    /// `None` for a snapshot.
    etcd: Option<(EtcdClient, Baseline)>,
}

/// The state of etcd when it was read, used to detect later changes.
#[derive(Clone, Copy)]
struct Baseline {
    revision: i64,
    /// The number of keys below the root path that have no lease.
    unleased: u64,
}

impl ImportSource {
    pub async fn from_etcd(mut client: EtcdClient, root_path: &str) -> Result<Self, CtlError> {
        let description = client.describe();
        for _ in 0..READ_ATTEMPTS {
            let revision = etcd_args::fetch_header(&mut client, root_path).await?.revision;
            let (keys, base) = match read(&mut client, root_path, revision).await {
                Err(EtcdCallError::Compacted) => {
                    note(&format!("{description} has compacted revision {revision}; reading again"));
                    continue;
                }
                read => read?,
            };
            if !has_cluster(&keys, root_path) {
                return Err(no_cluster_error(&description, root_path, &search_roots(&mut client).await));
            }
            return ImportSource::new(keys, description, Some((client, base)), root_path);
        }
        Err(CtlError::Failed(format!("{description} compacts its history faster than it can be read: use --snapshot")))
    }

    pub fn from_snapshot(path: &Path, root_path: &str) -> Result<Self, CtlError> {
        let prefixes = prefixes(root_path);
        let meta_prefix = format!("{root_path}{META}");
        let mut roots = BTreeSet::new();
        let snapshot = EtcdSnapshot::read(path, &mut |key| {
            if roots.len() < ROOTS_MAX && !key.starts_with(meta_prefix.as_bytes()) {
                roots.extend(parse_root_path(key));
            }
            prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        });
        let EtcdSnapshot { keys, has_checksum, .. } = snapshot.map_err(|error| CtlError::io(path.display(), &error))?;
        let description = one_line(&format!("the snapshot {}", path.display()));
        if !has_cluster(&keys, root_path) {
            return Err(no_cluster_error(&description, root_path, &roots));
        }
        if !has_checksum {
            warn(&format!(
                "{description} has no checksum. A member's own database may lack the last writes, unless that member \
                 was up to date and has stopped cleanly"
            ));
        }
        ImportSource::new(keys, description, None, root_path)
    }

    fn new(
        keys: SortedKeys,
        description: String,
        etcd: Option<(EtcdClient, Baseline)>,
        root_path: &str,
    ) -> Result<Self, CtlError> {
        let counter_key = ServerIdCounter::new(root_path).key;
        let Some(fence) = keys.get(&counter_key).map_err(file_error)?.as_deref().and_then(Fence::decode) else {
            return Ok(ImportSource { keys, description, is_fenced: false, etcd });
        };
        // A repeated import must build the same batches.
        let mut unfenced = SortedWriter::new().map_err(file_error)?;
        for pair in keys.scan(b"") {
            let (key, value) = pair.map_err(file_error)?;
            let value = if key == counter_key { fence.counter().map(str::as_bytes) } else { Some(value.as_slice()) };
            value.map_or(Ok(()), |value| unfenced.put(&key, value)).map_err(file_error)?;
        }
        Ok(ImportSource { keys: unfenced.finish().map_err(file_error)?, description, is_fenced: true, etcd })
    }

    /// Keeps Milvus from starting on the etcd. Fails if one of its processes has started since the keys were read.
    pub async fn fence(&mut self, root_path: &str, digest: &[u8]) -> Result<(), CtlError> {
        let Some((client, _)) = self.etcd.as_mut().filter(|_| !self.is_fenced) else { return Ok(()) };
        let counter = ServerIdCounter::new(root_path);
        let value = self.keys.get(&counter.key).map_err(file_error)?;
        if counter.swap(client, value.as_deref(), &Fence::new(digest, value.as_deref()).encode()).await? {
            return Ok(());
        }
        let advice = "stop all processes of Milvus and repeat the command";
        Err(CtlError::Failed(format!("a process of Milvus has started on {}: {advice}", self.description)))
    }

    pub fn is_snapshot(&self) -> bool {
        self.etcd.is_none()
    }

    /// Fails if a key of the cluster was written or deleted after it was read.
    pub async fn check_unchanged(&mut self, root_path: &str) -> Result<(), CtlError> {
        let Some((client, base)) = &mut self.etcd else { return Ok(()) };
        let Some(change) = first_change(client, root_path, *base).await? else { return Ok(()) };
        Err(CtlError::Failed(format!(
            "{} has changed during the import ({change}), so the import stays open. Stop all processes of Milvus and \
             repeat the command",
            self.description
        )))
    }
}

async fn read(
    client: &mut EtcdClient,
    root_path: &str,
    revision: i64,
) -> Result<(SortedKeys, Baseline), EtcdCallError> {
    let to_error = |error| EtcdCallError::Failed(file_error(error));
    let mut keys = SortedWriter::new().map_err(to_error)?;
    let mut meter = ProgressMeter::new("keys read");
    let root_prefix = format!("{root_path}/");
    let mut unleased = 0;
    for prefix in prefixes(root_path) {
        let mut pages = PageReader::new(prefix.as_bytes(), None, revision);
        while let Some(rows) = pages.next(client).await? {
            rows.iter().try_for_each(|row| keys.put(&row.key, &row.value)).map_err(to_error)?;
            meter.add(rows.len());
            unleased += count_unleased(&rows, &root_prefix);
        }
    }
    Ok((keys.finish().map_err(to_error)?, Baseline { revision, unleased }))
}

/// Leased keys are not counted, because the leases of killed processes may expire at any time.
fn count_unleased(rows: &[KeyValue], prefix: &str) -> u64 {
    rows.iter().filter(|row| row.lease == 0 && row.key.starts_with(prefix.as_bytes())).count() as u64
}

/// Describes the first change under the root path. Woodpecker's prefix is not checked: other clusters may write to it,
/// and this cluster's processes cannot do so without a session under the root path.
async fn first_change(client: &mut EtcdClient, root_path: &str, base: Baseline) -> Result<Option<String>, CtlError> {
    if etcd_args::fetch_header(client, root_path).await?.revision == base.revision {
        return Ok(None);
    }
    let root_prefix = format!("{root_path}/");
    let mut pages = PageReader::new(root_prefix.as_bytes(), None, 0).without_values();
    let mut count = 0;
    while let Some(rows) = pages.next(client).await? {
        if let Some(row) = rows.iter().find(|row| row.mod_revision > base.revision) {
            return Ok(Some(format!("{} was written", row.key.escape_ascii())));
        }
        count += count_unleased(&rows, &root_prefix);
    }
    Ok((count != base.unleased).then(|| format!("it has {count} keys instead of {}", base.unleased)))
}

fn has_cluster(keys: &SortedKeys, root_path: &str) -> bool {
    keys.scan(format!("{root_path}{META}").as_bytes()).next().is_some()
}

fn parse_root_path(key: &[u8]) -> Option<String> {
    let (root_path, _) = str::from_utf8(key).ok()?.split_once(META)?;
    Some(root_path.to_owned())
}

/// Returns the root paths that a bounded scan finds. Ignores errors, because the account may lack the permission.
async fn search_roots(client: &mut EtcdClient) -> BTreeSet<String> {
    let mut roots = BTreeSet::new();
    let (key, range_end) = pages::prefix_range(b"");
    let mut request = RangeRequest { key, range_end, limit: SEARCH_PAGE_KEYS, keys_only: true, ..Default::default() };
    for _ in 0..SEARCH_PAGES_MAX {
        let rows = client.range(request.clone()).await.map(|response| response.kvs).unwrap_or_default();
        let Some(last) = rows.last() else { break };
        roots.extend(rows.iter().filter_map(|row| parse_root_path(&row.key)));
        request.key = match parse_root_path(&last.key) {
            Some(root_path) => pages::prefix_range(format!("{root_path}{META}").as_bytes()).1,
            None => pages::key_after(&last.key),
        };
    }
    roots
}

fn no_cluster_error(description: &str, root_path: &str, roots: &BTreeSet<String>) -> CtlError {
    let names: Vec<String> = roots.iter().take(ROOTS_MAX).map(|root| format!("{root:?}")).collect();
    let advice = if names.is_empty() {
        "no other root path was found".to_owned()
    } else {
        format!("set --root-path to Milvus' etcd.rootPath; found: {}", names.join(", "))
    };
    CtlError::Failed(format!("{description} has no keys of Milvus below the root path {root_path:?}: {advice}"))
}
