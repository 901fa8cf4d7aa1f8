//! Runs calls on files outside the data directory, which may be on a network mount that hangs for all nodes at once.
//!
//! Such a call cannot be interrupted. It therefore gets a thread of its own, and its caller gives up at a deadline. The
//! thread keeps its slot until the call returns, which bounds the number of hung threads.

use std::io;
use std::thread;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};

const THREADS_MAX: usize = 16;
/// The deadline of a call for which no setting has one.
pub const FILE_TIMEOUT: Duration = Duration::from_secs(10);

/// Each kind of directory may be on another mount, so each has its own pool.
pub static STORE_FILES: FilePool = FilePool::new();
pub static BUNDLE_FILES: FilePool = FilePool::new();
pub static BACKUP_FILES: FilePool = FilePool::new();
/// Certificates and credentials.
pub static CONFIG_FILES: FilePool = FilePool::new();

#[derive(Debug)]
pub struct FilePool {
    slots: Semaphore,
}

impl FilePool {
    const fn new() -> Self {
        FilePool { slots: Semaphore::const_new(THREADS_MAX) }
    }

    /// Runs `work` outside any Tokio runtime. After a timeout it may still take effect, like a request to a server.
    pub async fn run<T: Send + 'static>(
        &'static self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let call = async {
            let slot = self.slots.acquire().await.map_err(io::Error::other)?;
            let (sender, receiver) = oneshot::channel();
            thread::Builder::new().name("files".into()).spawn(move || {
                drop(sender.send(work()));
                drop(slot);
            })?;
            receiver.await.map_err(|_| io::Error::other("a call of the file system has panicked"))
        };
        tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| {
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("the file system has not answered for {timeout:?}")))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::sync::RwLock;

    use super::*;

    #[tokio::test]
    async fn hung_calls_time_out_and_hold_a_bounded_number_of_threads() {
        static POOL: FilePool = FilePool::new();
        static MOUNT: RwLock<()> = RwLock::const_new(());
        let hang = MOUNT.write().await;
        let begun = Arc::new(AtomicUsize::new(0));
        for _ in 0..2 {
            let call = |begun: Arc<AtomicUsize>| {
                POOL.run(Duration::from_millis(10), move || {
                    begun.fetch_add(1, Ordering::SeqCst);
                    drop(MOUNT.blocking_read());
                })
            };
            let results = join_all(vec![begun.clone(); 3 * THREADS_MAX].into_iter().map(call)).await;
            assert!(results.into_iter().all(|result| result.unwrap_err().kind() == io::ErrorKind::TimedOut));
        }
        drop(hang);
        drop(POOL.slots.acquire_many(THREADS_MAX as u32).await);
        assert_eq!(begun.load(Ordering::SeqCst), THREADS_MAX);
        assert_eq!(POOL.run(FILE_TIMEOUT, || 7).await.unwrap(), 7);
    }
}
