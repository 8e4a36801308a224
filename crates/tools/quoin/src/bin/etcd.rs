//! The `etcd` binary of the `quoin` package.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    quoin_server::main(quoin_server::Allocator::MIMALLOC)
}
