//! `roostctl file-resource list|add|remove`: manages the dictionaries and word lists that analyzers use.

use clap::Subcommand;
use roost_cluster::client::data::{
    AddResourceRequest, FileResource, ListResourcesRequest, ListResourcesResponse, RemoveResourceRequest,
};

use super::confirm::confirm;
use super::context::Context;
use super::data::{call_data, client, text_or_dash};
use super::exit::{CtlError, one_line};
use super::output::{DoneReport, Report, table};

const KIND: &str = "file resource";
const LIST_JSON: &str = "\
JSON: {\"resources\": [{\"id\", \"name\", \"path\", \"uses\", \"used_by\": the first of these collections}]}";
const DONE_JSON: &str = "JSON: {\"kind\": \"file resource\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the file resources, and the collections that use them
    #[command(after_help = LIST_JSON)]
    List,
    /// Give a name to a file in the object store, and wait until all nodes have it
    #[command(after_help = DONE_JSON)]
    Add {
        name: String,
        /// Its whole name in the bucket, or its absolute path in a local store
        path: String,
    },
    /// Remove a file resource that no collection uses; its file stays
    #[command(after_help = DONE_JSON)]
    Remove { name: String },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => {
            let request = ListResourcesRequest {};
            let rpc = call_data(ctx, request, async |mut data, req| data.list_resources(req).await);
            ctx.output.print(&rpc.await?)
        }
        Command::Add { name, path } => {
            let session = ctx.dialer.with_leader().await?;
            let request = AddResourceRequest { name: name.clone(), path };
            session.call(request, async |channel, req| client(channel).add_resource(req).await).await?;
            ctx.output.print(&DoneReport { kind: KIND, name: &name, done: "added" })
        }
        Command::Remove { name } => {
            confirm(ctx.yes, &format!("Remove the file resource {}?", one_line(&name)))?;
            let session = ctx.dialer.with_leader().await?;
            let request = RemoveResourceRequest { name: name.clone() };
            if !session.call(request, async |channel, req| client(channel).remove_resource(req).await).await?.changed {
                return Err(CtlError::not_found(format!("there is no file resource {}", one_line(&name))));
            }
            ctx.output.print(&DoneReport { kind: KIND, name: &name, done: "removed" })
        }
    }
}

impl Report for ListResourcesResponse {
    fn table(&self) -> String {
        let row = |res: &FileResource| vec![one_line(&res.name), res.id.to_string(), one_line(&res.path), used_by(res)];
        table(&["NAME", "ID", "PATH", "USED BY"], self.resources.iter().map(row))
    }
}

fn used_by(resource: &FileResource) -> String {
    let names = text_or_dash(&resource.used_by.join(", "));
    match resource.uses.saturating_sub(resource.used_by.len() as u64) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}
