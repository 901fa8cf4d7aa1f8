//! Connects to the cluster. Endpoints are tried in turn until one answers; `--timeout` limits the whole attempt.
//!
//! A TCP connection proves nothing about a stopped process, so each endpoint must first answer a probe (LeaderShow).

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::body::Body;
use tonic::{Request, Response, Status};
use tower::ServiceExt;

use super::exit::{self, Failure};
use super::login::Login;
use super::session::{self, Client, Secured, Session};
use super::tls::{self, TlsArgs};
use super::{limits, option};
use roost_core::cluster::peers::Peers;
use roost_core::pb::admin::{LeaderShowRequest, LeaderShowResponse};
use roost_core::tls::Connector;

/// Maximum of `roostctl --timeout`. A day is longer than any operator waits, and can be added to an instant without
/// overflow.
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
    /// It was written with `https://`.
    pub needs_tls: bool,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A variable may still have its quotes, and a list of addresses is split before this.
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
        let bare = rest.trim_end_matches('/');
        let authority: http::uri::Authority = bare.parse().map_err(|_| format!("'{text}' is not HOST:PORT"))?;
        match authority.port_u16() {
            Some(port) if port > 0 && !authority.host().is_empty() => {
                Ok(Endpoint { address: bare.to_owned(), needs_tls })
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

/// Parses a time with a unit, or seconds.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    let time = option::duration(text, Duration::from_secs(1))?;
    if !(Duration::from_millis(1)..=CTL_TIMEOUT_MAX).contains(&time) {
        return Err(format!("not between 1ms and {} s", CTL_TIMEOUT_MAX.as_secs()));
    }
    Ok(time)
}

fn no_answer(endpoint: &Endpoint) -> String {
    format!("{endpoint}: no answer in time")
}

/// Opens sessions with nodes.
pub struct Dialer {
    endpoints: Vec<Endpoint>,
    /// Adds the cluster's secret to each call, as the nodes do among themselves.
    peers: Peers,
    /// The services of the only endpoint, if that is this process.
    local: Option<Secured>,
    pub tls: TlsArgs,
    pub timeout: Duration,
}

impl Dialer {
    pub fn new(args: &ConnectArgs, login: &Login) -> Self {
        let peers = login.peers();
        Dialer { endpoints: args.endpoints.clone(), peers, local: None, tls: args.tls.clone(), timeout: args.timeout }
    }

    /// For commands that run inside a node. `name` stands for its address in messages.
    pub fn local(name: &str, services: Secured, timeout: Duration) -> Self {
        let endpoints = vec![Endpoint { address: name.to_owned(), needs_tls: false }];
        Dialer { endpoints, peers: Peers::new(None), local: Some(services), tls: TlsArgs::default(), timeout }
    }

    /// Returns a dialer for the same nodes, for a command that runs beside this one.
    pub fn another(&self, login: &Login) -> Self {
        let (endpoints, local, tls) = (self.endpoints.clone(), self.local.clone(), self.tls.clone());
        Dialer { endpoints, peers: login.peers(), local, tls, timeout: self.timeout }
    }

    /// Returns a session with the first node that answers.
    pub async fn any(&self) -> Result<Session, Failure> {
        let deadline = Instant::now() + self.timeout;
        Ok(self.first_answer(deadline, |_| true).await?.0)
    }

    /// Returns a session with the first node that has a leader. Waits for an election, within the timeout.
    pub async fn with_leader(&self) -> Result<Session, Failure> {
        self.with_leader_until(Instant::now() + self.timeout).await
    }

    /// The same for one of several attempts, which share the timeout.
    pub async fn with_leader_until(&self, deadline: Instant) -> Result<Session, Failure> {
        let mut leaderless = None;
        loop {
            let outcome = self.first_answer(deadline, |answer| answer.leader.is_some()).await;
            let again_at = Instant::now() + limits::CTL_RETRY_PAUSE;
            match outcome {
                Err(failure @ Failure::NoLeader(_)) if again_at < deadline => leaderless = Some(failure),
                Err(Failure::Unreachable(_)) if again_at < deadline => {}
                // The last round may have had too little time for an answer.
                Err(failure @ Failure::Unreachable(_)) => return Err(leaderless.unwrap_or(failure)),
                outcome => return Ok(outcome?.0),
            }
            sleep_until(again_at).await;
        }
    }

    /// Makes one call that the leader must execute. The call is repeated, within the timeout, while the servers report
    /// that it was not executed because the leader changed.
    pub async fn on_leader<Q, A, F>(&self, message: Q, rpc: impl Fn(Client, Request<Q>) -> F) -> Result<A, Failure>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        loop {
            let session = self.with_leader_until(deadline).await?;
            match session.call(message.clone(), &rpc).await {
                Err(Failure::NoLeader(_)) if limits::may_retry(deadline) => {
                    sleep(limits::CTL_RETRY_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Probes all endpoints at the same time and returns their answers. Once one has answered, the others have little
    /// time left.
    pub async fn every(&self) -> Vec<(Endpoint, Result<LeaderShowResponse, Failure>)> {
        let mut deadline = Instant::now() + self.timeout;
        let ask = |(place, endpoint)| self.probe(endpoint, deadline).map(move |outcome| (place, outcome));
        let mut open: FuturesUnordered<_> = self.endpoints.iter().enumerate().map(ask).collect();
        let mut answers: Vec<_> =
            self.endpoints.iter().map(|endpoint| Err(Failure::Unreachable(no_answer(endpoint)))).collect();
        while let Ok(Some((place, outcome))) = timeout_at(deadline, open.next()).await {
            if outcome.is_ok() {
                deadline = deadline.min(Instant::now() + limits::CTL_PROBE_TIMEOUT);
            }
            answers[place] = outcome.map(|(_, answer)| answer);
        }
        self.endpoints.iter().cloned().zip(answers).collect()
    }

    /// Returns a session with the node at this address, without trying others.
    pub async fn exactly(&self, address: &str) -> Result<Session, Failure> {
        let endpoint = address.parse().map_err(Failure::Failed)?;
        Ok(self.probe(&endpoint, Instant::now() + self.timeout).await?.0)
    }

    /// Begins with the next endpoint when one has failed or is slow. A slow one may still answer up to the deadline.
    async fn first_answer(
        &self,
        deadline: Instant,
        suits: impl Fn(&LeaderShowResponse) -> bool,
    ) -> Result<(Session, LeaderShowResponse), Failure> {
        let share = deadline.saturating_duration_since(Instant::now()) / self.endpoints.len().max(1) as u32;
        let mut untried = self.endpoints.iter().enumerate();
        let mut open = FuturesUnordered::new();
        let mut unreachable: Vec<String> = self.endpoints.iter().map(no_answer).collect();
        let mut answered = None;
        loop {
            let next = untried.next();
            open.extend(next.map(|(place, endpoint)| self.probe(endpoint, deadline).map(move |found| (place, found))));
            let patience = Instant::now() + share.min(limits::CTL_PROBE_TIMEOUT);
            match timeout_at(patience, open.next()).await {
                Ok(Some((_, Ok((session, answer))))) if suits(&answer) => return Ok((session, answer)),
                Ok(Some((_, Ok((session, _))))) => {
                    answered = Some(Failure::NoLeader(format!("{} reports none", session.node)));
                }
                Ok(Some((place, Err(Failure::Unreachable(why))))) => unreachable[place] = why,
                // A refusal is more informative than an unreachable node.
                Ok(Some((_, Err(failure)))) => answered = answered.or(Some(failure)),
                // A node that has answered may say more when it is asked again.
                Err(_) if next.is_some() || answered.is_none() => {}
                Ok(None) | Err(_) => return Err(answered.unwrap_or(Failure::Unreachable(unreachable.join("; ")))),
            }
        }
    }

    /// Connects and requests the leader before `deadline`, until which the session lasts too.
    async fn probe(&self, endpoint: &Endpoint, deadline: Instant) -> Result<(Session, LeaderShowResponse), Failure> {
        let absent = |why: String| Failure::Unreachable(format!("{endpoint}: {why}"));
        let connector = self.tls.connector(&self.endpoints)?;
        let hint = match connector.is_plain() {
            true => "a node that requires TLS needs --cacert",
            false => "a node that verifies its callers needs --cert and --key",
        };
        let asking = async {
            let channel = self.open(&connector, endpoint).await.map_err(absent)?;
            let answer = session::admin(channel.clone()).leader_show(LeaderShowRequest {}).await.map_err(|status| {
                match exit::is_transport(&status) {
                    true => absent(format!("{} ({hint})", exit::cause(&status))),
                    false => Failure::from_status(&endpoint.address, &status),
                }
            })?;
            let (node, started) = (endpoint.address.clone(), Instant::now());
            let session = Session { channel, node, deadline, started };
            Ok((session, answer.into_inner()))
        };
        timeout_at(deadline, asking).await.unwrap_or_else(|_| Err(Failure::Unreachable(no_answer(endpoint))))
    }

    async fn open(&self, connector: &Connector, endpoint: &Endpoint) -> Result<Secured, String> {
        if let Some(services) = self.local.as_ref().filter(|_| self.endpoints.contains(endpoint)) {
            return Ok(services.clone());
        }
        let channel = self.peers.authenticated(tls::open(connector, endpoint).await?);
        let channel = ServiceExt::<http::Request<Body>>::map_response(channel, |response| response.map(Body::new));
        Ok(Secured::new(channel.map_err(|error| Status::from_error(error.into()))))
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
        for written in ["http://a:1/", "HTTP://a:1", "tcp://a:1", "\"a:1\"\r"] {
            assert_eq!(written.parse(), Ok(Endpoint { address: "a:1".to_owned(), needs_tls: false }), "{written}");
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
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let args = ConnectArgs {
            endpoints: vec![
                dead.to_string().parse().unwrap(),
                silent.local_addr().unwrap().to_string().parse().unwrap(),
            ],
            tls: TlsArgs::default(),
            timeout: Duration::from_millis(300),
        };
        let started = Instant::now();
        let failure = Dialer::new(&args, &Login::default()).any().await.err().unwrap();
        assert_eq!(failure.exit_code(), 3, "{failure}");
        let text = failure.to_string();
        assert!(text.contains(&dead.to_string()) && text.contains("no answer in time"), "{text}");
        assert!(started.elapsed() < Duration::from_secs(5));
    }
}
