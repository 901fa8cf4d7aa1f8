//! Support for declaring a service of Milvus' unary RPCs, one row per method. The `service!` macro unpacks each
//! request into a `CallContext`, and converts a rejection into the method's reply type.

use http::HeaderMap;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::DEFAULT_DATABASE;
use tonic::{Request, Status};

use crate::call::Call;
use crate::call_error::CallError;

/// A request message, together with its caller, request id and deadline.
#[derive(Debug)]
pub struct CallContext<T> {
    pub call: Call,
    pub message: T,
    /// The metadata `dbname`, which clients send with each call of a connection. Empty if missing.
    connection_database: String,
    /// The client's key for recognizing its retries, unchecked.
    pub idempotency_key: Option<String>,
}

impl<T> CallContext<T> {
    /// Returns an error if the call did not pass through an ingress.
    pub fn from_request(request: Request<T>) -> Result<Self, Status> {
        let call = Call::from_request(&request)?;
        let connection_database = connection_database(request.metadata().as_ref()).to_owned();
        let idempotency_key = super::idempotency::key(request.metadata().as_ref());
        Ok(CallContext { call, message: request.into_inner(), connection_database, idempotency_key })
    }

    /// Returns a context for the same call with another message, typically a part of the original one.
    pub fn with_message<U>(&self, message: U) -> CallContext<U> {
        CallContext {
            call: self.call.clone(),
            message,
            connection_database: self.connection_database.clone(),
            idempotency_key: self.idempotency_key.clone(),
        }
    }

    /// Resolves the target database: the message's own field, or else the connection's, or else the default one.
    pub fn database<'a>(&'a self, field: &'a str) -> &'a str {
        let name = if field.is_empty() { &self.connection_database } else { field };
        if name.is_empty() { DEFAULT_DATABASE } else { name }
    }
}

/// Returns the metadata `dbname`, or an empty string if it is missing.
pub fn connection_database(headers: &HeaderMap) -> &str {
    headers.get("dbname").and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Rejects a call that Roost does not support yet.
pub async fn unsupported<T>(method: &str) -> Result<T, CallError> {
    Err(Rejection::Unimplemented { detail: format!("{method} is not served by Roost yet") }.into())
}

pub use roost_state_machine::replies::StatusResponse;

/// Implements a gRPC service and defines its `METHODS` table, from one row per method:
///
/// ```text
/// has_partition(HasPartitionRequest) -> BoolResponse:
///     local("HasPartition").unaudited() => |this, request| this.has_partition(request);
/// ```
///
/// The calls before `=>` build the `MethodSpec`. The handler borrows a [`CallContext`], and returns a future of
/// `Result<impl Into<Reply>, CallError>`. A handler marked `raw` borrows tonic's request, and returns the reply itself.
#[macro_export]
macro_rules! service {
    (
        impl $($server:ident)::+ for $service:ty;
        name = $name:literal;
        api = $api:expr;
        $(
            $method:ident($message:ty) -> $reply:ty:
                $route:ident($rpc:literal) $(.$option:ident($($value:expr)?))* =>
                $($raw:ident)? |$this:pat_param, $context:pat_param| $body:expr;
        )*
    ) => {
        impl $service {
            pub const METHODS: $crate::method_table::MethodTable = $crate::method_table::MethodTable {
                service: $name,
                api: $api,
                methods: &[$($crate::method_table::MethodSpec::$route($rpc) $(.$option($($value)?))*),*],
            };
        }

        impl $($server)::+ for $service { $(
            // The signature that `async_trait` gives an `async fn`.
            fn $method<'s, 'async_trait>(
                &'s self,
                request: ::tonic::Request<$message>,
            ) -> ::std::pin::Pin<
                Box<dyn Future<Output = Result<::tonic::Response<$reply>, ::tonic::Status>> + Send + 'async_trait>,
            >
            where
                's: 'async_trait,
                Self: 'async_trait,
            {
                Box::pin(async move {
                    let $this = self;
                    $crate::service!(@respond [$($raw)?] request, $reply, $context, $body)
                })
            }
        )* }
    };
    (@respond [] $request:ident, $reply:ty, $context:pat_param, $body:expr) => {{
        let context = $crate::rpc::handler::CallContext::from_request($request)?;
        let $context = &context;
        let result: Result<_, $crate::call_error::CallError> = $body.await;
        $crate::call_error::to_response(
            result.map(<$reply>::from),
            <$reply as $crate::rpc::handler::StatusResponse>::from_status,
        )
    }};
    (@respond [raw] $request:ident, $reply:ty, $context:pat_param, $body:expr) => {{
        let $context = &$request;
        Ok(::tonic::Response::new($body))
    }};
}

pub use service;
