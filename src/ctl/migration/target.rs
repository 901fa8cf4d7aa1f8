//! Writes an export into an etcd, so that Milvus cannot start on a part of it.
//!
//! Each process of Milvus first takes a server id from a counter, and waits while that is no number. The counter
//! therefore holds a text until all other keys are verified. This guard names the attempt, and each write compares it,
//! so a late write of an earlier attempt has no effect. An attempt writes only what differs, so it continues any other.

use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::try_join_all;
use roost_core::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_core::pb::etcd::api::request_op::Request as Op;
use roost_core::pb::etcd::api::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use roost_core::state::worker;
use roost_migration::Keys;
use roost_migration::source::SortedKeys;

use super::differences::{Difference, Differences};
use super::meter::Meter;
use super::{of_file, prefixes};
use crate::etcd::pages::Pages;
use crate::etcd::store::{Denied, Store};
use crate::exit::Failure;
use crate::output::warn;

/// The beginning of a guard. The id of Roost's cluster and the attempt follow.
const GUARD: &str = "unfinished export of Roost cluster ";
/// etcd's defaults of `--max-txn-ops`, `--max-request-bytes` and `--quota-backend-bytes`.
const TXN_OPERATIONS: usize = 128;
const REQUEST_BYTES: usize = 3 << 19;
const QUOTA_BYTES: u64 = 2 << 30;
/// Bytes of keys and values in a transaction, unless a single key is larger.
const TXN_BYTES: usize = 1 << 20;
/// What a request has in addition to one key and its value, at most.
const REQUEST_OVERHEAD_BYTES: usize = 1024;
/// What etcd's database stores with each key, about.
const KEY_OVERHEAD_BYTES: u64 = 64;
/// Transactions in flight, which share the syncs of etcd's log.
const TXNS_AT_ONCE: usize = 8;

/// What an etcd has of a cluster.
pub enum Content {
    Nothing,
    /// With its guard.
    Unfinished(Vec<u8>),
    /// With the first one.
    Keys(Vec<u8>),
}

pub struct Etcd<'a> {
    store: Store,
    pub root_path: &'a str,
    /// The key of the counter of server ids.
    counter: Vec<u8>,
}

impl<'a> Etcd<'a> {
    pub fn new(store: Store, root_path: &'a str) -> Self {
        Etcd { store, root_path, counter: worker::counter_key(&worker::folder(root_path)) }
    }

    pub fn describe(&self) -> String {
        self.store.describe()
    }

    pub async fn content(&mut self) -> Result<Content, Failure> {
        if let Some(guard) = self.counter_value().await?.filter(|value| value.starts_with(GUARD.as_bytes())) {
            return Ok(Content::Unfinished(guard));
        }
        for prefix in prefixes(self.root_path) {
            let rows = Pages::new(prefix.as_bytes(), None, 0).without_values().next(&mut self.store).await?;
            if let Some(row) = rows.into_iter().next() {
                return Ok(Content::Keys(row.key));
            }
        }
        Ok(Content::Nothing)
    }

    async fn counter_value(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let request = RangeRequest { key: self.counter.clone(), ..RangeRequest::default() };
        Ok(self.store.range(request).await?.kvs.pop().map(|row| row.value))
    }

    /// Returns why the Roost cluster with this id must not write here.
    pub fn obstacle(&self, content: &Content, cluster_id: &str) -> Option<String> {
        let found = match content {
            Content::Nothing => return None,
            Content::Unfinished(guard) if guard.starts_with(format!("{GUARD}{cluster_id} ").as_bytes()) => return None,
            Content::Unfinished(_) => "an unfinished export of another Roost cluster".to_owned(),
            Content::Keys(first) => format!("keys of this cluster, such as {}", first.escape_ascii()),
        };
        let prefixes = prefixes(self.root_path).join(" or ");
        Some(format!("{} has {found}: name an etcd that has no key below {prefixes}", self.describe()))
    }

    /// Returns whether the etcd has exactly these keys. The bounds of timestamps and ids move in an idle cluster too.
    pub async fn has_export(&self, keys: &SortedKeys) -> Result<bool, Failure> {
        let is_bound = |key: &[u8]| key.ends_with(b"/gid/timestamp") || key.ends_with(b"/idTimestamp");
        let mut differences = Differences::new(self.store.clone(), self.root_path, keys);
        while let Some(difference) = differences.next().await? {
            if !matches!(difference, Difference::Changed((key, _)) if is_bound(&key)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Only warns, because an etcd does not tell its limits. One that is `begun` has a part of the keys.
    pub async fn warn_of_limits(&mut self, keys: &SortedKeys, begun: bool) -> Result<(), Failure> {
        // The account may have no right to the status.
        let status = self.store.status().await.unwrap_or_default();
        let used = if begun { 0 } else { status.db_size_in_use.unsigned_abs() };
        if let Some(warning) = quota_warning(keys.count(), keys.bytes(), used, status.db_size_quota.unsigned_abs()) {
            warn(&warning);
        }
        for pair in keys.scan(b"") {
            let (key, value) = pair.map_err(of_file)?;
            let bytes = key.len() + value.len() + REQUEST_OVERHEAD_BYTES;
            if bytes > REQUEST_BYTES {
                warn(&format!("{} needs an etcd with --max-request-bytes of {bytes} or more", key.escape_ascii()));
            }
        }
        Ok(())
    }

    /// Writes and verifies all keys but the counter. Returns the guard.
    pub async fn write(&mut self, keys: &SortedKeys, found: &Content, cluster_id: &str) -> Result<Vec<u8>, Failure> {
        let attempt = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let guard = format!("{GUARD}{cluster_id} ({attempt})").into_bytes();
        let earlier = if let Content::Unfinished(earlier) = found { Some(earlier.as_slice()) } else { None };
        self.swap_counter(earlier, &guard).await?;
        let mut differences = Differences::new(self.store.clone(), self.root_path, keys);
        let mut txns = Txns::default();
        let mut meter = Meter::new("keys written");
        while let Some(difference) = differences.next().await? {
            if difference.key() != self.counter {
                txns.add(self.operation(difference)?);
            }
            if txns.full.len() >= TXNS_AT_ONCE {
                meter.add(self.commit(&guard, std::mem::take(&mut txns.full)).await?);
            }
        }
        txns.close();
        self.commit(&guard, txns.full).await?;
        self.verify(keys).await?;
        Ok(guard)
    }

    /// Returns the operation that removes a difference, and its size.
    fn operation(&self, difference: Difference) -> Result<(Op, usize), Failure> {
        match difference {
            Difference::Missing((key, value)) | Difference::Changed((key, value)) => {
                let bytes = key.len() + value.len();
                Ok((Op::RequestPut(PutRequest { key, value, ..PutRequest::default() }), bytes))
            }
            Difference::Surplus(key) if key.starts_with(format!("{}/", self.root_path).as_bytes()) => {
                let bytes = key.len();
                Ok((Op::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }), bytes))
            }
            Difference::Surplus(key) => Err(Failure::Failed(format!(
                "{} has the key {}, which is no part of the export: delete it, unless another cluster owns it",
                self.describe(),
                key.escape_ascii()
            ))),
        }
    }

    /// Returns the number of operations.
    async fn commit(&mut self, guard: &[u8], txns: Vec<Vec<RequestOp>>) -> Result<usize, Failure> {
        let count = txns.iter().map(Vec::len).sum();
        let commits = txns.into_iter().map(|success| {
            let txn = TxnRequest { compare: vec![self.counter_is(Some(guard))], success, failure: Vec::new() };
            let mut store = self.store.clone();
            async move { store.txn(txn).await.map(|held| held.then_some(store)) }
        });
        let stores = try_join_all(commits).await.map_err(|denied| match denied {
            Denied::TooLarge => Failure::Failed(format!("{} needs a larger --max-request-bytes", self.describe())),
            denied => denied.into(),
        })?;
        for store in stores {
            // It may have a new connection or a new token.
            self.store = store.ok_or_else(|| self.taken_over())?;
        }
        Ok(count)
    }

    async fn verify(&self, keys: &SortedKeys) -> Result<(), Failure> {
        let mut differences = Differences::new(self.store.clone(), self.root_path, keys);
        while let Some(difference) = differences.next().await? {
            if difference.key() != self.counter {
                let key = difference.key().escape_ascii();
                return Err(Failure::Failed(format!("another program has changed {key} in {}", self.describe())));
            }
        }
        Ok(())
    }

    /// Replaces the guard with the counter, after which Milvus can start.
    pub async fn release(&mut self, keys: &SortedKeys, guard: &[u8]) -> Result<(), Failure> {
        let next_id = keys.get(&self.counter).map_err(of_file)?;
        let next_id = next_id.ok_or_else(|| Failure::Failed("the export has no counter of server ids".to_owned()))?;
        self.swap_counter(Some(guard), &next_id).await
    }

    async fn swap_counter(&mut self, old: Option<&[u8]>, new: &[u8]) -> Result<(), Failure> {
        let put = PutRequest { key: self.counter.clone(), value: new.to_vec(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Op::RequestPut(put)) }];
        let txn = TxnRequest { compare: vec![self.counter_is(old)], success, failure: Vec::new() };
        // The answer to a first attempt may have been lost.
        if self.store.txn(txn).await? || self.counter_value().await?.as_deref() == Some(new) {
            return Ok(());
        }
        Err(self.taken_over())
    }

    fn counter_is(&self, value: Option<&[u8]>) -> Compare {
        let (target, expected) = match value {
            Some(value) => (CompareTarget::Value, TargetUnion::Value(value.to_vec())),
            None => (CompareTarget::Version, TargetUnion::Version(0)),
        };
        Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: self.counter.clone(),
            target_union: Some(expected),
            range_end: Vec::new(),
        }
    }

    fn taken_over(&self) -> Failure {
        Failure::Failed(format!("another export or a process of Milvus writes into {}", self.describe()))
    }
}

/// Only etcd 3.6 tells its quota. Earlier ones report 0.
fn quota_warning(keys: u64, bytes: u64, used: u64, told_quota: u64) -> Option<String> {
    // Pages are not full, and Milvus needs room for its history.
    let needed = (bytes + keys * KEY_OVERHEAD_BYTES) / 2 * 3 + used;
    let quota = if told_quota == 0 { QUOTA_BYTES } else { told_quota };
    (needed > quota).then(|| {
        let (needed, quota) = (needed >> 20, quota >> 20);
        format!("the etcd needs about {needed} MiB: raise its --quota-backend-bytes if that is still {quota} MiB")
    })
}

/// Groups operations into transactions that any etcd accepts.
#[derive(Default)]
struct Txns {
    full: Vec<Vec<RequestOp>>,
    open: Vec<RequestOp>,
    open_bytes: usize,
}

impl Txns {
    fn add(&mut self, (operation, bytes): (Op, usize)) {
        if self.open.len() == TXN_OPERATIONS || self.open_bytes + bytes > TXN_BYTES {
            self.close();
        }
        self.open.push(RequestOp { request: Some(operation) });
        self.open_bytes += bytes;
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.full.push(std::mem::take(&mut self.open));
            self.open_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_stay_within_the_limits() {
        let mut txns = Txns::default();
        for bytes in [vec![1; 200], vec![TXN_BYTES, TXN_BYTES + 1, TXN_BYTES / 2, TXN_BYTES / 2]].concat() {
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
