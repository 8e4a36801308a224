//! The packages, the images, the Helm chart and the manual.

pub(crate) mod chart;
mod containers;
mod packages;
pub(crate) mod pages;
mod production;
