//! The stages that send requests with the load generator: gRPC, a cluster, proxies, TLS and v2.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use quoin_api::etcdserverpb::{LeaseLeasesResponse, PutRequest, PutResponse};

use super::data::{Fingerprint, VALUE_BYTES, least_bytes, occurrences};
use super::meter::{Effect, settle};
use super::stage::{StageRun, expect};
use super::tools::etcdctl;
use crate::access::ClientSecurity;
use crate::call::call;
use crate::compare::{BenchCluster, Concurrency, ENABLE_V2, ServerProcess, free_ports};
use crate::load::{self, LoadOptions, StopAfter};
use crate::watch::{self, WatchLoadOptions};
use crate::workload::{KEY_PREFIX, KeySequence, RequestMode, key_name};
use crate::{Error, bulk};

const ONE: Concurrency = Concurrency { connections: 1, streams: 1 };
const HUNDRED: Concurrency = Concurrency { connections: 100, streams: 1 };
pub(super) const THOUSAND: Concurrency = Concurrency { connections: 100, streams: 10 };

const GET: RequestMode = RequestMode::RangeLinearizable;
const PAGE_KEYS: u32 = 500;
const LARGE_VALUE_BYTES: usize = 10_000;
const WATCHERS: WatchLoadOptions =
    WatchLoadOptions { streams: 10, watchers: 10, from_revision: 0, drain: Duration::from_secs(2) };
const WRITER_INTERVAL: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const ROOT: &str = "root:password";

/// The way from the load generator to a cluster.
pub(super) struct Route<'a> {
    cluster: &'a BenchCluster,
    endpoints: Vec<SocketAddr>,
    access: ClientSecurity,
    /// The members, and any proxy.
    servers: Vec<u32>,
}

impl<'a> Route<'a> {
    pub(super) fn to(cluster: &'a BenchCluster) -> Self {
        let endpoints = cluster.endpoints().to_vec();
        Self { cluster, endpoints, access: cluster.access().clone(), servers: cluster.pids() }
    }
}

/// Times requests to one member.
pub(super) fn grpc(run: &mut StageRun<'_>) -> Result<(), Error> {
    let cluster = run.start(1, &[])?;
    let route = Route::to(&cluster);
    let pairs = run.pairs();
    run.time("gRPC: import in transactions", run.keys, Effect::Writes, &route.servers, |_| {
        bulk::write(&cluster.target(), pairs.into_iter())
    })?;
    cluster.expect_keys(0, run.keys)?;

    let page = RequestMode::Page { limit: PAGE_KEYS, serializable: false };
    let full_pages = KeySequence::random(run.seed, run.keys.saturating_sub(PAGE_KEYS.into()) + 1);
    let pages = LoadOptions { keys: full_pages, ..run.load(page, ONE, 4000) };
    run.send("gRPC: get, 1 client", &route, run.load(GET, ONE, 40))?;
    run.send("gRPC: get, 1,000 clients", &route, run.load(GET, THOUSAND, 10))?;
    run.send("gRPC: page of 500 keys", &route, pages)?;
    run.send("gRPC: put, 1 client", &route, run.load(RequestMode::Put, ONE, 100))?;
    run.send("gRPC: put, 1,000 clients", &route, run.load(RequestMode::Put, THOUSAND, 10))?;
    run.send("gRPC: txn, 1,000 clients", &route, run.load(RequestMode::Txn, THOUSAND, 10))?;
    watched_puts(run, &route)?;

    let grant = RequestMode::LeaseGrant { ttl_s: 3600 };
    for (name, mode) in [("grant", grant), ("keep-alive", RequestMode::KeepAlive)] {
        let load = LoadOptions { keys: KeySequence::sequential(), ..run.load(mode, THOUSAND, 10) };
        run.send(&format!("gRPC: lease {name}, 1,000 clients"), &route, load)?;
    }
    let path = "/etcdserverpb.Lease/LeaseLeases";
    let listed: LeaseLeasesResponse = call(route.endpoints[0], path, &(), CALL_TIMEOUT)?;
    expect("number of leases", listed.leases.len() as u64, run.share(10))?;

    let load = run.load(RequestMode::Put, HUNDRED, 20);
    let load = LoadOptions { value_size: LARGE_VALUE_BYTES, ..load };
    run.send("gRPC: put of 10 kB, 100 clients", &route, load)
}

fn watched_puts(run: &mut StageRun<'_>, route: &Route<'_>) -> Result<(), Error> {
    let endpoints = route.endpoints.clone();
    let load = LoadOptions { endpoints, ..run.load(RequestMode::Put, HUNDRED, 20) };
    let events = run.share(20) * (WATCHERS.streams * WATCHERS.watchers) as u64;
    run.time("gRPC: event, 100 watchers", events, Effect::Writes, &route.servers, |meter| {
        let report = watch::run(&WATCHERS, &load)?;
        meter.wall = Some(report.elapsed);
        expect("number of events", report.events, events)
    })
}

/// Times requests to three members, and the start of a new one.
pub(super) fn cluster(run: &mut StageRun<'_>) -> Result<(), Error> {
    let mut cluster = run.start(3, &[])?;
    cluster.move_leader(0)?;
    run.fill(&cluster)?;

    let route = Route::to(&cluster);
    run.send("3 members: get, 1 client", &route, run.load(GET, ONE, 100))?;
    run.send("3 members: get, 1,000 clients", &route, run.load(GET, THOUSAND, 10))?;
    run.send("3 members: put, 1 client", &route, run.load(RequestMode::Put, ONE, 100))?;
    run.send("3 members: put, 1,000 clients", &route, run.load(RequestMode::Put, THOUSAND, 20))?;

    let fingerprint = Fingerprint::of(&cluster)?;
    cluster.readmit(2, cluster.endpoints()[0])?;
    let servers = cluster.pids()[..2].to_vec();
    run.time("3 members: a new one joins", run.keys, Effect::Writes, &servers, |meter| {
        meter.add_server(cluster.restart(2)?);
        catch_up_beside_writer(&mut cluster)
    })?;
    fingerprint.check(&cluster, 2)
}

/// Waits until every member serves, while a client writes. In an idle cluster, an etcd 3.7 that has
/// received a snapshot rejects its own first proposal forever.
fn catch_up_beside_writer(cluster: &mut BenchCluster) -> Result<(), Error> {
    let endpoint = cluster.endpoints()[0];
    let (stop, stopped) = mpsc::channel::<()>();
    let writer = std::thread::spawn(move || {
        let request = PutRequest { key: "writer".into(), ..PutRequest::default() };
        while stopped.recv_timeout(WRITER_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            call::<PutResponse>(endpoint, RequestMode::Put.path(), &request, CALL_TIMEOUT)?;
        }
        Ok(())
    });

    let caught_up = cluster.wait_until_caught_up();
    drop(stop);
    caught_up.and(writer.join().expect("the writer does not panic"))
}

/// Times requests through the two proxies.
pub(super) fn proxies(run: &mut StageRun<'_>) -> Result<(), Error> {
    let cluster = run.start(1, &[])?;
    run.fill(&cluster)?;

    for name in ["gateway", "grpc-proxy"] {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
        let mut command = Command::new(run.program("etcd"));
        command.args([name, "start", &format!("--listen-addr={address}")]);
        command.arg(format!("--endpoints={}", cluster.endpoints()[0]));
        let mut proxy = ServerProcess::start(command, cluster.scratch_path(name))?;
        proxy.wait_until_serving(address)?;

        let mut route = Route { endpoints: vec![address], ..Route::to(&cluster) };
        route.servers.push(proxy.pid());
        for (verb, mode) in [("get", GET), ("put", RequestMode::Put)] {
            run.send(&format!("{name}: {verb}, 100 clients"), &route, run.load(mode, HUNDRED, 20))?;
        }
    }
    Ok(())
}

/// Times logins, and requests with a token over mutual TLS.
pub(super) fn tls(run: &mut StageRun<'_>) -> Result<(), Error> {
    let (etcd, directory) = (run.program("etcd"), &run.options.directory);
    let cluster = BenchCluster::start_with(&etcd, 1, directory, &[], true, &|_, it| it)?;
    run.fill(&cluster)?;

    // The certificate's user makes the checks.
    let setup = [
        &format!("user add {ROOT}"),
        "user grant-role root root",
        "user add quoin-bench --no-password",
        "user grant-role quoin-bench root",
        "auth enable",
    ];
    for line in setup {
        crate::compare::run_until_success(&mut etcdctl(run, &cluster, line))?;
    }

    let mut route = Route::to(&cluster);
    let logins = run.share(10_000);
    route.access = run.time("TLS: repeated login", logins, Effect::None, &route.servers, |_| {
        let log_in = |access: ClientSecurity, _| access.with_user(route.endpoints[0], ROOT);
        (0..logins).try_fold(route.access.clone(), log_in)
    })?;

    let connections = run.share(200);
    run.time("TLS: connect and ask", connections, Effect::None, &route.servers, |_| {
        (0..connections).try_for_each(|_| cluster.status(0).map(drop))
    })?;
    run.send("TLS: get, 1,000 clients", &route, run.load(GET, THOUSAND, 10))?;
    run.send("TLS: put, 1,000 clients", &route, run.load(RequestMode::Put, THOUSAND, 10))
}

/// Times the v2 API and its commands.
pub(super) fn v2(run: &mut StageRun<'_>) -> Result<(), Error> {
    let cluster = run.start(1, &ENABLE_V2)?;
    let route = Route::to(&cluster);
    let keys = run.share(10);
    settle();

    let fill = run.load(RequestMode::V2Set, HUNDRED, 10);
    run.send(
        "v2: set, 100 clients",
        &route,
        LoadOptions { keys: KeySequence::sequential(), ..fill },
    )?;
    let get = RequestMode::V2Get { quorum: false };
    let loads = [
        ("v2: get, 1 client", run.load(get, ONE, 40)),
        ("v2: get, 100 clients", run.load(get, HUNDRED, 10)),
        ("v2: set, 1 client", run.load(RequestMode::V2Set, ONE, 100)),
    ];
    for (name, load) in loads {
        run.send(name, &route, LoadOptions { keys: KeySequence::random(run.seed, keys), ..load })?;
    }

    let mut command = v2_etcdctl(run, &cluster);
    let listed = run.time("v2: etcdctl ls", keys, Effect::None, &route.servers, |meter| {
        meter.tool(command.args(["--total-timeout=1m", "ls", "--recursive"]))
    })?;
    expect("number of keys", occurrences(&listed, KEY_PREFIX), keys)?;

    for line in [format!("set {} value", key_name(0)), format!("get {}", key_name(0))] {
        let mut command = v2_etcdctl(run, &cluster);
        let name = format!("v2: etcdctl {}", &line[..3]);
        run.repeat(&name, &route.servers, command.args(line.split(' ')), |it| it == "value\n")?;
    }
    Ok(())
}

fn v2_etcdctl(run: &StageRun<'_>, cluster: &BenchCluster) -> Command {
    let mut command = Command::new(run.program("etcdctl"));
    command.env("ETCDCTL_API", "2").arg(format!("--endpoints={}", cluster.client_urls()[0]));
    command
}

impl StageRun<'_> {
    /// Returns a load with one request per `keys_each` keys, which [`Self::send`] completes.
    pub(super) fn load(&self, mode: RequestMode, load: Concurrency, keys_each: u64) -> LoadOptions {
        LoadOptions {
            endpoints: Vec::new(),
            connections: load.connections,
            streams: load.streams,
            stop_after: StopAfter::Requests(self.share(keys_each)),
            mode,
            keys: KeySequence::random(self.seed, self.keys),
            value_size: VALUE_BYTES,
            seed: self.seed,
            server_pids: Vec::new(),
            access: ClientSecurity::default(),
        }
    }

    /// Times `load`, without opening its connections. Checks the size of what the reads have
    /// returned, and that each put has added a revision.
    pub(super) fn send(
        &mut self,
        name: &str,
        route: &Route<'_>,
        load: LoadOptions,
    ) -> Result<(), Error> {
        let StopAfter::Requests(count) = load.stop_after else { unreachable!("work is fixed") };
        let is_put = matches!(load.mode, RequestMode::Put | RequestMode::Txn);
        let values_each = match load.mode {
            GET | RequestMode::V2Get { .. } => 1,
            RequestMode::Page { limit, .. } => self.keys.min(limit.into()),
            _ => 0,
        };
        let effect = if values_each > 0 { Effect::None } else { Effect::Writes };
        let (endpoints, access) = (route.endpoints.clone(), route.access.clone());
        let load = LoadOptions { endpoints, access, ..load };

        let revision = route.cluster.revision()?;
        let report = self.time(name, count, effect, &route.servers, |meter| {
            let report = load::run(&load)?;
            meter.wall = Some(Duration::from_nanos(report.elapsed_ns));
            Ok(report)
        })?;

        let has_values = report.response_bytes >= least_bytes(count * values_each);
        if report.succeeded() != count || !has_values {
            return Err(Error::Server(format!("{name}: {report}")));
        }
        let added = route.cluster.revision()?.abs_diff(revision);
        expect("number of revisions", added, if is_put { count } else { 0 })
    }
}
