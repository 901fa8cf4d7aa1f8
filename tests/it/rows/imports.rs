//! Tests what newer proxies expect of bulk imports: idempotency keys, and the ids of the jobs' collections.

use roost::pb::data::data_coord_client::DataCoordClient;
use roost::pb::internal::{
    GetImportProgressRequest, ImportFile, ImportJobState, ImportRequestInternal, ImportResponse,
    ListImportsRequestInternal,
};

use super::leader::call;
use super::life::TestEnv;
use super::operator::SESSION_S;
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
