//! Connects to the cluster. Endpoints are tried in turn until one answers; `--timeout` limits the whole attempt.
//!
//! A suspended process still accepts TCP connections, so each endpoint must first respond to a probe (LeaderShow).

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use roost_cluster::peers::Peers;
use roost_platform::tls::Connector;
use roost_state_machine::pb::admin::{LeaderShowRequest, LeaderShowResponse};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::body::Body;
use tonic::{Request, Response, Status};
use tower::ServiceExt;

use super::exit::{self, CtlError};
use super::login::CtlLogin;
use super::session::{self, AdminApi, AuthChannel, CtlSession};
use super::tls::{self, TlsArgs};
use super::{limits, option};

/// Upper limit for `roostctl --timeout`. No operator waits a day, and adding a day to an `Instant` cannot overflow.
const CTL_TIMEOUT_MAX: Duration = Duration::from_secs(86_400);

/// The options for connecting to the cluster. They are accepted before and after the command.
#[derive(Args, Clone, Debug)]
pub struct ConnectArgs {
    /// Internal address of a node; repeat the option to try several nodes in turn
    #[arg(
        long = "endpoint",
        value_name = "HOST:PORT",
        global = true,
        env = "ROOSTCTL_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:22125"
    )]
    pub endpoints: Vec<Endpoint>,

    #[command(flatten)]
    pub tls: TlsArgs,

    /// How long to wait for a connection and for replies: seconds, or a time such as 500ms or 5m
    #[arg(long, value_name = "TIME", global = true, default_value = "10s", value_parser = parse_timeout)]
    pub timeout: Duration,
}

/// `host:port` of a node's internal listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    address: String,
    /// Whether the address was given with `https://`.
    pub needs_tls: bool,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // An environment variable may still contain quotes. They may be unpaired, as lists are already split here.
        let text = text.trim().trim_matches(['"', '\'']).trim();
        if text.is_empty() {
            return Err("the address is empty; check the option or ROOSTCTL_ENDPOINTS, and their commas".to_owned());
        }
        if text.contains('@') {
            return Err("an address is HOST:PORT, without a user or a password".to_owned());
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let needs_tls = match scheme.to_ascii_lowercase().as_str() {
            "http" | "tcp" | "grpc" => false,
            "https" => true,
            _ => return Err(format!("'{text}' is not HOST:PORT")),
        };
        let address = rest.trim_end_matches('/');
        let authority: http::uri::Authority = address.parse().map_err(|_| format!("'{text}' is not HOST:PORT"))?;
        match authority.port_u16() {
            Some(port) if port > 0 && !authority.host().is_empty() => {
                Ok(Endpoint { address: address.to_owned(), needs_tls })
            }
            _ => Err(format!("'{text}' is not HOST:PORT: it needs a host, and a port from 1 to 65535")),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// Parses a duration. A number without a unit means seconds.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    let time = option::parse_duration(text, Duration::from_secs(1))?;
    if !(Duration::from_millis(1)..=CTL_TIMEOUT_MAX).contains(&time) {
        return Err(format!("not between 1ms and {} s", CTL_TIMEOUT_MAX.as_secs()));
    }
    Ok(time)
}

fn timeout_message(endpoint: &Endpoint) -> String {
    format!("{endpoint}: no answer in time")
}

pub struct CtlDialer {
    endpoints: Vec<Endpoint>,
    /// Adds the cluster's secret to each call, as the nodes do among themselves.
    peers: Peers,
    /// The in-process services, if the command runs inside a node. That node is then the only endpoint.
    local: Option<AuthChannel>,
    pub tls: TlsArgs,
    pub timeout: Duration,
}

impl CtlDialer {
    pub fn new(args: &ConnectArgs, login: &CtlLogin) -> Self {
        let peers = login.peers();
        CtlDialer {
            endpoints: args.endpoints.clone(),
            peers,
            local: None,
            tls: args.tls.clone(),
            timeout: args.timeout,
        }
    }

    /// Returns a dialer for commands that run inside a node. Messages show `name` in place of an address.
    pub fn local(name: &str, services: AuthChannel, timeout: Duration) -> Self {
        let endpoints = vec![Endpoint { address: name.to_owned(), needs_tls: false }];
        CtlDialer { endpoints, peers: Peers::new(None), local: Some(services), tls: TlsArgs::default(), timeout }
    }

    /// Returns a separate dialer for the same nodes, for a command that runs concurrently with this one.
    pub fn with_login(&self, login: &CtlLogin) -> Self {
        let endpoints = self.endpoints.clone();
        let local = self.local.clone();
        let tls = self.tls.clone();
        CtlDialer { endpoints, peers: login.peers(), local, tls, timeout: self.timeout }
    }

    /// Returns a session with the first node that answers.
    pub async fn any_node(&self) -> Result<CtlSession, CtlError> {
        let deadline = Instant::now() + self.timeout;
        Ok(self.connect_first(deadline, |_| true).await?.0)
    }

    /// Returns a session with the first node that knows a leader. Waits for an election until the timeout.
    pub async fn with_leader(&self) -> Result<CtlSession, CtlError> {
        self.with_leader_until(Instant::now() + self.timeout).await
    }

    /// Like [`Self::with_leader`], but takes a deadline, so that several attempts can share one timeout.
    pub async fn with_leader_until(&self, deadline: Instant) -> Result<CtlSession, CtlError> {
        let mut no_leader_error = None;
        loop {
            let outcome = self.connect_first(deadline, |response| response.leader.is_some()).await;
            let retry_at = Instant::now() + limits::CTL_RETRY_DELAY;
            match outcome {
                Err(failure @ CtlError::NoLeader(_)) if retry_at < deadline => no_leader_error = Some(failure),
                Err(CtlError::Unreachable(_)) if retry_at < deadline => {}
                // The last round may have had too little time for an answer.
                Err(failure @ CtlError::Unreachable(_)) => return Err(no_leader_error.unwrap_or(failure)),
                outcome => return Ok(outcome?.0),
            }
            sleep_until(retry_at).await;
        }
    }

    /// Makes one call that the leader must execute. The call is repeated, within the timeout, while the servers report
    /// that it was not executed because the leader changed.
    pub async fn call_leader<Q, A, F>(&self, message: Q, rpc: impl Fn(AdminApi, Request<Q>) -> F) -> Result<A, CtlError>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        loop {
            let session = self.with_leader_until(deadline).await?;
            match session.call_admin(message.clone(), &rpc).await {
                Err(CtlError::NoLeader(_)) if limits::may_retry(deadline) => {
                    sleep(limits::CTL_RETRY_DELAY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Probes all endpoints concurrently and returns their responses. After the first success, the remaining endpoints
    /// get at most one probe timeout.
    pub async fn probe_all(&self) -> Vec<Result<LeaderShowResponse, CtlError>> {
        let mut deadline = Instant::now() + self.timeout;
        let probe = |(index, endpoint)| self.probe(endpoint, deadline).map(move |outcome| (index, outcome));
        let mut probes: FuturesUnordered<_> = self.endpoints.iter().enumerate().map(probe).collect();
        let mut responses: Vec<_> =
            self.endpoints.iter().map(|endpoint| Err(CtlError::Unreachable(timeout_message(endpoint)))).collect();
        while let Ok(Some((index, outcome))) = timeout_at(deadline, probes.next()).await {
            if outcome.is_ok() {
                deadline = deadline.min(Instant::now() + limits::CTL_PROBE_TIMEOUT);
            }
            responses[index] = outcome.map(|(_, response)| response);
        }
        responses
    }

    pub fn has_choice(&self) -> bool {
        self.endpoints.len() > 1
    }

    /// Asks all endpoints concurrently, and returns the first result that comes within one probe timeout.
    pub async fn first_result<A, F>(&self, ask: impl Fn(CtlSession) -> F) -> Option<A>
    where
        F: Future<Output = Option<A>>,
    {
        let deadline = Instant::now() + self.timeout.min(limits::CTL_PROBE_TIMEOUT);
        let mut attempts = FuturesUnordered::new();
        for endpoint in &self.endpoints {
            attempts.push(async { ask(self.probe(endpoint, deadline).await.ok()?.0).await });
        }
        while let Some(result) = attempts.next().await {
            if result.is_some() {
                return result;
            }
        }
        None
    }

    /// Returns a session with the node at this address, without trying others.
    pub async fn connect_to(&self, address: &str) -> Result<CtlSession, CtlError> {
        let endpoint = address.parse().map_err(CtlError::Failed)?;
        Ok(self.probe(&endpoint, Instant::now() + self.timeout).await?.0)
    }

    /// Probes the endpoints in order, moving on when one fails or is slow. A slow probe may still win until `deadline`.
    async fn connect_first(
        &self,
        deadline: Instant,
        accept: impl Fn(&LeaderShowResponse) -> bool,
    ) -> Result<(CtlSession, LeaderShowResponse), CtlError> {
        let time_slice = deadline.saturating_duration_since(Instant::now()) / self.endpoints.len().max(1) as u32;
        let mut untried = self.endpoints.iter().enumerate();
        let mut probes = FuturesUnordered::new();
        let mut unreachable: Vec<String> = self.endpoints.iter().map(timeout_message).collect();
        let mut node_error = None;
        loop {
            let next = untried.next();
            probes.extend(next.map(|(index, endpoint)| self.probe(endpoint, deadline).map(move |res| (index, res))));
            let next_probe_at = Instant::now() + time_slice.min(limits::CTL_PROBE_TIMEOUT);
            match timeout_at(next_probe_at, probes.next()).await {
                Ok(Some((_, Ok((session, response))))) if accept(&response) => return Ok((session, response)),
                Ok(Some((_, Ok((session, _))))) => {
                    node_error = Some(CtlError::NoLeader(format!("{} reports none", session.node)));
                }
                Ok(Some((index, Err(CtlError::Unreachable(reason))))) => unreachable[index] = reason,
                // An error response is more informative than an unreachable node.
                Ok(Some((_, Err(failure)))) => node_error = node_error.or(Some(failure)),
                // Wait for slow probes only if no node has responded. Otherwise fail now, so the caller can retry.
                Err(_) if next.is_some() || node_error.is_none() => {}
                Ok(None) | Err(_) => return Err(node_error.unwrap_or(CtlError::Unreachable(unreachable.join("; ")))),
            }
        }
    }

    /// Connects and asks the node for the leader. `deadline` applies to the probe and to the returned session.
    async fn probe(
        &self,
        endpoint: &Endpoint,
        deadline: Instant,
    ) -> Result<(CtlSession, LeaderShowResponse), CtlError> {
        let unreachable = |reason: String| CtlError::Unreachable(format!("{endpoint}: {reason}"));
        let connector = self.tls.connector(&self.endpoints)?;
        let hint = if connector.is_plain() {
            "a node that requires TLS needs --cacert"
        } else {
            "a node that verifies its callers needs --cert and --key"
        };
        let handshake = async {
            let channel = self.open(&connector, endpoint).await.map_err(unreachable)?;
            let response =
                session::admin_client(channel.clone()).leader_show(LeaderShowRequest {}).await.map_err(|status| {
                    if exit::is_transport(&status) {
                        unreachable(format!("{} ({hint})", exit::root_cause(&status)))
                    } else {
                        CtlError::from_status(&endpoint.address, &status)
                    }
                })?;
            let node = endpoint.address.clone();
            let started = Instant::now();
            let session = CtlSession { channel, node, deadline, started };
            Ok((session, response.into_inner()))
        };
        timeout_at(deadline, handshake).await.unwrap_or_else(|_| Err(CtlError::Unreachable(timeout_message(endpoint))))
    }

    async fn open(&self, connector: &Connector, endpoint: &Endpoint) -> Result<AuthChannel, String> {
        if let Some(services) = self.local.as_ref().filter(|_| self.endpoints.contains(endpoint)) {
            return Ok(services.clone());
        }
        let channel = self.peers.authenticated(tls::open(connector, endpoint).await?);
        let channel = ServiceExt::<http::Request<Body>>::map_response(channel, |response| response.map(Body::new));
        Ok(AuthChannel::new(channel.map_err(|error| Status::from_error(error.into()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_need_a_host_and_a_port() {
        for good in ["127.0.0.1:22125", "node-1.example:1", "[::1]:22125", "http://a:1", " a:1/ "] {
            assert!(good.parse::<Endpoint>().is_ok(), "{good}");
        }
        for input in ["http://a:1/", "HTTP://a:1", "tcp://a:1", "\"a:1\"\r"] {
            assert_eq!(input.parse(), Ok(Endpoint { address: "a:1".to_owned(), needs_tls: false }), "{input}");
        }
        for bad in ["", "host", ":22125", "host:0", "host:99999", "a b:1", "u@h:1", "ftp://a:1"] {
            assert!(bad.parse::<Endpoint>().is_err(), "{bad}");
        }
    }

    #[test]
    fn timeouts_have_units_and_limits() {
        assert_eq!(parse_timeout("10").unwrap(), Duration::from_secs(10));
        assert_eq!(parse_timeout("2.5s").unwrap(), Duration::from_millis(2500));
        assert_eq!(parse_timeout("500ms").unwrap(), Duration::from_millis(500));
        assert_eq!(parse_timeout("1ms").unwrap(), Duration::from_millis(1));
        assert_eq!(parse_timeout("5m").unwrap(), Duration::from_secs(300));
        for bad in ["", "x", "0", "-1", "NaN", "inf", "1e30", "25h", "0.1ms"] {
            assert!(parse_timeout(bad).is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn dead_and_silent_endpoints_are_named_within_the_timeout() {
        // A listener that never accepts simulates a stopped process: TCP connects, but nothing answers.
        let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let args = ConnectArgs {
            endpoints: vec![
                dead.to_string().parse().unwrap(),
                unresponsive.local_addr().unwrap().to_string().parse().unwrap(),
            ],
            tls: TlsArgs::default(),
            timeout: Duration::from_millis(300),
        };
        let started = Instant::now();
        let failure = CtlDialer::new(&args, &CtlLogin::default()).any_node().await.err().unwrap();
        assert_eq!(failure.exit_code(), 3, "{failure}");
        let text = failure.to_string();
        assert!(text.contains(&dead.to_string()) && text.contains("no answer in time"), "{text}");
        assert!(started.elapsed() < Duration::from_secs(5));
    }
}
