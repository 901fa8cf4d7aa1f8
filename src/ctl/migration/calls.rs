//! Calls to the service Migration. All of them may be repeated, so they outlast a lost connection and a new leader.

use std::cell::{Cell, RefCell};

use roost_core::pb::migration::migration_client::MigrationClient;
use roost_core::pb::migration::{
    AbortImportRequest, AddBatchRequest, BeginImportRequest, CheckSettingsRequest, CheckSettingsResponse,
    FinishImportRequest, GetImportRequest, Import, PrepareExportRequest, ReopenRequest,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Status};

use crate::connect::Dialer;
use crate::exit::{self, Failure};
use crate::limits::CTL_RETRY_PAUSE;
use crate::session::Secured;

#[derive(Clone)]
pub enum Call {
    Get,
    Begin(BeginImportRequest),
    Add(AddBatchRequest),
    Finish(FinishImportRequest),
    Abort,
    /// Its answer has only `closed_index`.
    PrepareExport,
    Reopen,
}

pub struct Calls<'a> {
    dialer: &'a Dialer,
    /// The node's address and the connection, which concurrent calls share.
    connection: RefCell<Option<(String, Secured)>>,
    /// When the first call failed after the last answer.
    failing_since: Cell<Option<Instant>>,
}

impl<'a> Calls<'a> {
    pub fn new(dialer: &'a Dialer) -> Self {
        Calls { dialer, connection: RefCell::default(), failing_since: Cell::default() }
    }

    pub async fn make(&self, call: Call) -> Result<Import, Failure> {
        let answer = self.repeat(|channel| self.send(channel, call.clone())).await?;
        answer
            .ok_or_else(|| Failure::Failed("this cluster's version of Roost cannot import or export Milvus".to_owned()))
    }

    /// Returns `None` if the cluster's version does not have the call.
    pub async fn check_settings(&self, files: &[String]) -> Result<Option<CheckSettingsResponse>, Failure> {
        self.repeat(|channel| async move {
            let request = self.timed(CheckSettingsRequest { files: files.to_vec() });
            Ok(MigrationClient::new(channel).check_settings(request).await?.into_inner())
        })
        .await
    }

    /// Repeats a call until all calls have failed for `--timeout`.
    async fn repeat<T, F>(&self, send: impl Fn(Secured) -> F) -> Result<Option<T>, Failure>
    where
        F: Future<Output = Result<T, Status>>,
    {
        loop {
            let (node, channel) = self.connect().await?;
            let answer = timeout(self.dialer.timeout, send(channel)).await;
            let status = match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded(""))) {
                Ok(answer) => {
                    self.failing_since.set(None);
                    return Ok(Some(answer));
                }
                Err(status) if status.code() == Code::Unimplemented => return Ok(None),
                Err(status) => status,
            };
            let since = self.failing_since.get().unwrap_or_else(Instant::now);
            self.failing_since.set(Some(since));
            let is_passing =
                exit::is_passing(&status) || matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled);
            if !is_passing || since.elapsed() >= self.dialer.timeout {
                return Err(Failure::from_status(&node, &status));
            }
            self.connection.take();
            sleep(CTL_RETRY_PAUSE).await;
        }
    }

    async fn connect(&self) -> Result<(String, Secured), Failure> {
        let open = self.connection.borrow().clone();
        if let Some(connection) = open {
            return Ok(connection);
        }
        let session = self.dialer.with_leader().await?;
        Ok(self.connection.borrow_mut().get_or_insert((session.node, session.channel)).clone())
    }

    async fn send(&self, channel: Secured, call: Call) -> Result<Import, Status> {
        let mut client = MigrationClient::new(channel);
        let answer = match call {
            Call::Get => client.get_import(self.timed(GetImportRequest {})).await,
            Call::Begin(request) => client.begin_import(self.timed(request)).await,
            Call::Add(request) => client.add_batch(self.timed(request)).await,
            Call::Finish(request) => client.finish_import(self.timed(request)).await,
            Call::Abort => client.abort_import(self.timed(AbortImportRequest {})).await,
            Call::Reopen => client.reopen(self.timed(ReopenRequest {})).await,
            Call::PrepareExport => {
                let answer = client.prepare_export(self.timed(PrepareExportRequest {})).await;
                answer.map(|answer| answer.map(|done| Import { closed_index: done.closed_index, ..Import::default() }))
            }
        };
        Ok(answer?.into_inner())
    }

    fn timed<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        request.set_timeout(self.dialer.timeout);
        request
    }
}
