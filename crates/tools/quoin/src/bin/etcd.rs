//! The `etcd` binary of the `quoin` package.

use quoin_allocator as _;

fn main() -> std::process::ExitCode {
    quoin_server::main()
}
