//! Copies the source's keys at a pinned revision to the target, page by page, and then compares both sides.

use std::path::PathBuf;
use std::time::Duration;
use std::time::Instant;

use roost_migration::source::pages::{self, PageReader};
use roost_state_machine::pb::etcd::api::{PutRequest, RangeRequest, ResponseHeader};
use roost_state_machine::pb::etcd::kv::KeyValue;

use super::super::confirm::confirm;
use super::super::exit::CtlError;
use super::super::output::{note, warn};
use super::client::{EtcdCallError, EtcdClient};
use super::digest::RangeDigest;
use super::resume::CopyProgress;
use super::{CopyOptions, CopyReport, completeness};

/// Maximum puts per transaction: fewer than the 128 operations that etcd accepts by default.
const TXN_OPS_MAX: usize = 100;
/// Maximum key and value bytes per transaction, unless a single pair is larger. etcd's request limit is 1.5 MiB.
const TXN_BYTES_MAX: u64 = 1 << 20;
/// The number of keys that `--overwrite` deletes per request.
const DELETE_BATCH_KEYS: i64 = 1000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub struct EtcdCopier {
    pub from: EtcdClient,
    pub to: EtcdClient,
    pub options: CopyOptions,
    pub state_file: PathBuf,
    pub yes: bool,
}

impl EtcdCopier {
    pub async fn run(mut self) -> Result<CopyReport, CtlError> {
        let (source, total) = self.count(true).await?;
        let (target, target_keys) = self.count(false).await?;
        if source.cluster_id == target.cluster_id {
            return Err(CtlError::Usage("source and target are the same cluster".to_owned()));
        }
        // `--partial` allows a copy that lacks Milvus' catalog or Woodpecker's keys.
        if !self.options.partial {
            completeness::ensure_no_metadata_omitted(&mut self.from, &mut self.to, &self.options.prefix).await?;
        }
        let initial =
            CopyProgress::new(source.cluster_id, target.cluster_id, &self.options.prefix, source.revision, target_keys);
        if self.options.dry_run {
            return self.dry_run(initial, total).await;
        }
        let saved = if self.options.restart { None } else { CopyProgress::load(&self.state_file)? };
        let resumed = saved.is_some();
        let mut progress = match saved {
            Some(saved) => self.resume(saved, &initial)?,
            None => self.begin(initial)?,
        };
        if resumed && !self.options.allow_changes {
            self.check_unchanged(&progress).await?;
        }
        if !progress.cleared {
            self.clear().await?;
            progress.cleared = true;
            progress.save(&self.state_file)?;
        }
        self.copy(&mut progress, total).await?;
        let hash = self.verify(&progress).await?;
        self.check_unchanged(&progress).await?;
        CopyProgress::remove(&self.state_file)?;
        Ok(self.report(&progress, resumed, Some(hash)))
    }

    /// Returns the response header and the number of keys under the prefix, on the source or on the target.
    async fn count(&mut self, on_source: bool) -> Result<(ResponseHeader, u64), CtlError> {
        let (key, range_end) = pages::prefix_range(self.options.prefix.as_bytes());
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let store = if on_source { &mut self.from } else { &mut self.to };
        let response = store.range(request).await?;
        let header = response.header.ok_or_else(|| CtlError::Failed(format!("{} sent no header", store.kind)))?;
        Ok((header, response.count.unsigned_abs()))
    }

    fn begin(&self, initial: CopyProgress) -> Result<CopyProgress, CtlError> {
        let target = self.to.describe();
        let prefix = &self.options.prefix;
        let keys = initial.target_keys_before;
        if keys > 0 && !self.options.overwrite {
            return Err(CtlError::Failed(format!(
                "{target} has {keys} keys under '{prefix}'; with --overwrite they are deleted first"
            )));
        }
        if keys > 0 {
            confirm(self.yes, &format!("Delete {keys} keys under '{prefix}' of {target}?"))?;
        }
        initial.save(&self.state_file)?;
        Ok(initial)
    }

    /// Checks that the state file belongs to this copy.
    fn resume(&self, saved: CopyProgress, initial: &CopyProgress) -> Result<CopyProgress, CtlError> {
        let file = self.state_file.display();
        let same = saved.prefix == initial.prefix
            && saved.source_cluster == initial.source_cluster
            && saved.target_cluster == initial.target_cluster;
        if !same {
            return Err(CtlError::Failed(format!(
                "{file} belongs to another copy (prefix '{}' at revision {}); choose another file with --state, or \
                 begin again with --restart",
                saved.prefix, saved.revision
            )));
        }
        note(&format!("resuming after {} keys at revision {} ({file})", saved.keys, saved.revision));
        Ok(saved)
    }

    /// Deletes the target's keys in batches, because one request may change only a limited number of keys.
    async fn clear(&mut self) -> Result<(), CtlError> {
        let (key, end) = pages::prefix_range(self.options.prefix.as_bytes());
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: end.clone(),
                limit: DELETE_BATCH_KEYS,
                keys_only: true,
                ..RangeRequest::default()
            };
            let kvs = self.to.range(request).await?.kvs;
            let (Some(first), Some(last)) = (kvs.first(), kvs.last()) else { return Ok(()) };
            self.to.delete(first.key.clone(), pages::key_after(&last.key)).await?;
        }
    }

    async fn dry_run(mut self, mut progress: CopyProgress, total: u64) -> Result<CopyReport, CtlError> {
        let mut pages = self.pages(&progress);
        let mut meter = ProgressPrinter::new(total);
        while let Some(kvs) = pages.next(&mut self.from).await.map_err(|err| self.source_error(err, &progress))? {
            count_kvs(&mut progress, &kvs);
            meter.tick(&progress);
        }
        Ok(self.report(&progress, false, None))
    }

    fn pages(&self, progress: &CopyProgress) -> PageReader {
        PageReader::new(self.options.prefix.as_bytes(), progress.last_key().as_deref(), progress.revision)
    }

    async fn copy(&mut self, progress: &mut CopyProgress, total: u64) -> Result<(), CtlError> {
        let mut pages = self.pages(progress);
        let mut meter = ProgressPrinter::new(total);
        while let Some(kvs) = pages.next(&mut self.from).await.map_err(|err| self.source_error(err, progress))? {
            let Some(last) = kvs.last().map(|kv| kv.key.clone()) else { break };
            count_kvs(progress, &kvs);
            for batch in batches(kvs) {
                self.to.put_all(batch).await?;
            }
            progress.set_last_key(&last);
            progress.save(&self.state_file)?;
            meter.tick(progress);
        }
        note(&format!("{} keys copied; comparing", progress.keys));
        Ok(())
    }

    fn source_error(&self, err: EtcdCallError, progress: &CopyProgress) -> CtlError {
        match err {
            EtcdCallError::Compacted if self.options.dry_run => CtlError::Failed(format!(
                "{} compacted revision {} in the meantime: repeat the command",
                self.from.describe(),
                progress.revision
            )),
            EtcdCallError::Compacted => CtlError::Failed(format!(
                "{} compacted revision {} after {} keys were copied: the copy cannot continue at that revision. Begin \
                 again with --restart --overwrite, and prevent compactions of the source until the copy is complete",
                self.from.describe(),
                progress.revision,
                progress.keys
            )),
            err => err.into(),
        }
    }

    /// Compares both sides and returns their common hash.
    async fn verify(&mut self, progress: &CopyProgress) -> Result<String, CtlError> {
        let prefix = self.options.prefix.clone().into_bytes();
        let source = RangeDigest::compute(&mut self.from, &prefix, progress.revision).await;
        let source = source.map_err(|err| self.source_error(err, progress))?;
        let (current, _) = self.count(false).await?;
        let target = RangeDigest::compute(&mut self.to, &prefix, current.revision).await?;
        if (source.keys, source.hash()) == (target.keys, target.hash()) {
            return Ok(source.hash().to_hex().to_string());
        }
        Err(CtlError::Failed(format!(
            "source and target differ after the copy: {} has {} keys at revision {} (BLAKE3 {}), {} has {} at \
             revision {} ({}). Was the target written to during the copy? Begin again with --restart --overwrite",
            self.from.describe(),
            source.keys,
            progress.revision,
            source.hash(),
            self.to.describe(),
            target.keys,
            current.revision,
            target.hash()
        )))
    }

    /// Checks that the source is unchanged: a stale copy would start Milvus with keys that are older than its WAL.
    async fn check_unchanged(&mut self, progress: &CopyProgress) -> Result<(), CtlError> {
        let (current, _) = self.count(true).await?;
        if current.revision == progress.revision {
            return Ok(());
        }
        let prefix = self.options.prefix.clone().into_bytes();
        let copied = RangeDigest::compute(&mut self.from, &prefix, progress.revision).await;
        let copied = copied.map_err(|err| self.source_error(err, progress))?;
        if RangeDigest::compute(&mut self.from, &prefix, current.revision).await?.hash() == copied.hash() {
            return Ok(());
        }
        let message = format!("the source has changed since revision {}, and the copy lacks that", progress.revision);
        if self.options.allow_changes {
            warn(&message);
            return Ok(());
        }
        Err(CtlError::Failed(format!(
            "{message}. Stop its writers, and begin again with --restart --overwrite. Or keep that revision with \
             --allow-changes"
        )))
    }

    fn report(&self, progress: &CopyProgress, resumed: bool, blake3: Option<String>) -> CopyReport {
        CopyReport {
            from: self.from.describe(),
            to: self.to.describe(),
            prefix: self.options.prefix.clone(),
            revision: progress.revision,
            keys: progress.keys,
            bytes: progress.bytes,
            leased_keys_left_out: progress.leased_keys,
            leased_bytes_left_out: progress.leased_bytes,
            target_keys_before: progress.target_keys_before,
            dry_run: self.options.dry_run,
            resumed,
            blake3,
        }
    }
}

fn count_kvs(progress: &mut CopyProgress, kvs: &[KeyValue]) {
    for kv in kvs {
        let (keys, bytes) = match kv.lease {
            0 => (&mut progress.keys, &mut progress.bytes),
            _ => (&mut progress.leased_keys, &mut progress.leased_bytes),
        };
        *keys += 1;
        *bytes += pages::kv_size(kv);
    }
}

/// Splits the unleased keys into transactions that stay within etcd's default limits.
fn batches(kvs: Vec<KeyValue>) -> Vec<Vec<PutRequest>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for kv in kvs.into_iter().filter(|kv| kv.lease == 0) {
        let cost = pages::kv_size(&kv);
        let full = batch.len() >= TXN_OPS_MAX || bytes + cost > TXN_BYTES_MAX;
        if full && !batch.is_empty() {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += cost;
        batch.push(PutRequest { key: kv.key, value: kv.value, ..PutRequest::default() });
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

struct ProgressPrinter {
    total: u64,
    reported_at: Instant,
}

impl ProgressPrinter {
    fn new(total: u64) -> Self {
        ProgressPrinter { total, reported_at: Instant::now() }
    }

    fn tick(&mut self, progress: &CopyProgress) {
        if self.reported_at.elapsed() >= PROGRESS_INTERVAL {
            self.reported_at = Instant::now();
            let read = progress.keys + progress.leased_keys;
            note(&format!("{read} of about {} keys, {} MiB", self.total, progress.bytes >> 20));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_value(key: u32, bytes: usize, lease: i64) -> KeyValue {
        KeyValue { key: key.to_be_bytes().to_vec(), value: vec![1; bytes], lease, ..KeyValue::default() }
    }

    #[test]
    fn transactions_are_bounded_and_only_leased_keys_are_left_out() {
        let large = TXN_BYTES_MAX as usize;
        let mut kvs: Vec<KeyValue> = (0..250).map(|key| key_value(key, 10, i64::from(key == 7))).collect();
        kvs.extend([
            key_value(1000, large / 2, 0),
            key_value(1001, large / 2, 0),
            key_value(1002, large + 5, 0),
            key_value(1003, 1, 0),
        ]);
        let batches = batches(kvs.clone());
        let put: Vec<&Vec<u8>> = batches.iter().flatten().map(|put| &put.key).collect();
        let expected: Vec<&Vec<u8>> = kvs.iter().filter(|kv| kv.lease == 0).map(|kv| &kv.key).collect();
        assert_eq!(put, expected);
        for batch in &batches {
            let bytes: usize = batch.iter().map(|put| put.key.len() + put.value.len()).sum();
            assert!(!batch.is_empty() && batch.len() <= TXN_OPS_MAX);
            assert!(bytes as u64 <= TXN_BYTES_MAX || batch.len() == 1, "{bytes}");
        }
        let mut progress = CopyProgress::new(1, 2, "", 3, 0);
        count_kvs(&mut progress, &kvs);
        assert_eq!((progress.keys, progress.leased_keys, progress.leased_bytes), (253, 1, 14));
    }
}
