//! `roostctl import milvus --status` and `--abort`.

use roost_core::pb::migration::{Import, Phase};
use serde::Serialize;

use super::calls::{Call, Calls};
use crate::Context;
use crate::confirm::confirm;
use crate::data::{text_or_dash, time_or_dash};
use crate::exit::{Failure, one_line};
use crate::output::{Report, facts};
use crate::view::hex;

pub const JSON: &str = "\
With --status or --abort: {\"phase\": \"none\", \"receiving\", \"verifying\", \"failed\", \"aborting\" or \"done\",
       \"source\", \"digest\", \"batches\", \"applied\", \"records\", \"began_ms\", \"ended_ms\", \"problems\": [text],
       \"kept_settings\": [key]}";

pub async fn show(context: &Context) -> Result<(), Failure> {
    context.output.print(&Shown::from(Calls::new(&context.dialer).make(Call::Get).await?))
}

pub async fn abort(context: &Context) -> Result<(), Failure> {
    confirm(context.yes, "Abort the open import, and delete what has arrived of it?")?;
    let calls = Calls::new(&context.dialer);
    loop {
        let import = calls.make(Call::Abort).await?;
        if import.phase() != Phase::Aborting {
            return context.output.print(&Shown::from(import));
        }
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    phase: &'static str,
    source: String,
    digest: String,
    batches: u64,
    applied: u64,
    records: u64,
    began_ms: u64,
    ended_ms: u64,
    problems: Vec<String>,
    kept_settings: Vec<String>,
}

impl From<Import> for Shown {
    fn from(import: Import) -> Self {
        let phase = match import.phase() {
            Phase::None => "none",
            Phase::Receiving => "receiving",
            Phase::Verifying => "verifying",
            Phase::Failed => "failed",
            Phase::Aborting => "aborting",
            Phase::Done => "done",
        };
        Shown {
            phase,
            source: import.description,
            digest: hex(&import.digest),
            batches: import.batches,
            applied: import.applied,
            records: import.records,
            began_ms: import.began_ms,
            ended_ms: import.ended_ms,
            problems: import.problems,
            kept_settings: import.kept_settings,
        }
    }
}

impl Report for Shown {
    fn table(&self) -> String {
        if self.digest.is_empty() {
            return "no import is open or done".to_owned();
        }
        let mut pairs = vec![
            ("phase", self.phase.to_owned()),
            ("source", text_or_dash(&self.source)),
            ("digest", self.digest.clone()),
            ("batches", format!("{} of {}", self.applied, self.batches)),
            ("records", self.records.to_string()),
            ("began", time_or_dash(self.began_ms)),
            ("ended", time_or_dash(self.ended_ms)),
        ];
        pairs.extend(self.problems.iter().map(|problem| ("problem", one_line(problem))));
        pairs.extend(self.kept_settings.iter().map(|key| ("kept setting", one_line(key))));
        facts(&pairs)
    }
}
