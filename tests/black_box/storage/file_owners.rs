//! Root works in a directory that belongs to the service's user. Needs root.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::host::Host;
use quoin_tests::programs::{subject_etcd, subject_etcdutl};
use quoin_tests::server::START_TIMEOUT;
use quoin_tests::wait;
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

#[test]
fn restore_gives_the_data_only_to_a_system_account_or_the_owner_of_the_data_directory() {
    let (cluster, _) = Cluster::alone(&subject_etcd(), "restore-owners", &[]);
    let snapshot = cluster.dir().join("saved.db").display().to_string();
    cluster.ctl(0).ok(&["snapshot", "save", &snapshot]);

    for (owner, data_dir_exists, expected) in [
        (998, false, 998),
        (1500, false, 0),
        (1500, true, 1500),
        (65534, false, 0),
        (65534, true, 0),
    ] {
        let host = Host::new(true);
        let made = if data_dir_exists { "mkdir data" } else { "true" };
        host.shell(&format!("{made} && chown -R {owner}:{owner} ."));

        let flag = format!("--data-dir={}", host.data_dir().display());
        let outcome =
            Etcdctl::bare(&subject_etcdutl()).run(&["snapshot", "restore", &snapshot, &flag]);
        assert_eq!(outcome.code, 0, "{outcome:?}");
        host.shell(&format!("! find data/member ! -user {expected} | grep ."));
        let is_printed = outcome.stderr.contains(&format!("\"uid\": {owner}"));
        assert_eq!(is_printed, expected != 0, "{outcome:?}");
    }
}

#[test]
fn backup_folders_and_restores_of_a_run_as_root_belong_to_the_owner_of_the_data() {
    let host = Host::new(true);
    host.shell("mkdir data backups && chown 4321:4321 data backups");
    let url = format!("file://{}", host.data_dir().with_file_name("backups").display());
    let mut cluster = member_on(&host);
    cluster.members[0].set("backup-to", &url);
    cluster.start_all().unwrap();

    let list = || Etcdctl::bare(&subject_etcdutl()).run(&["backup", "list", "--from", &url]).stdout;
    wait::until_value("a snapshot is saved", list, |text| text.contains("revision"));
    cluster.members[0].client().put("k", b"v").unwrap();
    cluster.stop(0);
    host.shell("find backups -mindepth 2 -type d | grep -q .");
    host.shell("! find data backups -type d ! -user 4321 | grep .");

    host.shell("mkdir one all && chown 4321:4321 one all");
    for (name, layout) in [("one", "--name=default"), ("all", "--all-members")] {
        let dir = format!("--data-dir={}", host.data_dir().with_file_name(name).display());
        let members = "--initial-cluster=default=http://localhost:2380";
        Etcdctl::bare(&subject_etcdutl()).ok(&["restore", "--from", &url, &dir, layout, members]);
        host.shell(&format!("! find {name} ! -user 4321 | grep ."));
    }
}

#[test]
fn recovery_from_a_configuration_file_keeps_the_owner_of_the_data() {
    let host = Host::new(true);
    host.shell("mkdir data && chown 4321:4321 data");
    let mut cluster = member_on(&host);
    cluster.uses_flags = false;
    cluster.start_all().unwrap();
    cluster.stop(0);

    let config = format!("--config-file={}", cluster.dir().join("m1.yaml").display());
    Etcdctl::bare(&subject_etcdutl()).ok(&["recover", &config, "--yes"]);
    host.shell("! find data ! -user 4321 | grep .");
}
