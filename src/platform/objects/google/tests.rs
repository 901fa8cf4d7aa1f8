//! Tests each credential type against a loopback server that mocks both the store and the token endpoints.

use std::collections::BTreeMap;

use roost_config::{Config, LiveConfig};
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::*;
use crate::objects::StorageClient;
use crate::objects::testing::Request;

/// Each issued token encodes what was exchanged for it, and reading a file returns the token that was used.
fn respond(request: &Request) -> Option<String> {
    let header = |name: &str| request.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    let session = header("x-aws-ec2-metadata-token").filter(|token| *token == "session");
    Some(match (request.method.as_str(), request.url.path()) {
        ("POST", "/token") => {
            let form: BTreeMap<_, _> = form_urlencoded::parse(&request.body).collect();
            let given = match form.get("grant_type")?.as_ref() {
                "refresh_token" => form.get("refresh_token")?.to_string(),
                _ => format!("{} for {}", form.get("subject_token")?, form.get("scope")?.rsplit('/').next()?),
            };
            let lifetime_s: u64 = request.query("lifetime").map_or(3600, |seconds| seconds.parse().unwrap());
            json!({ "access_token": given, "expires_in": lifetime_s }).to_string()
        }
        ("POST", "/impersonate") => {
            let token = format!("robot of {}", header("authorization")?.strip_prefix("Bearer ")?);
            json!({ "accessToken": token, "expireTime": "2999-01-01T00:00:00Z" }).to_string()
        }
        ("GET", "/subject") => json!({ "id": header("metadata")? }).to_string(),
        ("PUT", "/session") => "session".to_owned(),
        ("GET", "/zone") => session.and(Some("eu-west-1b"))?.to_owned(),
        ("GET", "/roles") => session.and(Some("worker"))?.to_owned(),
        ("GET", "/roles/worker") => {
            json!({ "AccessKeyId": "id", "SecretAccessKey": "s", "Token": session? }).to_string()
        }
        ("GET", _) => header("authorization")?.strip_prefix("Bearer ")?.to_owned(),
        _ => return None,
    })
}

struct MockCloud {
    address: String,
    subject: NamedTempFile,
}

impl MockCloud {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cloud =
            MockCloud { address: listener.local_addr().unwrap().to_string(), subject: NamedTempFile::new().unwrap() };
        std::fs::write(&cloud.subject, "a+pod\n").unwrap();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let request = Request::read(&mut socket).await.unwrap();
                let error = json!({ "error_description": "no such pool", "echo": "hidden" }).to_string();
                let (status, body) = respond(&request).map_or((400, error), |body| (200, body));
                let fixed = "connection: close\r\netag: \"1\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
                let response =
                    format!("HTTP/1.1 {status} -\r\n{fixed}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                socket.write_all(response.as_bytes()).await.unwrap();
            }
        });
        cloud
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    /// Returns an external account credential with these overrides. It also has the fields of the other types.
    fn account(&self, overrides: Value) -> Value {
        let mut account = json!({
            "type": "external_account", "audience": "pool", "subject_token_type": "jwt",
            "token_url": self.url("token"), "credential_source": { "file": self.subject.path() },
            "token_uri": self.url("token"), "refresh_token": "user", "client_id": "id", "client_secret": "hidden",
        });
        account.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        account
    }

    fn settings(&self, overrides: Value) -> ObjectStoreConfig {
        ObjectStoreConfig {
            cloud_provider: "gcpnative".to_owned(),
            address: self.address.parse().unwrap(),
            gcp_credential: Secret::new(self.account(overrides).to_string()),
            request_timeout_ms: 60_000,
            ..ObjectStoreConfig::default()
        }
    }

    async fn store(&self, overrides: Value) -> StorageClient {
        StorageClient::connect(&self.settings(overrides)).await.unwrap()
    }
}

async fn token(store: &StorageClient) -> String {
    String::from_utf8(store.read("file").await.unwrap().unwrap()).unwrap()
}

#[tokio::test]
async fn each_type_of_credential_opens_the_store() {
    let cloud = MockCloud::start().await;
    let format = json!({ "type": "json", "subject_token_field_name": "id" });
    let by_url = json!({ "url": cloud.url("subject"), "headers": { "Metadata": "vm" }, "format": format });
    let robot = json!({
        "type": "impersonated_service_account",
        "service_account_impersonation_url": cloud.url("impersonate"),
        "source_credentials": cloud.account(json!({ "type": "authorized_user" })),
    });
    for (overrides, expected) in [
        (json!({}), "a+pod for devstorage.read_write"),
        (json!({ "credential_source": by_url }), "vm for devstorage.read_write"),
        (json!({ "service_account_impersonation_url": cloud.url("impersonate") }), "robot of a+pod for cloud-platform"),
        (json!({ "type": "authorized_user" }), "user"),
        (json!({ "type": "external_account_authorized_user" }), "user"),
        (robot, "robot of user"),
    ] {
        assert_eq!(token(&cloud.store(overrides).await).await, expected);
    }
}

#[tokio::test]
async fn aws_identity_uses_a_signed_request() {
    let cloud = MockCloud::start().await;
    let source = json!({
        "environment_id": "aws1", "region_url": cloud.url("zone"), "url": cloud.url("roles"),
        "imdsv2_session_token_url": cloud.url("session"), "regional_cred_verification_url": cloud.url("{region}"),
    });
    let token = token(&cloud.store(json!({ "credential_source": source })).await).await;
    let (proof, _) = form_urlencoded::parse(token.split(' ').next().unwrap().as_bytes()).next().unwrap();
    let region = env_var("AWS_REGION").or(env_var("AWS_DEFAULT_REGION")).unwrap_or("eu-west-1".to_owned());
    assert_eq!(parse(&proof, "it").unwrap()["url"], cloud.url(&region));
    let scope = format!("/{region}/sts/aws4_request");
    for part in [scope.as_str(), ";x-goog-cloud-target-resource, Signature=", "\"pool\""] {
        assert!(proof.contains(part), "{part}");
    }
}

#[tokio::test]
async fn a_token_is_kept_until_it_is_old_or_the_credential_changes() {
    let cloud = MockCloud::start().await;
    let config = |overrides| Config { object_storage: cloud.settings(overrides), ..Config::default() };
    let live = LiveConfig::new(config(json!({})));
    let lasting = StorageClient::connect(&live.get().object_storage).await.unwrap();
    let brief = cloud.store(json!({ "token_url": cloud.url("token?lifetime=0") })).await;
    let first = token(&lasting).await;
    assert_eq!(token(&brief).await, first);
    std::fs::write(&cloud.subject, "renewed").unwrap();
    assert!(token(&brief).await.starts_with("renewed"));
    assert_eq!(token(&lasting).await, first);
    live.replace(config(json!({ "type": "authorized_user" })));
    assert_eq!(token(&lasting).await, "user");
}

#[tokio::test]
async fn the_default_file_is_followed_and_may_be_half_written() {
    let cloud = MockCloud::start().await;
    let file = NamedTempFile::new().unwrap();
    let settings = ObjectStoreConfig { gcp_credential: Secret::new(""), ..cloud.settings(json!({})) };
    let tokens =
        GoogleTokenProvider::new(&settings, Some(file.path().into()), StoreTransport::new(&settings).await.unwrap())
            .unwrap();
    let user = |name: &str| cloud.account(json!({ "type": "authorized_user", "refresh_token": name })).to_string();
    let saved_on_windows = format!("\u{feff}{}\r\n", user("new"));
    for (content, expected) in [(user("old"), "old"), ("{".to_owned(), "old"), (saved_on_windows, "new")] {
        std::fs::write(&file, content).unwrap();
        assert_eq!(tokens.bearer().await.unwrap().expose(), expected);
    }
}

#[tokio::test]
async fn a_refusal_names_its_cause_and_no_secret() {
    let cloud = MockCloud::start().await;
    for (overrides, cause) in [
        (json!({ "token_url": cloud.url("other?hidden") }), "/other answers 400 Bad Request: no such pool"),
        (json!({ "token_url": "/token" }), "a URL is wrong"),
        (json!({ "audience": ["hidden"] }), "the field audience is missing"),
        (json!({ "credential_source": { "executable": { "command": "hidden" } } }), "runs no program"),
        (json!({ "type": "service_account", "private_key": "hidden" }), "needs a valid private_key"),
        (json!({ "type": "other" }), "does not know the type"),
    ] {
        let error = cloud.store(overrides).await.read("file").await.unwrap_err();
        assert!(error.contains(cause) && !error.contains("hidden"), "{error}");
    }
}
