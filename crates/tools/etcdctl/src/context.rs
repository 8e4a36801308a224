//! Named contexts: saved connection flags, one set for each cluster.
//!
//! `syntax` parses YAML with line numbers, `model` validates it, `store` reads and changes the
//! file, `edit` keeps its comments, and `select` decides which context a command uses.
//! `history` notices that the cluster behind a context was restored.
//!
//! Invariants:
//! - Without a context file, every command behaves as in etcd.
//! - A context's credentials go to other endpoints than its own only with the `--context` flag.
//! - No message contains a password or a token.

mod edit;
mod history;
mod model;
mod select;
mod store;
mod syntax;
#[cfg(test)]
mod tests;

pub(crate) use history::note_history;
pub(crate) use model::{Context, ContextList, FIELDS, FieldKind, NO_CONTEXT, check_name};
pub(crate) use select::{
    ENDPOINT_VARIABLES, NAME_VARIABLE, Variables, apply, name_in_effect, variable,
};
pub(crate) use store::{ContextFile, FILE_VARIABLE, location, update};
