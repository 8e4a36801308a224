//! Limits of bytes, keys and rates for each user or prefix.
//!
//! A [`Rule`] is stored as an ordinary key. Each member keeps a [`Table`] with an [`Account`] for
//! each rule, and asks it for a [`Permit`] before it reads or proposes anything. Applying an entry
//! never looks at limits.
//!
//! The time and the sizes of stored keys are arguments.
//!
//! Not here: reading rules from the store, measuring it, and who may change rules (`grpc::limits`).

mod account;
mod rule;
mod table;
#[cfg(test)]
mod tests;

pub use account::{Account, Report, Size};
pub use rule::{Limit, RULE_BYTES_MAX, RULES_END, RULES_MAX, RULES_PREFIX, Rule, Subject};
pub use table::{Permit, Table};
