//! A minimal Kubernetes API client for the three calls that a rollout makes. It uses the pod's service account.

use std::path::Path;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, RequestBuilder, StatusCode};
use roost_config::PemFile;
use serde_json::{Value, json};

use super::plan::{Pod, PodPhase};
use crate::exit::{CtlError, root_cause};

const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(PartialEq)]
pub struct StatefulSet {
    name: String,
    generation: u64,
    replicas: u64,
    /// The revision of the newest pod template.
    pub revision: String,
    pub min_ready: Duration,
}

pub struct KubernetesApi {
    client: Client,
    server: String,
    namespace: String,
}

impl KubernetesApi {
    pub fn in_cluster() -> Result<Self, CtlError> {
        let env_var = |name| {
            std::env::var(name).map_err(|_| CtlError::Usage(format!("{name} is not set: this command runs in a pod")))
        };
        let host = env_var("KUBERNETES_SERVICE_HOST")?;
        let port = env_var("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let ca = PemFile { path: Path::new(ACCOUNT_DIR).join("ca.crt"), setting: "the service account".to_owned() };
        let tls = roost_platform::tls::CaBundle::from_file(ca)?.client_config();
        let tls = tls.map_err(|reason| CtlError::Failed(reason.to_string()))?;
        let client = Client::builder().tls_backend_preconfigured(tls).no_proxy().timeout(REQUEST_TIMEOUT);
        let client = client.build().map_err(transport_error)?;
        Ok(KubernetesApi { client, server: format!("https://{host}:{port}"), namespace: account_file("namespace")? })
    }

    pub async fn stateful_set(&self, name: &str) -> Result<StatefulSet, CtlError> {
        let url = format!("{}/apis/apps/v1/namespaces/{}/statefulsets/{name}", self.server, self.namespace);
        let set = call(self.client.get(url)).await?;
        let set = set.ok_or_else(|| CtlError::Failed(format!("there is no StatefulSet {name}")))?;
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let generation = number(&set["metadata"]["generation"]);
        if number(&set["status"]["observedGeneration"]) != generation {
            return Err(CtlError::Failed(format!("Kubernetes has not yet seen the newest change of {name}")));
        }
        Ok(StatefulSet {
            name: name.to_owned(),
            generation,
            replicas: number(&set["spec"]["replicas"]),
            revision: text(&set["status"]["updateRevision"]),
            min_ready: Duration::from_secs(number(&set["spec"]["minReadySeconds"])),
        })
    }

    /// Gets each pod by name, so that the service account needs no access to other pods.
    pub async fn pods(&self, set: &StatefulSet) -> Result<Vec<Pod>, CtlError> {
        let mut pods = Vec::new();
        for ordinal in 0..set.replicas {
            let name = format!("{}-{ordinal}", set.name);
            pods.push(match call(self.client.get(self.pod_url(&name))).await? {
                Some(pod) if pod["metadata"]["deletionTimestamp"].is_null() => parse_pod(&pod, &set.revision),
                _ => Pod { name, ..Pod::default() },
            });
        }
        Ok(pods)
    }

    /// Fails if the disruption budget is used up, or if the name belongs to a newer pod by now.
    pub async fn evict(&self, pod: &Pod) -> Result<(), CtlError> {
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": pod.name },
            "deleteOptions": { "preconditions": { "uid": pod.uid } },
        });
        let request = self.client.post(self.pod_url(&pod.name) + "/eviction");
        call(request.header(CONTENT_TYPE, "application/json").body(eviction.to_string())).await.map(drop)
    }

    fn pod_url(&self, name: &str) -> String {
        format!("{}/api/v1/namespaces/{}/pods/{name}", self.server, self.namespace)
    }
}

fn parse_pod(pod: &Value, newest_revision: &str) -> Pod {
    let metadata = &pod["metadata"];
    let status = &pod["status"];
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
async fn call(request: RequestBuilder) -> Result<Option<Value>, CtlError> {
    let reply = request.bearer_auth(account_file("token")?).send().await.map_err(transport_error)?;
    let status = reply.status();
    let body: Value = serde_json::from_slice(&reply.bytes().await.map_err(transport_error)?).unwrap_or_default();
    match status {
        StatusCode::NOT_FOUND => Ok(None),
        _ if status.is_success() && body.is_object() => Ok(Some(body)),
        _ => Err(CtlError::Failed(format!("Kubernetes answers {status}: {}", text(&body["message"])))),
    }
}

fn account_file(file: &str) -> Result<String, CtlError> {
    let path = format!("{ACCOUNT_DIR}/{file}");
    let text = std::fs::read_to_string(&path).map_err(|error| CtlError::io(&path, &error))?;
    Ok(text.trim().to_owned())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn transport_error(error: reqwest::Error) -> CtlError {
    let cause = root_cause(&error);
    CtlError::Failed(format!("cannot call Kubernetes' API server: {cause}"))
}
