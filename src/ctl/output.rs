//! Prints reports on stdout, as tables for people or as JSON for programs. A closed stdout ends the command quietly
//! instead of causing a panic.

use std::io::{self, Write};
use std::sync::Arc;

use comfy_table::{ContentArrangement, Table, presets};
use parking_lot::Mutex;
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use super::exit::{CtlError, one_line};
pub use super::stderr::{capture_notes, note, warn};
use super::{json, terminal};

/// The values of `-o`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    #[default]
    Table,
    Json,
}

/// A result to print. Its `Serialize` form is the stable interface for programs: fields are added, never renamed.
pub trait Report: Serialize {
    /// The key under which lists have this report. `json` needs it where that key decides the type of `id`.
    const LIST: &'static str = "";

    /// Returns the human-readable form.
    fn table(&self) -> String;
}

/// Writes a string, followed by a newline.
pub type OutputSink = Arc<dyn Fn(&str) -> Result<(), CtlError> + Send + Sync>;

#[derive(Clone, Default)]
pub struct CapturedOutput(Arc<Mutex<Vec<String>>>);

impl CapturedOutput {
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

#[derive(Clone)]
pub struct Printer {
    pub format: OutputFormat,
    pub write: OutputSink,
}

impl Printer {
    /// Returns a printer that collects its output in memory instead of printing it.
    pub fn capturing(format: OutputFormat) -> (Printer, CapturedOutput) {
        let captured = CapturedOutput::default();
        let texts = captured.0.clone();
        let capture = move |text: &str| {
            texts.lock().push(text.to_owned());
            Ok(())
        };
        (Printer { format, write: Arc::new(capture) }, captured)
    }

    /// Prints one report as one document.
    pub fn print<R: Report>(&self, report: &R) -> Result<(), CtlError> {
        (self.write)(&self.render(report)?)
    }

    /// Prints one item of a stream, as a line for people or as one line of JSON.
    pub fn print_line<R: Report>(&self, item: &R) -> Result<(), CtlError> {
        (self.write)(&match self.format {
            OutputFormat::Table => item.table(),
            OutputFormat::Json => json::to_line(item, R::LIST).map_err(render_error)?,
        })
    }

    fn render<R: Report>(&self, report: &R) -> Result<String, CtlError> {
        match self.format {
            OutputFormat::Table => Ok(report.table()),
            OutputFormat::Json => json::to_document(report, R::LIST).map_err(render_error),
        }
    }
}

fn render_error(error: io::Error) -> CtlError {
    CtlError::Failed(format!("cannot render the answer: {error}"))
}

pub fn write_stdout(text: &str) -> Result<(), CtlError> {
    write_line(&mut io::stdout().lock(), &terminal::escape_output(text))
}

fn write_line(out: &mut dyn Write, text: &str) -> Result<(), CtlError> {
    let result = out.write_all(text.as_bytes()).and_then(|()| out.write_all(b"\n")).and_then(|()| out.flush());
    result.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => CtlError::StdoutClosed,
        _ => CtlError::io("stdout", &error),
    })
}

/// Returns a table without borders and with a header in capitals, so that `awk` can read it as well.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|text| terminal::escape_cell(text)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

/// Returns aligned `name: value` lines.
pub fn format_pairs(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = pairs.iter().map(|(name, value)| {
        format!(
            "{:<pad$} {}",
            format!("{}:", terminal::escape_cell(name)),
            terminal::escape_cell(value),
            pad = width + 1
        )
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The result of a command that changes one thing. JSON: {"kind", "name", "done"}.
#[derive(Debug, Serialize)]
pub struct DoneReport<'a> {
    pub kind: &'static str,
    pub name: &'a str,
    pub done: &'static str,
}

impl Report for DoneReport<'_> {
    fn table(&self) -> String {
        format!("{} {} {}", self.kind, one_line(self.name), self.done)
    }
}

/// Returns what a drop has done. Milvus' drops also succeed for a missing name, which may be a typing error.
pub fn drop_outcome(existed: bool) -> &'static str {
    if existed { "dropped" } else { "did not exist" }
}

/// A [`DoneReport`] with a custom message, for when "kind name done" does not read as a sentence. The JSON is the same.
#[derive(Debug, Serialize)]
pub struct DoneMessage<'a> {
    #[serde(flatten)]
    done: DoneReport<'a>,
    #[serde(skip)]
    sentence: String,
}

impl<'a> DoneReport<'a> {
    pub fn with_text(self, sentence: String) -> DoneMessage<'a> {
        DoneMessage { done: self, sentence }
    }

    /// Shows people the name together with its database.
    pub fn in_database(self, database: &str) -> DoneMessage<'a> {
        let sentence = format!("{} {} {}", self.kind, QualifiedName::new(database, self.name), self.done);
        self.with_text(sentence)
    }
}

impl Report for DoneMessage<'_> {
    fn table(&self) -> String {
        one_line(&self.sentence)
    }
}

/// Formats users or roles, given as name, related names and description: one as `name: value` lines, more as a table.
pub fn format_entities(header: [&str; 3], entities: &[(&str, &[String], &str)]) -> String {
    if let [(name, related, description)] = entities {
        let labels = header.map(str::to_ascii_lowercase);
        let values = [(*name).to_owned(), related.join(", "), (*description).to_owned()];
        let pairs: Vec<_> = labels.iter().map(String::as_str).zip(values).collect();
        return format_pairs(&pairs);
    }
    let row = |(name, related, description): &(&str, &[String], &str)| {
        vec![(*name).to_owned(), related.join(","), (*description).to_owned()]
    };
    table(&header, entities.iter().map(row))
}

pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Pair {
        left: u64,
        right: Option<u64>,
    }

    impl Report for Pair {
        fn table(&self) -> String {
            table(&["LEFT", "RIGHT"], [vec![self.left.to_string(), or_dash(self.right)]])
        }
    }

    struct Closed;

    impl Write for Closed {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_same_report_in_both_formats() {
        let pair = Pair { left: 12345, right: None };
        let people = Printer { format: OutputFormat::Table, write: Arc::new(write_stdout) }.render(&pair).unwrap();
        assert_eq!(people, "LEFT   RIGHT\n12345  -");
        let programs = Printer { format: OutputFormat::Json, write: Arc::new(write_stdout) }.render(&pair).unwrap();
        assert_eq!(programs, "{\n  \"left\": 12345,\n  \"right\": null\n}");
    }

    #[test]
    fn a_closed_stdout_is_a_quiet_end() {
        let failure = write_line(&mut Closed, "x").unwrap_err();
        assert!(matches!(failure, CtlError::StdoutClosed));
        assert!(failure.is_silent());
        assert_eq!(failure.exit_code(), 0);
    }

    #[test]
    fn pairs_are_aligned() {
        assert_eq!(format_pairs(&[("a", "1".into()), ("long", "2".into())]), "a:    1\nlong: 2");
    }
}
