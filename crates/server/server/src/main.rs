//! The standalone `etcd` binary.

use quoin_allocator as _;

fn main() -> std::process::ExitCode {
    quoin_server::main()
}
