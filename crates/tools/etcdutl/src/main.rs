//! The program `etcdutl` as a file of its own.

fn main() -> std::process::ExitCode {
    quoin_utl::main()
}
