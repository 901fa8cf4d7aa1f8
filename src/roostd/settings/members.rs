//! Asks the other members about their settings, on their internal listeners.

use std::time::{Duration, Instant};

use futures::future::join_all;
use roost_core::cluster::peers::Peers;
use roost_core::cluster::replica::Peer;
use roost_core::limits;
use roost_core::pb::settings::settings_client::SettingsClient;
use roost_core::pb::settings::{NodeSettings, SetLogLevelRequest, ShowSettingsRequest, Unconfirmed};
use tonic::{Code, Request, Status};

/// How long a member that hangs delays a call.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// What a member is asked.
#[derive(Clone)]
pub(super) enum Question {
    Settings,
    LogLevel(SetLogLevelRequest),
}

/// Returns the answers, and the members that gave none. The answer to a log level has only the node's id.
pub(super) async fn ask(
    peers: &Peers,
    members: &[Peer],
    question: &Question,
    deadline: Instant,
) -> (Vec<NodeSettings>, Vec<Unconfirmed>) {
    // The caller must still learn who did not answer.
    let wait = ANSWER_WAIT.min(deadline.saturating_duration_since(Instant::now()) / 4 * 3);
    let calls = members.iter().map(|member| tokio::time::timeout(wait, call(peers, member, question.clone(), wait)));
    let outcomes = join_all(calls.collect::<Vec<_>>()).await;
    let mut answers = Vec::new();
    let mut unconfirmed = Vec::new();
    for (member, outcome) in members.iter().zip(outcomes) {
        let reason = match outcome {
            Ok(Ok(answer)) if answer.node == member.id => {
                answers.push(answer);
                continue;
            }
            Ok(Ok(answer)) => format!("node {} answers at its address", answer.node),
            Ok(Err(status)) if status.code() == Code::Unimplemented => "its version is too old".to_owned(),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "no answer in time".to_owned(),
        };
        unconfirmed.push(Unconfirmed { node: member.id, reason: format!("{}: {reason}", member.internal) });
    }
    (answers, unconfirmed)
}

async fn call(peers: &Peers, member: &Peer, question: Question, wait: Duration) -> Result<NodeSettings, Status> {
    let channel = peers.internal_channel(&member.internal).map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client =
        SettingsClient::new(peers.authenticated(channel)).max_decoding_message_size(limits::REPLY_BYTES_MAX);
    match question {
        Question::Settings => {
            let mut request = Request::new(ShowSettingsRequest { all_members: false });
            request.set_timeout(wait);
            Ok(client.show_settings(request).await?.into_inner().nodes.pop().unwrap_or_default())
        }
        Question::LogLevel(request) => {
            client.set_log_level(SetLogLevelRequest { node: member.id, forwarded: true, ..request }).await?;
            Ok(NodeSettings { node: member.id, ..Default::default() })
        }
    }
}
