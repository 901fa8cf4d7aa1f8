//! Measures how a catalog with many collections affects throughput, idle CPU use and startup time, and what a
//! permission check costs with many grants. Roost only.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use roost_milvus::access::policy::{GroupMembers, Permission, RolePolicy, UserPolicy};
use roost_milvus::access::privilege::Privilege;
use roost_state_machine::pb::milvus::DescribeCollectionRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::state::access::{GrantKey, ObjectType};

use super::root_coord::{self, CLIENTS};
use crate::cluster::{Cluster, Side};
use crate::connect::{connect, connect_all};
use crate::env::{BenchEnv, Size};
use crate::load::{LoadStats, RunLength};
use crate::milvus::check_status;
use crate::report::{Goal, Metric, Sample};

const CONNECTIONS: usize = 8;
const SMALL_CATALOG: u64 = 100;
const LARGE_CATALOG: u64 = 10_000;
/// Number of collections created to measure the creation rate, at each catalog size.
const CREATES: u64 = 2000;
/// The configured collection limit, far above Milvus' defaults.
const LIMIT: u64 = 1 << 20;
const STARTUP_CATALOG_FULL: u64 = 100_000;
const STARTUP_CATALOG_QUICK: u64 = 20_000;
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const ROLES: usize = 1000;
const ROLE_GRANTS: usize = 100;
const CHECKS: usize = 2_000_000;

const fn metric(workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: CLIENTS as u64, unit, goal }
}

/// Returns a metric without clients.
const fn local_metric(workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
    Metric { clients: 0, ..metric(workload, unit, goal) }
}

const READ_RATIOS: [Metric; 3] = [
    metric("10,000 collections over 100: DescribeCollection", "x", Goal::OursAtLeast(0.8)),
    metric("10,000 collections over 100: HasCollection", "x", Goal::OursAtLeast(0.8)),
    metric("10,000 collections over 100: AllocTimestamp", "x", Goal::OursAtLeast(0.8)),
];
const CREATE_RATIO: Metric = metric("10,000 collections over 100: CreateCollection", "x", Goal::OursAtLeast(0.8));
const IDLE_CPU: Metric = local_metric("10,000 collections: an idle node", "% of a core", Goal::OursAtMost(5.0));
const STARTUP: Metric = local_metric("many collections: a node's start to its answer", "s", Goal::OursAtMost(5.0));
const CHECK: Metric = local_metric("permission check, 1,000 roles, 100,000 grants", "us", Goal::OursAtMost(2.0));
const CHECK_ALL_ROLES: Metric = local_metric("the same, of a user with all the roles", "us", Goal::OursAtMost(2.0));

/// The catalog size at which reads are compared with and without the cache.
const CACHED_COLLECTIONS: u64 = 2000;
const CACHE_RATIOS: [Metric; 2] = [
    metric("with the cache over without: DescribeCollection", "x", Goal::OursAtLeast(1.0)),
    metric("with the cache over without: ShowCollections", "x", Goal::OursAtLeast(1.0)),
];

/// Returns the rates of a cluster with these settings, measured at its leader.
async fn measure_rates(env: &BenchEnv, settings: &str) -> Result<[LoadStats; 2]> {
    let cluster = Cluster::start_with(env, Side::Roost, settings).await?;
    let leader = cluster.internal()[cluster.leader().await?].clone();
    let channels = connect_all(&[leader], CONNECTIONS).await?;
    root_coord::create(&channels, "exists", CACHED_COLLECTIONS).await?;
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    root_coord::describe_and_list(&channels, length).await
}

async fn measure_cache(env: &BenchEnv) -> Result<Vec<Sample>> {
    let uncached = measure_rates(env, "cache: { capacity_bytes: 0 }\n").await?;
    let cached = measure_rates(env, "").await?;
    let rates = CACHE_RATIOS.into_iter().zip(cached.iter().zip(&uncached));
    let sample = |(metric, (cached, uncached)): (Metric, (&LoadStats, &LoadStats))| {
        let cached = cached.per_second();
        let uncached = uncached.per_second();
        let note = format!("{cached:.0} over {uncached:.0} /s, {CACHED_COLLECTIONS} collections");
        Sample::new(metric, cached / uncached).with_note(&note)
    };
    Ok(rates.map(sample).collect())
}

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let mut samples = measure_cache(env).await?;
    let limits = format!("limits: {{ max_collections: {LIMIT}, max_collections_per_database: {LIMIT} }}\n");
    let mut cluster = Cluster::start_with(env, Side::Roost, &limits).await?;
    let channels = connect_all(cluster.internal(), CONNECTIONS).await?;
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };

    root_coord::create(&channels, "exists", SMALL_CATALOG).await?;
    let small = root_coord::read_rates(&channels, length).await?;
    let small_creates = root_coord::create(&channels, "few", CREATES).await?;
    root_coord::create(&channels, "many", LARGE_CATALOG - SMALL_CATALOG - CREATES).await?;
    let large_creates = root_coord::create(&channels, "late", CREATES).await?;
    let large = root_coord::read_rates(&channels, length).await?;
    samples.push(Sample::new(CREATE_RATIO, large_creates.per_second() / small_creates.per_second()));
    for ((metric, small), large) in READ_RATIOS.into_iter().zip(&small).zip(&large) {
        samples.push(Sample::new(metric, large.per_second() / small.per_second()));
    }

    tokio::time::sleep(env.warm_up()).await;
    let before = cluster.cpu()?;
    let since = Instant::now();
    tokio::time::sleep(env.duration()).await;
    let busy = cluster.cpu()?.saturating_sub(before).as_secs_f64() / since.elapsed().as_secs_f64();
    samples.push(Sample::new(IDLE_CPU, busy / cluster.endpoints().len() as f64 * 100.0));

    let count = if env.size == Size::Quick { STARTUP_CATALOG_QUICK } else { STARTUP_CATALOG_FULL };
    root_coord::create(&channels, "start", count - LARGE_CATALOG - CREATES).await?;
    let node = (cluster.leader().await? + 1) % cluster.endpoints().len();
    cluster.server(node).kill()?;
    cluster.server(node).restart()?;
    let started = Instant::now();
    wait_until_serving(&cluster.endpoints()[node]).await?;
    samples.push(Sample::new(STARTUP, started.elapsed().as_secs_f64()).with_note(&format!("{count} collections")));

    let checks = tokio::task::spawn_blocking(measure_checks).await??;
    samples.extend([Sample::new(CHECK, checks.one_role_us), Sample::new(CHECK_ALL_ROLES, checks.all_roles_us)]);
    Ok(samples)
}

/// Waits until DescribeCollection succeeds on a node.
async fn wait_until_serving(endpoint: &str) -> Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while let Err(error) = describe(endpoint).await {
        if Instant::now() > deadline {
            bail!("the node did not answer within {READY_TIMEOUT:?}: {error:#}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn describe(endpoint: &str) -> Result<()> {
    let mut client = MilvusServiceClient::new(connect(endpoint).await?);
    let request = DescribeCollectionRequest { collection_name: "exists_000000".to_owned(), ..Default::default() };
    let reply = tokio::time::timeout(Duration::from_secs(5), client.describe_collection(request)).await??;
    Ok(check_status(&reply.into_inner().status.context("an answer without a status")?)?)
}

struct CheckTimes {
    one_role_us: f64,
    all_roles_us: f64,
}

/// Measures the mean duration of a permission check. Half of the checks grant access.
fn measure_checks() -> Result<CheckTimes> {
    let search = Privilege::from_name("Search").context("a privilege of Milvus")?;
    let insert = Privilege::from_name("Insert").context("a privilege of Milvus")?;
    let groups = GroupMembers::new();
    let role = |number: usize| {
        let grant = |object: usize| {
            let key = GrantKey {
                role: format!("role_{number}"),
                object_type: ObjectType::Collection,
                database: "default".to_owned(),
                object: format!("collection_{number}_{object}"),
                privilege: search.stored_name().to_owned(),
            };
            (key, None)
        };
        Arc::new(RolePolicy::compile(&format!("role_{number}"), (0..ROLE_GRANTS).map(grant).collect(), &groups))
    };
    let roles: Vec<_> = (0..ROLES).map(role).collect();
    let time = |user: &UserPolicy, role: usize| {
        let objects: Vec<_> = (0..ROLE_GRANTS).map(|object| format!("collection_{role}_{object}")).collect();
        let check = |number: usize| {
            let privilege = if number.is_multiple_of(2) { search } else { insert };
            let object = objects[number % objects.len()].as_str();
            let access = Permission { object_type: ObjectType::Collection, privilege, database: "default", object };
            user.allows(black_box(&access), &mut |_| false)
        };
        // The first check also compiles the policy and must not be measured.
        ensure!(check(0) && !check(1), "the policy is not the one that is measured");
        let started = Instant::now();
        let allowed = (0..CHECKS).filter(|number| check(*number)).count();
        ensure!(allowed == CHECKS / 2, "{allowed} of {CHECKS} checks allowed");
        Ok(started.elapsed().as_secs_f64() * 1e6 / CHECKS as f64)
    };
    let user = |roles| UserPolicy::new("".into(), 1, roles);
    let one_role_us = time(&user(vec![roles[ROLES / 2].clone()]), ROLES / 2)?;
    Ok(CheckTimes { one_role_us, all_roles_us: time(&user(roles), ROLES / 2)? })
}
