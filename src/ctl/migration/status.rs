//! `roostctl import milvus --status` and `--abort`: shows or aborts the current import.

use roost_state_machine::pb::migration::{Import, Phase};
use serde::Serialize;

use super::api::{MigrationApi, MigrationRpc};
use crate::confirm::confirm;
use crate::context::Context;
use crate::data::{text_or_dash, time_or_dash};
use crate::exit::{CtlError, one_line};
use crate::output::{Report, format_pairs};
use crate::view::hex;

pub const JSON_HELP: &str = "\
With --status or --abort: {\"phase\": \"none\", \"receiving\", \"verifying\", \"failed\", \"aborting\" or \"done\",
       \"source\", \"digest\", \"batches\", \"applied\", \"records\", \"began_ms\", \"ended_ms\", \"problems\": [text],
       \"kept_settings\": [key]}";

pub async fn show(ctx: &Context) -> Result<(), CtlError> {
    ctx.output.print(&ImportStatus::from(MigrationApi::new(&ctx.dialer).call(MigrationRpc::Get).await?))
}

pub async fn abort(ctx: &Context) -> Result<(), CtlError> {
    confirm(ctx.yes, "Abort the open import, and delete what has arrived of it?")?;
    let api = MigrationApi::new(&ctx.dialer);
    loop {
        let import = api.call(MigrationRpc::Abort).await?;
        if import.phase() != Phase::Aborting {
            return ctx.output.print(&ImportStatus::from(import));
        }
    }
}

#[derive(Debug, Serialize)]
struct ImportStatus {
    phase: &'static str,
    source: String,
    digest: String,
    batches: u64,
    applied: u64,
    records: u64,
    began_ms: u64,
    ended_ms: u64,
    problems: Vec<String>,
    /// Settings that an operator has set in Roost, and that the import therefore did not overwrite.
    kept_settings: Vec<String>,
}

impl From<Import> for ImportStatus {
    fn from(import: Import) -> Self {
        let phase = match import.phase() {
            Phase::None => "none",
            Phase::Receiving => "receiving",
            Phase::Verifying => "verifying",
            Phase::Failed => "failed",
            Phase::Aborting => "aborting",
            Phase::Done => "done",
        };
        ImportStatus {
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

impl Report for ImportStatus {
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
        format_pairs(&pairs)
    }
}
