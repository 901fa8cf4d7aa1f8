//! Errors that abort an import or export at once. Other blocking problems are collected in the report's `refusals`.

use std::fmt::Display;
use std::io;

pub type Result<T> = std::result::Result<T, MigrationError>;

#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error("the key {key} is not as Milvus 2.6 writes it: {problem}")]
    Damaged { key: String, problem: String },
    /// The keys were written by an unsupported Milvus version.
    #[error("{0}")]
    Unsupported(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl MigrationError {
    /// `problem` must not quote the value, which may be a secret.
    pub fn damaged(key: &str, problem: impl Display) -> Self {
        MigrationError::Damaged { key: key.to_owned(), problem: problem.to_string() }
    }
}
