//! The standalone `etcd` binary.

// Not in the library, because an application that embeds the server chooses its own allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    quoin_server::main(quoin_server::Allocator::MIMALLOC)
}
