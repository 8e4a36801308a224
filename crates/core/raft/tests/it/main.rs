//! Black-box tests of the Raft core: golden scripts, malformed input and a randomized network.

#[cfg(test)]
mod declining;
#[cfg(test)]
mod group;
#[cfg(test)]
mod harness;
#[cfg(test)]
mod malformed;
#[cfg(test)]
mod network;
#[cfg(test)]
mod notices;
#[cfg(test)]
mod replicas;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod slow_disks;
#[cfg(test)]
mod space;
#[cfg(test)]
mod witness;
