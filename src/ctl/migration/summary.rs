//! The summary that a Milvus import, export or dry run prints.

use std::collections::BTreeMap;

use roost_migration::ReportLines;
use roost_migration::source::SortedKeys;
use serde::Serialize;

use super::preflight::{FileCheck, Preflight};
use crate::context::Context;
use crate::exit::{CtlError, one_line};
use crate::output::{Report, format_pairs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationResult {
    /// A dry run found nothing that blocks the migration.
    Checked,
    Refused,
    /// A live move has begun.
    Started,
    Done,
    /// An earlier run already completed the same migration.
    DoneBefore,
}

#[derive(Debug, Serialize)]
pub struct MigrationSummary {
    etcd: String,
    root_path: String,
    outcome: MigrationResult,
    pub resumed: bool,
    pub digest: Option<String>,
    /// False if an import's dry run could not reach Roost.
    pub roost_checked: bool,
    keys: u64,
    bytes: u64,
    pub sessions: Vec<String>,
    #[serde(flatten)]
    pub report: roost_migration::MigrationReport,
    pub kept_settings: Vec<String>,
    #[serde(flatten)]
    pub preflight: Preflight,
}

impl MigrationSummary {
    pub fn new(etcd: String, root_path: &str, keys: &SortedKeys, report: roost_migration::MigrationReport) -> Self {
        MigrationSummary {
            etcd,
            root_path: root_path.to_owned(),
            outcome: MigrationResult::Checked,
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

    pub fn print(self, ctx: &Context, outcome: MigrationResult) -> Result<(), CtlError> {
        ctx.output.print(&MigrationSummary { outcome, ..self })
    }

    /// Turns the preflight obstacles into reasons to reject the import.
    pub fn obstacles_to_errors(&mut self) {
        for line in self.preflight.obstacles.drain(..) {
            self.report.refusals.add(line);
        }
    }

    /// Downgrades the preflight obstacles to warnings, because the operator has chosen to proceed.
    pub fn obstacles_to_warnings(&mut self) {
        self.preflight.warnings.append(&mut self.preflight.obstacles);
    }

    /// Returns an error if the report has any reason to reject the migration.
    pub fn error(&self) -> Option<CtlError> {
        let ReportLines { lines, omitted } = &self.report.refusals;
        let first = one_line(lines.first()?);
        Some(CtlError::Failed(match lines.len() as u64 + omitted {
            1 => format!("refused: {first}"),
            count => format!("refused for {count} reasons, such as: {first}"),
        }))
    }

    /// Prints the report, and fails even if stdout is closed.
    pub fn print_and_fail(mut self, ctx: &Context, failure: CtlError) -> Result<(), CtlError> {
        self.obstacles_to_errors();
        let _ = self.print(ctx, MigrationResult::Refused);
        Err(failure)
    }
}

impl Report for MigrationSummary {
    fn table(&self) -> String {
        let outcome = match self.outcome {
            MigrationResult::Checked if !self.roost_checked => "checked, but not whether Roost would take it (dry run)",
            MigrationResult::Checked if self.digest.is_some() && self.preflight.files.is_none() => {
                "checked, but not Roost's object store and names (dry run)"
            }
            MigrationResult::Checked => "checked; nothing was changed (dry run)",
            MigrationResult::Refused => "refused",
            MigrationResult::Started => "started: restart each process of Milvus with Roost as its etcd",
            MigrationResult::Done if self.resumed => "done, after an earlier attempt",
            MigrationResult::Done => "done",
            MigrationResult::DoneBefore => "done before; nothing was changed",
        };
        let mut pairs = vec![
            ("metadata", self.etcd.clone()),
            ("root path", one_line(&self.root_path)),
            ("keys", format!("{} ({} bytes)", self.keys, self.bytes)),
        ];
        pairs.extend(self.digest.clone().map(|digest| ("digest", digest)));
        pairs.extend(self.preflight.files.as_ref().map(|files| ("files", format_file_check(files))));
        let report = &self.report;
        let sections = [
            Some(format_pairs(&pairs)),
            section("Moved", format_counts(&report.moved)),
            section("Rows", format_counts(&report.rows)),
            section("Left behind", format_counts(&report.left)),
            section("Unfinished work", format_notes(&report.unfinished)),
            section("Changed", format_notes(&report.changed)),
            section("Unknown to Roost", format_notes(&report.unknown)),
            section("Settings that keep this cluster's value", self.kept_settings.clone()),
            section("Sessions of Milvus' processes, which must have stopped for the import", self.sessions.clone()),
            section("Warnings", self.preflight.warnings.clone()),
            section("Refusals", format_notes(&report.refusals)),
            Some(format!("outcome: {outcome}")),
        ];
        sections.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
    }
}

fn format_file_check(FileCheck { store, checked, missing }: &FileCheck) -> String {
    match checked {
        0 => format!("none are recorded, so nothing shows whether {} is the right one", one_line(store)),
        _ => format!("found {} of a sample of {checked} in {}", checked.saturating_sub(missing.len()), one_line(store)),
    }
}

fn section(title: &str, lines: Vec<String>) -> Option<String> {
    let lines: Vec<String> = lines.iter().map(|line| format!("  {}", line.replace(char::is_control, " "))).collect();
    (!lines.is_empty()).then(|| format!("{title}:\n{}", lines.join("\n")))
}

fn format_counts(counts: &BTreeMap<&str, u64>) -> Vec<String> {
    let width = counts.values().max().map_or(0, |largest| largest.to_string().len());
    counts.iter().map(|(kind, count)| format!("{count:>width$} {kind}")).collect()
}

fn format_notes(notes: &ReportLines) -> Vec<String> {
    let more = (notes.omitted > 0).then(|| format!("and {} more", notes.omitted));
    notes.lines.iter().cloned().chain(more).collect()
}

#[cfg(test)]
mod tests {
    use roost_migration::source::SortedWriter;

    use super::*;

    #[test]
    fn a_report_for_people_and_for_programs() {
        let keys = SortedWriter::new().unwrap().finish().unwrap();
        let mut summary = MigrationSummary::new("etcd at a:1".to_owned(), "by-dev", &keys, Default::default());
        summary.report.moved.extend([("collections", 4), ("segments", 120)]);
        assert!(summary.error().is_none());
        summary.report.refusals = ReportLines { lines: vec!["bad\u{1b}name".to_owned()], omitted: 2 };
        let expected = "Moved:\n    4 collections\n  120 segments\n\nRefusals:\n  bad name\n  and 2 more\n\noutcome";
        assert!(summary.table().contains(expected), "{}", summary.table());
        assert_eq!(summary.error().unwrap().to_string(), "refused for 3 reasons, such as: bad name");
        let json = serde_json::to_value(&summary).unwrap();
        assert_eq!(json["moved"]["segments"], 120);
        assert_eq!(json["refusals"]["omitted"], 2);
        assert_eq!(json["outcome"], "checked");
    }
}
