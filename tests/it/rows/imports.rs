//! Tests what newer proxies expect of bulk imports: idempotency keys, the ids of the jobs' collections, and commits.

use roost::pb::common::KeyValuePair;
use roost::pb::data::data_coord_client::DataCoordClient;
use roost::pb::internal::{
    GetImportProgressRequest, ImportFile, ImportJobState, ImportRequestInternal, ImportResponse,
    ListImportsRequestInternal,
};

use super::leader::call;
use super::life::TestEnv;
use super::operator::SESSION_S;
use super::storage_v3::{self, V2, delete_and_compact, fill};
use crate::support::client::{channel, with_timeout};
use crate::support::{eventually, soon};

async fn import(env: &mut TestEnv, node: u64, key: &str, path: &str) -> ImportResponse {
    let import = ImportRequestInternal {
        collection_id: env.collection_id,
        partition_i_ds: vec![env.partition_id("_default").await],
        schema: Some(env.schema.clone()),
        files: vec![ImportFile { id: 0, paths: vec![path.into()] }],
        ..Default::default()
    };
    let mut request = tonic::Request::new(import);
    request.metadata_mut().insert("idempotency-key", key.parse().unwrap());
    let mut datacoord = DataCoordClient::new(channel(&env.cluster.addrs(node).internal));
    with_timeout(datacoord.import_v2(request)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_import_runs_once_across_elections_and_the_retention_of_jobs() {
    const FILE: &str = "/import/0-99.json";
    let mut env = TestEnv::start_with(Vec::new(), SESSION_S).await;
    env.ctl("config set tasks.import_retention_ms=1000").await;
    let job_id = import(&mut env, 1, "k", FILE).await.job_id;
    let unkeyed = import(&mut env, 1, "", "/import/100-199.json").await.job_id;
    assert!(!job_id.is_empty() && !unkeyed.is_empty());
    assert_eq!(import(&mut env, 2, "k", FILE).await.job_id, job_id);
    let reused = import(&mut env, 2, "k", "/import/200-299.json").await.status.unwrap();
    assert!(reused.code == 1100 && reused.reason.contains(&job_id), "{reused:?}");

    // Each new leader purges old jobs at once.
    let listed = eventually("only the job with a key is left", super::TIMEOUT, async || {
        env.ctl("leader transfer").await;
        let listed = call!(env, datacoord.list_imports(ListImportsRequestInternal::default()), Ok);
        (!listed.job_i_ds.contains(&unkeyed)).then_some(listed)
    })
    .await;
    assert_eq!(listed.collection_ids, [env.collection_id]);
    for node in 1..=3 {
        assert_eq!(import(&mut env, node, "k", FILE).await.job_id, job_id);
    }
    let request = GetImportProgressRequest { job_id, ..Default::default() };
    let progress = soon("the import completes", async || {
        Some(call!(env, datacoord.get_import_progress(request), Ok))
            .filter(|job| job.state() == ImportJobState::Completed)
    })
    .await;
    assert_eq!(progress.collection_id, env.collection_id);
    env.keys.extend(0..200);
    env.create_index().await;
    env.load().await;
    env.check_rows("imported once").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_deletes_after_its_commit_reach_the_rows_of_an_import() {
    let mut env = storage_v3::start(V2).await;
    fill(&mut env, V2).await;
    env.load().await;
    let request = ImportRequestInternal {
        collection_id: env.collection_id,
        partition_i_ds: vec![env.partition_id("_default").await],
        schema: Some(env.schema.clone()),
        files: vec![ImportFile { id: 0, paths: vec!["/import/5000-5099.json".into()] }],
        options: vec![KeyValuePair { key: "auto_commit".into(), value: "false".into() }],
        ..Default::default()
    };
    let job = call!(env, datacoord.import_v2(request), Ok).job_id;
    env.wait_for_job(&job, "uncommitted").await;
    // The waiting job does not hold up the compaction of deletes.
    delete_and_compact(&mut env, [5000]).await;
    // A later compaction writes this delete into the imported segments, where it must have no effect.
    env.delete([5001]).await;
    env.check_rows("uncommitted").await;

    env.ctl(&format!("import-job commit {job}")).await;
    env.keys.extend(5000..5100);
    env.delete([5002]).await;
    env.wait_for_job(&job, "completed").await;
    env.check_rows("committed").await;
    delete_and_compact(&mut env, [5003]).await;
    storage_v3::rewrite(&mut env, V2).await;
    env.release().await;
    env.load().await;
    env.check_rows("compacted").await;
    env.finish().await;
}
