//! `roostctl operator list|add|role|password|remove`.

use clap::{Subcommand, ValueEnum};
use serde::Serialize;
use tonic::{Request, Response, Status};

use super::Context;
use super::confirm::confirm;
use super::exit::Failure;
use super::output::{Done, Report, table};
use super::session::Secured;
use super::user::{PasswordArgs, hashed};
use roost_core::pb::access::operators_client::OperatorsClient;
use roost_core::pb::access::{ListOperatorsRequest, OperatorChange};
use roost_core::pb::store::OperatorRole;

const DONE_JSON: &str = "JSON: {\"kind\": \"operator\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the operators and their roles
    #[command(after_help = "JSON: {\"operators\": [{\"name\", \"role\"}]}")]
    List,
    /// Add an operator
    #[command(after_help = DONE_JSON)]
    Add {
        name: String,
        /// What the operator may do
        #[arg(long, ignore_case = true)]
        role: Role,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Give an operator another role
    #[command(after_help = DONE_JSON)]
    Role {
        name: String,
        #[arg(ignore_case = true)]
        role: Role,
    },
    /// Set your own password, or as an admin that of any operator
    #[command(after_help = DONE_JSON)]
    Password {
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Remove an operator
    #[command(after_help = DONE_JSON)]
    Remove { name: String },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Role {
    /// Reads the state of the cluster
    Viewer = OperatorRole::Viewer as isize,
    /// Also loads, balances, drains and compacts
    Operator = OperatorRole::Operator as isize,
    /// May do everything
    Admin = OperatorRole::Admin as isize,
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    let of = |name: &str| OperatorChange { name: name.to_owned(), ..OperatorChange::default() };
    let (name, done) = match command {
        Command::List => return list(context).await,
        Command::Add { name, role, password } => {
            let change = OperatorChange { role: role as i32, password_hash: hashed(&password)?, ..of(&name) };
            call(context, change, async |api, it| api.add_operator(it).await).await?;
            (name, "added")
        }
        Command::Role { name, role } => {
            let change = OperatorChange { role: role as i32, ..of(&name) };
            call(context, change, async |api, it| api.set_operator_role(it).await).await?;
            (name, "changed")
        }
        Command::Password { name, password } => {
            let change = OperatorChange { password_hash: hashed(&password)?, ..of(&name) };
            match context.login.operator.as_ref().is_some_and(|(own, _)| *own == name) {
                true => call(context, change, async |api, it| api.set_own_password(it).await).await?,
                false => call(context, change, async |api, it| api.set_operator_password(it).await).await?,
            };
            (name, "changed")
        }
        Command::Remove { name } => {
            confirm(context.yes, &format!("Remove operator {name}?"))?;
            call(context, of(&name), async |api, it| api.remove_operator(it).await).await?;
            (name, "removed")
        }
    };
    context.output.print(&Done { kind: "operator", name: &name, done })
}

async fn call<Q, A>(
    context: &Context,
    message: Q,
    rpc: impl AsyncFnOnce(&mut OperatorsClient<Secured>, Request<Q>) -> Result<Response<A>, Status>,
) -> Result<A, Failure> {
    let session = context.dialer.with_leader().await?;
    let mut client = OperatorsClient::new(session.channel.clone());
    session.answered(rpc(&mut client, session.timed(message))).await
}

async fn list(context: &Context) -> Result<(), Failure> {
    let found = call(context, ListOperatorsRequest {}, async |api, it| api.list_operators(it).await).await?;
    let operators = found.operators.into_iter().map(|one| Line { role: one.role().name(), name: one.name }).collect();
    context.output.print(&List { operators })
}

#[derive(Debug, Serialize)]
struct List {
    operators: Vec<Line>,
}

#[derive(Debug, Serialize)]
struct Line {
    name: String,
    role: &'static str,
}

impl Report for List {
    fn table(&self) -> String {
        table(&["OPERATOR", "ROLE"], self.operators.iter().map(|one| vec![one.name.clone(), one.role.to_owned()]))
    }
}
