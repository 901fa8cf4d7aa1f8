//! Normalizes `log.level` to `tracing` directives, accepting Milvus' level names. `tracing` treats any unknown word as
//! a module name, and without a default level logs only the listed modules, so a typo would silence all logging.

use tracing::level_filters::LevelFilter;

use super::{ConfigProblem, LogConfig};

/// Rewrites `text` as tracing directives, and returns a warning for each word that is not a level.
pub(super) fn normalize(text: &mut String) -> Vec<ConfigProblem> {
    let mut directives = Vec::new();
    let mut warnings = Vec::new();
    let mut has_level = false;
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        if let Some(level) = parse_level(directive) {
            has_level = true;
            directives.push(level);
        } else if let Some((target, word)) = directive.rsplit_once('=') {
            directives
                .push(parse_level(word).map_or_else(|| directive.to_owned(), |level| format!("{target}={level}")));
        } else {
            warnings.extend(warn_unknown_level(directive));
            directives.push(directive.to_owned());
        }
    }
    if directives.is_empty() || !has_level && !warnings.is_empty() {
        directives.insert(0, LogConfig::default().level);
    }
    *text = directives.join(",");
    warnings
}

fn parse_level(word: &str) -> Option<String> {
    let word = word.trim().to_ascii_lowercase();
    match word.as_str() {
        "" => None,
        "warning" => Some("warn".to_owned()),
        "dpanic" | "panic" | "fatal" => Some("error".to_owned()),
        _ => word.parse::<LevelFilter>().is_ok().then_some(word),
    }
}

fn warn_unknown_level(word: &str) -> Option<ConfigProblem> {
    let is_target = word.starts_with("roost") || word.contains("::") || word.contains('[');
    let reason = format!("`{word}` is not a level (error, warn, info, debug, trace), so it counts as a module's name");
    (!is_target).then(|| ConfigProblem { key: "log.level".to_owned(), reason })
}
