//! Runs a command's futures on a single-threaded runtime.
//!
//! Tokio's `block_on` is generic, so the compiler emits the scheduler's loop once per future type.
//! Every future in this program is boxed first, which leaves one copy.

use std::io;
use std::pin::Pin;

use tokio::runtime::{Builder, Runtime};

/// A future whose type is erased.
pub(crate) type Work<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Creates a runtime. Commands mostly wait for the network, so one thread is enough.
pub(crate) fn new() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Runs `work` to completion on `runtime`.
pub(crate) fn block_on<T>(runtime: &Runtime, work: Work<'_, T>) -> T {
    let mut output = None;
    drive(runtime, Box::pin(async { output = Some(work.await) }));
    output.expect("the work ran to completion")
}

fn drive(runtime: &Runtime, work: Work<'_, ()>) {
    runtime.block_on(work);
}
