//! The auditor, who keeps looking at what no other user sees: problems, files, backups, tables and terms.
//! At the end it follows the remedies until no problem is left.

use std::collections::BTreeSet;
use std::path::PathBuf;

use roost_cluster::client::data::data_client::DataClient;
use roost_cluster::client::data::{Filter, ListSegmentsResponse};
use roost_state_machine::pb::data::GetSegmentInfoRequest;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::index::GetIndexInfoRequest;
use roost_state_machine::pb::roost_streaming::streaming_client::StreamingClient;
use roost_state_machine::pb::roost_streaming::{ListChannelsRequest, ListChannelsResponse};
use serde_json::Value;

use super::session::{Outcome, Session, call, until, without_status};
use super::{LONG_TIMEOUT, User, goal};
use crate::history::{Defect, Fact, Work};
use crate::site::ctl::{COMMAND_TIMEOUT, items};
use crate::site::is_simulated;
use crate::support::files::segment_files;

/// The exit code of `roostctl` for a finding.
const EXIT_UNHEALTHY: i32 = 6;
/// These outlast their cause by design, or follow from a run's configuration.
const LASTING_PROBLEMS: [&str; 4] = ["no_backups", "clock_ahead", "frequent_elections", "starved_cpu"];
/// A bundle would leave a file in the working directory, and a new leader would hide what the old one is stuck on.
const NO_CURES: [&str; 2] = ["debug bundle", "leader transfer"];
/// Only its owner can save the rows of such a collection.
const UNFLUSHED_RESTORE: &str = "the backup has not flushed it";

without_status!(ListSegmentsResponse, ListChannelsResponse);

struct Auditor<'u> {
    user: &'u User,
    internal: Session,
}

pub async fn run(user: &User) {
    let auditor = Auditor { user, internal: user.internal_session(LONG_TIMEOUT) };
    let audit = async || {
        while user.pause().await {
            auditor.problems().await;
            let _ = auditor.audit(rand::random_range(0..5)).await;
        }
        user.history
            .insist(goal("all problems end", Work::Calm, COMMAND_TIMEOUT), async || auditor.remedy().await)
            .await;
        for subject in 0..5 {
            user.history
                .insist(goal("all is audited", Work::Calm, COMMAND_TIMEOUT), async || auditor.audit(subject).await)
                .await;
        }
    };
    user.in_each_cluster(audit).await;
}

impl Auditor<'_> {
    fn report(&self, defect: Defect, detail: String) {
        self.user.history.learn(Fact::Defect(defect, detail));
    }

    /// Fails if it could not look.
    async fn audit(&self, subject: u32) -> Outcome<()> {
        match subject {
            0 => self.audit_files().await,
            1 => self.audit_backups().await,
            2 => self.audit_terms().await,
            3 => self.audit_state("doctor").await,
            _ => self.audit_state("state hash --all").await,
        }
    }

    async fn problems(&self) -> Value {
        let report = self.user.site.roostctl().run("problems").await.unwrap_or_else(|error| error.output);
        let kinds = items(&report["problems"]).iter().filter_map(|problem| problem["kind"].as_str());
        let kinds = Vec::from_iter(kinds.map(str::to_owned));
        if kinds.iter().any(|kind| kind == "broken_invariant") {
            self.report(Defect::InconsistentState, report.to_string());
        }
        self.user.history.learn(Fact::Problems { kinds, is_complete: report["complete"] == true });
        report
    }

    async fn remedy(&self) -> Outcome<()> {
        let report = self.problems().await;
        let is_curable = |problem: &&Value| {
            let cause = problem["cause"].as_str().unwrap_or_default();
            let is_of_machine = problem["kind"] == "slow_disk" && !is_simulated();
            LASTING_PROBLEMS.iter().all(|kind| problem["kind"] != *kind)
                && !cause.contains(UNFLUSHED_RESTORE)
                && !is_of_machine
        };
        let problems = Vec::from_iter(items(&report["problems"]).iter().filter(is_curable));
        let lines = problems.iter().flat_map(|problem| items(&problem["commands"])).filter_map(Value::as_str);
        let is_cure = |line: &&str| !NO_CURES.iter().any(|command| line.contains(command));
        for line in lines.filter_map(|line| line.strip_prefix("roostctl ")).filter(is_cure) {
            let _ = self.user.site.roostctl().run(line).await;
        }
        until(report["complete"] == true && problems.is_empty(), problems)
    }

    async fn audit_state(&self, line: &str) -> Outcome<()> {
        let Err(error) = self.user.site.roostctl().run(line).await else { return Ok(()) };
        let hashes = BTreeSet::from_iter(items(&error.output["nodes"]).iter().filter_map(|node| node["hash"].as_str()));
        if error.code == Some(EXIT_UNHEALTHY) || (error.output["equal"] == false && hashes.len() > 1) {
            self.report(Defect::InconsistentState, error.text.clone());
        }
        Err(error.into())
    }

    /// No node may hold a channel under a term that is not committed for it.
    async fn audit_terms(&self) -> Outcome<()> {
        let nodes = self.user.site.workers.nodes().await.unwrap_or_default();
        let committed = call!(self.internal, StreamingClient::list_channels, ListChannelsRequest {})?.channels;
        for (node, held) in nodes.iter().flat_map(|node| node.channels.iter().map(move |held| (node, held))) {
            let row = committed.iter().find(|row| row.name == held.name);
            if !row
                .is_some_and(|row| held.term < row.term || (held.term == row.term && row.server_id == node.server_id))
            {
                self.report(
                    Defect::Protocol,
                    format!("node {} holds {held:?}, but committed is {row:?}", node.server_id),
                );
            }
        }
        Ok(())
    }

    async fn audit_backups(&self) -> Outcome<()> {
        let roostctl = self.user.site.roostctl();
        let kept = async || -> Outcome<Vec<Value>> {
            let list = roostctl.run("backup list").await?;
            // The old cluster may have removed an inherited one. Any other that is missing is a problem.
            Ok(items(&list["backups"]).iter().filter(|it| it["missing"] != true).map(|it| it["name"].clone()).collect())
        };
        // The oldest one's files have been at risk for the longest time.
        let Some(name) = kept().await?.pop() else { return Ok(()) };
        let Err(error) = roostctl.run(&format!("backup verify {}", name.as_str().unwrap_or_default())).await else {
            return Ok(());
        };
        if error.output["missing_files"].as_u64() > Some(0) && kept().await?.contains(&name) {
            self.report(Defect::DamagedBackup, error.text.clone());
        }
        Err(error.into())
    }

    async fn audit_files(&self) -> Outcome<()> {
        let mut missing = self.live_files().await?;
        missing.retain(|file| !file.exists());
        if !missing.is_empty() {
            // A segment may have been compacted and collected since it was listed.
            for file in missing.intersection(&self.live_files().await?) {
                self.report(Defect::MissingFile, file.display().to_string());
            }
        }
        Ok(())
    }

    /// Fails if a segment is dropped meanwhile.
    async fn live_files(&self) -> Outcome<BTreeSet<PathBuf>> {
        let store = self.user.site.home.join("store");
        let listed =
            call!(self.internal, DataClient::list_segments, Filter { state: "flushed".into(), limit: 1000 })?.segments;
        let segment_i_ds = Vec::from_iter(listed.iter().map(|row| row.id));
        let segments =
            call!(self.internal, DataCoordClient::get_segment_info, GetSegmentInfoRequest { segment_i_ds })?.infos;
        let mut files = BTreeSet::from_iter(segments.iter().flat_map(|segment| segment_files(&store, segment)));
        for batch in segments.chunk_by(|one, next| one.collection_id == next.collection_id) {
            let segment_i_ds = batch.iter().map(|segment| segment.id).collect();
            let request =
                GetIndexInfoRequest { collection_id: batch[0].collection_id, segment_i_ds, ..Default::default() };
            let indexes = call!(self.internal, DataCoordClient::get_index_infos, request)?.segment_info;
            let indexes = indexes.into_values().flat_map(|segment| segment.index_infos);
            files.extend(indexes.flat_map(|index| index.index_file_paths).map(PathBuf::from));
        }
        Ok(files)
    }
}
