//! Replication, failover and changes of the membership.

mod at_most_once;
mod autopilot;
mod catch_up;
mod discovery;
mod failover;
mod founding;
mod handover;
mod health;
mod histories;
mod learners;
mod members;
mod network;
mod outage;
mod random_changes;
mod replicas;
mod replication;
mod witness;
