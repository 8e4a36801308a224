//! Limits, overload and memory.

mod bursts;
mod client_limits;
mod connections;
mod memory_limit;
mod overload;
mod parser_limits;
mod soak;
mod startup_memory;
mod tenant_limits;
