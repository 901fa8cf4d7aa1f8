//! A cluster with simulated nodes and a proxy that checks users, and a tenant with a database of its own.

use roost::pb::common::Status;
use roost::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_sim::rows::QueryRequest;
use roost_sim::rows::milvus_service_client::MilvusServiceClient as RowsClient;
use tempfile::TempDir;

use super::*;
use crate::support::client::{channel, new_collection};
use crate::support::config::slow_elections;
use crate::support::sim::Sim;

pub const FIRST: &str = "ann:first password";

/// Has the loaded collection `shop.docs`, on which the user `ann` may do everything.
pub struct Tenant {
    pub cluster: Cluster,
    /// Where the proxy serves clients.
    pub proxy: String,
    _sim: Sim,
    _store: TempDir,
}

pub fn in_shop<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = with_token(token, message);
    request.metadata_mut().insert("dbname", "shop".parse().unwrap());
    request
}

/// Counts the rows of `shop.docs`, and returns the reply's status.
pub async fn count(address: &str, token: &str) -> Result<Status, tonic::Code> {
    let output_fields = vec!["count(*)".into()];
    let request = QueryRequest { collection_name: "docs".into(), output_fields, ..Default::default() };
    let response = RowsClient::new(channel(address)).query(in_shop(token, request)).await;
    Ok(response.map_err(|status| status.code())?.into_inner().status.unwrap_or_default())
}

impl Tenant {
    pub async fn start(size: u64) -> Tenant {
        Tenant::with_milvus(size, "2.6.20").await
    }

    pub async fn with_milvus(size: u64, version: &str) -> Tenant {
        let store = tempfile::tempdir().unwrap();
        let root = store.path().display().to_string();
        let mut settings = auth_settings();
        settings.extend(slow_elections());
        settings
            .extend([("ROOST_OBJECT_STORAGE_KIND", "local".into()), ("ROOST_OBJECT_STORAGE_ROOT_PATH", root.clone())]);
        settings.push(("ROOST_BACKUP_EXTERNAL", "true".into()));
        let mut cluster = Cluster::prepare(size, settings);
        let nodes = "--nodes=1 --query-nodes=1 --data-nodes=1 --proxies=1 --register=etcd --ttl=300 --authorization";
        let flags = format!("{nodes} --store={root} --store-root={root} --milvus-version={version}");
        let secret = format!("--secret={SECRET}");
        let sim = cluster.start_sim(9, &Vec::from_iter(flags.split(' ').chain([secret.as_str()])));
        let find = async || Some(sim.nodes().await.ok()?.into_iter().find(|node| node.role == "proxy")?.address);
        let proxy = soon("the proxy listens", find).await;
        for id in cluster.ids() {
            cluster.node(id).settings.push(("ROOST_MILVUS_PROXY_ADDRESSES", format!("[{proxy:?}]")));
        }
        cluster.start_all();
        wait_ready(&cluster).await;
        let tenant = Tenant { cluster, proxy, _sim: sim, _store: store };
        tenant.onboard().await;
        tenant
    }

    async fn onboard(&self) {
        let password = self.password_file("first password");
        for line in [
            "db create shop",
            &format!("user create ann --password-file {password}"),
            "role create clerk",
            "role grant clerk ann",
            "grant add clerk CollectionAdmin --database shop --collection *",
        ] {
            self.ctl(line).await.ok();
        }
        let mut client = MilvusServiceClient::new(channel(&self.address(1)));
        let create = in_shop("root:Milvus", new_collection("docs").into_inner());
        assert_eq!(client.create_collection(create).await.unwrap().into_inner().code, 0);
        let index = in_shop("root:Milvus", crate::support::client::new_index("docs"));
        assert_eq!(client.create_index(index).await.unwrap().into_inner().code, 0);
        soon("the load begins", async || (self.ctl("load start docs --db shop").await.code == 0).then_some(())).await;
        for id in self.cluster.ids() {
            let counts = async || count(&self.address(id), FIRST).await.ok().filter(|status| status.code == 0);
            soon("the collection answers", counts).await;
        }
    }

    pub fn address(&self, id: u64) -> String {
        self.cluster.addrs(id).client
    }

    pub fn password_file(&self, password: &str) -> String {
        let path = self.cluster.home().join("password");
        std::fs::write(&path, password).unwrap();
        path.display().to_string()
    }

    pub async fn ctl(&self, line: &str) -> CmdOutput {
        ctl(&self.cluster, &Vec::from_iter(["-o", "json"].into_iter().chain(line.split(' ')))).await
    }
}
