//! One copy: writes the source's keys at a pinned revision to the target, page by page, then compares both sides.

use std::path::PathBuf;
use std::time::Instant;

use super::super::confirm::confirm;
use super::super::exit::Failure;
use super::super::output::{note, warn};
use super::pages::{self, Digest, Pages};
use super::resume::Progress;
use super::store::{Denied, Store};
use super::{Copied, Options, whole};
use roost_core::pb::etcd::api::{PutRequest, RangeRequest, ResponseHeader};
use roost_core::pb::etcd::kv::KeyValue;
use std::time::Duration;

/// Puts in one transaction of a copy: fewer than the 128 operations that etcd accepts by default.
const CTL_COPY_TXN_OPERATIONS: usize = 100;
/// Bytes of keys and values in one transaction of a copy, unless a single row is larger. A request may have 1.5 MiB.
const CTL_COPY_TXN_BYTES: u64 = 1 << 20;
/// Keys that one request of `--overwrite` deletes.
const CTL_COPY_DELETED_AT_ONCE: i64 = 1000;
/// How often a copy reports its progress on stderr.
const CTL_COPY_PROGRESS_PERIOD: Duration = Duration::from_secs(1);

pub struct Copy {
    pub from: Store,
    pub to: Store,
    pub options: Options,
    pub state: PathBuf,
    pub yes: bool,
}

impl Copy {
    pub async fn run(mut self) -> Result<Copied, Failure> {
        let (source, total) = self.count(true).await?;
        let (target, target_keys) = self.count(false).await?;
        if source.cluster_id == target.cluster_id {
            return Err(Failure::Usage("source and target are the same cluster".to_owned()));
        }
        if !self.options.partial {
            whole::check(&mut self.from, &mut self.to, &self.options.prefix).await?;
        }
        let begun =
            Progress::begin(source.cluster_id, target.cluster_id, &self.options.prefix, source.revision, target_keys);
        if self.options.dry_run {
            return self.dry_run(begun, total).await;
        }
        let kept = if self.options.restart { None } else { Progress::load(&self.state)? };
        let resumed = kept.is_some();
        let mut progress = match kept {
            Some(kept) => self.resume(kept, &begun)?,
            None => self.begin(begun)?,
        };
        if resumed && !self.options.allow_changes {
            self.check_unchanged(&progress).await?;
        }
        if !progress.cleared {
            self.clear().await?;
            progress.cleared = true;
            progress.save(&self.state)?;
        }
        self.copy(&mut progress, total).await?;
        let hash = self.verify(&progress).await?;
        self.check_unchanged(&progress).await?;
        Progress::remove(&self.state)?;
        Ok(self.report(&progress, resumed, Some(hash)))
    }

    /// Returns the header and the number of keys under the prefix.
    async fn count(&mut self, source: bool) -> Result<(ResponseHeader, u64), Failure> {
        let (key, range_end) = pages::bounds(self.options.prefix.as_bytes());
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let store = if source { &mut self.from } else { &mut self.to };
        let answer = store.range(request).await?;
        let header = answer.header.ok_or_else(|| Failure::Failed(format!("{} sent no header", store.kind)))?;
        Ok((header, answer.count.unsigned_abs()))
    }

    fn begin(&self, begun: Progress) -> Result<Progress, Failure> {
        let (target, prefix, keys) = (self.to.describe(), &self.options.prefix, begun.target_keys_before);
        if keys > 0 && !self.options.overwrite {
            return Err(Failure::Failed(format!(
                "{target} has {keys} keys under '{prefix}'; with --overwrite they are deleted first"
            )));
        }
        if keys > 0 {
            confirm(self.yes, &format!("Delete {keys} keys under '{prefix}' of {target}?"))?;
        }
        begun.save(&self.state)?;
        Ok(begun)
    }

    /// Checks that the state file belongs to this copy.
    fn resume(&self, kept: Progress, begun: &Progress) -> Result<Progress, Failure> {
        let file = self.state.display();
        let same = kept.prefix == begun.prefix
            && kept.source_cluster == begun.source_cluster
            && kept.target_cluster == begun.target_cluster;
        if !same {
            return Err(Failure::Failed(format!(
                "{file} belongs to another copy (prefix '{}' at revision {}); choose another file with --state, or \
                 begin again with --restart",
                kept.prefix, kept.revision
            )));
        }
        note(&format!("resuming after {} keys at revision {} ({file})", kept.keys, kept.revision));
        Ok(kept)
    }

    /// Deletes the target's keys in batches, because one request may change only a limited number of keys.
    async fn clear(&mut self) -> Result<(), Failure> {
        let (key, end) = pages::bounds(self.options.prefix.as_bytes());
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: end.clone(),
                limit: CTL_COPY_DELETED_AT_ONCE,
                keys_only: true,
                ..RangeRequest::default()
            };
            let found = self.to.range(request).await?.kvs;
            let (Some(first), Some(last)) = (found.first(), found.last()) else { return Ok(()) };
            self.to.delete(first.key.clone(), pages::after(&last.key)).await?;
        }
    }

    async fn dry_run(mut self, mut progress: Progress, total: u64) -> Result<Copied, Failure> {
        let mut pages = self.pages(&progress);
        let mut meter = Meter::new(total);
        loop {
            let rows = pages.next(&mut self.from).await.map_err(|denied| self.source_lost(denied, &progress))?;
            if rows.is_empty() {
                return Ok(self.report(&progress, false, None));
            }
            tally(&mut progress, &rows);
            meter.tick(&progress);
        }
    }

    fn pages(&self, progress: &Progress) -> Pages {
        Pages::new(self.options.prefix.as_bytes(), progress.last_key().as_deref(), progress.revision)
    }

    async fn copy(&mut self, progress: &mut Progress, total: u64) -> Result<(), Failure> {
        let mut pages = self.pages(progress);
        let mut meter = Meter::new(total);
        loop {
            let rows = pages.next(&mut self.from).await.map_err(|denied| self.source_lost(denied, progress))?;
            let Some(last) = rows.last().map(|row| row.key.clone()) else { break };
            tally(progress, &rows);
            for batch in batches(rows) {
                self.to.put_all(batch).await?;
            }
            progress.reached(&last);
            progress.save(&self.state)?;
            meter.tick(progress);
        }
        note(&format!("{} keys copied; comparing", progress.keys));
        Ok(())
    }

    fn source_lost(&self, denied: Denied, progress: &Progress) -> Failure {
        match denied {
            Denied::Compacted if self.options.dry_run => Failure::Failed(format!(
                "{} compacted revision {} in the meantime: repeat the command",
                self.from.describe(),
                progress.revision
            )),
            Denied::Compacted => Failure::Failed(format!(
                "{} compacted revision {} after {} keys were copied: the copy cannot continue at that revision. Begin \
                 again with --restart --overwrite, and prevent compactions of the source until the copy is complete",
                self.from.describe(),
                progress.revision,
                progress.keys
            )),
            denied => denied.into(),
        }
    }

    /// Compares both sides and returns their common hash.
    async fn verify(&mut self, progress: &Progress) -> Result<String, Failure> {
        let prefix = self.options.prefix.clone().into_bytes();
        let source = Digest::of(&mut self.from, &prefix, progress.revision).await;
        let source = source.map_err(|denied| self.source_lost(denied, progress))?;
        let (now, _) = self.count(false).await?;
        let target = Digest::of(&mut self.to, &prefix, now.revision).await?;
        if (source.keys, source.hash()) == (target.keys, target.hash()) {
            return Ok(source.hash().to_hex().to_string());
        }
        Err(Failure::Failed(format!(
            "source and target differ after the copy: {} has {} keys at revision {} (BLAKE3 {}), {} has {} at \
             revision {} ({}). Was the target written to during the copy? Begin again with --restart --overwrite",
            self.from.describe(),
            source.keys,
            progress.revision,
            source.hash(),
            self.to.describe(),
            target.keys,
            now.revision,
            target.hash()
        )))
    }

    /// A copy of an earlier revision would start Milvus with keys that are older than its WAL.
    async fn check_unchanged(&mut self, progress: &Progress) -> Result<(), Failure> {
        let (now, _) = self.count(true).await?;
        if now.revision == progress.revision {
            return Ok(());
        }
        let prefix = self.options.prefix.clone().into_bytes();
        let copied = Digest::of(&mut self.from, &prefix, progress.revision).await;
        let copied = copied.map_err(|denied| self.source_lost(denied, progress))?;
        if Digest::of(&mut self.from, &prefix, now.revision).await?.hash() == copied.hash() {
            return Ok(());
        }
        let changed = format!("the source has changed since revision {}, and the copy lacks that", progress.revision);
        if self.options.allow_changes {
            warn(&changed);
            return Ok(());
        }
        Err(Failure::Failed(format!(
            "{changed}. Stop its writers, and begin again with --restart --overwrite. Or keep that revision with \
             --allow-changes"
        )))
    }

    fn report(&self, progress: &Progress, resumed: bool, blake3: Option<String>) -> Copied {
        Copied {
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

fn tally(progress: &mut Progress, rows: &[KeyValue]) {
    for row in rows {
        let (keys, bytes) = match row.lease {
            0 => (&mut progress.keys, &mut progress.bytes),
            _ => (&mut progress.leased_keys, &mut progress.leased_bytes),
        };
        *keys += 1;
        *bytes += pages::bytes_of(row);
    }
}

/// Splits the rows without a lease into transactions that any etcd accepts.
fn batches(rows: Vec<KeyValue>) -> Vec<Vec<PutRequest>> {
    let mut batches = Vec::new();
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for row in rows.into_iter().filter(|row| row.lease == 0) {
        let cost = pages::bytes_of(&row);
        let full = batch.len() >= CTL_COPY_TXN_OPERATIONS || bytes + cost > CTL_COPY_TXN_BYTES;
        if full && !batch.is_empty() {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += cost;
        batch.push(PutRequest { key: row.key, value: row.value, ..PutRequest::default() });
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

/// Reports the progress on stderr from time to time.
struct Meter {
    total: u64,
    reported: Instant,
}

impl Meter {
    fn new(total: u64) -> Self {
        Meter { total, reported: Instant::now() }
    }

    fn tick(&mut self, progress: &Progress) {
        if self.reported.elapsed() >= CTL_COPY_PROGRESS_PERIOD {
            self.reported = Instant::now();
            let read = progress.keys + progress.leased_keys;
            note(&format!("{read} of about {} keys, {} MiB", self.total, progress.bytes >> 20));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: u32, bytes: usize, lease: i64) -> KeyValue {
        KeyValue { key: key.to_be_bytes().to_vec(), value: vec![1; bytes], lease, ..KeyValue::default() }
    }

    #[test]
    fn transactions_are_bounded_and_only_leased_keys_are_left_out() {
        let large = CTL_COPY_TXN_BYTES as usize;
        let mut rows: Vec<KeyValue> = (0..250).map(|key| row(key, 10, i64::from(key == 7))).collect();
        rows.extend([row(1000, large / 2, 0), row(1001, large / 2, 0), row(1002, large + 5, 0), row(1003, 1, 0)]);
        let batches = batches(rows.clone());
        let put: Vec<&Vec<u8>> = batches.iter().flatten().map(|put| &put.key).collect();
        let wanted: Vec<&Vec<u8>> = rows.iter().filter(|row| row.lease == 0).map(|row| &row.key).collect();
        assert_eq!(put, wanted);
        for batch in &batches {
            let bytes: usize = batch.iter().map(|put| put.key.len() + put.value.len()).sum();
            assert!(!batch.is_empty() && batch.len() <= CTL_COPY_TXN_OPERATIONS);
            assert!(bytes as u64 <= CTL_COPY_TXN_BYTES || batch.len() == 1, "{bytes}");
        }
        let mut progress = Progress::begin(1, 2, "", 3, 0);
        tally(&mut progress, &rows);
        assert_eq!((progress.keys, progress.leased_keys, progress.leased_bytes), (253, 1, 14));
    }
}
