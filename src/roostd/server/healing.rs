//! Self-healing after disk corruption: the node moves its data aside and restarts empty. It does so only while the
//! other nodes have a leader with a quorum, because that leader has all acknowledged writes.

use std::fmt::Display;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use roost_cluster::data_dir;
use roost_cluster::keyring::Keyring;
use roost_config::Config;
use roost_platform::process::shutdown;
use roost_platform::process::supervisor;
use roost_raft::join::has_live_quorum;
use roost_raft::storage::damage;

const REREAD_ATTEMPTS: u32 = 5;
const REREAD_DELAY: Duration = Duration::from_secs(1);

/// A network disk may fail a read that succeeds a moment later. Then the node needs only a restart.
pub(super) fn is_readable_again(config: &Config, error: &dyn Display) -> bool {
    let Some(file) = damage::unreadable_file(&error.to_string(), &config.node.data_dir) else { return false };
    tracing::warn!(?file, "reading the file again");
    (0..REREAD_ATTEMPTS).any(|_| {
        std::thread::sleep(REREAD_DELAY);
        damage::verify_readable(&file).is_ok()
    })
}

/// Whether the other nodes reach a quorum in time. Builds its own runtime, because the node's have shut down.
pub(super) fn can_discard_data(config: &Config, damage: &dyn Display) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.is_ok_and(|runtime| runtime.block_on(await_majority(config, damage)))
}

async fn await_majority(config: &Config, damage: &dyn Display) -> bool {
    let peers: Vec<String> = config.join_list().iter().map(ToString::to_string).collect();
    if !config.uses_join() || peers.len() < 2 {
        return false;
    }
    let keyring = Keyring::from_config(config);
    let (Ok(tls), Ok((_trigger, shutdown))) = (super::peer_link::load_tls(config, &keyring), shutdown::on_signals())
    else {
        return false;
    };
    tracing::warn!(%damage, "this node's disk is damaged; it replaces itself if the other nodes have a majority");
    // Report readiness now, so that systemd does not wait for the other nodes.
    supervisor::notify("READY=1");
    let secret = keyring.cluster.clone();
    let poll = async {
        loop {
            // After one election timeout, the leader no longer counts this node towards its quorum.
            tokio::time::sleep(Duration::from_millis(config.raft.election_max_ms)).await;
            if has_live_quorum(&peers, tls.peer.connector.raft_dialer(), secret.clone()).await {
                return;
            }
        }
    };
    let timeout = Duration::from_millis(config.cluster.replace_after_ms.max(config.raft.election_max_ms * 4));
    tokio::select! {
        result = tokio::time::timeout(timeout, poll) => result.is_ok(),
        _ = shutdown.requested() => false,
    }
}

/// Moves the data aside and re-executes the process with the same arguments. Returns only on failure.
pub(super) fn restart_empty(config: &Config) -> io::Error {
    match data_dir::replace(&config.node.data_dir, |empty| std::fs::create_dir(empty)) {
        Ok(replaced) => {
            tracing::warn!(kept_in = ?replaced.old_dir, "the damaged data is set aside; this node starts empty")
        }
        Err(error) => return error,
    }
    // `/proc/self/exe` stays valid even if a package upgrade has replaced the binary.
    let mut arguments = std::env::args_os();
    Command::new("/proc/self/exe").arg0(arguments.next().unwrap_or_default()).args(arguments).exec()
}
