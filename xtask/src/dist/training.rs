//! Records the execution profile for profile-guided optimization, by benchmarking an instrumented
//! server.

use std::path::Path;

use super::release::Release;
use super::{files, tools};
use crate::command::{cargo, succeed};

/// The compiler flags of the instrumented build.
pub(super) const INSTRUMENTATION: [&str; 5] = [
    "-Cprofile-generate",
    // The benchmark kills its servers, so their counters must be mapped to the profile file.
    "-Cllvm-args=-runtime-counter-relocation",
    NO_VALUE_PROFILES,
    // Zig rejects the linker option that pulls in the profiling runtime.
    "-Clinker=rust-lld",
    "-Clinker-flavor=ld.lld",
];

/// Value profiles are written only at exit. The build that uses the profile needs this flag too.
pub(super) const NO_VALUE_PROFILES: &str = "-Cllvm-args=-disable-vp";

/// The arguments of `cargo xtask bench`. Code that they do not run is optimized for size.
const RUNS: [&str; 5] = [
    "compare --workloads put,range-lin,range-ser,txn,page,keep-alive --loads 1x1,100x10 \
     --watchers 10x100 --rounds 1 --seconds 1",
    "compare --workloads v2-set,v2-get --loads 100x1 --rounds 1 --seconds 1",
    "compare --workloads put,range-lin,txn --loads 1x1,100x10 --members 3 --rounds 1 --seconds 1",
    "compare --workloads put,range-ser --loads 16x4 --value-size 10240 --rounds 1 --seconds 2",
    "kubernetes --pods 10000 --nodes 10000 --pod-rate 200 --lease-rate 2600 --rounds 1 \
     --seconds 10",
];

/// Runs the benchmarks against the multicall binary `instrumented`, and writes their `profile`.
pub(super) fn record(release: &Release, instrumented: &Path, profile: &Path) -> Result<(), String> {
    let work = release.work.join("training");
    let (raw, program) = (work.join("raw"), work.join("etcd"));
    files::recreate(&raw)?;
    files::copy(instrumented, &program, 0o755)?;
    for run in RUNS {
        let mut bench = cargo(&["run", "--release", "--locked", "--package=quoin-bench", "--"]);
        bench.args(run.split_whitespace()).arg("--dir").arg(&work);
        bench.env("LLVM_PROFILE_FILE", raw.join("%p%c.profraw"));
        succeed(bench.arg("--reference").arg(&program).arg("--ours").arg(&program))?;
    }
    succeed(tools::profdata()?.args(["merge", "--sparse", "--output"]).arg(profile).arg(raw))
}
