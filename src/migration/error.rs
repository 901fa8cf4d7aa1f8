//! The errors that stop a translation. A key that it can skip is a refusal in its report instead.

use std::fmt::Display;
use std::io;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the key {key} is not as Milvus 2.6 writes it: {problem}")]
    Damaged { key: String, problem: String },
    /// The keys are not those of a Milvus that Roost can serve.
    #[error("{0}")]
    Unsupported(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// The problem must not quote the value, which may be a secret.
    pub fn damaged(key: &str, problem: impl Display) -> Self {
        Error::Damaged { key: key.to_owned(), problem: problem.to_string() }
    }
}
