//! `roostctl import milvus --abandon`: lifts the fence of an etcd whose metadata has moved to Roost.

use roost_migration::fence::{self, Fence};
use roost_state_machine::pb::migration::Phase;

use super::api::{MigrationApi, MigrationRpc};
use super::counter::ServerIdCounter;
use crate::confirm::confirm;
use crate::context::Context;
use crate::etcd::client::EtcdClient;
use crate::exit::CtlError;
use crate::output::{DoneReport, note, warn};

pub async fn abandon(ctx: &Context, mut client: EtcdClient, root_path: &str) -> Result<(), CtlError> {
    let counter = ServerIdCounter::new(root_path);
    let etcd = client.describe();
    let value = counter.get(&mut client).await?.unwrap_or_default();
    let not_fenced = || CtlError::Failed(format!("{etcd} is not fenced below the root path {root_path:?}"));
    let fence = Fence::decode(&value).ok_or_else(not_fenced)?;
    warn("if Milvus' processes have run on Roost, this metadata loses their rows: use `roostctl export milvus` then");
    confirm(ctx.yes, "Has no process of Milvus run on Roost since the import?")?;
    close_roost(ctx, &fence).await?;
    client.delete(fence::barrier_key(root_path), Vec::new()).await?;
    if !counter.swap(&mut client, Some(&value), fence.next_id().as_bytes()).await? {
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
    if import.phase() == Phase::Done && fence.is_of(&import.digest) {
        api.call(MigrationRpc::PrepareExport).await?;
        note("Roost serves nothing any more: wipe it");
    }
    Ok(())
}
