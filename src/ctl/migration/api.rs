//! A client for imports and live moves. All calls are idempotent, and are retried after a disconnect or leader change.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use roost_state_machine::pb::migration::live_moves_client::LiveMovesClient;
use roost_state_machine::pb::migration::migration_client::MigrationClient;
use roost_state_machine::pb::migration::{
    AbortImportRequest, AbortMoveRequest, AddBatchRequest, BeginImportRequest, CheckSettingsRequest,
    CheckSettingsResponse, CutOverRequest, FinishImportRequest, GetImportRequest, GetMoveRequest, Import, MoveStatus,
    PrepareExportRequest, ReopenRequest, StartMoveRequest,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Status};

use crate::connect::CtlDialer;
use crate::exit::{self, CtlError};
use crate::limits::CTL_RETRY_DELAY;
use crate::session::AuthChannel;

#[derive(Clone)]
pub enum MigrationRpc {
    Get,
    Begin(BeginImportRequest),
    Add(AddBatchRequest),
    Finish(FinishImportRequest),
    Abort,
    /// Stops the cluster from serving. The response holds only `closed_index`, the Raft log index of that change.
    PrepareExport,
    Reopen,
}

#[derive(Clone)]
pub enum MoveRpc {
    Start(StartMoveRequest),
    Get,
    CutOver(CutOverRequest),
    Abort,
}

pub struct MigrationApi<'a> {
    dialer: &'a CtlDialer,
    /// For one attempt.
    call_timeout: Duration,
    /// The node's address and the connection, which concurrent calls share.
    connection: RefCell<Option<(String, AuthChannel)>>,
    /// The time of the first failure since the last successful call.
    failing_since: Cell<Option<Instant>>,
}

impl<'a> MigrationApi<'a> {
    pub fn new(dialer: &'a CtlDialer) -> Self {
        MigrationApi {
            dialer,
            call_timeout: dialer.timeout,
            connection: RefCell::default(),
            failing_since: Cell::default(),
        }
    }

    /// For calls that take this long by design.
    pub fn waiting_longer(self, extra: Duration) -> Self {
        MigrationApi { call_timeout: self.call_timeout.saturating_add(extra), ..self }
    }

    pub async fn call_move(&self, call: &MoveRpc) -> Result<MoveStatus, CtlError> {
        self.retry(|channel| async move {
            let mut client = LiveMovesClient::new(channel);
            let response = match call.clone() {
                MoveRpc::Start(request) => client.start_move(self.request(request)).await,
                MoveRpc::Get => client.get_move(self.request(GetMoveRequest {})).await,
                MoveRpc::CutOver(request) => client.cut_over(self.request(request)).await,
                MoveRpc::Abort => client.abort_move(self.request(AbortMoveRequest {})).await,
            };
            Ok(response?.into_inner())
        })
        .await
    }

    pub async fn call(&self, call: MigrationRpc) -> Result<Import, CtlError> {
        self.retry(|channel| self.send(channel, call.clone())).await
    }

    pub async fn check_settings(&self, files: &[String]) -> Result<CheckSettingsResponse, CtlError> {
        self.retry(|channel| async move {
            let request = self.request(CheckSettingsRequest { files: files.to_vec() });
            Ok(MigrationClient::new(channel).check_settings(request).await?.into_inner())
        })
        .await
    }

    /// Retries a call until no call has succeeded for `--timeout`.
    async fn retry<T, F>(&self, send: impl Fn(AuthChannel) -> F) -> Result<T, CtlError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        loop {
            let (node, channel) = self.connect().await?;
            let resp = timeout(self.call_timeout, send(channel)).await;
            let status = match resp.unwrap_or_else(|_| Err(Status::deadline_exceeded(""))) {
                Ok(resp) => {
                    self.failing_since.set(None);
                    return Ok(resp);
                }
                Err(status) => status,
            };
            let since = self.failing_since.get().unwrap_or_else(Instant::now);
            self.failing_since.set(Some(since));
            let is_transient =
                exit::is_transient(&status) || matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled);
            if !is_transient || since.elapsed() >= self.dialer.timeout {
                return Err(CtlError::from_status(&node, &status));
            }
            self.connection.take();
            sleep(CTL_RETRY_DELAY).await;
        }
    }

    async fn connect(&self) -> Result<(String, AuthChannel), CtlError> {
        let cached = self.connection.borrow().clone();
        if let Some(connection) = cached {
            return Ok(connection);
        }
        let session = self.dialer.with_leader().await?;
        Ok(self.connection.borrow_mut().get_or_insert((session.node, session.channel)).clone())
    }

    async fn send(&self, channel: AuthChannel, call: MigrationRpc) -> Result<Import, Status> {
        let mut client = MigrationClient::new(channel);
        let resp = match call {
            MigrationRpc::Get => client.get_import(self.request(GetImportRequest {})).await,
            MigrationRpc::Begin(request) => client.begin_import(self.request(request)).await,
            MigrationRpc::Add(request) => client.add_batch(self.request(request)).await,
            MigrationRpc::Finish(request) => client.finish_import(self.request(request)).await,
            MigrationRpc::Abort => client.abort_import(self.request(AbortImportRequest {})).await,
            MigrationRpc::Reopen => client.reopen(self.request(ReopenRequest {})).await,
            MigrationRpc::PrepareExport => {
                let resp = client.prepare_export(self.request(PrepareExportRequest {})).await;
                resp.map(|resp| resp.map(|reply| Import { closed_index: reply.closed_index, ..Import::default() }))
            }
        };
        Ok(resp?.into_inner())
    }

    fn request<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        request.set_timeout(self.call_timeout);
        request
    }
}
