//! Installs mimalloc as the global allocator of a program that has `use quoin_allocator as _`.
//!
//! No library may refer to this crate, because an application that embeds the server chooses its
//! own allocator. It is a separate crate so that release builds optimize the generated functions,
//! which every allocation calls.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
