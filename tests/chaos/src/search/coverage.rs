//! Counts how many runs hit each problem kind and each rare branch. A rare branch is one that logs a warning or an
//! error, so the list is extracted from the source code.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::Result;

const REPO_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// A shorter fragment could also match other messages.
const MESSAGE_BYTES_MIN: usize = 12;

pub struct Coverage {
    problems: BTreeMap<String, u64>,
    branches: BTreeMap<String, u64>,
}

impl Coverage {
    pub fn from_sources() -> Result<Self> {
        let page = fs::read_to_string(Path::new(REPO_ROOT).join("docs/reference/problems.md"))?;
        let kinds = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let problems = kinds.map(|kind| (kind.to_owned(), 0)).collect();
        let mut coverage = Coverage { problems, branches: BTreeMap::new() };
        ["src", "raft/src"].iter().try_for_each(|dir| coverage.find_branches(&Path::new(REPO_ROOT).join(dir)))?;
        Ok(coverage)
    }

    fn find_branches(&mut self, path: &Path) -> Result<()> {
        if path.is_dir() {
            return fs::read_dir(path)?.try_for_each(|entry| self.find_branches(&entry?.path()));
        }
        if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(path)?;
            let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            self.branches.extend(messages(product).map(|message| (message.to_owned(), 0)));
        }
        Ok(())
    }

    pub fn add(&mut self, reached: &BTreeSet<String>) {
        for (kind, runs) in &mut self.problems {
            *runs += u64::from(reached.contains(kind));
        }
        for (message, runs) in &mut self.branches {
            *runs += u64::from(reached.iter().any(|line| line.contains(message)));
        }
    }

    /// `done` counts what the users have achieved.
    pub fn save(&self, file: &Path, done: &BTreeMap<String, u64>) -> Result<()> {
        let lines =
            done.iter().chain(&self.problems).chain(&self.branches).map(|(name, runs)| format!("{runs:6} {name}\n"));
        Ok(fs::write(file, lines.collect::<String>())?)
    }

    pub fn summary(&self) -> String {
        let [problems, branches] = [&self.problems, &self.branches]
            .map(|counts| format!("{} of {}", counts.values().filter(|runs| **runs > 0).count(), counts.len()));
        format!("reached {problems} problems and {branches} rare branches")
    }
}

/// Returns the longest constant fragment of each warning and error message in a source file.
fn messages(source: &str) -> impl Iterator<Item = &str> {
    let calls = ["tracing::warn!(", "tracing::error!("].into_iter().flat_map(|start| source.split(start).skip(1));
    let longest_parts = calls.filter_map(|call| {
        let end = [");", "\")"].iter().filter_map(|end| call.find(end)).min()?;
        let literals = call[..end].split('"').skip(1).step_by(2);
        literals
            .flat_map(|text| text.split(|ch: char| ch.is_numeric() || "{}\\".contains(ch)))
            .map(str::trim)
            .max_by_key(|part| part.len())
    });
    longest_parts.filter(|part| part.len() >= MESSAGE_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_fixed_part_of_a_warning_is_found() {
        let source = r#"tracing::warn!(%error, "node {id} has lost its disk"), tracing::info!("all nodes are well");"#;
        assert_eq!(Vec::from_iter(super::messages(source)), ["has lost its disk"]);
    }
}
