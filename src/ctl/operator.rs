//! `roostctl operator list|add|role|password|remove`: manages the accounts that may use `roostctl`.

use clap::{Subcommand, ValueEnum};
use roost_state_machine::pb::access::operators_client::OperatorsClient;
use roost_state_machine::pb::access::{ListOperatorsRequest, OperatorChange};
use roost_state_machine::pb::store::OperatorRole;
use serde::Serialize;
use tonic::{Request, Response, Status};

use super::confirm::confirm;
use super::context::Context;
use super::exit::CtlError;
use super::output::{DoneReport, Report, table};
use super::session::AuthChannel;
use super::user::{PasswordArgs, hash_password};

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
        role: OperatorRoleArg,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Give an operator another role
    #[command(after_help = DONE_JSON)]
    Role {
        name: String,
        #[arg(ignore_case = true)]
        role: OperatorRoleArg,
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
pub enum OperatorRoleArg {
    /// Reads the state of the cluster
    Viewer = OperatorRole::Viewer as isize,
    /// Also loads, balances, drains and compacts
    Operator = OperatorRole::Operator as isize,
    /// May do everything
    Admin = OperatorRole::Admin as isize,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let change_for = |name: &str| OperatorChange { name: name.to_owned(), ..OperatorChange::default() };
    let (name, done) = match command {
        Command::List => return list(ctx).await,
        Command::Add { name, role, password } => {
            let change =
                OperatorChange { role: role as i32, password_hash: hash_password(&password)?, ..change_for(&name) };
            call(ctx, change, async |api, req| api.add_operator(req).await).await?;
            (name, "added")
        }
        Command::Role { name, role } => {
            let change = OperatorChange { role: role as i32, ..change_for(&name) };
            call(ctx, change, async |api, req| api.set_operator_role(req).await).await?;
            (name, "changed")
        }
        Command::Password { name, password } => {
            let change = OperatorChange { password_hash: hash_password(&password)?, ..change_for(&name) };
            if ctx.login.operator.as_ref().is_some_and(|(login_name, _)| *login_name == name) {
                call(ctx, change, async |api, req| api.set_own_password(req).await).await?
            } else {
                call(ctx, change, async |api, req| api.set_operator_password(req).await).await?
            };
            (name, "changed")
        }
        Command::Remove { name } => {
            confirm(ctx.yes, &format!("Remove operator {name}?"))?;
            call(ctx, change_for(&name), async |api, req| api.remove_operator(req).await).await?;
            (name, "removed")
        }
    };
    ctx.output.print(&DoneReport { kind: "operator", name: &name, done })
}

async fn call<Q, A>(
    ctx: &Context,
    message: Q,
    rpc: impl AsyncFnOnce(&mut OperatorsClient<AuthChannel>, Request<Q>) -> Result<Response<A>, Status>,
) -> Result<A, CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let mut client = OperatorsClient::new(session.channel.clone());
    session.await_reply(rpc(&mut client, session.request(message))).await
}

async fn list(ctx: &Context) -> Result<(), CtlError> {
    let response = call(ctx, ListOperatorsRequest {}, async |api, req| api.list_operators(req).await).await?;
    let operators =
        response.operators.into_iter().map(|op| OperatorView { role: op.role().name(), name: op.name }).collect();
    ctx.output.print(&OperatorList { operators })
}

#[derive(Debug, Serialize)]
struct OperatorList {
    operators: Vec<OperatorView>,
}

#[derive(Debug, Serialize)]
struct OperatorView {
    name: String,
    role: &'static str,
}

impl Report for OperatorList {
    fn table(&self) -> String {
        table(&["OPERATOR", "ROLE"], self.operators.iter().map(|op| vec![op.name.clone(), op.role.to_owned()]))
    }
}
