//! Lifecycle steps that read and write keys and rows, and the operator steps that affect rows.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use prost::Message;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use roost_state_machine::pb::internal::{ImportFile, ImportRequestInternal};
use roost_state_machine::pb::milvus::{AddCollectionFieldRequest, HasCollectionRequest, TruncateCollectionRequest};
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::pb::sim::{Knobs, Power, WriteRequest};
use tokio::time::{Instant, sleep, timeout};

use super::checks::{Promise, RETRY_DELAY, insist};
use super::runner::is_simulated;
use super::site::Site;
use super::world::{STREAMING_NODES, TrackedBackup, World};
use crate::support::client::{Client, channel, check_status, with_timeout};
use crate::support::ports::Addresses;
use crate::workload::rows::COLLECTION;

const KEY_BATCH: i64 = 100;
const ROW_BATCH: i64 = 200;
/// Each write fills one RocksDB write buffer, at the size that the test configures.
const FILLER_WRITES: usize = 3;
const FILLER_BYTES: usize = 1 << 20;
const LOST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const STALL_US: i64 = 15_000;
const RACES_MAX: usize = 100;
const RACE_DURATION: Duration = Duration::from_secs(8);

pub struct SubmittedImport {
    job_id: String,
    keys: Vec<i64>,
}

pub fn put_op(key: &str, value: Vec<u8>) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(PutRequest { key: key.into(), value, ..Default::default() })) }
}

async fn transact(addrs: &Addresses, txn: TxnRequest) -> Result<(), String> {
    with_timeout(KvClient::new(channel(&addrs.client)).txn(txn)).await.map(drop).map_err(|error| format!("{error:?}"))
}

/// Writes a key that the model does not track.
pub async fn write_untracked(addrs: &Addresses) -> Result<(), String> {
    transact(addrs, TxnRequest { success: vec![put_op("aside", vec![0; 100])], ..Default::default() }).await
}

pub async fn read_keys(addrs: &Addresses) -> Result<BTreeSet<String>, String> {
    let range = RangeRequest { key: "key/".into(), range_end: "key0".into(), ..Default::default() };
    let found =
        with_timeout(KvClient::new(channel(&addrs.client)).range(range)).await.map_err(|err| format!("{err:?}"))?;
    Ok(found.kvs.iter().map(|row| String::from_utf8_lossy(&row.key).into_owned()).collect())
}

impl Site {
    /// Retries until it succeeds, so `txn` must be idempotent.
    pub async fn commit(&self, txn: TxnRequest) -> Result<()> {
        insist(Promise::Progress, async || transact(&self.any_healthy(), txn.clone()).await).await
    }
}

impl World<'_> {
    pub async fn put(&mut self) -> Result<()> {
        let keys: Vec<String> = self.model.next_numbers(KEY_BATCH).iter().map(|key| format!("key/{key:08}")).collect();
        let success = keys.iter().map(|key| put_op(key, b"value".to_vec())).collect();
        self.site.commit(TxnRequest { success, ..Default::default() }).await?;
        self.model.keys.extend(keys);
        self.check_keys().await
    }

    pub async fn delete_keys(&mut self) -> Result<()> {
        let keys: Vec<String> = self.model.keys.iter().step_by(3).take(50).cloned().collect();
        let delete = |key: &String| DeleteRangeRequest { key: key.as_str().into(), ..Default::default() };
        let success = keys.iter().map(|key| RequestOp { request: Some(Request::RequestDeleteRange(delete(key))) });
        self.site.commit(TxnRequest { success: success.collect(), ..Default::default() }).await?;
        self.model.keys.retain(|key| !keys.contains(key));
        self.check_keys().await
    }

    /// Grows only the Raft log, using transactions that fail. Earlier writes then remain in old RocksDB WAL files.
    pub async fn age_storage(&mut self) -> Result<()> {
        let always_false = Compare {
            key: "missing".into(),
            result: CompareResult::Greater.into(),
            target: CompareTarget::Version.into(),
            target_union: Some(TargetUnion::Version(0)),
            ..Default::default()
        };
        for _ in 0..FILLER_WRITES {
            let success = vec![put_op("missing", vec![7; FILLER_BYTES])];
            self.site.commit(TxnRequest { compare: vec![always_false.clone()], success, failure: Vec::new() }).await?;
        }
        self.check_keys().await
    }

    pub fn spawn_writer(&mut self, node: usize) -> Result<()> {
        let addrs = self.site.addrs(node);
        self.writers.spawn(async move {
            loop {
                let _ = write_untracked(&addrs).await;
                sleep(if is_simulated() { RETRY_DELAY } else { RETRY_DELAY / 5 }).await;
            }
        });
        Ok(())
    }

    pub async fn insert(&mut self) -> Result<()> {
        self.check_rows().await?;
        insist(Promise::Progress, async || self.try_insert().await).await?;
        self.check_rows().await
    }

    /// Each attempt takes new keys, because a failed one may still have effect.
    async fn try_insert(&mut self) -> Result<(), String> {
        let inserts = self.model.next_numbers(ROW_BATCH);
        let collection_id = self.collection.collection_id;
        let partition_id = self.partitions.last().map_or(0, |partition| partition.id);
        let write = WriteRequest { collection_id, partition_id, inserts: inserts.clone(), deletes: Vec::new() };
        let result = self.sim.write(write).await;
        let rows = if result.is_ok() { &mut self.model.rows } else { &mut self.model.uncertain_rows };
        rows.extend(inserts);
        result.map_err(|status| status.to_string())
    }

    pub async fn delete_rows(&mut self) -> Result<()> {
        let deletes: Vec<i64> = self.model.rows.iter().step_by(3).copied().collect();
        self.delete(deletes).await?;
        self.check_rows().await
    }

    /// `deletes` must be ascending.
    pub async fn delete(&mut self, deletes: Vec<i64>) -> Result<()> {
        self.model.rows.retain(|key| deletes.binary_search(key).is_err());
        let write = WriteRequest { collection_id: self.collection.collection_id, deletes, ..Default::default() };
        insist(Promise::Progress, async || self.sim.write(write.clone()).await.map_err(|err| err.to_string())).await
    }

    pub async fn flush(&mut self) -> Result<()> {
        let flush = async || self.sim.flush(self.collection.collection_id).await.map_err(|err| err.to_string());
        insist(Promise::Progress, flush).await.map(drop)
    }

    pub async fn import(&mut self, folder: &str) -> Result<()> {
        let job = self.submit_import(folder).await?;
        self.await_import(job).await
    }

    /// Simulated workers backdate rows imported from the `backup` directory.
    pub async fn submit_import(&mut self, folder: &str) -> Result<SubmittedImport> {
        if self.has_older_version() {
            // Without an idempotency key each attempt needs rows of its own.
            return insist(Promise::Progress, async || {
                let keys = self.model.next_numbers(ROW_BATCH);
                let job_id = self.try_submit_import(folder, &keys, "").await;
                let job_id = job_id.inspect_err(|_| self.model.uncertain_rows.extend(&keys))?;
                Ok(SubmittedImport { job_id, keys })
            })
            .await;
        }
        let keys = self.model.next_numbers(ROW_BATCH);
        let key = format!("from-{}", keys[0]);
        let job_id = insist(Promise::Progress, async || self.try_submit_import(folder, &keys, &key).await).await?;
        insist(Promise::Rows, async || match self.try_submit_import(folder, &keys, &key).await? {
            again if again == job_id => Ok(()),
            again => Err(format!("the retry of import job {job_id} has started job {again}")),
        })
        .await?;
        Ok(SubmittedImport { job_id, keys })
    }

    /// Returns the id of the job.
    async fn try_submit_import(&self, folder: &str, keys: &[i64], idempotency_key: &str) -> Result<String, String> {
        let paths = vec![self.create_import_file(folder, keys).map_err(|error| error.to_string())?];
        let mut request = ImportRequestInternal { files: vec![ImportFile { id: 0, paths }], ..self.collection.clone() };
        if let Some(partition) = self.partitions.last() {
            request.partition_i_ds = vec![partition.id];
        }
        let mut request = tonic::Request::new(request);
        if !idempotency_key.is_empty() {
            request.metadata_mut().insert("idempotency-key", idempotency_key.parse().map_err(|_| "a bad key")?);
        }
        let mut datacoord = DataCoordClient::new(channel(&self.site.any_healthy().internal));
        let result = with_timeout(datacoord.import_v2(request)).await;
        let job_id = result.and_then(|response| check_status(response.status).map(|()| response.job_id));
        job_id.map_err(|error| format!("{error:?}"))
    }

    pub async fn await_import(&mut self, SubmittedImport { job_id, keys }: SubmittedImport) -> Result<()> {
        // Before apply version 13 the segments are loaded after the job completes, and by each replica on its own.
        let may_lag = self.has_older_version();
        insist(Promise::Rows, async || {
            let job = self.site.try_command(&format!("import-job show {job_id}")).await.map_err(|err| err.text)?;
            if job["state"] != "completed" {
                return Err(format!("this import has not completed: {job}"));
            }
            if !may_lag {
                return Ok(());
            }
            let found = self.sim.keys(self.collection.collection_id).await.map_err(|status| status.to_string())?;
            let has_all = keys.iter().all(|key| found.binary_search(key).is_ok());
            if has_all { Ok(()) } else { Err(format!("the rows of this import are not found: {job}")) }
        })
        .await?;
        if may_lag && self.has_troubled_workers {
            self.refresh_load().await?;
        }
        for backup in self.backup.iter_mut() {
            backup.later_imports.extend(&keys);
        }
        self.model.rows.extend(keys);
        self.check_rows().await
    }

    /// Returns the file's path. Simulated workers parse the keys from the name, so they need no actual file.
    fn create_import_file(&self, folder: &str, keys: &[i64]) -> Result<String> {
        let name = format!("{folder}/{}-{}.json", keys[0], keys[keys.len() - 1]);
        if !self.env.has_real_nodes {
            return Ok(format!("/{name}"));
        }
        let store = &self.site.dirs.store;
        let vector = [0.5; 8];
        let rows = Vec::from_iter(keys.iter().map(|key| serde_json::json!({ "id": key, "vector": vector })));
        std::fs::create_dir_all(store.join(folder))?;
        std::fs::write(store.join(&name), serde_json::to_vec(&rows)?)?;
        Ok(store.join(name).display().to_string())
    }

    pub async fn truncate(&mut self) -> Result<()> {
        let request = TruncateCollectionRequest { collection_name: COLLECTION.into(), ..Default::default() };
        insist(Promise::Progress, async || {
            let response = with_timeout(self.site.client().milvus.truncate_collection(request.clone())).await;
            response.and_then(|response| check_status(response.status)).map_err(|error| format!("{error:?}"))
        })
        .await?;
        self.model.rows.clear();
        self.model.uncertain_rows.clear();
        self.backup = None;
        self.check_rows().await
    }

    pub async fn add_field(&mut self) -> Result<()> {
        let name = self.model.next_name();
        let field = FieldSchema { name, data_type: DataType::Int64.into(), nullable: true, ..Default::default() };
        let schema = field.encode_to_vec();
        let request = AddCollectionFieldRequest { collection_name: COLLECTION.into(), schema, ..Default::default() };
        insist(Promise::Progress, async || {
            let result = with_timeout(self.site.client().milvus.add_collection_field(request.clone())).await;
            match result.and_then(|status| check_status(Some(status))) {
                Ok(()) => self.refresh_schema().await.map_err(|error| error.to_string()),
                Err(error) => self.check_field_added(&field.name, format!("{error:?}")).await,
            }
        })
        .await?;
        Promise::Commands.require(self.field_id(&field.name).is_some(), || format!("{} is missing", field.name))?;
        self.check_rows().await
    }

    /// After a restore, Roost asks for a flush before it adds a field. This does so for the next attempt.
    pub async fn check_field_added(&mut self, name: &str, response: String) -> Result<(), String> {
        if response.contains("flush the collection") {
            self.flush().await.map_err(|error| error.to_string())?;
        }
        self.refresh_schema().await.map_err(|error| error.to_string())?;
        self.field_id(name).map(drop).ok_or_else(|| format!("{name} is missing after {response}"))
    }

    /// Runs a DDL while streaming nodes drop their responses. `variant` selects the DDL and the node that then crashes.
    pub async fn drop_responses(&mut self, variant: usize) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        let streaming = &STREAMING_NODES;
        for number in streaming {
            self.sim.set_knobs(*number, Knobs { mute: true, ..Knobs::default() }).await?;
        }
        let truncates = variant % 4 < 2;
        let change = async { if truncates { self.truncate().await } else { self.add_field().await } };
        // A call that returns this early has either failed or caused a violation that the next check detects.
        let _ = timeout(LOST_RESPONSE_TIMEOUT, change).await;
        self.backup = None;
        self.sim.power(streaming[variant % 2], Power::Crashed).await?;
        for number in streaming {
            self.sim.set_knobs(*number, Knobs::default()).await?;
        }
        self.set_worker_power(Power::Running).await?;
        if truncates {
            self.truncate().await?
        } else {
            self.add_field().await?
        }
        self.insert().await?;
        self.flush().await?;
        self.check_rows().await
    }

    pub async fn refresh_schema(&mut self) -> Result<()> {
        let describe = async || self.site.client().describe(COLLECTION).await.map_err(|error| format!("{error:?}"));
        self.collection.schema = insist(Promise::Progress, describe).await?.schema;
        Ok(())
    }

    pub async fn compact(&mut self) -> Result<()> {
        self.site.command(&format!("compaction run {COLLECTION}")).await?;
        self.check_rows().await
    }

    pub async fn drop_and_undrop(&mut self, with_backup: bool) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        self.check_snapshot().await?;
        self.insert().await?;
        self.delete_rows().await?;
        if self.has_older_version() {
            self.flush().await?;
        }
        self.renew_channels(with_backup).await
    }

    pub async fn renew_channels(&mut self, with_backup: bool) -> Result<()> {
        self.site.command("gc pause --minutes 10").await?;
        self.site.command(&format!("collection drop {COLLECTION}")).await?;
        self.backup = None;
        if with_backup {
            self.backup = Some(TrackedBackup { dropped_rows: Some(self.model.rows.clone()), ..self.back_up().await? });
        }
        self.undrop().await
    }

    /// The command may fail, because it is rejected while GC is on hold.
    pub async fn run_gc(&mut self) -> Result<()> {
        let _ = self.site.try_command("gc run --wait").await;
        self.site.check_files().await
    }

    pub async fn race_caches(&mut self, node: usize) -> Result<()> {
        if !self.site.is_whole() || !self.older.is_empty() {
            return Ok(());
        }
        self.make_leader(node).await?;
        self.site.nodes[node].stall_raft(STALL_US)?;
        let client = Client::new(&self.site.addrs(node));
        let started = Instant::now();
        for _ in (0..RACES_MAX).take_while(|_| started.elapsed() < RACE_DURATION) {
            let name = self.model.next_name();
            let (_, listed) = tokio::join!(client.create(&name), list_once_visible(client.clone(), &name));
            let is_listed = listed.is_none_or(|names| names.contains(&name));
            Promise::MonotonicReads
                .require(is_listed, || format!("HasCollection found {name}, and ShowCollections did not"))?;
            let _ = client.remove(&name).await;
        }
        self.site.nodes[node].stall_raft(0)
    }
}

/// Polls until the collection exists, then immediately lists all collections.
async fn list_once_visible(mut client: Client, name: &str) -> Option<Vec<String>> {
    let request = HasCollectionRequest { collection_name: name.into(), ..Default::default() };
    let started = Instant::now();
    while !with_timeout(client.milvus.has_collection(request.clone())).await.ok()?.value {
        if started.elapsed() > RACE_DURATION {
            return None;
        }
    }
    client.names().await.ok()
}
