//! Seeded sequences of faults and operator actions.

mod chaos;
mod operator_fuzzer;
mod parity;
mod rehearsal;
