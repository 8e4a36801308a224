//! The standalone `etcdctl` binary.

fn main() -> std::process::ExitCode {
    quoin_ctl::main()
}
