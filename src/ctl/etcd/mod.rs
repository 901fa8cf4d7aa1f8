//! `roostctl import etcd` and `roostctl export etcd` copy keys between a live etcd and Roost's etcd API, as of one
//! source revision. `copy` does the work, `client` talks to either side, `resume` saves the progress for an interrupted
//! copy, and `completeness` rejects a partial copy of a Milvus cluster.

pub mod client;
mod completeness;
mod copy;
mod digest;
mod resume;

use std::path::PathBuf;

use clap::Subcommand;
use serde::Serialize;

use super::connect::Endpoint;
use super::context::Context;
use super::exit::CtlError;
use super::login::parse_secret;
use super::migration;
use super::output::{Report, format_pairs, warn};
use super::tls::EtcdTlsArgs;
use client::{EtcdClient, EtcdCredentials};
use copy::EtcdCopier;

const ABOUT: &str = "\
Copies every key with the prefix, as of one revision of the source. Keys with a lease are left out and counted, because
the holder of the lease writes them again. At the end, the number of keys and a BLAKE3 hash over all of them are
compared. Milvus' own keys stay etcd keys, which Milvus' coordinators can use and Roost's own services do not see.
`roostctl import milvus` converts them.

To continue an interrupted copy, repeat the same command: the state file contains the revision and the last key. Stop
the source's writers first: later writes are not copied, and the command fails if there were any.";

const JSON_HELP: &str = "\
--timeout limits each wait for a server, not the whole copy.
JSON: {\"from\", \"to\", \"prefix\", \"revision\", \"keys\", \"bytes\", \"leased_keys_left_out\",
       \"leased_bytes_left_out\", \"target_keys_before\", \"dry_run\", \"resumed\", \"blake3\": null in a dry run}";

#[derive(Debug, Subcommand)]
pub enum ImportSubcommand {
    /// Import keys from a live etcd
    #[command(long_about = format!("Import keys from a live etcd into Roost.\n\n{ABOUT}"), after_help = JSON_HELP)]
    Etcd(ImportArgs),
    /// Move the metadata of a Milvus 2.6 into an empty cluster
    #[command(long_about = migration::import::ABOUT, after_help = migration::import::help())]
    Milvus(migration::import::ImportMilvusArgs),
}

#[derive(Debug, Subcommand)]
pub enum ExportSubcommand {
    /// Export keys to a live etcd
    #[command(long_about = format!("Export keys from Roost to a live etcd.\n\n{ABOUT}"), after_help = JSON_HELP)]
    Etcd(ExportArgs),
    /// Write the metadata into an etcd, for Milvus' own coordinators
    #[command(long_about = migration::export::ABOUT, after_help = migration::HELP)]
    Milvus(migration::export::ExportMilvusArgs),
    /// Let the cluster serve again after an export to Milvus
    #[command(after_help = "JSON: {\"kind\", \"name\", \"done\"}")]
    Undo,
}

#[derive(clap::Args, Debug)]
pub struct ImportArgs {
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Client addresses of Roost's nodes
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:19530")]
    to: Vec<Endpoint>,
    #[command(flatten)]
    options: CopyOptions,
}

#[derive(clap::Args, Debug)]
pub struct ExportArgs {
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Client addresses of Roost's nodes
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:19530")]
    from: Vec<Endpoint>,
    #[command(flatten)]
    options: CopyOptions,
}

/// The etcd and the credentials for it.
#[derive(clap::Args, Debug)]
struct EtcdArgs {
    /// Client addresses of the etcd (not Roost's: those are --endpoint, --to and --from)
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    endpoints: Vec<Endpoint>,
    /// User name for the etcd
    #[arg(long, requires = "password")]
    user: Option<String>,
    /// Password for the etcd (prefer the environment variable, which `ps` does not show)
    #[arg(
        long,
        env = "ROOSTCTL_ETCD_PASSWORD",
        hide_env_values = true,
        hide_default_value = true,
        value_parser = parse_secret
    )]
    password: Option<String>,
    #[command(flatten)]
    tls: EtcdTlsArgs,
}

/// The keys to copy, and how to copy them.
#[derive(clap::Args, Clone, Debug)]
pub struct CopyOptions {
    /// Prefix of the keys to copy, such as woodpecker/ and then by-dev/ for Milvus; empty: all keys
    #[arg(long)]
    pub prefix: String,
    /// Only count the keys, without writing anything
    #[arg(long)]
    pub dry_run: bool,
    /// First delete the target's keys under the prefix; without this option there must be none
    #[arg(long)]
    pub overwrite: bool,
    /// File that keeps the state of the copy until it is complete [default: roostctl-<import|export>-etcd.state]
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Discard an interrupted copy and begin again at the source's current revision
    #[arg(long)]
    pub restart: bool,
    /// Copy Milvus' root path even if the target then lacks its catalogue, or the keys of Woodpecker
    #[arg(long)]
    pub partial: bool,
    /// Succeed even if the source has changed since the revision that is copied
    #[arg(long)]
    pub allow_changes: bool,
}

impl EtcdArgs {
    fn into_client(self, ctx: &Context) -> Result<EtcdClient, CtlError> {
        if self.user.is_none() && self.password.as_ref().is_some_and(|password| !password.is_empty()) {
            warn("the password for the etcd has no effect without --user");
        }
        let credentials = self.user.zip(self.password).map(|(name, password)| EtcdCredentials { name, password });
        let tls = self.tls.connector(&self.endpoints)?;
        Ok(EtcdClient::new("etcd", "--user and --password", self.endpoints, credentials, tls, ctx.dialer.timeout))
    }
}

/// Returns a client for Roost's etcd API, which has a single account with the cluster secret as its password.
fn roost_client(ctx: &Context, endpoints: Vec<Endpoint>) -> Result<EtcdClient, CtlError> {
    let secret = ctx.login.secret.clone();
    let credentials = secret.map(|password| EtcdCredentials { name: "root".to_owned(), password });
    let tls = ctx.dialer.tls.connector(&endpoints)?;
    Ok(EtcdClient::new("Roost", "ROOST_CLUSTER_SECRET or --secret", endpoints, credentials, tls, ctx.dialer.timeout))
}

pub async fn import(ctx: &Context, command: ImportSubcommand) -> Result<(), CtlError> {
    let args = match command {
        ImportSubcommand::Etcd(args) => args,
        ImportSubcommand::Milvus(args) => return migration::import::run(ctx, args).await,
    };
    let from = args.etcd.into_client(ctx)?;
    let to = roost_client(ctx, args.to)?;
    run(ctx, from, to, args.options, "roostctl-import-etcd.state").await
}

pub async fn export(ctx: &Context, command: ExportSubcommand) -> Result<(), CtlError> {
    let args = match command {
        ExportSubcommand::Etcd(args) => args,
        ExportSubcommand::Milvus(args) => return migration::export::run(ctx, args).await,
        ExportSubcommand::Undo => return migration::export::undo(ctx).await,
    };
    let from = roost_client(ctx, args.from)?;
    let to = args.etcd.into_client(ctx)?;
    run(ctx, from, to, args.options, "roostctl-export-etcd.state").await
}

async fn run(
    ctx: &Context,
    from: EtcdClient,
    to: EtcdClient,
    options: CopyOptions,
    state: &str,
) -> Result<(), CtlError> {
    let state = options.state.clone().unwrap_or_else(|| PathBuf::from(state));
    let report = EtcdCopier { from, to, options, state_file: state, yes: ctx.yes }.run().await?;
    ctx.output.print(&report)
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct CopyReport {
    from: String,
    to: String,
    prefix: String,
    revision: i64,
    keys: u64,
    bytes: u64,
    leased_keys_left_out: u64,
    leased_bytes_left_out: u64,
    target_keys_before: u64,
    dry_run: bool,
    resumed: bool,
    blake3: Option<String>,
}

impl Report for CopyReport {
    fn table(&self) -> String {
        let hash = self.blake3.clone().unwrap_or_else(|| "not compared (dry run)".to_owned());
        format_pairs(&[
            ("from", self.from.clone()),
            ("to", self.to.clone()),
            ("prefix", self.prefix.clone()),
            ("revision", self.revision.to_string()),
            ("keys", self.keys.to_string()),
            ("bytes", self.bytes.to_string()),
            (
                "left out, with a lease",
                format!("{} keys, {} bytes", self.leased_keys_left_out, self.leased_bytes_left_out),
            ),
            ("target had", format!("{} keys", self.target_keys_before)),
            ("blake3 of both", hash),
        ])
    }
}
