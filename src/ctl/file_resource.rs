//! `roostctl file-resource list|add|remove`.

use clap::Subcommand;

use super::Context;
use super::confirm::confirm;
use super::data::{ask, client, text_or_dash};
use super::exit::{Failure, one_line};
use super::output::{Done, Report, table};
use roost_core::client::data::{
    AddResourceRequest, FileResource, ListResourcesRequest, ListResourcesResponse, RemoveResourceRequest,
};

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

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List => {
            let asked = ListResourcesRequest {};
            let rpc = ask(context, asked, async |mut data, it| data.list_resources(it).await);
            context.output.print(&rpc.await?)
        }
        Command::Add { name, path } => {
            let session = context.dialer.with_leader().await?;
            let asked = AddResourceRequest { name: name.clone(), path };
            session.of(asked, async |channel, it| client(channel).add_resource(it).await).await?;
            context.output.print(&Done { kind: KIND, name: &name, done: "added" })
        }
        Command::Remove { name } => {
            confirm(context.yes, &format!("Remove the file resource {}?", one_line(&name)))?;
            let session = context.dialer.with_leader().await?;
            let asked = RemoveResourceRequest { name: name.clone() };
            if !session.of(asked, async |channel, it| client(channel).remove_resource(it).await).await?.changed {
                return Err(Failure::Failed(format!("there is no file resource {}", one_line(&name))));
            }
            context.output.print(&Done { kind: KIND, name: &name, done: "removed" })
        }
    }
}

impl Report for ListResourcesResponse {
    fn table(&self) -> String {
        let row = |one: &FileResource| vec![one_line(&one.name), one.id.to_string(), one_line(&one.path), users(one)];
        table(&["NAME", "ID", "PATH", "USED BY"], self.resources.iter().map(row))
    }
}

fn users(resource: &FileResource) -> String {
    let named = text_or_dash(&resource.used_by.join(", "));
    match resource.uses.saturating_sub(resource.used_by.len() as u64) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
