//! Times every feature through each interface, next to etcd, at two sizes.
//!
//! A *stage* starts its own servers, and times several operations on them. It runs with etcd's
//! programs and then with quoin's, so that a change in the machine affects both. Each operation is
//! a fixed amount of work, in proportion to the size.
//!
//! Invariant: a failed operation or a wrong result fails the run.

mod backups;
mod data;
mod json;
mod library;
mod meter;
mod requests;
mod stage;
mod table;
mod tools;

use crate::Error;
use stage::StageRun;
pub use stage::SuiteOptions;
pub use table::SuiteTable;

/// The large size is this multiple of the usual one.
const SCALE: u64 = 10;

/// A group of operations that share their servers.
struct Stage {
    name: &'static str,
    rival: Rival,
    run: fn(&mut StageRun<'_>) -> Result<(), Error>,
}

/// The programs that a stage is compared with.
#[derive(Clone, Copy)]
enum Rival {
    Etcd,
    EtcdWithV2,
    /// etcd lacks these features.
    None,
}

const STAGES: [Stage; 9] = [
    Stage { name: "grpc", rival: Rival::Etcd, run: requests::grpc },
    Stage { name: "cluster", rival: Rival::Etcd, run: requests::cluster },
    Stage { name: "proxies", rival: Rival::Etcd, run: requests::proxies },
    Stage { name: "tls", rival: Rival::Etcd, run: requests::tls },
    Stage { name: "json", rival: Rival::Etcd, run: json::run },
    Stage { name: "v2", rival: Rival::EtcdWithV2, run: requests::v2 },
    Stage { name: "library", rival: Rival::Etcd, run: library::run },
    Stage { name: "tools", rival: Rival::Etcd, run: tools::run },
    Stage { name: "backups", rival: Rival::None, run: backups::run },
];

/// Returns the names of all stages.
pub fn stage_names() -> Vec<&'static str> {
    STAGES.iter().map(|stage| stage.name).collect()
}

/// Runs the suite, and reports each operation to `progress`.
pub fn run(options: &SuiteOptions, progress: &mut dyn FnMut(&str)) -> Result<SuiteTable, Error> {
    let is_chosen = |stage: &&Stage| options.stages.iter().any(|name| name == stage.name);
    let mut table = SuiteTable::default();
    for round in 0..options.rounds as u64 {
        for stage in STAGES.iter().filter(is_chosen) {
            for (size, keys) in [options.keys, options.keys * SCALE].into_iter().enumerate() {
                let mut run = |programs| {
                    let seed = options.seed.wrapping_add(round);
                    let mut run = StageRun { options, programs, keys, seed, costs: Vec::new() };
                    let outcome = (stage.run)(&mut run);
                    for cost in &run.costs {
                        progress(&format!("round {}, {}: {cost}", round + 1, programs.display()));
                    }
                    outcome.map(|()| run.costs)
                };

                let reference = match stage.rival {
                    Rival::Etcd => run(&options.reference)?,
                    Rival::EtcdWithV2 => run(&options.reference_v2)?,
                    Rival::None => Vec::new(),
                };
                table.add(size, &reference, run(&options.candidate)?);
            }
        }
    }
    Ok(table)
}
