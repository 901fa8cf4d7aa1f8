//! The manual describes the product, not its project: no dates, commits or targets. The origin of a table of figures is
//! one line below it.

use std::fs;
use std::path::Path;

use super::page::{Page, pages, root};

const PERFORMANCE: &str = "docs/performance.md";
const MONTHS: &str = "January February March April May June July August September October November December";

/// Returns the first word of a line that is a date, a commit or a goal.
fn project_talk(line: &str) -> Option<&str> {
    let words: Vec<&str> = line.split(|c: char| !c.is_alphanumeric() && c != '-').collect();
    // "May" may begin a sentence, so a month counts only beside a number.
    let dated = words.windows(2).find(|pair| {
        pair.iter().any(|word| MONTHS.split(' ').any(|month| month == *word))
            && pair.iter().any(|word| word.parse::<u16>().is_ok())
    });
    let single = words.iter().find(|word| is_date(word) || is_commit(word) || matches!(**word, "goal" | "goals"));
    single.or(dated.map(|pair| &pair[0])).copied()
}

fn is_date(word: &str) -> bool {
    word.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00"
}

/// A hash without a letter looks like any number, so it is only found if it names a release.
fn is_commit(word: &str) -> bool {
    if word.len() < 7 || !word.chars().all(|c| c.is_ascii_hexdigit()) {
        return false;
    }
    let is_mixed = word.contains(char::is_alphabetic) && word.contains(char::is_numeric);
    is_mixed || root().join("tests/released").join(word).exists()
}

/// Returns whether a line has the form `Measured: VERSION; MACHINE; COMMAND`.
fn is_origin(line: &str) -> bool {
    let parts: Vec<&str> = line.split("; ").collect();
    let [version, machine, command] = parts[..] else { return false };
    let version = version.strip_prefix("Measured: Roost ").unwrap_or_default();
    version.starts_with(char::is_numeric)
        && machine.contains("cores")
        && (command.contains("`scripts/") || command.contains("by hand"))
}

#[test]
fn dates_commits_and_origins_are_recognised() {
    assert_eq!(project_talk("one run, 2026-12-26."), Some("2026-12-26"));
    assert_eq!(project_talk("on one machine (December 2026)"), Some("December"));
    assert_eq!(project_talk("since `0e87662`"), Some("0e87662"));
    assert_eq!(project_talk("it misses its goal"), Some("goal"));
    for release in fs::read_dir(root().join("tests/released")).unwrap() {
        assert!(is_commit(release.unwrap().file_name().to_str().unwrap()));
    }
    assert_eq!(project_talk("May be 1048576, with MinIO from 2024-12 on, or defaced"), None);
    assert!(is_origin("Measured: Roost 0.2.0; two cores; `scripts/bench reads`."));
    assert!(!is_origin("Measured: Roost 0.2.0; `scripts/bench reads`."));
    assert!(!is_origin("Measured: Roost; two cores; `scripts/bench reads`."));
}

#[test]
fn the_manual_has_no_dates_commits_or_targets() {
    let mut found = Vec::new();
    for page in pages() {
        // Elsewhere the word is Milvus' term for what a load aims at, or the source of a log event.
        let has_figures = [PERFORMANCE, "README.md"].contains(&page.name().as_str());
        for line in &page.prose {
            let is_target = line.contains("| Target") || has_figures && line.to_lowercase().contains(" target");
            if let Some(word) = project_talk(line).or(is_target.then_some("target")) {
                found.push(format!("{}: `{word}` in: {line}", page.name()));
            }
        }
    }
    assert!(found.is_empty(), "name a version, and leave targets to scripts/bench:\n  {}", found.join("\n  "));
}

#[test]
fn each_table_of_figures_names_version_machine_and_command() {
    let mut tables = 0;
    for name in [PERFORMANCE, "README.md"] {
        let text = Page::read(Path::new(name)).prose.join("\n");
        let mut paragraphs = text.split("\n\n").peekable();
        while let Some(paragraph) = paragraphs.next() {
            let head = paragraph.lines().next().unwrap_or_default();
            if head.starts_with('|') && (name == PERFORMANCE || head.contains("| Roost |")) {
                let below = paragraphs.peek().copied().unwrap_or_default();
                assert!(is_origin(below) && !below.contains('\n'), "{name}: {head} is followed by: {below}");
                tables += 1;
            }
        }
    }
    assert!(tables >= 8, "{tables}");
}
