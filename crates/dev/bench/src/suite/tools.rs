//! The stage that times `etcdctl` and `etcdutl`, and the starts and stops of a member.

use std::path::Path;
use std::process::Command;

use super::data::{Fingerprint, least_bytes, occurrences};
use super::meter::Effect;
use super::stage::{StageRun, expect};
use crate::Error;
use crate::compare::BenchCluster;
use crate::workload::KEY_PREFIX;

/// The output formats of `get`, each with a text that occurs once per key.
const FORMATS: [(&str, &str); 5] = [
    ("-w simple", KEY_PREFIX),
    ("-w json", "\"mod_revision\""),
    ("-w fields", "\"ModRevision\""),
    ("-w protobuf", KEY_PREFIX),
    ("--hex", r"\x62\x65\x6e\x63\x68\x2f"),
];
/// Short commands, each with a check of its output.
const SHORT_COMMANDS: [(&str, OutputCheck); 4] = [
    ("put key value", |output| output == "OK\n"),
    ("get key", |output| output == "key\nvalue\n"),
    ("member list -w table", |output| output.contains(" started ")),
    ("endpoint status -w table", |output| output.contains(" true ")),
];

type OutputCheck = fn(&str) -> bool;

pub(super) fn run(run: &mut StageRun<'_>) -> Result<(), Error> {
    let (etcd, directory) = (run.program("etcd"), &run.options.directory);
    let mut cluster = run.time("start: empty", 1, Effect::None, &[], |meter| {
        let cluster = BenchCluster::start(&etcd, 1, directory, &[])?;
        meter.add_server(cluster.pids()[0]);
        Ok(cluster)
    })?;
    run.fill(&cluster)?;

    read_all(run, &cluster)?;
    let saved = Fingerprint::of(&cluster)?;
    hash_online(run, &cluster, saved)?;
    let snapshot = cluster.scratch_path("snapshot.db");
    save(run, &cluster, &snapshot)?;
    for (line, check) in SHORT_COMMANDS {
        let mut command = etcdctl(run, &cluster, line);
        run.repeat(&format!("etcdctl {line}"), &cluster.pids(), &mut command, check)?;
    }

    run.time("stop", run.keys, Effect::None, &cluster.pids(), |_| cluster.terminate(0))?;
    start(run, "start: after a stop", &mut cluster)?;
    saved.check(&cluster, 0)?;
    cluster.terminate(0)?;
    restore(run, &mut cluster, &snapshot)?;
    saved.check(&cluster, 0)?;

    let offline = run.offline("etcdutl hashkv", etcdutl(run, "hashkv").arg(&snapshot))?;
    expect("hash of the snapshot", field(&offline, 0), saved.hash.to_string())?;
    shrink(run, &cluster)?;
    expect("access to a compacted revision", saved.check(&cluster, 0).is_ok(), false)
}

fn read_all(run: &mut StageRun<'_>, cluster: &BenchCluster) -> Result<(), Error> {
    for (format, text) in FORMATS {
        let mut command = etcdctl(run, cluster, &format!("get --prefix {KEY_PREFIX} {format}"));
        let name = format!("etcdctl get --prefix {format}");
        let output =
            run.time(&name, run.keys, Effect::None, &cluster.pids(), |it| it.tool(&mut command))?;
        expect("number of keys", occurrences(&output, text), run.keys)?;
        expect("presence of the values", output.len() as u64 >= least_bytes(run.keys), true)?;
    }
    Ok(())
}

fn hash_online(
    run: &mut StageRun<'_>,
    cluster: &BenchCluster,
    expected: Fingerprint,
) -> Result<(), Error> {
    let mut command = etcdctl(run, cluster, "endpoint hashkv");
    let name = "etcdctl endpoint hashkv";
    let line =
        run.time(name, run.keys, Effect::None, &cluster.pids(), |it| it.tool(&mut command))?;
    expect("hash", field(&line, 1), expected.hash.to_string())
}

/// Returns field number `index` of a line in the format `simple`.
fn field(line: &[u8], index: usize) -> String {
    String::from_utf8_lossy(line).split(", ").nth(index).unwrap_or_default().to_owned()
}

fn save(run: &mut StageRun<'_>, cluster: &BenchCluster, snapshot: &Path) -> Result<(), Error> {
    let mut command = etcdctl(run, cluster, "snapshot save");
    run.time("etcdctl snapshot save", run.keys, Effect::None, &cluster.pids(), |meter| {
        meter.tool(command.arg(snapshot))
    })?;

    let mut command = etcdutl(run, "snapshot status -w json");
    let status = run.offline("etcdutl snapshot status", command.arg(snapshot))?;
    let status: serde_json::Value = serde_json::from_slice(&status).unwrap_or_default();
    expect("number of keys", status["totalKey"].as_u64(), Some(run.keys))
}

/// Replaces the data of the stopped member with `snapshot`, and starts it.
fn restore(
    run: &mut StageRun<'_>,
    cluster: &mut BenchCluster,
    snapshot: &Path,
) -> Result<(), Error> {
    cluster.wipe(0)?;
    let mut command = etcdutl(run, "snapshot restore");
    command.arg(snapshot).args(cluster.restore_flags(0));
    command.arg(format!("--initial-advertise-peer-urls={}", cluster.peer_url(0)));
    run.offline("etcdutl snapshot restore", &mut command)?;
    start(run, "start: after a restore", cluster)
}

/// Times the start of the stopped member, until it serves a linearizable read.
fn start(run: &mut StageRun<'_>, name: &str, cluster: &mut BenchCluster) -> Result<(), Error> {
    run.time(name, run.keys, Effect::Writes, &[], |meter| {
        meter.add_server(cluster.restart(0)?);
        cluster.wait_until_caught_up()
    })?;
    cluster.expect_keys(0, run.keys)
}

/// Deletes the first half of the keys, and frees their space.
fn shrink(run: &mut StageRun<'_>, cluster: &BenchCluster) -> Result<(), Error> {
    let half = run.keys / 2;
    let end = crate::workload::key_name(half);
    let revision = cluster.revision()? + 1;
    let steps = [
        ("del", format!("--range {KEY_PREFIX} {end}"), format!("{half}\n")),
        ("compaction", format!("--physical {revision}"), format!("compacted revision {revision}")),
        ("defrag", String::new(), "Finished defragmenting".to_owned()),
    ];
    for (verb, arguments, text) in steps {
        let mut command = etcdctl(run, cluster, &format!("{verb} {arguments}"));
        let name = format!("etcdctl {verb}");
        let output =
            run.time(&name, half, Effect::Writes, &cluster.pids(), |it| it.tool(&mut command))?;
        expect(&format!("output of {name}"), output.starts_with(text.as_bytes()), true)?;
        cluster.expect_keys(0, run.keys - half)?;
    }
    Ok(())
}

/// Returns the `etcdctl` command with the words of `line`, for the first member.
pub(super) fn etcdctl(run: &StageRun<'_>, cluster: &BenchCluster, line: &str) -> Command {
    let mut command = cluster.etcdctl(&run.program("etcdctl"));
    command.args(line.split_whitespace());
    command
}

/// Returns the `etcdutl` command with the words of `line`.
pub(super) fn etcdutl(run: &StageRun<'_>, line: &str) -> Command {
    let mut command = Command::new(run.program("etcdutl"));
    command.args(line.split_whitespace());
    command
}

impl StageRun<'_> {
    /// Times a command that reads all keys from files, and returns its output.
    pub(super) fn offline(&mut self, name: &str, command: &mut Command) -> Result<Vec<u8>, Error> {
        self.time(name, self.keys, Effect::None, &[], |meter| meter.tool(command))
    }

    /// Times several runs of a short command, whose output must pass `check`.
    pub(super) fn repeat(
        &mut self,
        name: &str,
        servers: &[u32],
        command: &mut Command,
        check: OutputCheck,
    ) -> Result<(), Error> {
        let count = self.share(4000);
        self.time(name, count, Effect::None, servers, |meter| {
            (0..count).try_for_each(|_| {
                let output = meter.tool(command)?;
                let output = String::from_utf8_lossy(&output);
                if check(&output) { Ok(()) } else { Err(Error::Server(format!("got {output:?}"))) }
            })
        })
    }
}
