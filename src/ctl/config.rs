//! `roostctl config`: shows and changes the settings of the running cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::exit::{Failure, one_line};
use super::output::{self, Report, table};
use super::session::{Secured, Session};
use roost_core::config::milvus_keys::{self, Effect, normalized};
use roost_core::limits;
use roost_core::pb::settings::settings_client::SettingsClient;
use roost_core::pb::settings::{
    Change, ChangeSettingsRequest, ChangeSettingsResponse, NodeSettings, Setting, ShowSettingsRequest,
    ShowSettingsResponse, Unconfirmed,
};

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

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::Show { pattern, changed, node } => show(context, pattern.as_deref(), changed, node).await,
        Command::Diff => context.output.print(&Diff::of(settings(context, true).await?)),
        Command::Set { pairs, milvus } => {
            let changes = pairs.iter().map(|pair| assignment(pair)).collect::<Result<_, _>>()?;
            change(context, changes, milvus).await
        }
        Command::Unset { keys, milvus } => {
            change(context, keys.into_iter().map(|key| Change { key, value: None }).collect(), milvus).await
        }
    }
}

pub fn client(channel: Secured) -> SettingsClient<Secured> {
    SettingsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

/// The error does not repeat the word, which may be a secret.
fn assignment(pair: &str) -> Result<Change, Failure> {
    let (key, value) = pair.split_once('=').ok_or_else(|| Failure::Usage("write each setting as KEY=VALUE".into()))?;
    Ok(Change { key: key.trim().to_owned(), value: Some(value.to_owned()) })
}

async fn settings(context: &Context, all_members: bool) -> Result<ShowSettingsResponse, Failure> {
    ask(&context.dialer.any().await?, all_members).await
}

pub async fn ask(session: &Session, all_members: bool) -> Result<ShowSettingsResponse, Failure> {
    let request = ShowSettingsRequest { all_members };
    session.of(request, async |channel, it| client(channel).show_settings(it).await).await
}

/// Returns the value of a setting on the first node that answers.
pub async fn value(context: &Context, key: &str) -> Result<String, Failure> {
    let mut all = settings(context, false).await?.nodes.into_iter().flat_map(|node| node.settings);
    let found = all.find(|setting| setting.key == key);
    found.map(|setting| setting.value).ok_or_else(|| Failure::Failed(format!("the node has no setting {key}")))
}

async fn show(context: &Context, pattern: Option<&str>, changed: bool, node: Option<u64>) -> Result<(), Failure> {
    let ShowSettingsResponse { nodes, unconfirmed } = settings(context, node.is_some()).await?;
    let Some(mut shown) = nodes.into_iter().find(|one| node.is_none_or(|id| id == one.node)) else {
        let silent = unconfirmed.into_iter().find(|one| Some(one.node) == node);
        let reason = silent.map_or("it is not a member".to_owned(), |one| one_line(&one.reason));
        return Err(Failure::Failed(format!("node {}: {reason}", node.unwrap_or(0))));
    };
    if let Some(pattern) = pattern {
        shown.settings.retain(|setting| matches(pattern, &setting.key));
        if shown.settings.is_empty() {
            return Err(Failure::Failed(format!("no setting matches {}", one_line(pattern))));
        }
    }
    shown.settings.retain(|setting| !changed || is_changed(setting));
    if !shown.current {
        output::warn("no leader answered, so the node may lack the latest changes");
    }
    let of_milvus = shown.settings.iter().filter(|setting| setting.scope == "milvus");
    let names = of_milvus.map(|setting| (setting.key.as_str(), spelled(&setting.key))).collect();
    context.output.print(&Shown { all: &shown, names })
}

/// Returns a key without the folder that marks those of Milvus.
pub fn stored_name(key: &str) -> &str {
    key.strip_prefix("config/").unwrap_or(key)
}

/// Milvus' keys are stored in lower case and without dots. Returns a known one as milvus.yaml has it.
pub fn spelled(key: &str) -> &str {
    let name = stored_name(key);
    let mut spellings = milvus_keys::find(name).into_iter().flat_map(|row| row.fallbacks.iter().chain([&row.name]));
    spellings.find(|spelling| normalized(spelling) == name).map_or(name, |spelling| spelling)
}

fn matches(pattern: &str, key: &str) -> bool {
    let effect = milvus_keys::find(pattern).map(|row| row.effect);
    normalized(key).contains(&normalized(pattern))
        || matches!(effect, Some(Effect::Taken { setting, .. }) if setting == key)
}

fn is_changed(setting: &Setting) -> bool {
    setting.value != setting.default_value || setting.pending.is_some() || setting.scope == "milvus"
}

async fn change(context: &Context, changes: Vec<Change>, milvus_names: bool) -> Result<(), Failure> {
    let session = context.dialer.with_leader().await?;
    let request = ChangeSettingsRequest { changes, milvus_names };
    let answer = session.of(request, async |channel, it| client(channel).change_settings(it).await).await?;
    answer.warnings.iter().for_each(|warning| output::warn(warning));
    context.output.print(&answer)
}

fn settings_table(settings: &[Setting]) -> String {
    let row = |setting: &Setting| {
        let pending = setting.pending.as_ref().map_or("-".to_owned(), |next| format!("restart: {}", cell(next)));
        let key = one_line(spelled(&setting.key));
        vec![key, setting.scope.clone(), cell(&setting.value), one_line(&setting.origin), pending]
    };
    table(&["KEY", "SCOPE", "VALUE", "ORIGIN", "PENDING"], settings.iter().map(row))
}

fn cell(value: &str) -> String {
    if value.is_empty() { "-".to_owned() } else { one_line(value) }
}

/// Returns a line for the nodes that have confirmed, and one for each of the others.
pub fn confirmations(confirmed: &[u64], unconfirmed: &[Unconfirmed]) -> Vec<String> {
    let done = (!confirmed.is_empty()).then(|| format!("confirmed by nodes {}", listed(confirmed)));
    let missing = unconfirmed.iter().map(|one| format!("node {} did not confirm: {}", one.node, one_line(&one.reason)));
    done.into_iter().chain(missing).collect()
}

fn listed(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

#[derive(Debug, Serialize)]
struct Shown<'s> {
    #[serde(flatten)]
    all: &'s NodeSettings,
    names: BTreeMap<&'s str, &'s str>,
}

impl Report for Shown<'_> {
    fn table(&self) -> String {
        let NodeSettings { settings, ignored, log_directives, .. } = self.all;
        let mut lines = vec![settings_table(settings)];
        lines.extend(ignored.iter().map(|one| one_line(&format!("ignored: {}: {}", one.key, one.reason))));
        if !log_directives.is_empty() {
            lines.push(format!("added to log.level: {}", one_line(log_directives)));
        }
        lines.join("\n")
    }
}

impl Report for ChangeSettingsResponse {
    fn table(&self) -> String {
        let mut lines = Vec::from_iter((!self.settings.is_empty()).then(|| settings_table(&self.settings)));
        lines.extend(confirmations(&self.confirmed, &self.unconfirmed));
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
struct Diff {
    nodes: Vec<u64>,
    settings: Vec<Difference>,
    unconfirmed: Vec<Unconfirmed>,
}

#[derive(Debug, Default, Serialize)]
struct Difference {
    key: String,
    default_value: String,
    scope: String,
    values: BTreeMap<u64, String>,
    differs: bool,
    pending: Vec<u64>,
}

impl Diff {
    fn of(ShowSettingsResponse { mut nodes, unconfirmed }: ShowSettingsResponse) -> Self {
        nodes.sort_by_key(|member| member.node);
        let mut by_key = BTreeMap::<&str, Vec<(u64, &Setting)>>::new();
        for member in &nodes {
            for setting in &member.settings {
                by_key.entry(&setting.key).or_default().push((member.node, setting));
            }
        }
        let settings = by_key.values().filter_map(|found| Difference::of(found, nodes.len())).collect();
        Diff { nodes: nodes.iter().map(|member| member.node).collect(), settings, unconfirmed }
    }
}

impl Difference {
    /// Returns `None` if all nodes have the default.
    fn of(found: &[(u64, &Setting)], nodes: usize) -> Option<Self> {
        let (_, first) = found.first()?;
        // Older versions send no fingerprints.
        let prints: BTreeSet<&str> = found.iter().map(|(_, setting)| setting.fingerprint.as_str()).collect();
        let are_other_secrets = prints.iter().filter(|print| !print.is_empty()).count() > 1;
        let shown = |setting: &Setting| match are_other_secrets {
            true => format!("(secret {})", setting.fingerprint),
            false => setting.value.clone(),
        };
        let differs = found.len() < nodes || found.iter().any(|(_, setting)| shown(setting) != shown(first));
        (differs || found.iter().any(|(_, setting)| is_changed(setting))).then(|| Difference {
            key: first.key.clone(),
            default_value: first.default_value.clone(),
            scope: first.scope.clone(),
            values: found.iter().map(|(node, setting)| (*node, shown(setting))).collect(),
            differs,
            pending: found.iter().filter(|(_, setting)| setting.pending.is_some()).map(|(node, _)| *node).collect(),
        })
    }

    /// Returns one row if the nodes agree, and else one for each node.
    fn rows(&self) -> Vec<Vec<String>> {
        let row = |nodes: String, value: &str, pending: &[u64]| {
            let pending = if pending.is_empty() { "-".to_owned() } else { format!("restart of {}", listed(pending)) };
            vec![one_line(&self.key), nodes, cell(value), cell(&self.default_value), pending]
        };
        if !self.differs {
            return self.values.values().take(1).map(|value| row("all".to_owned(), value, &self.pending)).collect();
        }
        let of_node = |(node, value): (&u64, &String)| {
            let pending: Vec<u64> = self.pending.iter().copied().filter(|id| id == node).collect();
            row(node.to_string(), value, &pending)
        };
        self.values.iter().map(of_node).collect()
    }
}

impl Report for Diff {
    fn table(&self) -> String {
        let rows = self.settings.iter().flat_map(Difference::rows);
        let mut lines = vec![table(&["KEY", "NODE", "VALUE", "DEFAULT", "PENDING"], rows)];
        lines.extend(confirmations(&[], &self.unconfirmed));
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
        let table = Diff::of(ShowSettingsResponse { nodes, unconfirmed: Vec::new() }).table();
        let rows: Vec<String> =
            table.lines().skip(1).map(|row| Vec::from_iter(row.split_whitespace()).join(" ")).collect();
        assert_eq!(rows, ["changed all 5 1 -", "split 1 7 1 -", "split 2 1 1 -"]);
    }

    #[test]
    fn a_name_of_milvus_finds_its_setting_and_its_key() {
        for key in ["limits.max_partitions", "config/rootcoordmaxpartitionnum"] {
            assert!(matches("rootCoord.maxPartitionNum", key), "{key}");
        }
        assert!(!matches("rootCoord.maxPartitionNum", "limits.max_shards"));
    }
}
