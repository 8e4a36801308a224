//! The simulator's tests, in one program, which links once and runs them side by side.

#[cfg(test)]
mod autopilot;
#[cfg(test)]
mod boot;
#[cfg(test)]
mod sabotage;
#[cfg(test)]
mod seeds;
