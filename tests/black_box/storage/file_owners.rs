//! Root works in a directory that belongs to the service's user. Needs root.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::host::Host;
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::START_TIMEOUT;
use quoin_vfs::{FileSystem as _, OsFs};

fn member_on(host: &Host) -> Cluster {
    let mut cluster = Cluster::prepare(&subject_etcd(), 1, "file-owners");
    cluster.uses_flags = true;
    cluster.members[0].data_dir = host.data_dir();
    cluster
}

#[test]
fn service_starts_after_runs_as_root() {
    let host = Host::new(false);
    let mut cluster = member_on(&host);
    cluster.start_all().unwrap();
    cluster.members[0].client().put("k", b"v").unwrap();
    cluster.stop(0);

    cluster.members[0].set("force-new-cluster", "true");
    cluster.start_all().unwrap();
    cluster.stop(0);
    host.shell("! find . -user 0 -o -group 0 | grep .");

    cluster.members[0].unset("force-new-cluster");
    cluster.set_program(0, &host.service(&subject_etcd()));
    cluster.start_all().unwrap();
    assert_eq!(cluster.members[0].client().get("k").unwrap().as_deref(), Some(&b"v"[..]));
}

/// A container may lack the right to give a file away, or to open it afterward.
#[test]
fn root_with_fewer_capabilities_keeps_its_files() {
    for dropped in ["-chown", "-dac_override,-dac_read_search"] {
        let host = Host::new(false);
        host.shell("chmod 777 .");
        let mut cluster = member_on(&host);
        let mut launch = cluster.launch(0);
        let program = std::mem::replace(&mut launch.program, "setpriv".into());
        let wrapper = [format!("--bounding-set={dropped}"), program.display().to_string()];
        launch.args.splice(..0, wrapper);

        for _ in 0..2 {
            cluster.spawn_as(0, &launch);
            cluster.wait_ready(0, START_TIMEOUT).unwrap();
            cluster.members[0].client().put("k", b"v").unwrap();
            cluster.stop(0);
        }
        host.shell("! find data ! -user 0 | grep .");
    }
}

/// The directory's owner must not gain a file of root by planting a link to it.
#[test]
fn only_new_files_outside_shared_directories_change_their_owner() {
    let host = Host::new(false);
    let dir = host.data_dir();
    OsFs.create_dir_all(&dir).unwrap();
    std::fs::write(host.file("existing"), "").unwrap();
    for name in ["existing", "missing"] {
        symlink(host.file(name), dir.join(name)).unwrap();
    }
    let is_roots = |path: &Path| {
        OsFs.create(path).unwrap();
        path.metadata().unwrap().uid() == 0
    };

    assert!(!is_roots(&dir.join("new")));
    assert!(OsFs.is_owned(&dir.join("new")).unwrap());
    assert!(is_roots(&dir.join("existing")) && is_roots(&dir.join("missing")));

    host.shell("chmod +t data");
    assert!(is_roots(&dir.join("shared")));
    assert!(!OsFs.is_owned(&dir.join("new")).unwrap());
}
