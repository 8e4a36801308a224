//! The `etcd` binary of the `quoin` package.

fn main() -> std::process::ExitCode {
    quoin_server::main()
}
