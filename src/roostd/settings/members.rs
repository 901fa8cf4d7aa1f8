//! Asks the other members about their settings, on their internal listeners.

use std::time::{Duration, Instant};

use futures::future::join_all;
use roost_core::cluster::peers::{MemberAddress, Peers};
use roost_core::cluster::replica::Peer;
use roost_core::limits;
use roost_core::pb::settings::settings_client::SettingsClient;
use roost_core::pb::settings::{NodeSettings, SetLogLevelRequest, ShowSettingsRequest, Unconfirmed};
use tonic::Request;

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
    let calls = members.iter().map(|member| call(peers, member, question.clone(), wait));
    let outcomes = join_all(calls.collect::<Vec<_>>()).await;
    let mut answers = Vec::new();
    let mut unconfirmed = Vec::new();
    for (member, outcome) in members.iter().zip(outcomes) {
        let reason = match outcome {
            Ok(answer) if answer.node == member.id => {
                answers.push(answer);
                continue;
            }
            Ok(answer) => format!("node {} answers at its address", answer.node),
            Err(why) => why,
        };
        unconfirmed.push(Unconfirmed { node: member.id, reason: format!("{}: {reason}", member.internal) });
    }
    (answers, unconfirmed)
}

async fn call(peers: &Peers, member: &Peer, question: Question, wait: Duration) -> Result<NodeSettings, String> {
    let asking = peers.ask(MemberAddress::Internal(&member.internal), wait, |channel| async move {
        let mut client = SettingsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX);
        Ok(match question {
            Question::Settings => {
                let mut request = Request::new(ShowSettingsRequest { all_members: false });
                request.set_timeout(wait);
                client.show_settings(request).await?.map(|mut shown| shown.nodes.pop().unwrap_or_default())
            }
            Question::LogLevel(request) => {
                let set = client.set_log_level(SetLogLevelRequest { node: member.id, forwarded: true, ..request });
                set.await?.map(|_| NodeSettings { node: member.id, ..Default::default() })
            }
        })
    });
    asking.await
}
