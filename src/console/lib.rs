//! The web console, served at `/webui/` on the HTTP listener.
//!
//! The pages in `web/` get all their data by sending `roostctl` commands, which run in this process as the logged-in
//! user, and render the JSON output. The internal listener's role checks and audit log therefore apply.
//!
//! | Request | Response |
//! | --- | --- |
//! | `GET /webui/FILE` | a static file; needs no login |
//! | `POST /webui/api/login` | a token, in exchange for an operator's password or the cluster secret |
//! | `POST /webui/api/visitor` | the caller's name and role |
//! | `POST /webui/api/run` | the outcome of a command |
//!
//! `web/` has the pages as plain modules, which `files.rs` lists. `src/ctl/embedded.rs` lists the commands that they
//! may run. `scripts/test monitoring` tests them in Chromium, and `scripts/screenshot` makes the picture in the guide.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod auth;
mod files;
mod origin;
mod reply;
mod token;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::ConsoleUser;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use reply::HttpError;
use roost_milvus::access::OperatorGuard;
use roost_raft::network::SharedSecret;
use roostctl::embedded::{self, CommandLine, CommandOutput};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;
use tower::util::BoxCloneSyncService;

/// The console's URL path prefix.
pub const PATH: &str = "/webui";

/// A request body holds only a login or a command line.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits concurrent commands, because each occupies a thread. One page runs up to six at a time.
const COMMANDS_MAX: usize = 64;

/// Records a denied request, given the user name, remote address, request path and error.
pub type DenialHook = Box<dyn Fn(&str, Option<SocketAddr>, &str, &Status) + Send + Sync>;

/// The parts of the local node that the console depends on.
pub struct ConsoleDeps {
    pub id: u64,
    /// The internal listener's ingress and services, without the cluster secret check.
    pub internal: BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>,
    pub operators: Arc<OperatorGuard>,
    /// The cluster secret, if one is configured.
    pub secret: Option<SharedSecret>,
    /// Whether clients on this machine need no login, because the internal listener requires no secret either.
    pub is_open_on_loopback: bool,
    pub on_denied: DenialHook,
}

pub struct Console {
    deps: ConsoleDeps,
    permits: Arc<Semaphore>,
}

impl Console {
    pub fn new(deps: ConsoleDeps) -> Self {
        Console { deps, permits: Arc::new(Semaphore::new(COMMANDS_MAX)) }
    }

    /// Handles a request whose path starts with [`PATH`].
    pub async fn handle(&self, request: Request<Body>, connection: TcpConnectInfo) -> Response<Body> {
        let (request, body) = request.into_parts();
        let path = request.uri.path().strip_prefix(PATH).unwrap_or_default();
        let result = match (&request.method, path.strip_prefix("/api/")) {
            (&Method::POST, Some(endpoint)) => self.handle_api(endpoint, &request, body, connection).await,
            (&Method::GET | &Method::HEAD, None) => files::serve(path, &request.headers),
            _ => Err(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "files take GET, and the API takes POST")),
        };
        reply::with_security_headers(result.unwrap_or_else(HttpError::into_response))
    }

    async fn handle_api(
        &self,
        name: &str,
        request: &Parts,
        body: Body,
        connection: TcpConnectInfo,
    ) -> Result<Response<Body>, HttpError> {
        if let Err(reason) = origin::check(&request.headers) {
            (self.deps.on_denied)("", connection.remote_addr(), request.uri.path(), &Status::permission_denied(reason));
            return Err(HttpError::new(StatusCode::FORBIDDEN, reason));
        }
        let text = match name {
            "login" => {
                json!({ "token": self.deps.log_in(read_json(body).await?, request, &connection).await? }).to_string()
            }
            "visitor" => self.user_json(&self.deps.authenticate(request, connection).await?),
            "run" => {
                let user = self.deps.authenticate(request, connection).await?;
                outcome_json(&self.run(read_json(body).await?, user).await?)
            }
            _ => return Err(HttpError::new(StatusCode::NOT_FOUND, "the console has no such call")),
        };
        Ok(reply::json(StatusCode::OK, text))
    }

    fn user_json(&self, user: &ConsoleUser) -> String {
        let name = user.name();
        let role = user.role().name();
        json!({ "name": name, "role": role, "node": self.deps.id, "version": env!("CARGO_PKG_VERSION") }).to_string()
    }

    async fn run(&self, line: CommandLine, user: ConsoleUser) -> Result<CommandOutput, HttpError> {
        let busy = |_| HttpError::new(StatusCode::TOO_MANY_REQUESTS, "too many commands are running on this node");
        let permit = self.permits.clone().try_acquire_owned().map_err(busy)?;
        let node = format!("node {}", self.deps.id);
        let services = user.services(self.deps.internal.clone());
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            embedded::run(&line, &node, services, &Handle::current())
        });
        task.await.map_err(|error| HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
    }
}

/// Builds the response body. The JSON documents that `roostctl` printed are embedded verbatim.
fn outcome_json(CommandOutput { documents, texts, notes, error, exit_code }: &CommandOutput) -> String {
    let output = documents.join(",");
    let [texts, notes, error] = [json!(texts), json!(notes), json!(error)];
    format!(r#"{{"exit_code":{exit_code},"error":{error},"notes":{notes},"texts":{texts},"output":[{output}]}}"#)
}

async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, HttpError> {
    let receive = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect());
    let timed_out = |_| HttpError::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time");
    let too_large = |_| HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "the body is incomplete, or larger than 64 KiB");
    let bytes = receive.await.map_err(timed_out)?.map_err(too_large)?.to_bytes();
    serde_json::from_slice(&bytes).map_err(|error| HttpError::new(StatusCode::BAD_REQUEST, error.to_string()))
}
