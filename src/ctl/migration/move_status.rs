//! The state of a live move, as `roostctl migrate` prints it.

use roost_state_machine::pb::migration::{MoveStage, MoveStatus, MovingProcess};
use serde::Serialize;

use crate::data::time_or_dash;
use crate::exit::one_line;
use crate::output::{Report, format_pairs};

#[derive(Debug, Serialize)]
pub struct MoveReport {
    stage: &'static str,
    etcd: Vec<String>,
    root_path: String,
    began_ms: u64,
    processes: Vec<ProcessReport>,
    segments: u64,
    segments_left: u64,
    blockers: Vec<String>,
    failure: String,
    held_for_ms: u64,
    #[serde(skip)]
    known_stage: MoveStage,
}

#[derive(Debug, Serialize)]
struct ProcessReport {
    name: String,
    address: String,
    uses_roost: bool,
}

impl From<MoveStatus> for MoveReport {
    fn from(status: MoveStatus) -> Self {
        let known_stage = status.stage();
        let stage = match known_stage {
            MoveStage::None => "none",
            MoveStage::Forwarding => "forwarding",
            MoveStage::Holding => "holding",
            MoveStage::Ending => "ending",
            MoveStage::Done => "done",
        };
        let process = |MovingProcess { name, address, uses_roost }| ProcessReport { name, address, uses_roost };
        MoveReport {
            stage,
            etcd: status.endpoints,
            root_path: status.root_path,
            began_ms: status.began_ms,
            processes: status.processes.into_iter().map(process).collect(),
            segments: status.segments,
            segments_left: status.segments_left,
            blockers: status.blockers,
            failure: status.failure,
            held_for_ms: status.held_for_ms,
            known_stage,
        }
    }
}

impl MoveReport {
    fn progress(&self) -> Vec<(&'static str, String)> {
        let moved = self.processes.iter().filter(|process| process.uses_roost).count();
        let copied = self.segments.saturating_sub(self.segments_left);
        let mut pairs = vec![
            ("etcd", one_line(&self.etcd.join(", "))),
            ("processes", format!("{moved} of {} use Roost", self.processes.len())),
            ("segments", format!("{copied} of {} are copied; the cut copies the rest", self.segments)),
        ];
        pairs.extend((!self.failure.is_empty()).then(|| ("last cut", one_line(&self.failure))));
        pairs.extend(self.blockers.iter().map(|blocker| ("left", one_line(blocker))));
        if self.blockers.is_empty() && self.known_stage == MoveStage::Forwarding {
            pairs.push(("left", "nothing: run `roostctl migrate cutover`".to_owned()));
        }
        pairs
    }
}

impl Report for MoveReport {
    fn table(&self) -> String {
        let mut pairs = vec![("stage", self.stage.to_owned()), ("began", time_or_dash(self.began_ms))];
        match self.known_stage {
            MoveStage::None => return "no move is open or done".to_owned(),
            MoveStage::Done => pairs.push(("calls to etcd waited", format!("{} ms", self.held_for_ms))),
            MoveStage::Forwarding | MoveStage::Holding | MoveStage::Ending => pairs.extend(self.progress()),
        }
        format_pairs(&pairs)
    }
}
