//! The stage with the features that etcd lacks: continuous backups, the export and the trial.

use super::data::Fingerprint;
use super::meter::Effect;
use super::requests::{Route, THOUSAND};
use super::stage::StageRun;
use super::tools::etcdutl;
use crate::compare::{BenchCluster, BenchDir};
use crate::workload::RequestMode;
use crate::{Error, bulk};

pub(super) fn run(run: &mut StageRun<'_>) -> Result<(), Error> {
    let backup = BenchDir::create(&run.options.directory)?;
    let absolute = backup.path.canonicalize().map_err(|cause| Error::io("--dir", cause))?;
    let url = format!("file://{}", absolute.display());
    let mut cluster = run.start(1, &[&format!("--backup-to={url}")])?;
    run.fill(&cluster)?;

    let load = run.load(RequestMode::Put, THOUSAND, 10);
    run.send("with a backup: put, 1,000 clients", &Route::to(&cluster), load)?;
    let fingerprint = Fingerprint::of(&cluster)?;
    cluster.terminate(0)?;

    let mut command = etcdutl(run, "backup verify --from");
    command.arg(&url).arg("--scratch-dir").arg(&run.options.directory);
    run.offline("etcdutl backup verify", &mut command)?;

    cluster.wipe(0)?;
    let mut command = etcdutl(run, "restore --bump-revision 0 --from");
    run.offline("etcdutl restore", command.arg(&url).args(cluster.restore_flags(0)))?;
    cluster.restart(0)?;
    cluster.wait_until_caught_up()?;
    fingerprint.check(&cluster, 0)?;
    cluster.terminate(0)?;

    let exported = cluster.scratch_path("exported");
    let mut command = etcdutl(run, "export --data-dir");
    command.arg(cluster.data_directory(0)).arg("--output-dir").arg(&exported);
    run.offline("etcdutl export", &mut command)?;

    // etcd checks the export.
    cluster.take_over(0, &run.options.reference.join("etcd"), &exported)?;
    fingerprint.check(&cluster, 0)?;
    drop(cluster);
    trial(run)
}

/// Times a trial until it has compared every key. It spares etcd by reading only about 1,000 keys
/// per second, so it gets a smaller store.
fn trial(run: &mut StageRun<'_>) -> Result<(), Error> {
    let etcd = run.options.reference.join("etcd");
    let cluster = BenchCluster::start(&etcd, 1, &run.options.directory, &[])?;
    let keys = run.share(20);
    bulk::write(&cluster.target(), run.pairs().into_iter().take(keys as usize))?;

    let mut command = etcdutl(run, &format!("trial --duration 1ms --pid {}", cluster.pids()[0]));
    command.arg("--scratch-dir").arg(&run.options.directory);
    run.time("etcdutl trial", keys, Effect::None, &cluster.pids(), |it| it.tool(&mut command))?;
    Ok(())
}
