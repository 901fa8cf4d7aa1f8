//! A user's connections. Like an SDK behind a load balancer, it moves to the next address after each failure.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use roost_sim::rows;
use roost_state_machine::pb::{common, data, index, milvus, rootcoord};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::history::Answer;
use crate::site::ctl::CtlError;
use crate::site::login::Login;
use crate::support::client::channel;

/// Milvus' code for a missing collection.
const COLLECTION_NOT_FOUND: i32 = 100;
/// Milvus' codes that are about an object or a request, from a missing collection to a missing privilege.
const REFUSALS: std::ops::Range<i32> = 100..2000;
/// The share of successful calls after which it moves too.
const MOVE_PROBABILITY: f64 = 0.2;

#[derive(Debug)]
pub enum Failure {
    Grpc(Status),
    Milvus(common::Status),
    Command(CtlError),
    /// The call has succeeded, but the goal is not reached.
    NotYet(String),
}

pub type Outcome<T> = Result<T, Failure>;

impl Failure {
    pub fn says(&self, text: &str) -> bool {
        self.to_string().contains(text)
    }

    /// DescribeCollection reports this only in the legacy code.
    pub fn is_missing_collection(&self) -> bool {
        matches!(self, Failure::Milvus(status)
            if status.code == COLLECTION_NOT_FOUND || status.error_code() == common::ErrorCode::CollectionNotExists)
    }

    pub fn may_act_later(&self) -> bool {
        match self {
            Failure::NotYet(_) => false,
            Failure::Milvus(status) => !REFUSALS.contains(&status.code),
            _ => self.answer() == Answer::Unknown,
        }
    }

    pub fn answer(&self) -> Answer {
        match self {
            Failure::Grpc(status) if format!("{status:?}").contains("ConnectError") => Answer::NoEffect,
            _ => Answer::Unknown,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Grpc(status) => write!(f, "{:?}: {}", status.code(), status.message()),
            Failure::Milvus(status) => write!(f, "code {}: {}", status.code, status.reason),
            Failure::Command(error) => error.fmt(f),
            Failure::NotYet(text) => f.write_str(text),
        }
    }
}

impl From<CtlError> for Failure {
    fn from(error: CtlError) -> Self {
        Failure::Command(error)
    }
}

/// Fails unless the goal is reached.
pub fn until(is_reached: bool, state: impl fmt::Debug) -> Outcome<()> {
    if is_reached { Ok(()) } else { Err(Failure::NotYet(format!("{state:?}"))) }
}

/// Takes a refusal with one of these texts for a success, as that of a repeated call is.
pub fn unless<T>(texts: &[&str], outcome: Outcome<T>) -> Outcome<()> {
    outcome.map(drop).or_else(|failure| if texts.iter().any(|text| failure.says(text)) { Ok(()) } else { Err(failure) })
}

pub struct Session {
    channels: Vec<Channel>,
    /// The channels from this one on lead to proxies.
    first_direct: usize,
    current: Cell<usize>,
    pub login: Login,
    pub timeout: Duration,
}

impl Session {
    pub fn new(nodes: &[&str], proxies: &[String], login: Login, timeout: Duration) -> Self {
        let channels = Vec::from_iter(nodes.iter().copied().chain(proxies.iter().map(String::as_str)).map(channel));
        let current = rand::random_range(0..channels.len()).into();
        Session { channels, first_direct: nodes.len(), current, login, timeout }
    }

    /// Whether the next call goes to a proxy.
    pub fn is_direct(&self) -> bool {
        self.current.get() >= self.first_direct
    }

    /// Leaves an address whose stream has failed.
    pub fn move_on(&self) {
        self.current.update(|current| (current + 1) % self.channels.len());
    }

    pub fn move_to(&self, place: usize) {
        self.current.set(place);
    }

    pub async fn send<Q, R: Reply, F>(&self, message: Q, call: impl FnOnce(Channel, Request<Q>) -> F) -> Outcome<R>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let used = self.current.get();
        let mut request = self.login.request(message);
        if !R::IS_STREAM {
            request.set_timeout(self.timeout);
        }
        let response = timeout(self.timeout, call(self.channels[used].clone(), request)).await;
        let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("the client has given up")));
        let outcome = response.map_err(Failure::Grpc).and_then(|response| checked(response.into_inner()));
        // If repeated creations moved on too, a sequence of calls could end at the same dead node each time.
        if outcome.as_ref().is_err_and(|failure| !failure.says("already exist")) || rand::random_bool(MOVE_PROBABILITY)
        {
            self.current.set((used + 1) % self.channels.len());
        }
        outcome
    }
}

fn checked<R: Reply>(reply: R) -> Outcome<R> {
    match reply.status() {
        Some(status) if status.code != 0 || status.error_code != 0 => Err(Failure::Milvus(status.clone())),
        _ => Ok(reply),
    }
}

/// `call!(session, Client::method, Request { field: value })` leaves all other fields at their defaults.
macro_rules! call {
    ($session:expr, $client:ident::$method:ident, $request:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some calls set all fields")]
        let request = $request { $($field $(: $value)?,)* ..Default::default() };
        $crate::users::session::call!($session, $client::$method, request)
    }};
    ($session:expr, $client:ident::$method:ident, $request:expr) => {
        $session.send($request, |channel, request| async { $client::new(channel).$method(request).await }).await
    };
}
pub(crate) use call;

pub trait Reply {
    const IS_STREAM: bool = false;

    fn status(&self) -> Option<&common::Status> {
        None
    }
}

impl Reply for common::Status {
    fn status(&self) -> Option<&common::Status> {
        Some(self)
    }
}

impl<T> Reply for tonic::Streaming<T> {
    const IS_STREAM: bool = true;
}

macro_rules! with_status {
    ($($module:ident: $($reply:ident)*;)*) => {$($(
        impl Reply for $module::$reply {
            fn status(&self) -> Option<&common::Status> {
                self.status.as_ref()
            }
        }
    )*)*};
}

with_status! {
    milvus: AllocTimestampResponse AlterCollectionSchemaResponse BoolResponse DescribeCollectionResponse
        DescribeIndexResponse DescribeSnapshotResponse ExportSnapshotResponse FlushAllResponse
        FlushResponse GetCollectionStatisticsResponse
        GetCompactionStateResponse GetExportSnapshotStateResponse GetFlushStateResponse GetLoadStateResponse
        GetPersistentSegmentInfoResponse ListRestoreSnapshotJobsResponse ManualCompactionResponse
        RestoreExternalSnapshotResponse RestoreSnapshotResponse ShowCollectionsResponse ShowPartitionsResponse
        TruncateCollectionResponse;
    rows: ImportStarted ImportTask MutationResult QueryResults;
    rootcoord: AllocIdResponse AllocTimestampResponse;
    data: GetSegmentInfoResponse;
    index: GetIndexInfoResponse;
}

/// Declares replies that have no status of Milvus.
macro_rules! without_status {
    ($($reply:ty),*) => {$(impl $crate::users::session::Reply for $reply {})*};
}
pub(crate) use without_status;
