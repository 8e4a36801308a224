//! The standalone `etcdutl` binary.

fn main() -> std::process::ExitCode {
    quoin_utl::main()
}
