//! Keeps Milvus from starting on an etcd whose metadata has moved to Roost. Its coordinator would work with outdated
//! metadata on the same WAL and files, and delete the newer files.

use roost_state_machine::pb::migration::Phase;

use super::api::{MigrationApi, MigrationRpc};
use super::counter::ServerIdCounter;
use crate::confirm::confirm;
use crate::context::Context;
use crate::etcd::client::EtcdClient;
use crate::exit::CtlError;
use crate::output::{DoneReport, note, warn};
use crate::view::hex;

/// Milvus' processes log the value that they cannot parse, so it says what to do.
const PREFIX: &str = "moved to Roost, see `roostctl import milvus --abandon`: ";
/// Milvus' first server id.
const FIRST_ID: &str = "1";

/// The value of the counter of server ids in a fenced etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Of the import, in hex.
    digest: String,
    /// The value that the fence has replaced; empty: there was none.
    counter: String,
}

impl Fence {
    pub fn new(digest: &[u8], counter: Option<&[u8]>) -> Self {
        Fence { digest: hex(digest), counter: String::from_utf8_lossy(counter.unwrap_or_default()).into_owned() }
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        let (digest, counter) = str::from_utf8(value).ok()?.strip_prefix(PREFIX)?.split_once(' ')?;
        Some(Fence { digest: digest.to_owned(), counter: counter.to_owned() })
    }

    pub fn encode(&self) -> Vec<u8> {
        format!("{PREFIX}{} {}", self.digest, self.counter).into_bytes()
    }

    pub fn counter(&self) -> Option<&str> {
        Some(self.counter.as_str()).filter(|counter| !counter.is_empty())
    }
}

/// `roostctl import milvus --abandon`.
pub async fn abandon(ctx: &Context, mut client: EtcdClient, root_path: &str) -> Result<(), CtlError> {
    let counter = ServerIdCounter::new(root_path);
    let etcd = client.describe();
    let value = counter.get(&mut client).await?.unwrap_or_default();
    let not_fenced = || CtlError::Failed(format!("{etcd} is not fenced below the root path {root_path:?}"));
    let fence = Fence::decode(&value).ok_or_else(not_fenced)?;
    warn("if Milvus' processes have run on Roost, this metadata loses their rows: use `roostctl export milvus` then");
    confirm(ctx.yes, "Has no process of Milvus run on Roost since the import?")?;
    close_roost(ctx, &fence).await?;
    if !counter.swap(&mut client, Some(&value), fence.counter().unwrap_or(FIRST_ID).as_bytes()).await? {
        return Err(CtlError::Failed(format!("another program has just changed the fence in {etcd}")));
    }
    let done = DoneReport { kind: "import", name: "milvus", done: "abandoned" };
    ctx.output.print(&done.with_text(format!("Milvus can start on {etcd} again")))
}

/// Only one side may own the WAL and the files. This fails while processes of Milvus are registered with Roost.
async fn close_roost(ctx: &Context, fence: &Fence) -> Result<(), CtlError> {
    if let Err(failure) = ctx.dialer.any_node().await {
        warn(&format!("Roost was not closed, so wipe it before it starts again: {failure}"));
        return Ok(());
    }
    let api = MigrationApi::new(&ctx.dialer);
    let import = api.call(MigrationRpc::Get).await?;
    if import.phase() == Phase::Done && hex(&import.digest) == fence.digest {
        api.call(MigrationRpc::PrepareExport).await?;
        note("Roost serves nothing any more: wipe it");
    }
    Ok(())
}
