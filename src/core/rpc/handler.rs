//! Handlers of Milvus' unary methods, as tables with one line per method. This module contains their shared parts: it
//! unpacks a call and puts a rejection into each kind of reply.

use http::HeaderMap;
use tonic::{Request, Status};

use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::error::Rejection;
use crate::state::DEFAULT_DATABASE;

/// A call and its message.
#[derive(Debug)]
pub struct CallContext<T> {
    pub call: Call,
    pub message: T,
    /// The metadata `dbname`, which clients send with each call of a connection. Empty if missing.
    connection_database: String,
}

impl<T> CallContext<T> {
    /// Returns an error if the call did not pass through an ingress.
    pub fn of(request: Request<T>) -> Result<Self, Status> {
        let call = Call::of(&request)?;
        let connection_database = connection_database(request.metadata().as_ref()).to_owned();
        Ok(CallContext { call, message: request.into_inner(), connection_database })
    }

    /// The same call with another message, which was part of the original one.
    pub fn about<U>(&self, message: U) -> CallContext<U> {
        CallContext { call: self.call.clone(), message, connection_database: self.connection_database.clone() }
    }

    /// The database that the call means: the message's own field, or else the connection's, or else the default one.
    pub fn database<'a>(&'a self, field: &'a str) -> &'a str {
        let named = if field.is_empty() { &self.connection_database } else { field };
        if named.is_empty() { DEFAULT_DATABASE } else { named }
    }
}

/// Returns the metadata `dbname`, or an empty text if it is missing.
pub fn connection_database(headers: &HeaderMap) -> &str {
    headers.get("dbname").and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Rejects a call that Roost does not support yet.
pub async fn not_served<T>(method: &str) -> Result<T, CallError> {
    Err(Rejection::Unimplemented { detail: format!("{method} is not served by Roost yet") }.into())
}

pub use roost_state_machine::replies::Reply;

/// Defines handlers inside the `impl` of a service: `name(Request) -> Reply = |service, asked| future;`. The future
/// returns a `Result<impl Into<Reply>, CallError>`. Expands to the same code as an `async fn` with `async_trait`.
#[macro_export]
macro_rules! handlers {
    ($($name:ident($request:ty) -> $reply:ty = |$service:pat_param, $asked:pat_param| $body:expr;)*) => { $(
        fn $name<'s, 'async_trait>(
            &'s self,
            request: ::tonic::Request<$request>,
        ) -> ::std::pin::Pin<
            Box<dyn Future<Output = Result<::tonic::Response<$reply>, ::tonic::Status>> + Send + 'async_trait>,
        >
        where
            's: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async move {
                let $service = self;
                let asked = $crate::rpc::handler::CallContext::of(request)?;
                let $asked = &asked;
                let result: Result<_, $crate::cluster::call_error::CallError> = $body.await;
                $crate::cluster::call_error::answer(
                    result.map(<$reply>::from),
                    <$reply as $crate::rpc::handler::Reply>::refused,
                )
            })
        }
    )* };
}

pub use handlers;
