//! Tests an import during which all nodes are killed between the steps.

use prost::Message;
use roost_state_machine::pb::migration::migration_client::MigrationClient;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{
    AddBatchRequest, Batch, BeginImportRequest, Counters, FinishImportRequest, Key, Phase, Record,
};
use roost_state_machine::state::cluster::migration::MigrationDigest;
use roost_state_machine::state::physical_ms;

use super::*;
use crate::support::client::channel;
use crate::support::soon;

const NEXT_ID: i64 = 1 << 61;

async fn restart_all(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.start_all();
    cluster.leader().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_outlasts_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3).await;
    let tso_bound_ms = physical_ms(cluster.client(1).timestamp().await.unwrap()) + 3_600_000;
    let subjects = [
        Subject::Counters(Counters { next_id: NEXT_ID, tso_bound_ms }),
        Subject::Key(Key { key: "woodpecker/version".into(), value: "1".into() }),
    ];
    let batches = subjects.map(|subject| Batch { records: vec![Record { subject: Some(subject) }] }.encode_to_vec());
    let digest = batches.iter().fold(MigrationDigest::default(), |digest, batch| digest.chain(batch)).to_vec();
    let address = cluster.addrs(1).internal;
    let operator = || MigrationClient::new(channel(&address));

    let root_path = "by-dev".to_owned();
    let begin = BeginImportRequest { digest: digest.clone(), batches: 2, root_path, ..Default::default() };
    soon("the import begins", async || operator().begin_import(begin.clone()).await.ok()).await;
    for (number, batch) in (0..).zip(batches) {
        let add = AddBatchRequest { digest: digest.clone(), number, batch };
        soon("the batch is added", async || operator().add_batch(add.clone()).await.ok()).await;
        restart_all(&mut cluster).await;
        let progress = format!("{} of 2 batches", number + 1);
        for id in cluster.ids() {
            let client = cluster.client(id);
            let is_closed = async || {
                let error = client.names().await.expect_err("an open import is served");
                format!("{error:?}").contains(&progress).then_some(())
            };
            soon("the node names the import", is_closed).await;
        }
    }
    let finish = FinishImportRequest { digest };
    let is_done = async || {
        let import = operator().finish_import(finish.clone()).await.ok()?.into_inner();
        (import.phase() == Phase::Done).then_some(())
    };
    soon("the import ends", is_done).await;
    restart_all(&mut cluster).await;
    cluster.ready().await;
    assert!(cluster.client(2).ids(1).await.unwrap() >= NEXT_ID);
    assert!(physical_ms(cluster.client(3).timestamp().await.unwrap()) >= tso_bound_ms);
    cluster.hash().await;
}
