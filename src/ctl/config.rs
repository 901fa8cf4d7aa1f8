//! `roostctl config`: shows and changes the settings of the running cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::Subcommand;
use roost_config::milvus_keys::{self, KeyEffect, normalize};
use roost_state_machine::limits;
use roost_state_machine::pb::settings::settings_client::SettingsClient;
use roost_state_machine::pb::settings::{
    Change, ChangeSettingsRequest, ChangeSettingsResponse, NodeSettings, Setting, ShowSettingsRequest,
    ShowSettingsResponse, Unconfirmed,
};
use serde::Serialize;

use super::context::Context;
use super::data::text_or_dash;
use super::exit::{CtlError, one_line};
use super::output::{self, Report, table};
use super::session::{AuthChannel, CtlSession};

const SHOW_JSON: &str = "\
JSON: {\"node\", \"current\", \"settings\": [{\"key\", \"value\", \"default_value\", \"origin\",
  \"scope\": live|restart|node|milvus, \"pending\": the value after a restart or null}],
  \"ignored\": [{\"key\", \"reason\"}], \"log_directives\", \"names\": {key: its spelling in milvus.yaml}}";
const DIFF_JSON: &str = "\
JSON: {\"nodes\": [NODE], \"settings\": [{\"key\", \"default_value\", \"scope\", \"values\": {NODE: value},
  \"differs\": between the nodes, \"pending\": [NODE]}], \"unconfirmed\": [{\"node\", \"reason\"}]}";
const CHANGE_JSON: &str = "\
JSON: {\"settings\": as in config show, \"confirmed\": [NODE], \"unconfirmed\": [{\"node\", \"reason\"}],
  \"warnings\": [TEXT]}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the settings in force on one node, their origins, and what waits for a restart
    #[command(after_help = SHOW_JSON)]
    Show {
        /// A part of Roost's names, or a name of Milvus
        pattern: Option<String>,
        /// Only settings that do not have their default
        #[arg(long)]
        changed: bool,
        /// This member, and not the one that was called
        #[arg(long, value_name = "ID")]
        node: Option<u64>,
    },
    /// Show what differs from the defaults, and between the nodes
    #[command(after_help = DIFF_JSON)]
    Diff,
    /// Set values for all nodes: all of them or none
    #[command(after_help = CHANGE_JSON)]
    Set {
        /// With Roost's name or Milvus'
        #[arg(required = true, value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        /// The names are Milvus', also those that Roost has too or does not know
        #[arg(long)]
        milvus: bool,
    },
    /// Remove values of the cluster, so that those of the nodes' files count again
    #[command(after_help = CHANGE_JSON)]
    Unset {
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        /// The names are Milvus', also those that Roost has too
        #[arg(long)]
        milvus: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::Show { pattern, changed, node } => show(ctx, pattern.as_deref(), changed, node).await,
        Command::Diff => ctx.output.print(&Diff::new(fetch_from_any_node(ctx, true).await?)),
        Command::Set { pairs, milvus } => {
            let changes = pairs.iter().map(|pair| parse_assignment(pair)).collect::<Result<_, _>>()?;
            change(ctx, changes, milvus).await
        }
        Command::Unset { keys, milvus } => {
            change(ctx, keys.into_iter().map(|key| Change { key, value: None }).collect(), milvus).await
        }
    }
}

pub fn client(channel: AuthChannel) -> SettingsClient<AuthChannel> {
    SettingsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

/// Parses `KEY=VALUE`. The error does not quote the argument, which may contain a secret.
fn parse_assignment(pair: &str) -> Result<Change, CtlError> {
    let (key, value) = pair.split_once('=').ok_or_else(|| CtlError::Usage("write each setting as KEY=VALUE".into()))?;
    Ok(Change { key: key.trim().to_owned(), value: Some(value.to_owned()) })
}

async fn fetch_from_any_node(ctx: &Context, all_members: bool) -> Result<ShowSettingsResponse, CtlError> {
    fetch_settings(&ctx.dialer.any_node().await?, all_members).await
}

/// A node that is cut off or has a full disk answers from its old state, so another one is preferred.
async fn fetch_current(ctx: &Context) -> Result<ShowSettingsResponse, CtlError> {
    let is_current = |response: &ShowSettingsResponse| response.nodes.iter().all(|node| node.current);
    let first = fetch_from_any_node(ctx, false).await?;
    if is_current(&first) || !ctx.dialer.has_choice() {
        return Ok(first);
    }
    let ask = |session| async move { fetch_settings(&session, false).await.ok().filter(is_current) };
    Ok(ctx.dialer.first_result(ask).await.unwrap_or(first))
}

pub async fn fetch_settings(session: &CtlSession, all_members: bool) -> Result<ShowSettingsResponse, CtlError> {
    let request = ShowSettingsRequest { all_members };
    session.call(request, async |channel, req| client(channel).show_settings(req).await).await
}

/// Returns the value of a setting on the first node that answers.
pub async fn get_value(ctx: &Context, key: &str) -> Result<String, CtlError> {
    let mut settings = fetch_from_any_node(ctx, false).await?.nodes.into_iter().flat_map(|node| node.settings);
    let setting = settings.find(|setting| setting.key == key);
    setting.map(|setting| setting.value).ok_or_else(|| CtlError::not_found(format!("the node has no setting {key}")))
}

async fn show(ctx: &Context, pattern: Option<&str>, changed: bool, node: Option<u64>) -> Result<(), CtlError> {
    let response = if node.is_some() { fetch_from_any_node(ctx, true).await } else { fetch_current(ctx).await };
    let ShowSettingsResponse { nodes, unconfirmed } = response?;
    let Some(mut member) = nodes.into_iter().find(|entry| node.is_none_or(|id| id == entry.node)) else {
        let unresponsive = unconfirmed.into_iter().find(|entry| Some(entry.node) == node);
        let reason = unresponsive.map_or("it is not a member".to_owned(), |entry| one_line(&entry.reason));
        return Err(CtlError::Failed(format!("node {}: {reason}", node.unwrap_or(0))));
    };
    if let Some(pattern) = pattern {
        member.settings.retain(|setting| key_matches(pattern, &setting.key));
        if member.settings.is_empty() {
            return Err(CtlError::not_found(format!("no setting matches {}", one_line(pattern))));
        }
    }
    member.settings.retain(|setting| !changed || is_changed(setting));
    if !member.current {
        output::warn("the node could not catch up with a leader, so it may lack the latest changes");
    }
    let milvus_settings = member.settings.iter().filter(|setting| setting.scope == "milvus");
    let names = milvus_settings.map(|setting| (setting.key.as_str(), display_name(&setting.key))).collect();
    ctx.output.print(&SettingsReport { all: &member, names })
}

/// Strips the prefix that marks a Milvus setting.
pub fn stored_name(key: &str) -> &str {
    key.strip_prefix("config/").unwrap_or(key)
}

/// Returns a known Milvus key as it is spelled in milvus.yaml. Keys are stored in lower case and without dots.
pub fn display_name(key: &str) -> &str {
    let name = stored_name(key);
    let mut spellings = milvus_keys::find(name).into_iter().flat_map(|row| row.fallbacks.iter().chain([&row.name]));
    spellings.find(|spelling| normalize(spelling) == name).map_or(name, |spelling| spelling)
}

fn key_matches(pattern: &str, key: &str) -> bool {
    let effect = milvus_keys::find(pattern).map(|row| row.effect);
    normalize(key).contains(&normalize(pattern))
        || matches!(effect, Some(KeyEffect::Mapped { setting, .. }) if setting == key)
}

fn is_changed(setting: &Setting) -> bool {
    setting.value != setting.default_value || setting.pending.is_some() || setting.scope == "milvus"
}

async fn change(ctx: &Context, changes: Vec<Change>, milvus_names: bool) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request = ChangeSettingsRequest { changes, milvus_names };
    let response = session.call(request, async |channel, req| client(channel).change_settings(req).await).await?;
    for warning in &response.warnings {
        output::warn(warning);
    }
    ctx.output.print(&response)
}

fn settings_table(settings: &[Setting]) -> String {
    let row = |setting: &Setting| {
        let pending =
            setting.pending.as_ref().map_or("-".to_owned(), |next| format!("restart: {}", text_or_dash(next)));
        let key = one_line(display_name(&setting.key));
        vec![key, setting.scope.clone(), text_or_dash(&setting.value), one_line(&setting.origin), pending]
    };
    table(&["KEY", "SCOPE", "VALUE", "ORIGIN", "PENDING"], settings.iter().map(row))
}

/// Returns a line for the nodes that have confirmed, and one for each of the others.
pub fn format_confirmations(confirmed: &[u64], unconfirmed: &[Unconfirmed]) -> Vec<String> {
    let done = (!confirmed.is_empty()).then(|| format!("confirmed by nodes {}", join_ids(confirmed)));
    let missing =
        unconfirmed.iter().map(|entry| format!("node {} did not confirm: {}", entry.node, one_line(&entry.reason)));
    done.into_iter().chain(missing).collect()
}

fn join_ids(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

#[derive(Debug, Serialize)]
struct SettingsReport<'s> {
    #[serde(flatten)]
    all: &'s NodeSettings,
    names: BTreeMap<&'s str, &'s str>,
}

impl Report for SettingsReport<'_> {
    fn table(&self) -> String {
        let NodeSettings { settings, ignored, log_directives, .. } = self.all;
        let mut lines = vec![settings_table(settings)];
        lines.extend(ignored.iter().map(|entry| one_line(&format!("ignored: {}: {}", entry.key, entry.reason))));
        if !log_directives.is_empty() {
            lines.push(format!("added to log.level: {}", one_line(log_directives)));
        }
        lines.join("\n")
    }
}

impl Report for ChangeSettingsResponse {
    fn table(&self) -> String {
        let mut lines = Vec::from_iter((!self.settings.is_empty()).then(|| settings_table(&self.settings)));
        lines.extend(format_confirmations(&self.confirmed, &self.unconfirmed));
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
struct Diff {
    nodes: Vec<u64>,
    settings: Vec<SettingDiff>,
    unconfirmed: Vec<Unconfirmed>,
}

#[derive(Debug, Default, Serialize)]
struct SettingDiff {
    key: String,
    default_value: String,
    scope: String,
    values: BTreeMap<u64, String>,
    differs: bool,
    pending: Vec<u64>,
}

impl Diff {
    fn new(ShowSettingsResponse { mut nodes, unconfirmed }: ShowSettingsResponse) -> Self {
        nodes.sort_by_key(|member| member.node);
        let mut by_key = BTreeMap::<&str, Vec<(u64, &Setting)>>::new();
        for member in &nodes {
            for setting in &member.settings {
                by_key.entry(&setting.key).or_default().push((member.node, setting));
            }
        }
        let settings = by_key.values().filter_map(|by_node| SettingDiff::new(by_node, nodes.len())).collect();
        Diff { nodes: nodes.iter().map(|member| member.node).collect(), settings, unconfirmed }
    }
}

impl SettingDiff {
    /// Returns `None` if all nodes have the default.
    fn new(by_node: &[(u64, &Setting)], node_count: usize) -> Option<Self> {
        let (_, first) = by_node.first()?;
        // Credentials are compared by fingerprint. Older Roost versions send an empty one.
        let fingerprints: BTreeSet<&str> = by_node.iter().map(|(_, setting)| setting.fingerprint.as_str()).collect();
        let secrets_differ = fingerprints.iter().filter(|hash| !hash.is_empty()).count() > 1;
        let display = |setting: &Setting| {
            if secrets_differ { format!("(secret {})", setting.fingerprint) } else { setting.value.clone() }
        };
        let differs =
            by_node.len() < node_count || by_node.iter().any(|(_, setting)| display(setting) != display(first));
        (differs || by_node.iter().any(|(_, setting)| is_changed(setting))).then(|| SettingDiff {
            key: first.key.clone(),
            default_value: first.default_value.clone(),
            scope: first.scope.clone(),
            values: by_node.iter().map(|(node, setting)| (*node, display(setting))).collect(),
            differs,
            pending: by_node.iter().filter(|(_, setting)| setting.pending.is_some()).map(|(node, _)| *node).collect(),
        })
    }

    /// Returns a single row if all nodes agree, and otherwise one row per node.
    fn rows(&self) -> Vec<Vec<String>> {
        let row = |nodes: String, value: &str, pending: &[u64]| {
            let pending = if pending.is_empty() { "-".to_owned() } else { format!("restart of {}", join_ids(pending)) };
            vec![one_line(&self.key), nodes, text_or_dash(value), text_or_dash(&self.default_value), pending]
        };
        if !self.differs {
            return self.values.values().take(1).map(|value| row("all".to_owned(), value, &self.pending)).collect();
        }
        let node_row = |(node, value): (&u64, &String)| {
            let pending: Vec<u64> = self.pending.iter().copied().filter(|id| id == node).collect();
            row(node.to_string(), value, &pending)
        };
        self.values.iter().map(node_row).collect()
    }
}

impl Report for Diff {
    fn table(&self) -> String {
        let rows = self.settings.iter().flat_map(SettingDiff::rows);
        let mut lines = vec![table(&["KEY", "NODE", "VALUE", "DEFAULT", "PENDING"], rows)];
        lines.extend(format_confirmations(&[], &self.unconfirmed));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, values: [&str; 3]) -> NodeSettings {
        let setting = |(key, value): (&str, &str)| Setting {
            key: key.into(),
            value: value.into(),
            default_value: "1".into(),
            ..Default::default()
        };
        let settings = ["usual", "changed", "split"].into_iter().zip(values).map(setting).collect();
        NodeSettings { node, settings, ..Default::default() }
    }

    #[test]
    fn a_diff_has_what_differs_from_the_default_or_between_nodes() {
        let nodes = vec![member(2, ["1", "5", "1"]), member(1, ["1", "5", "7"])];
        let table = Diff::new(ShowSettingsResponse { nodes, unconfirmed: Vec::new() }).table();
        let rows: Vec<String> =
            table.lines().skip(1).map(|row| Vec::from_iter(row.split_whitespace()).join(" ")).collect();
        assert_eq!(rows, ["changed all 5 1 -", "split 1 7 1 -", "split 2 1 1 -"]);
    }

    #[test]
    fn a_name_of_milvus_finds_its_setting_and_its_key() {
        for key in ["limits.max_partitions", "config/rootcoordmaxpartitionnum"] {
            assert!(key_matches("rootCoord.maxPartitionNum", key), "{key}");
        }
        assert!(!key_matches("rootCoord.maxPartitionNum", "limits.max_shards"));
    }
}
