//! The `etcdutl` binary of the `quoin` package.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    quoin_utl::main()
}
