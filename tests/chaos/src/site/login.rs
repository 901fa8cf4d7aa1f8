//! The credentials that calls carry.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_cluster::peers::{SECRET_KEY, secret_proof};
use tonic::Request;

use crate::support::config::SECRET;

pub const ROOT_PASSWORD: &str = "the-first-password";
/// That of all other accounts. The site has it in the file `password`.
pub const PASSWORD: &str = "a-password";

/// A header.
#[derive(Clone)]
pub struct Login {
    name: &'static str,
    value: String,
}

impl Login {
    pub fn user(name: &str, password: &str) -> Self {
        Login { name: "authorization", value: BASE64_STANDARD.encode(format!("{name}:{password}")) }
    }

    pub fn root() -> Self {
        Login::user("root", ROOT_PASSWORD)
    }

    /// For the etcd API.
    pub fn token(token: String) -> Self {
        Login { name: "token", value: token }
    }

    /// For the internal port.
    pub fn secret() -> Self {
        Login { name: SECRET_KEY, value: secret_proof(SECRET) }
    }

    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Ok(value) = self.value.parse() {
            request.metadata_mut().insert(self.name, value);
        }
        request
    }
}
