//! Decoding and hashing of passwords. bcrypt runs on its own threads, few at a time, so that password guessing slows
//! down only other callers that need hashing.

use std::sync::Arc;

use base64::Engine;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use tokio::sync::Semaphore;

/// Each hash occupies a core for tens of milliseconds, and other calls need the cores too.
const CONCURRENT_HASHES_MAX: usize = 2;
/// Calls that may wait for hashing; further calls are rejected.
const QUEUED_HASHES_MAX: usize = 256;

/// Clients of Milvus send passwords and tokens with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Matches the behavior of Go's decoder.
const PADDED_BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim()).ok()
}

/// Decodes a password from padded base64. The error message matches that of Go's decoder.
pub fn decode_password(text: &str) -> Result<Vec<u8>, String> {
    let text: Vec<u8> = text.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    PADDED_BASE64.decode(&text).map_err(|_| {
        let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
        let digits = text.iter().take_while(|byte| is_digit(byte)).count();
        let offset = match (text.get(digits), digits % 4) {
            // The text ends within a group of four digits.
            (None, remainder) => digits - remainder,
            (Some(b'='), 2) => match text.get(digits + 1) {
                Some(b'=') => digits + 2,
                Some(_) => digits,
                None => digits + 1,
            },
            (Some(b'='), 3) => digits + 1,
            (Some(_), _) => digits,
        };
        format!("illegal base64 data at input byte {offset}")
    })
}

/// Whether this is a hash of the password that Milvus gives root by default. Blocks for the time of one check.
pub fn is_default_root_hash(hash: &str) -> bool {
    const PASSWORD: &str = "Milvus";
    // Milvus uses less, and the time doubles with each step.
    const COST_MAX: u32 = 14;
    hash.parse().is_ok_and(|parts: bcrypt::HashParts| parts.get_cost() <= COST_MAX)
        && bcrypt::verify(PASSWORD, hash).unwrap_or(false)
}

/// Hashes passwords and compares them. Cheap to clone.
#[derive(Clone)]
pub struct PasswordHasher {
    cost: u32,
    running: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl PasswordHasher {
    /// `cost` is the base-2 logarithm of bcrypt's rounds.
    pub fn new(cost: u32) -> Self {
        PasswordHasher {
            cost,
            running: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)),
            waiting: Arc::new(Semaphore::new(QUEUED_HASHES_MAX)),
        }
    }

    /// Returns bcrypt's text form, which includes the salt.
    pub async fn hash(&self, password: Vec<u8>) -> Result<String, CallError> {
        let cost = self.cost;
        let result = self.run_blocking(move || bcrypt::hash(password, cost)).await?;
        result.map_err(|error| {
            tracing::error!(%error, "cannot hash password");
            Rejection::Internal { detail: "encrypt password failed".into() }.into()
        })
    }

    /// Whether `hash` belongs to this password. Without a hash the call returns false after the same time, so that user
    /// names cannot be probed by timing.
    pub async fn verify(&self, password: Vec<u8>, hash: Option<Arc<str>>) -> Result<bool, CallError> {
        if password.len() > limits::BCRYPT_BYTES_MAX {
            return Ok(false);
        }
        let cost = self.cost;
        self.run_blocking(move || match hash {
            Some(hash) => bcrypt::verify(password, &hash).unwrap_or_else(|error| {
                tracing::error!(%error, "invalid password hash in the tables");
                false
            }),
            None => {
                // Only the duration matters.
                let _ = bcrypt::hash(password, cost);
                false
            }
        })
        .await
    }

    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, CallError> {
        let busy = || CallError::from(Rejection::TooManyRequests { detail: "too many password checks at once".into() });
        let _waiting = self.waiting.clone().try_acquire_owned().map_err(|_| busy())?;
        // Hashing cannot be interrupted, so the thread keeps its permit even if the caller is gone.
        let running = self.running.clone().acquire_owned().await.map_err(|_| busy())?;
        let task = tokio::task::spawn_blocking(move || {
            let result = work();
            drop(running);
            result
        });
        task.await.map_err(|error| Rejection::Internal { detail: format!("hashing was cut off: {error}") }.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hash_matches_only_its_password() {
        let hasher = PasswordHasher::new(4);
        let hash: Arc<str> = hasher.hash(b"p@ss word".to_vec()).await.unwrap().into();
        assert!(hash.starts_with("$2b$04$") && !hash.contains("word"));
        assert!(hasher.verify(b"p@ss word".to_vec(), Some(hash.clone())).await.unwrap());
        for wrong in [&b"p@ss wore"[..], b"", &[b'x'; 73]] {
            assert!(!hasher.verify(wrong.to_vec(), Some(hash.clone())).await.unwrap());
        }
        assert!(!hasher.verify(b"p@ss word".to_vec(), None).await.unwrap());
        assert!(!hasher.verify(b"p@ss word".to_vec(), Some("not a hash".into())).await.unwrap());
        // bcrypt ignores everything after 72 bytes, so longer passwords with the same start must be rejected.
        let long: Arc<str> = hasher.hash(vec![b'x'; 72]).await.unwrap().into();
        assert!(!hasher.verify(vec![b'x'; 73], Some(long)).await.unwrap());
    }

    #[tokio::test]
    async fn calls_are_rejected_when_too_many_wait() {
        let hasher = PasswordHasher::new(4);
        let all = hasher.waiting.clone().acquire_many_owned(QUEUED_HASHES_MAX as u32).await.unwrap();
        let error = hasher.hash(b"password".to_vec()).await.unwrap_err();
        assert!(matches!(error, CallError::Rejected(Rejection::TooManyRequests { .. })));
        drop(all);
        assert!(hasher.hash(b"password".to_vec()).await.is_ok());
    }

    #[test]
    fn base64_with_and_without_padding() {
        assert_eq!(decode_base64("cm9vdDpNaWx2dXM=").unwrap(), b"root:Milvus");
        assert_eq!(decode_base64("cm9vdDpNaWx2dXM").unwrap(), b"root:Milvus");
        assert_eq!(decode_base64("").unwrap(), b"");
        for wrong in ["!!!", "a", "cm9v dDpN"] {
            assert!(decode_base64(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn passwords_are_rejected_with_the_position_that_go_reports() {
        assert_eq!(decode_password("c2VjcmV0MQ==\n").unwrap(), b"secret1");
        for (text, offset) in [
            ("not base64!", 3),
            ("c2VjcmV0MQ", 8),
            ("c2VjcmV0MQ=", 11),
            ("c2VjcmV0MQ=x", 10),
            ("c2VjcmV0MQ==x", 12),
            ("c2VjcmU=x", 8),
            ("=", 0),
            ("a=", 1),
        ] {
            assert_eq!(decode_password(text), Err(format!("illegal base64 data at input byte {offset}")), "{text}");
        }
    }
}
