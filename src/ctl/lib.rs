//! `roostctl`, the command-line tool for operators: `roostctl <noun> <verb>`, with one module per noun.
//!
//! A command builds a request, sends it through `connect`, and converts the response into a report that `output`
//! prints. Data goes to stdout and everything else to stderr; `exit` lists the exit codes.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod alarm;
mod alias;
mod backup;
mod broadcast;
mod call;
mod ceiling;
mod cert;
mod channel;
mod cluster;
mod collection;
mod collection_snapshot;
mod compaction;
mod config;
mod confirm;
mod connect;
mod context;
mod creation;
mod data;
mod db;
mod debug;
mod doctor;
pub mod embedded;
mod etcd;
mod event;
mod exit;
mod file_resource;
mod gc;
mod generated;
mod grant;
mod group;
mod health;
mod help;
mod import_job;
mod index;
mod json;
mod leader;
mod limits;
mod load;
mod log;
mod login;
mod member;
mod migration;
mod node;
mod node_config;
mod operator;
mod option;
mod output;
mod overlap;
mod partition;
mod problems;
mod property;
mod query;
mod quota;
mod replica;
mod role;
mod schema_file;
mod segment;
mod session;
mod snapshot;
mod state;
mod stderr;
mod storage;
mod task;
mod terminal;
mod time;
mod tls;
mod tso;
mod undrop;
mod user;
mod version;
mod view;
mod wait;
mod wal;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use connect::{ConnectArgs, CtlDialer};
use context::Context;
use exit::CtlError;
use output::{OutputFormat, Printer};

/// What `--version` prints: Roost's version, and the commit that was built.
const BUILD: &str = env!("ROOST_BUILD");

/// Operates a Roost cluster through any of its nodes
#[derive(Debug, Parser)]
#[command(name = "roostctl", version = BUILD, after_help = exit::EXIT_CODES, disable_help_subcommand = true)]
struct Cli {
    #[command(flatten)]
    connect: ConnectArgs,

    #[command(flatten)]
    login: login::LoginArgs,

    /// table for people, json for programs (documented in each command's --help)
    #[arg(short = 'o', long = "output", value_name = "FORMAT", global = true, default_value = "table")]
    #[arg(ignore_case = true)]
    format: OutputFormat,

    /// Short for -o json
    #[arg(long, global = true)]
    json: bool,

    /// Confirm a destructive command without a prompt
    #[arg(short = 'y', long, global = true)]
    yes: bool,

    #[command(subcommand)]
    noun: Noun,
}

impl Cli {
    fn format(&self) -> OutputFormat {
        if self.json { OutputFormat::Json } else { self.format }
    }
}

#[derive(Debug, Subcommand)]
enum Noun {
    /// Show the status that each member reports; short for `cluster status`
    #[command(after_help = cluster::STATUS_JSON)]
    Status,
    /// Show the versions of roostctl and of the members
    #[command(after_help = version::JSON_HELP)]
    Version,
    /// Check, initialize or recover the cluster
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Show what is wrong, since when, why, and what to do; needs no leader
    #[command(after_help = problems::JSON_HELP)]
    Problems(problems::ProblemsArgs),
    /// Check members, coordinators, Milvus' nodes and loaded collections
    #[command(after_help = health::JSON_HELP)]
    Health(health::HealthArgs),
    /// Check that the stored tables agree with each other
    #[command(after_help = doctor::JSON_HELP)]
    Doctor,
    /// Collect the state of all nodes for a report
    #[command(subcommand)]
    Debug(debug::Command),
    /// Show or follow what happens in the cluster
    #[command(subcommand)]
    Event(event::Command),
    /// Show the calls of the last minutes, and the slow ones
    #[command(subcommand)]
    Call(call::Command),
    /// List and change the members
    #[command(subcommand)]
    Member(member::Command),
    /// Show or transfer the leadership
    #[command(subcommand)]
    Leader(leader::Command),
    /// Write, list, verify and restore the backups at backup.url
    #[command(subcommand)]
    Backup(backup::Command),
    /// Save, restore and check snapshots of the whole state
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Get or decode timestamps
    #[command(subcommand)]
    Tso(tso::Command),
    /// Compare the members' replicated state
    #[command(subcommand)]
    State(state::Command),
    /// Show and change the settings of the running cluster
    #[command(subcommand)]
    Config(config::Command),
    /// Show the entries of the Raft log, or change what the nodes log
    #[command(subcommand)]
    Log(log::Command),
    /// List and clear alarms
    #[command(subcommand)]
    Alarm(alarm::Command),
    /// Manage databases
    #[command(subcommand)]
    Db(db::Command),
    /// Manage collections
    #[command(subcommand)]
    Collection(collection::Command),
    /// Manage snapshots of collections, and restore them
    #[command(subcommand)]
    CollectionSnapshot(collection_snapshot::Command),
    /// Manage partitions
    #[command(subcommand)]
    Partition(partition::Command),
    /// Manage collection aliases
    #[command(subcommand)]
    Alias(alias::Command),
    /// Show segments and explain their state
    #[command(subcommand)]
    Segment(segment::Command),
    /// Create indexes, and show their progress
    #[command(subcommand)]
    Index(index::Command),
    /// Show and start compactions
    #[command(subcommand)]
    Compaction(compaction::Command),
    /// Show object store usage, and when garbage is deleted
    #[command(subcommand)]
    Storage(storage::Command),
    /// Show and cancel the tasks of data nodes
    #[command(subcommand)]
    Task(task::Command),
    /// Start, show, commit and abort bulk imports
    #[command(subcommand)]
    ImportJob(import_job::Command),
    /// Manage the dictionaries and word lists of analyzers
    #[command(subcommand)]
    FileResource(file_resource::Command),
    /// Control the deletion of files that are no longer needed
    #[command(subcommand)]
    Gc(gc::Command),
    /// Load and release collections, and control where their segments are
    #[command(subcommand)]
    Load(load::Command),
    /// Manage the replicas of loaded collections
    #[command(subcommand)]
    Replica(replica::Command),
    /// Manage resource groups of query nodes
    #[command(subcommand)]
    Group(group::Command),
    /// Manage physical channels and their streaming nodes
    #[command(subcommand)]
    Channel(channel::Command),
    /// Manage who may use roostctl, and with which role
    #[command(subcommand)]
    Operator(operator::Command),
    /// Manage users
    #[command(subcommand)]
    User(user::Command),
    /// Manage roles
    #[command(subcommand)]
    Role(role::Command),
    /// Manage the privileges of roles
    #[command(subcommand)]
    Grant(grant::Command),
    /// Show the kind of Milvus' WAL, and change it
    #[command(subcommand)]
    Wal(wal::Command),
    /// Manage broadcast messages
    #[command(subcommand)]
    Broadcast(broadcast::Command),
    /// Limit the rates, disk, memory, collections and resource groups of a database
    #[command(subcommand)]
    Ceiling(ceiling::Command),
    /// Show quotas and rate limits
    #[command(subcommand)]
    Quota(quota::Command),
    /// Manage worker nodes: query, data and streaming nodes, proxies
    #[command(subcommand)]
    Node(node::Command),
    /// Move a running Milvus onto this cluster, without a stop
    #[command(subcommand, long_about = migration::live::ABOUT)]
    Migrate(migration::live::Command),
    /// Move a stopped Milvus in, or import keys from an etcd
    #[command(subcommand)]
    Import(etcd::ImportSubcommand),
    /// Move the cluster back to Milvus' coordinators, or export keys to an etcd
    #[command(subcommand)]
    Export(etcd::ExportSubcommand),
    /// Make a CA and certificates for TLS
    #[command(subcommand)]
    Cert(cert::Command),
    /// Write manual pages and shell completions into a folder, for packages
    #[command(hide = true)]
    Manuals { folder: PathBuf },
    /// Print a shell completion script; to load it: source <(roostctl completion bash)
    Completion {
        #[arg(ignore_case = true)]
        shell: Shell,
    },
}

/// Runs a command line, and prints its result.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    let matches = help::group_commands(Cli::command()).try_get_matches_from(&args);
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return print_usage(error, &args),
    };
    if cli.format() == OutputFormat::Json {
        stderr::use_json();
    }
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for warning in &option::unknown_variables(variables) {
        output::warn(warning);
    }
    let outcome = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CtlError::io("cannot start", &error))
        .and_then(|runtime| {
            let outcome = runtime.block_on(execute(cli, Arc::new(output::write_stdout)));
            // A DNS lookup cannot be cancelled and may outlast the timeout, so wait for it only briefly.
            runtime.shutdown_timeout(limits::CTL_RETRY_DELAY);
            outcome
        });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.is_silent() {
                stderr::error(&failure);
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Prints a wrong command line's error, or the text of --help or --version.
fn print_usage(mut error: clap::Error, args: &[OsString]) -> ExitCode {
    option::hide_credentials(&mut error);
    let is_mistake = error.use_stderr();
    if is_mistake && option::has_json(args) {
        stderr::use_json();
        stderr::error(&CtlError::from_clap(error));
    } else {
        // A closed stdout or stderr does not matter.
        let _ = error.print();
    }
    ExitCode::from(if is_mistake { 2 } else { 0 })
}

async fn execute(cli: Cli, write: output::OutputSink) -> Result<(), CtlError> {
    let output = Printer { format: cli.format(), write };
    let login = cli.login.read()?;
    let dialer = CtlDialer::new(&cli.connect, &login);
    dispatch(Context { dialer, login, output, yes: cli.yes }, cli.noun).await
}

async fn dispatch(ctx: Context, noun: Noun) -> Result<(), CtlError> {
    match noun {
        Noun::Status => cluster::run(&ctx, cluster::Command::Status).await,
        Noun::Version => version::run(&ctx).await,
        Noun::Cluster(command) => cluster::run(&ctx, command).await,
        Noun::Member(command) => member::run(&ctx, command).await,
        Noun::Leader(command) => leader::run(&ctx, command).await,
        Noun::Backup(command) => backup::run(&ctx, command).await,
        Noun::Snapshot(command) => snapshot::run(&ctx, command).await,
        Noun::Tso(command) => tso::run(&ctx, command).await,
        Noun::State(command) => state::run(&ctx, command).await,
        Noun::Config(command) => config::run(&ctx, command).await,
        Noun::Log(command) => log::run(&ctx, command).await,
        Noun::Alarm(command) => alarm::run(&ctx, command).await,
        Noun::Db(command) => db::run(&ctx, command).await,
        Noun::Collection(command) => collection::run(&ctx, command).await,
        Noun::CollectionSnapshot(command) => collection_snapshot::run(&ctx, command).await,
        Noun::Partition(command) => partition::run(&ctx, command).await,
        Noun::Alias(command) => alias::run(&ctx, command).await,
        Noun::Segment(command) => segment::run(&ctx, command).await,
        Noun::Index(command) => index::run(&ctx, command).await,
        Noun::Compaction(command) => compaction::run(&ctx, command).await,
        Noun::Storage(command) => storage::run(&ctx, command).await,
        Noun::Task(command) => task::run(&ctx, command).await,
        Noun::ImportJob(command) => import_job::run(&ctx, command).await,
        Noun::FileResource(command) => file_resource::run(&ctx, command).await,
        Noun::Gc(command) => gc::run(&ctx, command).await,
        Noun::Health(command) => health::run(&ctx, command).await,
        Noun::Problems(command) => problems::run(&ctx, command).await,
        Noun::Debug(command) => debug::run(&ctx, command).await,
        Noun::Doctor => doctor::run(&ctx).await,
        Noun::Call(command) => call::run(&ctx, command).await,
        Noun::Event(command) => event::run(&ctx, command).await,
        Noun::Load(command) => load::run(&ctx, command).await,
        Noun::Replica(command) => replica::run(&ctx, command).await,
        Noun::Group(command) => group::run(&ctx, command).await,
        Noun::Channel(command) => channel::run(&ctx, command).await,
        Noun::Operator(command) => operator::run(&ctx, command).await,
        Noun::User(command) => user::run(&ctx, command).await,
        Noun::Role(command) => role::run(&ctx, command).await,
        Noun::Grant(command) => grant::run(&ctx, command).await,
        Noun::Wal(command) => wal::run(&ctx, command).await,
        Noun::Broadcast(command) => broadcast::run(&ctx, command).await,
        Noun::Ceiling(command) => ceiling::run(&ctx, command).await,
        Noun::Quota(command) => quota::run(&ctx, command).await,
        Noun::Node(command) => node::run(&ctx, command).await,
        Noun::Migrate(command) => migration::live::run(&ctx, command).await,
        Noun::Import(command) => etcd::import(&ctx, command).await,
        Noun::Export(command) => etcd::export(&ctx, command).await,
        Noun::Cert(command) => cert::run(&ctx, command),
        Noun::Manuals { folder } => generated::write_manuals(&folder),
        Noun::Completion { shell } => generated::print_completion(&ctx, shell),
    }
}

#[cfg(test)]
mod tests;
