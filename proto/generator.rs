//! Generates gRPC clients and servers with the same names as tonic's generator. The servers support neither compression
//! nor interceptors, because the ingress handles both.
//!
//! tonic's generated code instantiates its whole stack for each method, which would make up a fifth of `roostd`. Here a
//! unary method only decodes and encodes its messages, and `src/rpc.rs` does the rest once for all methods.

use std::fmt::Write;

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_build::{Method, Service, ServiceGenerator};

/// The service generator that build scripts pass to prost.
pub struct Generator {
    /// The path of `src/rpc.rs`, as the generated code sees it.
    pub runtime: &'static str,
    /// The path of the codec of streaming methods.
    pub codec: &'static str,
}

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, out: &mut String) {
        out.push_str(&self.client(&service));
        out.push_str(&self.server(&service));
    }
}

impl Generator {
    fn client(&self, service: &Service) -> String {
        let Generator { runtime, .. } = self;
        let Service { name, .. } = service;
        let module = name.to_snake_case();
        let methods = render_methods(service, |method| self.client_method(service, method));
        format!(
            "pub mod {module}_client {{
                use {runtime} as rpc;
                rpc::client!({name}Client);
                impl<T> {name}Client<T>
                where
                    T: tonic::client::GrpcService<tonic::body::Body>,
                    T::ResponseBody: tonic::codegen::Body<Data = rpc::Bytes> + Send + 'static,
                    <T::ResponseBody as tonic::codegen::Body>::Error: Into<tonic::codegen::StdError> + Send,
                {{ {methods} }}
            }}\n"
        )
    }

    fn client_method(&self, service: &Service, method: &Method) -> String {
        let Generator { codec, .. } = self;
        let Method { name, .. } = method;
        let input = type_path(&method.input_type);
        let output = type_path(&method.output_type);
        let path = path(service, method);
        let request = if method.client_streaming {
            format!("impl tonic::IntoStreamingRequest<Message = {input}>")
        } else {
            format!("impl tonic::IntoRequest<{input}>")
        };
        let reply = if method.server_streaming { format!("tonic::Streaming<{output}>") } else { output };
        let conversion = if method.client_streaming { "into_streaming_request" } else { "into_request" };
        let body = match streaming_kind(method) {
            None => {
                "rpc::decode_response(rpc::call(&mut self.inner, path, rpc::encode_request(request)).await)".to_owned()
            }
            Some(kind) => format!(
                "rpc::ready(&mut self.inner).await?; self.inner.{kind}(request, path, {codec}::default()).await"
            ),
        };
        format!(
            "pub async fn {name}(&mut self, request: {request}) -> rpc::RpcResult<{reply}> {{
                let mut request = request.{conversion}();
                let path = rpc::method_path({path:?}, request.extensions_mut());
                {body}
            }}\n"
        )
    }

    fn server(&self, service: &Service) -> String {
        let Generator { runtime, .. } = self;
        let Service { name, package, proto_name, .. } = service;
        let module = name.to_snake_case();
        let signatures = render_methods(service, signature);
        let routes: String = service.methods.iter().map(|method| self.route(service, method)).collect();
        format!(
            "pub mod {module}_server {{
                use {runtime} as rpc;
                pub const SERVICE_NAME: &str = \"{package}.{proto_name}\";
                #[tonic::async_trait]
                pub trait {name}: Send + Sync + 'static {{ {signatures} }}
                rpc::server!({name}Server, {name});
                fn route<T: {name}>(service: std::sync::Arc<T>, call: rpc::ServerCall) -> rpc::ResponseFuture {{
                    match call.path() {{ {routes} _ => rpc::unimplemented() }}
                }}
            }}\n"
        )
    }

    fn route(&self, service: &Service, method: &Method) -> String {
        let Generator { codec, .. } = self;
        let Method { name, .. } = method;
        let path = path(service, method);
        let Some(kind) = streaming_kind(method) else {
            let handler =
                format!("|service, request| Ok(rpc::encode_response(service.{name}(rpc::decode_request(request)?)))");
            return format!("{path:?} => call.unary(service, {handler}),\n");
        };
        let request = request_type(method);
        format!(
            "{path:?} => {{
                let (mut grpc, request) = call.streaming({codec}::default());
                let handler = rpc::StreamHandler::new(service, |service, request: {request}| service.{name}(request));
                Box::pin(async move {{ Ok(grpc.{kind}(handler, request).await) }})
            }}\n"
        )
    }
}

/// Concatenates the generated code of all methods, each preceded by its doc comment.
fn render_methods(service: &Service, render: impl Fn(&Method) -> String) -> String {
    let mut out = String::new();
    for method in &service.methods {
        method.comments.append_with_indent(0, &mut out);
        out.push_str(&render(method));
    }
    out
}

fn signature(method: &Method) -> String {
    let mut code = String::new();
    let mut reply = type_path(&method.output_type);
    if method.server_streaming {
        let stream = format!("{}Stream", method.proto_name.to_upper_camel_case());
        let bounds = format!("tonic::codegen::tokio_stream::Stream<Item = Result<{reply}, tonic::Status>>");
        _ = writeln!(code, "type {stream}: {bounds} + Send + 'static;");
        reply = format!("Self::{stream}");
    }
    _ = writeln!(
        code,
        "async fn {}(&self, request: {}) -> rpc::RpcResult<{reply}>;",
        method.name,
        request_type(method)
    );
    code
}

fn request_type(method: &Method) -> String {
    let input = type_path(&method.input_type);
    if method.client_streaming {
        format!("tonic::Request<tonic::Streaming<{input}>>")
    } else {
        format!("tonic::Request<{input}>")
    }
}

/// Returns tonic's name for the method's streaming mode, or `None` for a unary method.
fn streaming_kind(method: &Method) -> Option<&'static str> {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => None,
        (false, true) => Some("server_streaming"),
        (true, false) => Some("client_streaming"),
        (true, true) => Some("streaming"),
    }
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

/// Returns the path of a message type as seen from a submodule of its package.
fn type_path(message: &str) -> String {
    if message == "()" || message.starts_with("::") { message.to_owned() } else { format!("super::{message}") }
}
