//! The pages of the manual, parsed for the tests. The tests of `roostctl` and `roostd` use this file too.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// A Markdown file.
pub struct Page {
    /// The path relative to the checkout.
    pub path: PathBuf,
    /// The lines outside code blocks.
    pub prose: Vec<String>,
    /// The code blocks, each with its language.
    pub blocks: Vec<(String, String)>,
}

impl Page {
    pub fn read(path: &Path) -> Self {
        let text = fs::read_to_string(root().join(path)).unwrap();
        let mut prose = Vec::new();
        let mut blocks = Vec::new();
        let mut block = None::<(String, String)>;
        for line in text.lines() {
            match (line.strip_prefix("```"), block.take()) {
                (Some(language), None) => block = Some((language.to_owned(), String::new())),
                (Some(_), Some(ended)) => blocks.push(ended),
                (None, Some((language, lines))) => block = Some((language, lines + line + "\n")),
                (None, None) => prose.push(line.to_owned()),
            }
        }
        assert!(block.is_none(), "{}: a block does not end", path.display());
        Page { path: path.to_owned(), prose, blocks }
    }

    pub fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// Returns the texts between backticks.
    pub fn spans(&self) -> impl Iterator<Item = &str> {
        self.prose.iter().flat_map(|line| line.split('`').skip(1).step_by(2))
    }

    /// Returns the lines of shell blocks, with continuation lines joined, and the texts between backticks, which may be
    /// commands.
    pub fn commands(&self) -> Vec<(bool, String)> {
        let mut commands = Vec::new();
        for (_, text) in self.blocks.iter().filter(|(language, _)| language == "sh") {
            commands.extend(text.replace("\\\n", " ").lines().map(|line| (true, line.to_owned())));
        }
        commands.extend(self.spans().map(|span| (false, span.to_owned())));
        commands
    }

    /// Returns the cells of each row of each table, together with the header of the table.
    pub fn tables(&self) -> Vec<(Vec<&str>, Vec<&str>)> {
        let mut rows = Vec::new();
        let mut head = None;
        for line in &self.prose {
            let Some(cells) = line.strip_prefix("| ") else {
                head = None;
                continue;
            };
            let row: Vec<&str> = cells.trim_end_matches('|').split('|').map(str::trim).collect();
            match &head {
                None => head = Some(row),
                Some(_) if row[0].starts_with("---") => {}
                Some(head) => rows.push((head.clone(), row)),
            }
        }
        rows
    }

    /// Returns the anchors of the headings, as links refer to them.
    pub fn anchors(&self) -> BTreeSet<String> {
        let is_allowed = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
        let headings = self.prose.iter().filter(|line| line.starts_with('#'));
        let texts = headings.map(|line| line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-"));
        texts.map(|text| text.chars().filter(is_allowed).collect()).collect()
    }
}

/// Returns the root of the checkout, from any package in it.
pub fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().find(|dir| dir.join("Cargo.lock").exists()).unwrap()
}

pub fn pages() -> Vec<Page> {
    let mut paths = vec![PathBuf::from("README.md"), PathBuf::from("raft/OVERVIEW.md")];
    let mut dirs = vec![PathBuf::from("docs")];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(root().join(&dir)).unwrap() {
            let path = dir.join(entry.unwrap().file_name());
            if root().join(&path).is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                paths.push(path);
            }
        }
    }
    assert!(paths.len() > 10);
    paths.iter().map(|path| Page::read(path)).collect()
}

#[track_caller]
pub fn assert_no_mismatches(mismatches: Vec<String>) {
    assert!(mismatches.is_empty(), "the manual differs from the program:\n  {}", mismatches.join("\n  "));
}

/// Asserts that a page equals the result of `expected` on its text. With `UPDATE_MANUAL`, rewrites the page instead.
#[track_caller]
pub fn assert_generated(path: &str, expected: impl FnOnce(&str) -> String) {
    let text = fs::read_to_string(root().join(path)).unwrap();
    let expected = expected(&text);
    if std::env::var_os("UPDATE_MANUAL").is_some() {
        return fs::write(root().join(path), expected).unwrap();
    }
    let first = text.lines().zip(expected.lines()).find(|(has, needs)| has != needs);
    assert!(text == expected, "run this test with UPDATE_MANUAL=1 to rewrite {path}; first difference: {first:#?}");
}

/// Replaces the generated section at the end of a page.
pub fn replace_generated_tail(page: &str, end: &str) -> String {
    const MARKER: &str = "<!-- A test generates the rest of this page from the code. -->\n";
    format!("{}{MARKER}{end}", page.split_once(MARKER).unwrap().0)
}

/// Splits a command line into words like a shell, up to a comment, a pipe or a redirection. Leading variable
/// assignments are skipped.
pub fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    for c in line.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => word.get_or_insert_default().push(c),
            None if matches!(c, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            None if c == ' ' => words.extend(word.take()),
            None if matches!(c, '#' | '|' | '>') && word.is_none() => break,
            None => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words.into_iter().skip_while(|word| word.contains('=')).collect()
}

/// Returns whether a word is a placeholder, such as `NOUN`.
pub fn is_placeholder(word: &str) -> bool {
    word.chars().any(char::is_uppercase) && !word.chars().any(char::is_lowercase)
}
