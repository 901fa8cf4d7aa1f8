//! The report of an import, of an export, and of their dry runs.

use std::collections::BTreeMap;

use roost_migration::Notes;
use roost_migration::source::SortedKeys;
use serde::Serialize;

use super::preflight::{Files, Preflight};
use crate::Context;
use crate::exit::{Failure, one_line};
use crate::output::{Report, facts};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// A dry run has found no obstacle.
    Checked,
    Refused,
    Done,
    DoneBefore,
}

#[derive(Debug, Serialize)]
pub struct Summary {
    etcd: String,
    root_path: String,
    outcome: Outcome,
    pub resumed: bool,
    pub digest: Option<String>,
    /// False for the dry run of an import that has reached no Roost.
    pub roost_checked: bool,
    keys: u64,
    bytes: u64,
    pub sessions: Vec<String>,
    #[serde(flatten)]
    pub report: roost_migration::Report,
    pub kept_settings: Vec<String>,
    #[serde(flatten)]
    pub preflight: Preflight,
}

impl Summary {
    pub fn new(etcd: String, root_path: &str, keys: &SortedKeys, report: roost_migration::Report) -> Self {
        Summary {
            etcd,
            root_path: root_path.to_owned(),
            outcome: Outcome::Checked,
            resumed: false,
            digest: None,
            roost_checked: true,
            keys: keys.count(),
            bytes: keys.bytes(),
            sessions: Vec::new(),
            preflight: Preflight::new(&report.needs),
            report,
            kept_settings: Vec::new(),
        }
    }

    pub fn print(self, context: &Context, outcome: Outcome) -> Result<(), Failure> {
        context.output.print(&Summary { outcome, ..self })
    }

    /// Counts the obstacles among the refusals.
    pub fn heed_obstacles(&mut self) {
        self.preflight.obstacles.drain(..).for_each(|line| self.report.refusals.add(line));
    }

    /// Counts them among the warnings, because the operator has chosen to go on.
    pub fn accept_obstacles(&mut self) {
        self.preflight.warnings.append(&mut self.preflight.obstacles);
    }

    /// Returns why the report forbids to go on.
    pub fn refusal(&self) -> Option<Failure> {
        let Notes { lines, omitted } = &self.report.refusals;
        let first = one_line(lines.first()?);
        Some(Failure::Failed(match lines.len() as u64 + omitted {
            1 => format!("refused: {first}"),
            count => format!("refused for {count} reasons, such as: {first}"),
        }))
    }

    /// Prints the report, and fails even if stdout is closed.
    pub fn refuse(mut self, context: &Context, failure: Failure) -> Result<(), Failure> {
        self.heed_obstacles();
        let _ = self.print(context, Outcome::Refused);
        Err(failure)
    }
}

impl Report for Summary {
    fn table(&self) -> String {
        let outcome = match self.outcome {
            Outcome::Checked if !self.roost_checked => "checked, but not whether Roost would take it (dry run)",
            Outcome::Checked if self.digest.is_some() && self.preflight.files.is_none() => {
                "checked, but not Roost's object store and names (dry run)"
            }
            Outcome::Checked => "checked; nothing was changed (dry run)",
            Outcome::Refused => "refused",
            Outcome::Done if self.resumed => "done, after an earlier attempt",
            Outcome::Done => "done",
            Outcome::DoneBefore => "done before; nothing was changed",
        };
        let mut pairs = vec![
            ("metadata", self.etcd.clone()),
            ("root path", one_line(&self.root_path)),
            ("keys", format!("{} ({} bytes)", self.keys, self.bytes)),
        ];
        pairs.extend(self.digest.clone().map(|digest| ("digest", digest)));
        pairs.extend(self.preflight.files.as_ref().map(|files| ("files", found(files))));
        let report = &self.report;
        let sections = [
            Some(facts(&pairs)),
            section("Moved", counts(&report.moved)),
            section("Rows", counts(&report.rows)),
            section("Left behind", counts(&report.left)),
            section("Unfinished work", notes(&report.unfinished)),
            section("Changed", notes(&report.changed)),
            section("Unknown to Roost", notes(&report.unknown)),
            section("Settings that keep this cluster's value", self.kept_settings.clone()),
            section("Sessions of Milvus' processes, which must have stopped for the import", self.sessions.clone()),
            section("Warnings", self.preflight.warnings.clone()),
            section("Refusals", notes(&report.refusals)),
            Some(format!("outcome: {outcome}")),
        ];
        sections.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
    }
}

fn found(Files { store, checked, missing }: &Files) -> String {
    match checked {
        0 => format!("none are recorded, so nothing shows whether {} is the right one", one_line(store)),
        _ => format!("found {} of a sample of {checked} in {}", checked.saturating_sub(missing.len()), one_line(store)),
    }
}

fn section(title: &str, lines: Vec<String>) -> Option<String> {
    let lines: Vec<String> = lines.iter().map(|line| format!("  {}", line.replace(char::is_control, " "))).collect();
    (!lines.is_empty()).then(|| format!("{title}:\n{}", lines.join("\n")))
}

fn counts(counts: &BTreeMap<&str, u64>) -> Vec<String> {
    let width = counts.values().max().map_or(0, |largest| largest.to_string().len());
    counts.iter().map(|(kind, count)| format!("{count:>width$} {kind}")).collect()
}

fn notes(notes: &Notes) -> Vec<String> {
    let further = (notes.omitted > 0).then(|| format!("and {} more", notes.omitted));
    notes.lines.iter().cloned().chain(further).collect()
}

#[cfg(test)]
mod tests {
    use roost_migration::source::SortedWriter;

    use super::*;

    #[test]
    fn a_report_for_people_and_for_programs() {
        let keys = SortedWriter::new().unwrap().finish().unwrap();
        let mut summary = Summary::new("etcd at a:1".to_owned(), "by-dev", &keys, Default::default());
        summary.report.moved.extend([("collections", 4), ("segments", 120)]);
        assert!(summary.refusal().is_none());
        summary.report.refusals = Notes { lines: vec!["bad\u{1b}name".to_owned()], omitted: 2 };
        let expected = "Moved:\n    4 collections\n  120 segments\n\nRefusals:\n  bad name\n  and 2 more\n\noutcome";
        assert!(summary.table().contains(expected), "{}", summary.table());
        assert_eq!(summary.refusal().unwrap().to_string(), "refused for 3 reasons, such as: bad name");
        let json = serde_json::to_value(&summary).unwrap();
        assert_eq!(json["moved"]["segments"], 120);
        assert_eq!(json["refusals"]["omitted"], 2);
        assert_eq!(json["outcome"], "checked");
    }
}
