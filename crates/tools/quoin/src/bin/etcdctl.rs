//! The `etcdctl` binary of the `quoin` package.

fn main() -> std::process::ExitCode {
    quoin_ctl::main()
}
