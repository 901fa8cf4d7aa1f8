//! Tells a change of the WAL about the delegators that are being started, which their nodes do not report yet.

use roost_cluster::call_error::CallError;

use super::QueryCoord;

impl QueryCoord {
    /// Must run on the leader.
    pub async fn is_watching(&self, pchannel: String) -> Result<bool, CallError> {
        self.serving.with_state(move |state| state.is_watching(&pchannel)).await
    }
}
