//! The program `etcdctl` as a file of its own.

fn main() -> std::process::ExitCode {
    quoin_ctl::main()
}
