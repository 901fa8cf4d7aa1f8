//! Prints reports on stdout, as tables for people or as JSON for programs. A closed stdout ends the command quietly
//! instead of causing a panic.

use std::cell::RefCell;
use std::io::{self, Write};
use std::sync::Arc;

use comfy_table::{ContentArrangement, Table, presets};
use parking_lot::Mutex;
use serde::Serialize;

use super::exit::{Failure, one_line};
use super::terminal;

/// The values of `-o`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    #[default]
    Table,
    Json,
}

/// A result to print. Its `Serialize` form is the stable interface for programs: fields are added, never renamed.
pub trait Report: Serialize {
    /// Returns the form for people.
    fn table(&self) -> String;
}

/// Takes one text, and ends it with a line break.
pub type Sink = Arc<dyn Fn(&str) -> Result<(), Failure> + Send + Sync>;

/// The texts that an [`Output`] has kept.
#[derive(Clone, Default)]
pub struct Captured(Arc<Mutex<Vec<String>>>);

impl Captured {
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

/// How a command's data is printed, and where.
#[derive(Clone)]
pub struct Output {
    pub format: Format,
    pub write: Sink,
}

impl Output {
    /// Returns an output that keeps its JSON instead of printing it.
    pub fn capturing() -> (Output, Captured) {
        let captured = Captured::default();
        let texts = captured.0.clone();
        let keep = move |text: &str| {
            texts.lock().push(text.to_owned());
            Ok(())
        };
        (Output { format: Format::Json, write: Arc::new(keep) }, captured)
    }

    /// Prints one report as one document.
    pub fn print<R: Report>(&self, report: &R) -> Result<(), Failure> {
        (self.write)(&self.render(report)?)
    }

    /// Prints one item of a stream, as a line for people or as one line of JSON.
    pub fn print_line<R: Report>(&self, item: &R) -> Result<(), Failure> {
        (self.write)(&match self.format {
            Format::Table => item.table(),
            Format::Json => serde_json::to_string(item).map_err(unrenderable)?,
        })
    }

    fn render<R: Report>(&self, report: &R) -> Result<String, Failure> {
        match self.format {
            Format::Table => Ok(report.table()),
            Format::Json => serde_json::to_string_pretty(report).map_err(unrenderable),
        }
    }
}

fn unrenderable(error: serde_json::Error) -> Failure {
    Failure::Failed(format!("cannot render the answer: {error}"))
}

/// Writes to the process's stdout.
pub fn stdout(text: &str) -> Result<(), Failure> {
    write_line(&mut io::stdout().lock(), &terminal::page(text))
}

fn write_line(out: &mut dyn Write, text: &str) -> Result<(), Failure> {
    let written = out.write_all(text.as_bytes()).and_then(|()| out.write_all(b"\n")).and_then(|()| out.flush());
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::StdoutClosed,
        _ => Failure::io("stdout", &error),
    })
}

thread_local! {
    static KEPT_NOTES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Returns the messages of `command` instead of printing them. Inside a node, stderr is the log.
pub fn keeping_notes<T>(command: impl FnOnce() -> T) -> (T, Vec<String>) {
    KEPT_NOTES.set(Some(Vec::new()));
    (command(), KEPT_NOTES.take().unwrap_or_default())
}

/// Prints a message on stderr. `eprintln!` would panic if stderr is closed.
pub fn note(text: &str) {
    if KEPT_NOTES.with_borrow_mut(|kept| kept.as_mut().map(|notes| notes.push(text.to_owned()))).is_some() {
        return;
    }
    // A closed stderr has no reader, and the command's work matters more than its messages.
    let _ = writeln!(io::stderr().lock(), "{}", terminal::page(text));
}

/// Writes a warning to stderr: the command goes on.
pub fn warn(text: &str) {
    note(&format!("roostctl: warning: {}", one_line(text)));
}

/// Returns a table without borders and with a header in capitals, so that `awk` can read it as well.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|text| terminal::cell(text)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

/// Returns aligned `name: value` lines.
pub fn facts(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = pairs.iter().map(|(name, value)| {
        format!("{:<pad$} {}", format!("{}:", terminal::cell(name)), terminal::cell(value), pad = width + 1)
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The result of a command that changes one thing. JSON: {"kind", "name", "done"}.
#[derive(Debug, Serialize)]
pub struct Done<'a> {
    pub kind: &'static str,
    pub name: &'a str,
    pub done: &'static str,
}

impl Report for Done<'_> {
    fn table(&self) -> String {
        format!("{} {} {}", self.kind, one_line(self.name), self.done)
    }
}

/// A result whose three words make no sentence. Its JSON is that of [`Done`].
#[derive(Debug, Serialize)]
pub struct Worded<'a> {
    #[serde(flatten)]
    done: Done<'a>,
    #[serde(skip)]
    sentence: String,
}

impl<'a> Done<'a> {
    pub fn worded(self, sentence: String) -> Worded<'a> {
        Worded { done: self, sentence }
    }
}

impl Report for Worded<'_> {
    fn table(&self) -> String {
        one_line(&self.sentence)
    }
}

/// Returns things with a name, related names and a description: a single one as lines, several as rows.
pub fn named(header: [&str; 3], things: &[(&str, &[String], &str)]) -> String {
    if let [(name, belonging, description)] = things {
        let labels = header.map(str::to_ascii_lowercase);
        let values = [(*name).to_owned(), belonging.join(", "), (*description).to_owned()];
        let pairs: Vec<_> = labels.iter().map(String::as_str).zip(values).collect();
        return facts(&pairs);
    }
    let row = |(name, belonging, description): &(&str, &[String], &str)| {
        vec![(*name).to_owned(), belonging.join(","), (*description).to_owned()]
    };
    table(&header, things.iter().map(row))
}

/// Returns the text of a value, or a dash if the value is missing.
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
        let people = Output { format: Format::Table, write: Arc::new(stdout) }.render(&pair).unwrap();
        assert_eq!(people, "LEFT   RIGHT\n12345  -");
        let programs = Output { format: Format::Json, write: Arc::new(stdout) }.render(&pair).unwrap();
        assert_eq!(programs, "{\n  \"left\": 12345,\n  \"right\": null\n}");
    }

    #[test]
    fn a_closed_stdout_is_a_quiet_end() {
        let failure = write_line(&mut Closed, "x").unwrap_err();
        assert!(matches!(failure, Failure::StdoutClosed));
        assert!(failure.is_silent());
        assert_eq!(failure.exit_code(), 0);
    }

    #[test]
    fn facts_are_aligned() {
        assert_eq!(facts(&[("a", "1".into()), ("long", "2".into())]), "a:    1\nlong: 2");
    }
}
