//! The steps of clients, and those of operators that concern rows.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use prost::Message;
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::etcd::api::request_op::Request;
use roost_core::pb::etcd::api::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use roost_core::pb::internal::{ImportFile, ImportRequestInternal};
use roost_core::pb::milvus::{AddCollectionFieldRequest, HasCollectionRequest, TruncateCollectionRequest};
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::pb::sim::{Knobs, Power, WriteRequest};
use tokio::time::{Instant, sleep, timeout};

use super::checks::{PAUSE, Promise, insist};
use super::runner::is_simulated;
use super::site::Site;
use super::world::{KnownBackup, STREAMING_NODES, World};
use crate::load::rows::{self, NAME};
use crate::support::client::{Client, accepted, answered, channel};
use crate::support::ports::Addresses;

const KEYS_AT_ONCE: i64 = 100;
const ROWS_AT_ONCE: i64 = 200;
/// Each fills one of RocksDB's buffers, as the site configures them.
const AGEING_WRITES: usize = 3;
const AGEING_BYTES: usize = 1 << 20;
const UNANSWERED_TIME: Duration = Duration::from_secs(1);
const STALL_US: i64 = 15_000;
const RACES_MAX: usize = 100;
const RACE_TIME: Duration = Duration::from_secs(8);

pub struct SubmittedImport {
    job_id: String,
    keys: Vec<i64>,
}

fn put_op(key: &str, value: Vec<u8>) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(PutRequest { key: key.into(), value, ..Default::default() })) }
}

async fn transact(at: &Addresses, txn: TxnRequest) -> Result<(), String> {
    answered(KvClient::new(channel(&at.client)).txn(txn)).await.map(drop).map_err(|refusal| format!("{refusal:?}"))
}

/// Writes a key that the model does not follow.
pub async fn write_aside(at: &Addresses) -> Result<(), String> {
    transact(at, TxnRequest { success: vec![put_op("aside", vec![0; 100])], ..Default::default() }).await
}

pub async fn read_keys(at: &Addresses) -> Result<BTreeSet<String>, String> {
    let range = RangeRequest { key: "key/".into(), range_end: "key0".into(), ..Default::default() };
    let found = answered(KvClient::new(channel(&at.client)).range(range)).await.map_err(|why| format!("{why:?}"))?;
    Ok(found.kvs.iter().map(|row| String::from_utf8_lossy(&row.key).into_owned()).collect())
}

impl Site {
    /// `txn` may be executed twice.
    async fn commit(&self, txn: TxnRequest) -> Result<()> {
        insist(Promise::Progress, async || transact(&self.serving(), txn.clone()).await).await
    }
}

impl World<'_> {
    pub async fn put(&mut self) -> Result<()> {
        let keys: Vec<String> = self.model.numbers(KEYS_AT_ONCE).iter().map(|key| format!("key/{key:08}")).collect();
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

    /// The transactions fail, so they fill only the log. The rows of earlier writes then stay in RocksDB's old logs.
    pub async fn age(&mut self) -> Result<()> {
        let never = Compare {
            key: "missing".into(),
            result: CompareResult::Greater.into(),
            target: CompareTarget::Version.into(),
            target_union: Some(TargetUnion::Version(0)),
            ..Default::default()
        };
        for _ in 0..AGEING_WRITES {
            let success = vec![put_op("missing", vec![7; AGEING_BYTES])];
            self.site.commit(TxnRequest { compare: vec![never.clone()], success, failure: Vec::new() }).await?;
        }
        self.check_keys().await
    }

    pub fn write_steadily(&mut self, node: usize) -> Result<()> {
        let at = self.site.at(node);
        self.writers.spawn(async move {
            loop {
                let _ = write_aside(&at).await;
                sleep(if is_simulated() { PAUSE } else { PAUSE / 5 }).await;
            }
        });
        Ok(())
    }

    pub async fn insert(&mut self) -> Result<()> {
        self.check_rows().await?;
        let inserts = self.model.numbers(ROWS_AT_ONCE);
        let collection_id = self.collection.collection_id;
        let partition_id = self.partitions.last().map_or(0, |partition| partition.id);
        let write = WriteRequest { collection_id, partition_id, inserts: inserts.clone(), deletes: Vec::new() };
        match self.sim.write(write).await {
            Ok(()) => self.model.rows.extend(inserts),
            Err(_) => self.model.doubtful_rows.extend(inserts),
        }
        self.check_rows().await
    }

    pub async fn delete_rows(&mut self) -> Result<()> {
        let deletes: Vec<i64> = self.model.rows.iter().step_by(3).copied().collect();
        self.model.rows.retain(|key| deletes.binary_search(key).is_err());
        let write = WriteRequest { collection_id: self.collection.collection_id, deletes, ..Default::default() };
        insist(Promise::Progress, async || self.sim.write(write.clone()).await.map_err(|why| why.to_string())).await?;
        self.check_rows().await
    }

    pub async fn flush(&mut self) -> Result<()> {
        let flushing = async || self.sim.flush(self.collection.collection_id).await.map_err(|why| why.to_string());
        insist(Promise::Progress, flushing).await.map(drop)
    }

    pub async fn import(&mut self, folder: &str) -> Result<()> {
        let job = self.submit_import(folder).await?;
        self.await_import(job).await
    }

    /// Returns `None` if the outcome is unknown. The simulated nodes give old times to the rows in the folder `backup`.
    pub async fn submit_import(&mut self, folder: &str) -> Result<Option<SubmittedImport>> {
        let keys = self.model.numbers(ROWS_AT_ONCE);
        let paths = vec![self.file_with(folder, &keys)?];
        let mut request = ImportRequestInternal { files: vec![ImportFile { id: 0, paths }], ..self.collection.clone() };
        if let Some(partition) = self.partitions.last() {
            request.partition_i_ds = vec![partition.id];
        }
        let mut datacoord = DataCoordClient::new(channel(&self.site.serving().internal));
        let submitted = answered(datacoord.import_v2(request)).await;
        let Some(job) = submitted.ok().filter(|answer| accepted(answer.status.clone()).is_ok()) else {
            self.model.doubtful_rows.extend(keys);
            return Ok(None);
        };
        Ok(Some(SubmittedImport { job_id: job.job_id, keys }))
    }

    pub async fn await_import(&mut self, job: Option<SubmittedImport>) -> Result<()> {
        let Some(SubmittedImport { job_id, keys }) = job else { return Ok(()) };
        // A load follows the end of the job, so the rows may come a little later.
        insist(Promise::Rows, async || {
            let found = self.sim.keys(self.collection.collection_id).await.map_err(|status| status.to_string())?;
            if keys.iter().all(|key| found.binary_search(key).is_ok()) {
                return Ok(());
            }
            let shown = self.site.try_command(&format!("import-job show {job_id}")).await;
            Err(format!("the rows of this import are not found: {}", shown.map_err(|failed| failed.text)?))
        })
        .await?;
        self.backup.iter_mut().for_each(|backup| backup.later_rows.extend(&keys));
        self.model.rows.extend(keys);
        self.check_rows().await
    }

    /// Simulated nodes take the keys from the name.
    fn file_with(&self, folder: &str, keys: &[i64]) -> Result<String> {
        let name = format!("{folder}/{}-{}.json", keys[0], keys[keys.len() - 1]);
        if !self.tools.has_real_nodes {
            return Ok(format!("/{name}"));
        }
        let (store, vector) = (&self.site.places.store, [0.5; 8]);
        let rows = Vec::from_iter(keys.iter().map(|key| serde_json::json!({ "id": key, "vector": vector })));
        std::fs::create_dir_all(store.join(folder))?;
        std::fs::write(store.join(&name), serde_json::to_vec(&rows)?)?;
        Ok(store.join(name).display().to_string())
    }

    pub async fn truncate(&mut self) -> Result<()> {
        let request = TruncateCollectionRequest { collection_name: NAME.into(), ..Default::default() };
        insist(Promise::Progress, async || {
            let answer = answered(self.site.client().milvus.truncate_collection(request.clone())).await;
            answer.and_then(|answer| accepted(answer.status)).map_err(|refusal| format!("{refusal:?}"))
        })
        .await?;
        self.model.rows.clear();
        self.model.doubtful_rows.clear();
        self.backup = None;
        self.check_rows().await
    }

    pub async fn add_field(&mut self) -> Result<()> {
        let name = self.model.name();
        let field = FieldSchema { name, data_type: DataType::Int64.into(), nullable: true, ..Default::default() };
        let schema = field.encode_to_vec();
        let request = AddCollectionFieldRequest { collection_name: NAME.into(), schema, ..Default::default() };
        let added = answered(self.site.client().milvus.add_collection_field(request)).await;
        self.describe().await?;
        let has_field =
            self.collection.schema.iter().flat_map(|schema| &schema.fields).any(|one| one.name == field.name);
        let is_acknowledged = added.is_ok_and(|status| accepted(Some(status)).is_ok());
        Promise::Commands.require(has_field || !is_acknowledged, || format!("the field {} is missing", field.name))?;
        self.check_rows().await
    }

    /// The variant chooses the change, and the node that crashes.
    pub async fn lose_answers(&mut self, variant: usize) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        let streaming = &STREAMING_NODES;
        for number in streaming {
            self.sim.turn(*number, Knobs { mute: true, ..Knobs::default() }).await?;
        }
        let truncates = variant % 4 < 2;
        let change = async { if truncates { self.truncate().await } else { self.add_field().await } };
        // A call that ends in this time has failed, or has broken a promise that the next check finds.
        let _ = timeout(UNANSWERED_TIME, change).await;
        self.backup = None;
        self.sim.power(streaming[variant % 2], Power::Crashed).await?;
        for number in streaming {
            self.sim.turn(*number, Knobs::default()).await?;
        }
        self.power_workers(Power::Running).await?;
        if truncates {
            self.truncate().await?
        } else {
            self.add_field().await?
        }
        self.insert().await?;
        self.flush().await?;
        self.check_rows().await
    }

    pub async fn describe(&mut self) -> Result<()> {
        let describing = async || self.site.client().describe(NAME).await.map_err(|refusal| format!("{refusal:?}"));
        self.collection.schema = insist(Promise::Progress, describing).await?.schema;
        Ok(())
    }

    pub async fn compact(&mut self) -> Result<()> {
        self.site.command(&format!("compaction run {NAME}")).await?;
        self.check_rows().await
    }

    pub async fn drop_and_undrop(&mut self, backs_up: bool) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        self.check_snapshot().await?;
        self.flush().await?;
        self.renew_channels(backs_up).await
    }

    pub async fn renew_channels(&mut self, backs_up: bool) -> Result<()> {
        self.site.command("gc pause --minutes 10").await?;
        self.site.command(&format!("collection drop {NAME}")).await?;
        self.backup = None;
        if backs_up {
            self.backup = Some(KnownBackup { dropped_rows: Some(self.model.rows.clone()), ..self.back_up().await? });
        }
        self.undrop().await
    }

    pub async fn undrop(&mut self) -> Result<()> {
        self.site.command(&format!("collection undrop --id {}", self.collection.collection_id)).await?;
        self.site.command("gc resume").await?;
        self.site.command(&format!("load start {}", rows::NAME)).await?;
        self.check_rows().await
    }

    /// A run is refused while garbage collection is held back.
    pub async fn collect(&mut self) -> Result<()> {
        let _ = self.site.try_command("gc run --wait").await;
        self.site.check_files().await
    }

    pub async fn race_caches(&mut self, node: usize) -> Result<()> {
        if !self.site.is_whole() || !self.older.is_empty() {
            return Ok(());
        }
        self.lead(node).await?;
        self.site.nodes[node].stall(STALL_US)?;
        let client = Client::new(&self.site.at(node));
        let began = Instant::now();
        for _ in (0..RACES_MAX).take_while(|_| began.elapsed() < RACE_TIME) {
            let name = self.model.name();
            let (_, listed) = tokio::join!(client.create(&name), names_once_found(client.clone(), &name));
            let is_listed = listed.is_none_or(|names| names.contains(&name));
            Promise::Order.require(is_listed, || format!("HasCollection found {name}, and ShowCollections did not"))?;
            let _ = client.remove(&name).await;
        }
        self.site.nodes[node].stall(0)
    }
}

/// Lists the collections right after this one was found.
async fn names_once_found(mut client: Client, name: &str) -> Option<Vec<String>> {
    let request = HasCollectionRequest { collection_name: name.into(), ..Default::default() };
    let began = Instant::now();
    while !answered(client.milvus.has_collection(request.clone())).await.ok()?.value {
        if began.elapsed() > RACE_TIME {
            return None;
        }
    }
    client.names().await.ok()
}
