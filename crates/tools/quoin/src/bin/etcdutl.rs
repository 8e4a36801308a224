//! The `etcdutl` binary of the `quoin` package.

fn main() -> std::process::ExitCode {
    quoin_utl::main()
}
