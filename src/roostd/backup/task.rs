//! The leader's task, which begins backups when they are due, and the other nodes' care for their own folders.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::data_dir;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::config::{BackupLocation, BackupSchedule, ObjectStorage};
use roost_core::error::Rejection;
use roost_core::pb::migration::{Import, Phase};
use roost_core::pb::store::BackupBook;
use roost_core::state::backup::{self, BackupCommand, BackupReply};
use roost_core::state::{Command, Reply, View, migration};
use roost_core::vault::{SCRATCH, Vault};

use super::{Findings, Shared, retention};

/// Interval between checks whether anything is due. Operators wait this long for a requested backup.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Pause after an error of the log.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A deposed leader may still write a file after the sweep that its backup caused.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// A scheduled backup that has failed is repeated after this time, or at the next scheduled one.
const RETRY_MS: u64 = 5 * 60 * 1000;
/// The first backup is repeated sooner, because the store may still be starting, and only Milvus creates the bucket.
const FIRST_RETRY_MS: u64 = 5000;
/// A backup that ends its leader must not end each successor at once.
const ATTEMPTS_MAX: u32 = 3;

/// Why a step ends early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Halt {
    /// This node may not lead any more, or the cluster is being upgraded.
    #[error(transparent)]
    Log(#[from] CallError),
    #[error("{0}")]
    Failed(String),
}

impl From<String> for Halt {
    fn from(why: String) -> Self {
        Halt::Failed(why)
    }
}

/// Whether a backup should begin.
pub(super) fn is_due(book: &BackupBook, schedule: Option<&BackupSchedule>, now_ms: u64) -> bool {
    let due_ms = |schedule: &BackupSchedule| match book.failure.is_empty() {
        true if book.success_ms == 0 => 0,
        true => schedule.next_ms(book.success_ms),
        false => schedule.next_ms(book.failed_ms).min(book.failed_ms.saturating_add(retry_ms(book))),
    };
    book.wanted != 0 || !book.writing.is_empty() || schedule.is_some_and(|schedule| now_ms >= due_ms(schedule))
}

fn retry_ms(book: &BackupBook) -> u64 {
    if book.success_ms == 0 { book.failures.saturating_mul(FIRST_RETRY_MS).min(RETRY_MS) } else { RETRY_MS }
}

/// Whether an import from Milvus has ended since the last attempt. Earlier backups are those of an empty cluster.
fn lacks_import(book: &BackupBook, import: &Import, now_ms: u64) -> bool {
    import.phase() == Phase::Done && book.success_ms.max(book.failed_ms) < import.ended_ms && import.ended_ms <= now_ms
}

/// When the files were last compared with the log, and the revision and the hold at that time.
#[derive(Default)]
struct Swept(Option<(Instant, (u64, bool))>);

impl Swept {
    /// Returns whether a sweep is due, and counts it as made.
    fn take(&mut self, shared: &Shared) -> Result<bool, Halt> {
        let now = shared.read(|read| Ok((backup::book(read)?.revision, retention::is_held(read)?)))?;
        let is_changed = self.0.is_none_or(|(at, then)| then != now || at.elapsed() >= SWEEP_EVERY);
        let is_due = is_changed && shared.replica.has_checked_rows();
        if is_due {
            self.0 = Some((Instant::now(), now));
        }
        Ok(is_due)
    }
}

#[tonic::async_trait]
impl LeaderTask for Shared {
    fn name(&self) -> &'static str {
        "backups"
    }

    async fn run(&self, leader: &Leader) {
        *self.findings.lock() = Findings::default();
        *self.marking.lock().await = None;
        tokio::join!(self.keep_marking(leader), self.keep_leading(leader));
    }
}

impl Shared {
    async fn keep_leading(&self, leader: &Leader) {
        let mut swept = Swept::default();
        loop {
            let outcome = self.lead(leader, &mut swept).await;
            let is_too_old = matches!(outcome, Err(Halt::Log(CallError::Rejected(Rejection::NotSupported { .. }))));
            self.findings.lock().waits_for_upgrade = is_too_old;
            match outcome {
                Err(halt) if !is_too_old => {
                    tracing::warn!(%halt, "backups were interrupted");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                _ => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }

    async fn lead(&self, leader: &Leader, swept: &mut Swept) -> Result<(), Halt> {
        let import = self.read(migration::import)?;
        // The log takes no command of backups meanwhile.
        if import.is_closed() {
            return Ok(());
        }
        let (book, now_ms) = self.read(|read| Ok((backup::book(read)?, View::new(read).clock_ms()?)))?;
        let drop_tolerance_ms = self.live.get().object_storage.gc_drop_tolerance_ms;
        if drop_tolerance_ms != book.drop_tolerance_ms.unwrap_or(ObjectStorage::default().gc_drop_tolerance_ms) {
            self.propose(leader, BackupCommand::Configure { drop_tolerance_ms }).await?;
        }
        // The replicated clock stands still between entries.
        let now_ms = now_ms.max(leader.now_ms());
        let follows_import = self.schedule.is_some() && lacks_import(&book, &import, now_ms);
        if book.attempts >= ATTEMPTS_MAX {
            self.fail(leader, format!("it was interrupted {ATTEMPTS_MAX} times, as by changes of leader")).await?;
        } else if follows_import || is_due(&book, self.schedule.as_ref(), now_ms) {
            self.back_up(leader).await?;
        }
        if self.config.backup.url().is_some() && swept.take(self)? {
            self.tidy(leader).await.inspect_err(|_| *swept = Swept::default())?;
        }
        Ok(())
    }

    /// Brings the kept backups and the files into agreement, and remembers for `health` what it finds.
    async fn tidy(&self, leader: &Leader) -> Result<(), Halt> {
        let tidying = async {
            let vault = Vault::open(&self.config).await?;
            self.adopt(leader, &vault).await?;
            self.remove_surplus(leader, &vault).await?;
            self.sweep(&vault).await
        };
        let (missing, trouble) = match tidying.await {
            Ok(missing) => (missing, None),
            Err(Halt::Failed(why)) => {
                tracing::warn!(why, "old backups cannot be removed");
                (Default::default(), Some(why))
            }
            Err(halt) => return Err(halt),
        };
        *self.findings.lock() = Findings { missing, trouble, waits_for_upgrade: false };
        Ok(())
    }

    /// Removes what this node wrote as a leader and what is no longer kept. No other node may see its folder.
    pub(super) async fn follow(&self) {
        let turn = self.scratch.lock().await;
        if let Err(error) = data_dir::remove(&self.config.node.data_dir.join(SCRATCH)) {
            tracing::warn!(%error, "cannot remove the scratch folder of backups");
        }
        drop(turn);
        let location = self.config.backup.location(&self.config.object_storage);
        if !matches!(location, Ok(Some(BackupLocation::Folder(_)))) {
            return;
        }
        let mut swept = Swept::default();
        loop {
            tokio::time::sleep(RETRY_DELAY).await;
            let leads = self.replica.leadership().borrow().is_self;
            if leads || !swept.take(self).unwrap_or(false) {
                continue;
            }
            match async { self.sweep(&Vault::open(&self.config).await?).await }.await {
                Ok(_) => {}
                Err(Halt::Failed(why)) => tracing::warn!(why, "old backups cannot be removed"),
                Err(Halt::Log(_)) => swept = Swept::default(),
            }
        }
    }

    pub(super) async fn propose(&self, leader: &Leader, command: BackupCommand) -> Result<BackupReply, Halt> {
        match leader.propose(Command::Backup(command)).await {
            Ok(Reply::Backup(reply)) => Ok(reply),
            Ok(other) => Err(Halt::Failed(format!("unexpected reply of the state machine: {other:?}"))),
            Err(CallError::Rejected(full @ Rejection::QuotaExceeded { .. })) => Err(Halt::Failed(full.to_string())),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(&dyn roost_raft::kv::Read) -> io::Result<T>,
    ) -> Result<T, CallError> {
        Ok(read(self.replica.view()?.as_ref())?)
    }
}
