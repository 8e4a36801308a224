//! Runs Vitess's own tests of its etcd topology server. They start the `etcd` on their `PATH`.

use std::process::Command;

use quoin_tests::install::{go_tests, printed};
use quoin_tests::links::isolated;
use quoin_tests::programs::subject_etcd;
use quoin_tests::temp_dir::TempDir;

#[test]
fn topology_suite_passes() {
    let suite = go_tests("programs/vitess", "vitess.io/vitess/go/vt/topo/etcd2topo");
    // The tests use fixed ports.
    isolated(|| {
        let dir = TempDir::new("vitess");
        std::os::unix::fs::symlink(subject_etcd(), dir.join("etcd")).expect("a new link");

        let mut command = Command::new(&suite);
        command.env_clear().env("PATH", dir.path()).env("TMPDIR", dir.path());
        // The skipped test examines the output of `vtctldclient`, which needs a build of all
        // Vitess.
        command.args(["-test.v", "-test.timeout=5m", "-test.skip=GetTabletsPartialResults"]);
        let report = printed(&mut command);
        assert_eq!(report.matches("=== check").count(), 19, "{report}");
    });
}
