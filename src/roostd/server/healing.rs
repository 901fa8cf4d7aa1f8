//! A node with a damaged disk replaces itself: it sets its data aside, and starts again as an empty node. It does so
//! only while the others have a leader with a majority, because that one has all acknowledged writes.

use std::fmt::Display;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use roost_core::cluster::data_dir;
use roost_core::cluster::keyring::Keyring;
use roost_core::config::Config;
use roost_core::process::{shutdown, supervisor};
use roost_core::tls::Links;
use roost_raft::join::majority_runs;
use roost_raft::storage::damage;

const REREAD_ATTEMPTS: u32 = 5;
const REREAD_PAUSE: Duration = Duration::from_secs(1);

/// A network disk may fail a read that succeeds a moment later. Then the node needs only a restart.
pub(super) fn is_readable_again(config: &Config, error: &dyn Display) -> bool {
    let Some(file) = damage::unreadable_file(&error.to_string(), &config.node.data_dir) else { return false };
    tracing::warn!(?file, "reading the file again");
    (0..REREAD_ATTEMPTS).any(|_| {
        std::thread::sleep(REREAD_PAUSE);
        damage::read_whole(&file).is_ok()
    })
}

/// Waits for a majority without this node, whose runtimes have ended. The others may be starting at the same time.
pub(super) fn may_give_up_disk(config: &Config, damage: &dyn Display) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.is_ok_and(|runtime| runtime.block_on(await_majority(config, damage)))
}

async fn await_majority(config: &Config, damage: &dyn Display) -> bool {
    let list: Vec<String> = config.join_list().iter().map(ToString::to_string).collect();
    if !config.joins() || list.len() < 2 {
        return false;
    }
    let (Ok(tls), Ok((_trigger, shutdown))) = (Links::load(&config.tls), shutdown::on_signals()) else { return false };
    tracing::warn!(%damage, "this node's disk is damaged; it replaces itself if the other nodes have a majority");
    // A supervisor must not wait for other nodes.
    supervisor::notify("READY=1");
    let secret = Keyring::of(config).cluster.clone();
    let asking = async {
        loop {
            // After this time the leader no longer counts an answer of this node.
            tokio::time::sleep(Duration::from_millis(config.raft.election_max_ms)).await;
            if majority_runs(&list, tls.peer.connector.dial(), secret.clone()).await {
                return;
            }
        }
    };
    let patience = Duration::from_millis(config.cluster.replace_after_ms.max(config.raft.election_max_ms * 4));
    tokio::select! {
        answered = tokio::time::timeout(patience, asking) => answered.is_ok(),
        _ = shutdown.requested() => false,
    }
}

/// Sets the data aside, and becomes a new process with the same arguments. Returns only an error.
pub(super) fn start_empty(config: &Config) -> io::Error {
    match data_dir::replace(&config.node.data_dir, |empty| std::fs::create_dir(empty)) {
        Ok(replaced) => {
            tracing::warn!(kept_in = ?replaced.old, "the damaged data is set aside; this node starts empty")
        }
        Err(error) => return error,
    }
    // The path stays valid when a package has replaced the file.
    let mut arguments = std::env::args_os();
    Command::new("/proc/self/exe").arg0(arguments.next().unwrap_or_default()).args(arguments).exec()
}
