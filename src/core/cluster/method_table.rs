//! The facts about each gRPC method: which node executes it, and how the ingress treats its calls. Every service
//! declares them beside its handlers, one row for each method. A node does not start if rows and methods differ.

use crate::pb::internal::RateType;
use crate::state::operator::Role;

/// The methods of one service.
#[derive(Clone, Copy, Debug)]
pub struct MethodTable {
    /// The full name, such as `roost.data.v1.Data`.
    pub service: &'static str,
    pub api: Api,
    pub rows: &'static [Row],
}

/// Who calls a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// Milvus' clients, on the client listener.
    Milvus,
    /// etcd's clients, on the client listener. These services send the leader's work to the leader themselves.
    Etcd,
    /// Milvus' processes and operators, on the internal listener.
    Internal,
    /// The other nodes. Reflection and gRPC health do not name these services.
    Peers,
}

/// Which node executes a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The node that was called.
    Here,
    /// The leader.
    Leader,
    /// The leader, which writes to the log under the call's request id.
    Log,
    /// The leader. The call is never repeated once it may have arrived, because two leader transfers do not have the
    /// effect of one.
    Once,
}

/// One method. Its constructor names the route.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The name in the protocol file.
    pub name: &'static str,
    pub route: Route,
    pub audited: bool,
    pub listing: bool,
    pub patient: bool,
    pub proxied: bool,
    pub repeatable: bool,
    pub waits: bool,
    pub transfer: bool,
    pub detachable: bool,
    pub for_milvus: bool,
    /// The least role that an operator needs. Without a mark it is the highest, so no method is open by mistake.
    pub role: Role,
    pub rate: Option<RateType>,
}

impl Row {
    /// A method with [`Route::Here`].
    pub const fn here(name: &'static str) -> Row {
        Row::new(name, Route::Here)
    }

    /// A method with [`Route::Leader`]. It has no request id, and so cannot propose for its caller.
    pub const fn leader(name: &'static str) -> Row {
        Row::new(name, Route::Leader)
    }

    /// A method with [`Route::Log`].
    pub const fn log(name: &'static str) -> Row {
        Row::new(name, Route::Log)
    }

    /// A method with [`Route::Once`].
    pub const fn once(name: &'static str) -> Row {
        Row::new(name, Route::Once)
    }

    const fn new(name: &'static str, route: Route) -> Row {
        Row {
            name,
            route,
            audited: true,
            listing: false,
            patient: false,
            proxied: false,
            repeatable: false,
            waits: false,
            transfer: false,
            detachable: false,
            for_milvus: false,
            role: Role::Admin,
            rate: None,
        }
    }

    /// Calls leave no line in the audit log. This is for reads without secrets, and for the steady traffic of programs.
    pub const fn unaudited(self) -> Row {
        Row { audited: false, ..self }
    }

    /// The reply grows with the contents of the cluster. Few such calls run at once.
    pub const fn listing(self) -> Row {
        Row { listing: true, ..self }
    }

    /// The method waits while a channel changes its node. Without a deadline it gets the longest time.
    pub const fn patient(self) -> Row {
        Row { patient: true, ..self }
    }

    /// One of Milvus' proxies answers, if there is one.
    pub const fn proxied(self) -> Row {
        Row { proxied: true, ..self }
    }

    /// A call may be repeated, whatever the outcome of the first attempt.
    pub const fn repeatable(self) -> Row {
        Row { repeatable: true, ..self }
    }

    /// A method of the etcd API that waits for other clients. Only the caller's own deadline limits its time.
    pub const fn waits(self) -> Row {
        Row { waits: true, ..self }
    }

    /// A stream of the etcd API that has an end of its own. A stopping node waits for it.
    pub const fn transfer(self) -> Row {
        Row { transfer: true, detachable: true, ..self }
    }

    /// A stream that goes on at a node which does not follow the log, because it shows no state as current.
    pub const fn detachable(self) -> Row {
        Row { detachable: true, ..self }
    }

    /// A method of the etcd API that `milvus.password` opens. All others need the cluster's secret.
    pub const fn for_milvus(self) -> Row {
        Row { for_milvus: true, ..self }
    }

    /// Every operator may call the method. It must not return hashes or secrets.
    pub const fn viewer(self) -> Row {
        Row { role: Role::Viewer, ..self }
    }

    /// The role operator suffices. The method must not destroy data, or change who may do what.
    pub const fn operator(self) -> Row {
        Row { role: Role::Operator, ..self }
    }

    /// Clients' calls count against the quota of this kind.
    pub const fn rate(self, kind: RateType) -> Row {
        Row { rate: Some(kind), ..self }
    }
}

impl MethodTable {
    /// Returns the path of a method's calls.
    pub fn path(&self, row: &Row) -> String {
        format!("/{}/{}", self.service, row.name)
    }
}
