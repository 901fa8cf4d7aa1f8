//! The credentials that calls carry.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_cluster::peers::{SECRET_KEY, secret_proof};
use tonic::Request;

use crate::support::config::SECRET;

pub const ROOT_PASSWORD: &str = "the-first-password";
/// That of all other accounts. The site has it in the file `password`.
pub const PASSWORD: &str = "a-password";

/// Headers.
#[derive(Clone)]
pub struct Login(Vec<(&'static str, String)>);

impl Login {
    pub fn user(name: &str, password: &str) -> Self {
        Login(vec![("authorization", BASE64_STANDARD.encode(format!("{name}:{password}")))])
    }

    pub fn root() -> Self {
        Login::user("root", ROOT_PASSWORD)
    }

    /// For the etcd API.
    pub fn token(token: String) -> Self {
        Login(vec![("token", token)])
    }

    /// For the internal port.
    pub fn secret() -> Self {
        Login(vec![(SECRET_KEY, secret_proof(SECRET))])
    }

    /// Proxies check rights in the database of the connection.
    pub fn in_database(mut self, name: &str) -> Self {
        self.0.push(("dbname", name.to_owned()));
        self
    }

    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        for (name, value) in self.0.iter().filter_map(|(name, value)| Some((*name, value.parse().ok()?))) {
            request.metadata_mut().insert(name, value);
        }
        request
    }
}
