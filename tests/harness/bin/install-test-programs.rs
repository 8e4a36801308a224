//! Installs the test runner and prints its path. Also installs the programs that many tests share,
//! because building them while other tests run would starve those of CPU.

use std::process::Command;

use quoin_tests::{install, programs};

fn main() {
    programs::reference_etcd();
    programs::etcd_3_6();
    programs::etcd_3_5();
    programs::h2spec();
    install::from_pypi("clients/python");
    for package in ["./failover", "./keys", "./network", "./observe", "./once"] {
        install::go_program("clients/go", package);
    }
    // Go builds this tool on first use. With `-n`, it does not run it.
    install::succeed(Command::new("go").args(["tool", "-n", "pprof"]));

    let nextest = install::from_conda_forge("nextest").join("cargo-nextest");
    println!("{}", nextest.display());
}
