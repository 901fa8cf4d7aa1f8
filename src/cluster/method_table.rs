//! Describes each gRPC method: which node executes it, and how the ingress treats its calls. Every service declares one
//! spec per method next to its handlers. A node refuses to start if the specs do not match the service's methods.

use roost_state_machine::pb::internal::RateType;
use roost_state_machine::state::access::operator::Role;

/// The methods of one service.
#[derive(Clone, Copy, Debug)]
pub struct MethodTable {
    /// The full name, such as `roost.data.v1.Data`.
    pub service: &'static str,
    pub api: ApiKind,
    pub methods: &'static [MethodSpec],
}

/// The audience of a service, which determines its listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiKind {
    /// Milvus' clients, on the client listener.
    Milvus,
    /// etcd's clients, on the client listener. These services relay leader-only work themselves.
    Etcd,
    /// Milvus' processes and operators, on the internal listener.
    Internal,
    /// Other Roost nodes. These services are hidden from reflection and gRPC health.
    Peers,
}

/// Which node executes a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodRoute {
    /// The node that was called.
    Local,
    Leader,
    /// The leader, which writes to the Raft log under the call's request id.
    Write,
    /// The leader, at most once. The call is not retried if it may have arrived, because operations such as a leader
    /// transfer are not idempotent.
    Once,
}

/// The route and options of one method. Each option is documented on the builder method that sets it.
#[derive(Clone, Copy, Debug)]
pub struct MethodSpec {
    /// The method name in the .proto file.
    pub name: &'static str,
    pub route: MethodRoute,
    pub audited: bool,
    pub listing: bool,
    pub long_timeout: bool,
    pub proxied: bool,
    pub idempotent: bool,
    pub blocking: bool,
    pub finite_stream: bool,
    pub allow_detached: bool,
    pub allow_milvus_nodes: bool,
    /// The minimum operator role. It defaults to the highest, so that no method is exposed by mistake.
    pub role: Role,
    pub rate: Option<RateType>,
}

impl MethodSpec {
    pub const fn local(name: &'static str) -> MethodSpec {
        MethodSpec::new(name, MethodRoute::Local)
    }

    /// A method with [`MethodRoute::Leader`]. It has no request id, and so cannot propose for its caller.
    pub const fn leader(name: &'static str) -> MethodSpec {
        MethodSpec::new(name, MethodRoute::Leader)
    }

    pub const fn write(name: &'static str) -> MethodSpec {
        MethodSpec::new(name, MethodRoute::Write)
    }

    pub const fn once(name: &'static str) -> MethodSpec {
        MethodSpec::new(name, MethodRoute::Once)
    }

    const fn new(name: &'static str, route: MethodRoute) -> MethodSpec {
        MethodSpec {
            name,
            route,
            audited: true,
            listing: false,
            long_timeout: false,
            proxied: false,
            idempotent: false,
            blocking: false,
            finite_stream: false,
            allow_detached: false,
            allow_milvus_nodes: false,
            role: Role::Admin,
            rate: None,
        }
    }

    /// Omits calls from the audit log. Use it for reads that expose no secrets, and for routine machine traffic.
    pub const fn unaudited(self) -> MethodSpec {
        MethodSpec { audited: false, ..self }
    }

    /// Marks a method whose reply grows with the cluster's contents. Only a few such calls run concurrently.
    pub const fn listing(self) -> MethodSpec {
        MethodSpec { listing: true, ..self }
    }

    /// Gives calls without a deadline the maximum timeout, because they wait while a channel moves to another node.
    pub const fn long_timeout(self) -> MethodSpec {
        MethodSpec { long_timeout: true, ..self }
    }

    /// Forwards calls to a Milvus proxy, if one is registered.
    pub const fn proxied(self) -> MethodSpec {
        MethodSpec { proxied: true, ..self }
    }

    /// Allows a call to be retried regardless of the outcome of the first attempt.
    pub const fn idempotent(self) -> MethodSpec {
        MethodSpec { idempotent: true, ..self }
    }

    /// Marks an etcd method that waits for other clients. Only the caller's own deadline limits its duration.
    pub const fn blocking(self) -> MethodSpec {
        MethodSpec { blocking: true, ..self }
    }

    /// Marks an etcd stream that ends by itself. A stopping node waits for it to finish.
    pub const fn finite_stream(self) -> MethodSpec {
        MethodSpec { finite_stream: true, allow_detached: true, ..self }
    }

    /// Keeps a stream open after this node was removed or paused for low disk space. It must not need current state.
    pub const fn allow_detached(self) -> MethodSpec {
        MethodSpec { allow_detached: true, ..self }
    }

    /// Lets Milvus' nodes, which send `milvus.password`, call this etcd method. Other methods need the cluster secret.
    pub const fn allow_milvus_nodes(self) -> MethodSpec {
        MethodSpec { allow_milvus_nodes: true, ..self }
    }

    /// Allows the viewer role, and thus every operator. The method must not return hashes or secrets.
    pub const fn viewer(self) -> MethodSpec {
        MethodSpec { role: Role::Viewer, ..self }
    }

    /// Allows the operator role. The method must not destroy data or change permissions.
    pub const fn operator(self) -> MethodSpec {
        MethodSpec { role: Role::Operator, ..self }
    }

    /// Counts client calls against the rate limit of this kind.
    pub const fn rate(self, kind: RateType) -> MethodSpec {
        MethodSpec { rate: Some(kind), ..self }
    }
}

impl MethodTable {
    /// Returns the gRPC request path of a method.
    pub fn path(&self, method: &MethodSpec) -> String {
        format!("/{}/{}", self.service, method.name)
    }
}
