//! Writes an export to etcd in a way that prevents Milvus from starting on a partial export.
//!
//! The counter of server ids (`counter`) holds a guard string until all other keys are verified. The guard identifies
//! the attempt, and every transaction compares it, which fences off late writes from earlier attempts. An attempt
//! writes only the keys that differ, so it can resume any earlier attempt.

use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::try_join_all;
use roost_migration::KvSource;
use roost_migration::source::SortedKeys;
use roost_migration::source::pages::PageReader;
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::counter::ServerIdCounter;
use super::diff::{DiffScanner, KeyDiff};
use super::meter::ProgressMeter;
use super::{file_error, prefixes};
use crate::etcd::client::{EtcdCallError, EtcdClient};
use crate::exit::CtlError;
use crate::output::warn;

/// A guard consists of this prefix, the Roost cluster id and the attempt.
const GUARD_PREFIX: &str = "unfinished export of Roost cluster ";
/// etcd's defaults of `--max-txn-ops`, `--max-request-bytes` and `--quota-backend-bytes`.
const TXN_OPS_MAX: usize = 128;
const REQUEST_BYTES_MAX: usize = 3 << 19;
const QUOTA_BYTES: u64 = 2 << 30;
/// Bytes of keys and values in a transaction, unless a single key is larger.
const TXN_BYTES_MAX: usize = 1 << 20;
/// An upper bound on the size of a request beyond its key and value.
const REQUEST_OVERHEAD_BYTES: usize = 1024;
/// The approximate storage overhead per key in etcd's database.
const KEY_OVERHEAD_BYTES: u64 = 64;
/// Concurrent transactions share the fsyncs of etcd's WAL.
const TXNS_IN_FLIGHT: usize = 8;

/// The data that the target etcd already holds under the cluster's prefixes.
pub enum EtcdContent {
    Empty,
    /// An unfinished export. Holds its guard.
    Unfinished(Vec<u8>),
    /// Existing keys. Holds the first key.
    Keys(Vec<u8>),
}

pub struct ExportTarget<'a> {
    client: EtcdClient,
    pub root_path: &'a str,
    counter: ServerIdCounter,
}

impl<'a> ExportTarget<'a> {
    pub fn new(client: EtcdClient, root_path: &'a str) -> Self {
        ExportTarget { client, root_path, counter: ServerIdCounter::new(root_path) }
    }

    pub fn describe(&self) -> String {
        self.client.describe()
    }

    pub async fn content(&mut self) -> Result<EtcdContent, CtlError> {
        let counter = self.counter.get(&mut self.client).await?;
        if let Some(guard) = counter.filter(|value| value.starts_with(GUARD_PREFIX.as_bytes())) {
            return Ok(EtcdContent::Unfinished(guard));
        }
        for prefix in prefixes(self.root_path) {
            let rows = PageReader::new(prefix.as_bytes(), None, 0).without_values().next(&mut self.client).await?;
            if let Some(row) = rows.into_iter().flatten().next() {
                return Ok(EtcdContent::Keys(row.key));
            }
        }
        Ok(EtcdContent::Empty)
    }

    /// Returns the reason, if any, why etcd's existing content forbids an export from this Roost cluster.
    pub fn conflict(&self, content: &EtcdContent, cluster_id: &str) -> Option<String> {
        let existing = match content {
            EtcdContent::Empty => return None,
            EtcdContent::Unfinished(guard) if guard.starts_with(format!("{GUARD_PREFIX}{cluster_id} ").as_bytes()) => {
                return None;
            }
            EtcdContent::Unfinished(_) => "an unfinished export of another Roost cluster".to_owned(),
            EtcdContent::Keys(first) => format!("keys of this cluster, such as {}", first.escape_ascii()),
        };
        let prefixes = prefixes(self.root_path).join(" or ");
        Some(format!("{} has {existing}: name an etcd that has no key below {prefixes}", self.describe()))
    }

    /// Returns whether etcd has exactly these keys. Ignores the TSO and id bounds, which advance even when idle.
    pub async fn has_export(&self, keys: &SortedKeys) -> Result<bool, CtlError> {
        let is_bound = |key: &[u8]| key.ends_with(b"/gid/timestamp") || key.ends_with(b"/idTimestamp");
        let mut diffs = DiffScanner::new(self.client.clone(), self.root_path, keys);
        while let Some(diff) = diffs.next().await? {
            if !matches!(diff, KeyDiff::Changed((key, _)) if is_bound(&key)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Only warns, because etcd does not report all its limits. If `resuming`, etcd already holds some of the keys.
    pub async fn warn_about_limits(&mut self, keys: &SortedKeys, resuming: bool) -> Result<(), CtlError> {
        // The account may lack the permission to read the status.
        let status = self.client.status().await.unwrap_or_default();
        let used = if resuming { 0 } else { status.db_size_in_use.unsigned_abs() };
        if let Some(warning) = quota_warning(keys.count(), keys.bytes(), used, status.db_size_quota.unsigned_abs()) {
            warn(&warning);
        }
        for pair in keys.scan(b"") {
            let (key, value) = pair.map_err(file_error)?;
            let bytes = key.len() + value.len() + REQUEST_OVERHEAD_BYTES;
            if bytes > REQUEST_BYTES_MAX {
                warn(&format!("{} needs an etcd with --max-request-bytes of {bytes} or more", key.escape_ascii()));
            }
        }
        Ok(())
    }

    /// Writes and verifies all keys but the counter. Returns the guard.
    pub async fn write(
        &mut self,
        keys: &SortedKeys,
        content: &EtcdContent,
        cluster_id: &str,
    ) -> Result<Vec<u8>, CtlError> {
        let attempt = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let guard = format!("{GUARD_PREFIX}{cluster_id} ({attempt})").into_bytes();
        let previous = if let EtcdContent::Unfinished(previous) = content { Some(previous.as_slice()) } else { None };
        self.swap_counter(previous, &guard).await?;
        let mut diffs = DiffScanner::new(self.client.clone(), self.root_path, keys);
        let mut txns = TxnBatcher::default();
        let mut meter = ProgressMeter::new("keys written");
        while let Some(diff) = diffs.next().await? {
            if diff.key() != self.counter.key {
                txns.add(self.to_operation(diff)?);
            }
            if txns.full.len() >= TXNS_IN_FLIGHT {
                meter.add(self.commit(&guard, std::mem::take(&mut txns.full)).await?);
            }
        }
        txns.close();
        self.commit(&guard, txns.full).await?;
        self.verify(keys).await?;
        Ok(guard)
    }

    /// Returns the operation that removes a difference, and its size.
    fn to_operation(&self, diff: KeyDiff) -> Result<(Op, usize), CtlError> {
        match diff {
            KeyDiff::Missing((key, value)) | KeyDiff::Changed((key, value)) => {
                let bytes = key.len() + value.len();
                Ok((Op::RequestPut(PutRequest { key, value, ..PutRequest::default() }), bytes))
            }
            KeyDiff::Extra(key) if key.starts_with(format!("{}/", self.root_path).as_bytes()) => {
                let bytes = key.len();
                Ok((Op::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }), bytes))
            }
            KeyDiff::Extra(key) => Err(CtlError::Failed(format!(
                "{} has the key {}, which is no part of the export: delete it, unless another cluster owns it",
                self.describe(),
                key.escape_ascii()
            ))),
        }
    }

    /// Commits the transactions concurrently, each conditional on the guard. Returns the number of operations.
    async fn commit(&mut self, guard: &[u8], txns: Vec<Vec<RequestOp>>) -> Result<usize, CtlError> {
        let count = txns.iter().map(Vec::len).sum();
        let commits = txns.into_iter().map(|success| {
            let txn = TxnRequest { compare: vec![self.counter.compare(Some(guard))], success, failure: Vec::new() };
            let mut client = self.client.clone();
            async move { client.txn(txn).await.map(|succeeded| succeeded.then_some(client)) }
        });
        let clients = try_join_all(commits).await.map_err(|err| match err {
            EtcdCallError::TooLarge => {
                CtlError::Failed(format!("{} needs a larger --max-request-bytes", self.describe()))
            }
            err => err.into(),
        })?;
        for client in clients {
            // Keep the clone, which may have reconnected or renewed its token.
            self.client = client.ok_or_else(|| self.takeover_error())?;
        }
        Ok(count)
    }

    async fn verify(&self, keys: &SortedKeys) -> Result<(), CtlError> {
        let mut diffs = DiffScanner::new(self.client.clone(), self.root_path, keys);
        while let Some(diff) = diffs.next().await? {
            if diff.key() != self.counter.key {
                let key = diff.key().escape_ascii();
                return Err(CtlError::Failed(format!("another program has changed {key} in {}", self.describe())));
            }
        }
        Ok(())
    }

    /// Replaces the guard with the counter, after which Milvus can start.
    pub async fn release(&mut self, keys: &SortedKeys, guard: &[u8]) -> Result<(), CtlError> {
        let next_id = keys.get(&self.counter.key).map_err(file_error)?;
        let next_id = next_id.ok_or_else(|| CtlError::Failed("the export has no counter of server ids".to_owned()))?;
        self.swap_counter(Some(guard), &next_id).await
    }

    async fn swap_counter(&mut self, old: Option<&[u8]>, new: &[u8]) -> Result<(), CtlError> {
        if self.counter.swap(&mut self.client, old, new).await? { Ok(()) } else { Err(self.takeover_error()) }
    }

    fn takeover_error(&self) -> CtlError {
        CtlError::Failed(format!("another export or a process of Milvus writes into {}", self.describe()))
    }
}

/// Only etcd 3.6 reports its quota. Earlier versions report 0.
fn quota_warning(keys: u64, bytes: u64, used: u64, reported_quota: u64) -> Option<String> {
    // Add 50%, because database pages are not full, and Milvus needs space for its revision history.
    let needed = (bytes + keys * KEY_OVERHEAD_BYTES) / 2 * 3 + used;
    let quota = if reported_quota == 0 { QUOTA_BYTES } else { reported_quota };
    (needed > quota).then(|| {
        let needed = needed >> 20;
        let quota = quota >> 20;
        format!("the etcd needs about {needed} MiB: raise its --quota-backend-bytes if that is still {quota} MiB")
    })
}

/// Groups operations into transactions that any etcd accepts.
#[derive(Default)]
struct TxnBatcher {
    full: Vec<Vec<RequestOp>>,
    current: Vec<RequestOp>,
    current_bytes: usize,
}

impl TxnBatcher {
    fn add(&mut self, (operation, bytes): (Op, usize)) {
        if self.current.len() == TXN_OPS_MAX || self.current_bytes + bytes > TXN_BYTES_MAX {
            self.close();
        }
        self.current.push(RequestOp { request: Some(operation) });
        self.current_bytes += bytes;
    }

    fn close(&mut self) {
        if !self.current.is_empty() {
            self.full.push(std::mem::take(&mut self.current));
            self.current_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_stay_within_the_limits() {
        let mut txns = TxnBatcher::default();
        for bytes in
            [vec![1; 200], vec![TXN_BYTES_MAX, TXN_BYTES_MAX + 1, TXN_BYTES_MAX / 2, TXN_BYTES_MAX / 2]].concat()
        {
            txns.add((Op::RequestPut(PutRequest::default()), bytes));
        }
        txns.close();
        assert_eq!(txns.full.iter().map(Vec::len).collect::<Vec<_>>(), [128, 72, 1, 1, 2]);
    }

    #[test]
    fn a_small_quota_gets_a_warning() {
        assert_eq!(quota_warning(1_000_000, 1 << 30, 0, 0), None);
        assert!(quota_warning(1_000_000, 1 << 30, 1 << 30, 0).unwrap().contains("2048 MiB"));
        assert!(quota_warning(1_000_000, 2 << 30, 0, 0).is_some());
        assert_eq!(quota_warning(1_000_000, 2 << 30, 0, 8 << 30), None);
    }
}
