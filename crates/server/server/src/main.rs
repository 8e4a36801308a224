//! The standalone `etcd` binary.

fn main() -> std::process::ExitCode {
    quoin_server::main()
}
