//! Tests of the watch hub and its components against simple reference models.

mod backlog;
mod large;
mod matcher;
mod model;
mod overload;
mod stats;
mod unreadable;
