//! The three calls of Kubernetes' API that a rollout makes, with the service account of its pod.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, RequestBuilder, StatusCode};
use roost_core::config::PemFile;
use serde_json::{Value, json};

use super::plan::{Pod, PodPhase};
use crate::exit::Failure;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const CALL_WAIT: Duration = Duration::from_secs(15);

#[derive(PartialEq)]
pub struct StatefulSet {
    name: String,
    generation: u64,
    replicas: u64,
    /// Of its newest template.
    pub revision: String,
    pub min_ready: Duration,
}

pub struct KubernetesApi {
    client: Client,
    server: String,
    namespace: String,
}

impl KubernetesApi {
    pub fn of_this_pod() -> Result<Self, Failure> {
        let variable = |name| {
            std::env::var(name).map_err(|_| Failure::Usage(format!("{name} is not set: this command runs in a pod")))
        };
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let ca = PemFile { path: Path::new(SERVICE_ACCOUNT).join("ca.crt"), setting: "the service account".to_owned() };
        let tls = roost_core::tls::Authorities::of_file(ca)?.client_config();
        let tls = tls.map_err(|why| Failure::Failed(why.to_string()))?;
        let client = Client::builder().tls_backend_preconfigured(tls).no_proxy().timeout(CALL_WAIT);
        let client = client.build().map_err(unreachable)?;
        Ok(KubernetesApi { client, server: format!("https://{host}:{port}"), namespace: of_account("namespace")? })
    }

    pub async fn stateful_set(&self, name: &str) -> Result<StatefulSet, Failure> {
        let url = format!("{}/apis/apps/v1/namespaces/{}/statefulsets/{name}", self.server, self.namespace);
        let set = call(self.client.get(url)).await?;
        let set = set.ok_or_else(|| Failure::Failed(format!("there is no StatefulSet {name}")))?;
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let generation = number(&set["metadata"]["generation"]);
        if number(&set["status"]["observedGeneration"]) != generation {
            return Err(Failure::Failed(format!("Kubernetes has not yet seen the newest change of {name}")));
        }
        Ok(StatefulSet {
            name: name.to_owned(),
            generation,
            replicas: number(&set["spec"]["replicas"]),
            revision: text(&set["status"]["updateRevision"]),
            min_ready: Duration::from_secs(number(&set["spec"]["minReadySeconds"])),
        })
    }

    /// Asks for each by its name, so that the account needs no right to other pods.
    pub async fn pods(&self, set: &StatefulSet) -> Result<Vec<Pod>, Failure> {
        let mut pods = Vec::new();
        for ordinal in 0..set.replicas {
            let name = format!("{}-{ordinal}", set.name);
            pods.push(match call(self.client.get(self.url_of_pod(&name))).await? {
                Some(found) if found["metadata"]["deletionTimestamp"].is_null() => read_pod(&found, &set.revision),
                _ => Pod { name, ..Pod::default() },
            });
        }
        Ok(pods)
    }

    /// Fails if the disruption budget is used up, or if the name belongs to a newer pod by now.
    pub async fn evict(&self, pod: &Pod) -> Result<(), Failure> {
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": pod.name },
            "deleteOptions": { "preconditions": { "uid": pod.uid } },
        });
        let request = self.client.post(self.url_of_pod(&pod.name) + "/eviction");
        call(request.header(CONTENT_TYPE, "application/json").body(eviction.to_string())).await.map(drop)
    }

    fn url_of_pod(&self, name: &str) -> String {
        format!("{}/api/v1/namespaces/{}/pods/{name}", self.server, self.namespace)
    }
}

fn read_pod(pod: &Value, newest_revision: &str) -> Pod {
    let (metadata, status) = (&pod["metadata"], &pod["status"]);
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let ready = conditions.find(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    Pod {
        name: text(&metadata["name"]),
        uid: text(&metadata["uid"]),
        address: text(&status["podIP"]),
        phase: match ready {
            Some(_) => PodPhase::Ready,
            None if status["phase"] == "Pending" => PodPhase::Pending,
            None => PodPhase::Unready,
        },
        ready_since: ready.map(|condition| text(&condition["lastTransitionTime"])).unwrap_or_default(),
        is_outdated: metadata["labels"]["controller-revision-hash"] != newest_revision,
    }
}

/// Returns `None` if the object does not exist. The token is read each time, because the kubelet renews it.
async fn call(request: RequestBuilder) -> Result<Option<Value>, Failure> {
    let reply = request.bearer_auth(of_account("token")?).send().await.map_err(unreachable)?;
    let status = reply.status();
    let body: Value = serde_json::from_slice(&reply.bytes().await.map_err(unreachable)?).unwrap_or_default();
    match status {
        StatusCode::NOT_FOUND => Ok(None),
        _ if status.is_success() && body.is_object() => Ok(Some(body)),
        _ => Err(Failure::Failed(format!("Kubernetes answers {status}: {}", text(&body["message"])))),
    }
}

fn of_account(file: &str) -> Result<String, Failure> {
    let path = format!("{SERVICE_ACCOUNT}/{file}");
    let text = std::fs::read_to_string(&path).map_err(|error| Failure::io(&path, &error))?;
    Ok(text.trim().to_owned())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn unreachable(error: reqwest::Error) -> Failure {
    let cause = std::iter::successors(error.source(), |&cause| cause.source()).last().unwrap_or(&error);
    Failure::Failed(format!("cannot call Kubernetes' API server: {cause}"))
}
