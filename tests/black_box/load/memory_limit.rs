//! Members in small containers store far more than their memory limit. Needs root.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use quoin_tests::blocking::{all_keys, put_request};
use quoin_tests::cgroup::MemoryCgroup;
use quoin_tests::cluster::Cluster;
use quoin_tests::load::runtime;
use quoin_tests::metrics::page;
use quoin_tests::programs::subject_etcd;
use quoin_tests::rng::Rng;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{rpc, wait};
use rustix::process::Signal;
use tokio::task::JoinSet;

const LIMIT_BYTES: u64 = 128 << 20;
const VALUE_BYTES: usize = 100_000;
const KEYS: usize = 20_000;
const WRITERS: usize = 32;
const ROUNDS: usize = 4;
const SETTINGS: [(&str, &str); 1] = [("quota-backend-bytes", "8000000000")];

/// Writes a script that runs the server in `cgroup`, and returns its path.
fn limited_server(dir: &TempDir, number: usize, cgroup: &MemoryCgroup) -> PathBuf {
    let path = dir.join(format!("etcd-{number}"));
    let run = format!("exec '{}' \"$@\"\n", subject_etcd().display());
    fs::write(&path, format!("#!/bin/sh -e\n{}{run}", cgroup.enter_command())).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    path
}

/// Writes incompressible values as fast as the member accepts them. No write may fail.
async fn load(url: &str, keys: usize) {
    let value = Rng::new(1).bytes(VALUE_BYTES);
    let mut writers = JoinSet::new();
    for first in 0..WRITERS {
        let mut kv = rpc::kv(rpc::channel(url, wait::DEADLINE));
        let value = value.clone();
        writers.spawn(async move {
            for key in (first..keys).step_by(WRITERS) {
                kv.put(put_request(key.to_string(), &value)).await.unwrap();
            }
        });
    }
    writers.join_all().await;
}

async fn listed_bytes(url: &str) -> usize {
    let mut kv = rpc::kv(rpc::streams(url)).max_decoding_message_size(usize::MAX);
    let listed = kv.range(all_keys()).await.unwrap().into_inner();
    listed.kvs.iter().map(|pair| pair.value.len()).sum()
}

/// Sends `writers` writes at once, `ROUNDS` times. Returns how many were accepted.
async fn burst(url: &str, writers: usize, value_bytes: usize) -> usize {
    let template = put_request("", Rng::new(1).bytes(value_bytes));
    let channel = rpc::channel(url, wait::DEADLINE);
    let mut tasks = JoinSet::new();
    for key in 0..writers {
        let mut kv = rpc::kv(channel.clone());
        let mut put = template.clone();
        put.key = key.to_string().into();
        tasks.spawn(async move {
            let mut accepted = 0;
            for _ in 0..ROUNDS {
                accepted += usize::from(kv.put(put.clone()).await.is_ok());
            }
            accepted
        });
    }
    tasks.join_all().await.into_iter().sum()
}

fn start(servers: &[PathBuf]) -> Cluster {
    let mut cluster = Cluster::prepare_mixed(servers, "memory-limit");
    cluster.set_all(&SETTINGS);
    cluster.start_all().unwrap();
    cluster
}

#[test]
fn writes_are_rejected_only_if_they_would_not_fit() {
    let dir = TempDir::new("memory-limit");
    let cgroup = MemoryCgroup::new(LIMIT_BYTES);
    let mut cluster = start(&[limited_server(&dir, 0, &cgroup)]);
    let url = &cluster.endpoints()[0];
    assert_eq!(runtime().block_on(burst(url, 25, 1_000_000)), 25 * ROUNDS);

    assert!(runtime().block_on(burst(url, 4000, VALUE_BYTES)) > 0);
    assert!(cluster.is_running(0));
}

/// Kubernetes resizes a pod in place, and `docker update` a container.
#[test]
fn buffers_follow_a_changed_limit() {
    let dir = TempDir::new("memory-limit");
    let cgroup = MemoryCgroup::new(LIMIT_BYTES);
    let cluster = start(&[limited_server(&dir, 0, &cgroup)]);
    let url = &cluster.endpoints()[0];

    let wait_for_mib = |expected: [u64; 3]| {
        let sizes_mib = || {
            let page = page(url);
            let buffers = ["cached_values", "unwritten_values", "large_answers"];
            buffers.map(|name| page.value(&format!("quoin_{name}_max_bytes"), &[]) as u64 >> 20)
        };
        wait::until_value("the buffers fit the limit", sizes_mib, |sizes| *sizes == expected);
    };
    wait_for_mib([8, 16, 16]);

    cgroup.set_limit(16 * LIMIT_BYTES);
    wait_for_mib([32, 128, 256]);

    cgroup.set_limit(2 * LIMIT_BYTES);
    wait_for_mib([16, 32, 32]);
}

/// The leader's queue for that follower fills, and the follower later receives it all at once.
#[test]
fn paused_follower_kills_no_member() {
    let dir = TempDir::new("memory-limit");
    let cgroups = [(); 3].map(|()| MemoryCgroup::new(LIMIT_BYTES));
    let mut cluster = start(&[0, 1, 2].map(|at| limited_server(&dir, at, &cgroups[at])));
    let leader = cluster.leader_blocking();
    let follower = (leader + 1) % 3;

    cluster.server(follower).signal(Signal::STOP);
    runtime().block_on(load(&cluster.endpoints()[leader], KEYS / 5));
    cluster.server(follower).signal(Signal::CONT);

    let client = cluster.members[follower].client();
    let last = (KEYS / 5 - 1).to_string();
    wait::until("the follower", || client.get(&last).is_ok_and(|value| value.is_some()));
    assert!((0..3).all(|at| cluster.is_running(at)));
}

#[test]
fn members_with_128_mib_serve_2_gb() {
    let dir = TempDir::new("memory-limit");
    let cgroups = [(); 4].map(|()| MemoryCgroup::new(LIMIT_BYTES));
    let servers = [0, 1, 2, 3].map(|number| limited_server(&dir, number, &cgroups[number]));
    let mut cluster = start(&servers[..3]);

    let endpoints = cluster.endpoints();
    runtime().block_on(load(&endpoints[0], KEYS));
    assert_eq!(runtime().block_on(listed_bytes(&endpoints[1])), KEYS * VALUE_BYTES);

    let snapshot = dir.join("db");
    cluster.ctl(0).ok(&["snapshot", "save", &snapshot.display().to_string()]);
    fs::remove_file(snapshot).unwrap();

    assert!(cluster.server(1).try_exit().is_none());
    cluster.stop(1);
    cluster.restart(1);

    cluster.shrink(2, 0);
    cluster.grow(&servers[3], "replacement", &SETTINGS, &[]);
    let value = cluster.members[2].client().get(&(KEYS - 1).to_string()).unwrap();
    assert_eq!(value, Some(Rng::new(1).bytes(VALUE_BYTES)));
    assert!((0..3).all(|at| cluster.is_running(at)));
}
