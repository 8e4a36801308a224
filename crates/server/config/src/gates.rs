//! Feature gates: switches for alpha and beta features, set with `--feature-gates=A=true,B=false`.

use std::collections::BTreeMap;
use std::fmt;

use quoin_gocompat::parse_bool;
use quoin_yaml::YamlNode;

use super::value::{LoadValueError, Setting};

/// The maturity of a gated feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Alpha,
    Beta,
}

/// A feature gate of etcd. Some have no effect in quoin; see `Config::without_effect`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// Sets every alpha gate that is not set individually.
    AllAlpha,
    /// Sets every beta gate that is not set individually.
    AllBeta,
    /// The leader compares the members' hashes after compactions.
    CompactHashCheck,
    /// The leader renews leases without waiting for its applied index to catch up.
    FastLeaseKeepAlive,
    /// A member compares its hash with its peers' hashes before serving clients.
    InitialCorruptCheck,
    /// The leader replicates the remaining TTLs of leases to the other members.
    LeaseCheckpoint,
    /// Members persist the TTLs from `LeaseCheckpoint` across restarts.
    LeaseCheckpointPersist,
    /// Certain requests take priority under overload.
    PriorityRequest,
    /// Outgoing peer connections use an advertised address as their source address.
    SetMemberLocalAddr,
    /// The gRPC service pauses during defragmentation.
    StopGRPCServiceOnDefrag,
    /// Write transactions share a buffer with reads.
    TxnModeWriteWithSharedBuffer,
}

impl Feature {
    const ALL: [Self; 11] = [
        Self::AllAlpha,
        Self::AllBeta,
        Self::CompactHashCheck,
        Self::FastLeaseKeepAlive,
        Self::InitialCorruptCheck,
        Self::LeaseCheckpoint,
        Self::LeaseCheckpointPersist,
        Self::PriorityRequest,
        Self::SetMemberLocalAddr,
        Self::StopGRPCServiceOnDefrag,
        Self::TxnModeWriteWithSharedBuffer,
    ];

    /// Returns the name of the gate.
    pub fn name(self) -> &'static str {
        match self {
            Self::AllAlpha => "AllAlpha",
            Self::AllBeta => "AllBeta",
            Self::CompactHashCheck => "CompactHashCheck",
            Self::FastLeaseKeepAlive => "FastLeaseKeepAlive",
            Self::InitialCorruptCheck => "InitialCorruptCheck",
            Self::LeaseCheckpoint => "LeaseCheckpoint",
            Self::LeaseCheckpointPersist => "LeaseCheckpointPersist",
            Self::PriorityRequest => "PriorityRequest",
            Self::SetMemberLocalAddr => "SetMemberLocalAddr",
            Self::StopGRPCServiceOnDefrag => "StopGRPCServiceOnDefrag",
            Self::TxnModeWriteWithSharedBuffer => "TxnModeWriteWithSharedBuffer",
        }
    }

    /// Returns the gate's maturity. Alpha gates default to off and beta gates to on.
    fn stage(self) -> Stage {
        match self {
            Self::FastLeaseKeepAlive | Self::TxnModeWriteWithSharedBuffer | Self::AllBeta => {
                Stage::Beta
            }
            Self::AllAlpha
            | Self::CompactHashCheck
            | Self::InitialCorruptCheck
            | Self::LeaseCheckpoint
            | Self::LeaseCheckpointPersist
            | Self::PriorityRequest
            | Self::SetMemberLocalAddr
            | Self::StopGRPCServiceOnDefrag => Stage::Alpha,
        }
    }

    fn default(self) -> bool {
        self.stage() == Stage::Beta && self != Self::AllBeta
    }
}

/// The feature gates that were set explicitly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureGates {
    overrides: BTreeMap<Feature, bool>,
}

impl FeatureGates {
    /// Returns whether a feature is enabled.
    pub fn enabled(&self, feature: Feature) -> bool {
        self.overrides.get(&feature).copied().unwrap_or_else(|| feature.default())
    }

    /// Returns the gate's value if it was set explicitly, either by name or through `AllAlpha` or
    /// `AllBeta`.
    pub fn explicit_value(&self, feature: Feature) -> Option<bool> {
        self.overrides.get(&feature).copied()
    }

    /// Returns the gates whose values differ from their defaults.
    pub fn changed(&self) -> impl Iterator<Item = Feature> + '_ {
        self.overrides.iter().filter(|(gate, on)| gate.default() != **on).map(|(gate, _)| *gate)
    }

    /// Enables or disables one gate.
    pub(super) fn set_gate(&mut self, feature: Feature, on: bool) {
        self.overrides.insert(feature, on);
    }

    /// Returns one line of help text for each gate.
    pub(super) fn describe() -> Vec<String> {
        let line = |feature: Feature| {
            let stage = match feature.stage() {
                Stage::Alpha => "ALPHA",
                Stage::Beta => "BETA",
            };
            format!("{}=true|false ({stage} - default={})", feature.name(), feature.default())
        };
        Feature::ALL.into_iter().map(line).collect()
    }

    fn parse(text: &str) -> Result<BTreeMap<Feature, bool>, String> {
        let mut requested = BTreeMap::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                return Err(format!("missing bool value for {}", pair.trim()));
            };
            let (name, value) = (name.trim(), value.trim());
            let on = parse_bool(value)
                .map_err(|reason| format!("invalid value of {name}={value}, err: {reason}"))?;
            requested.insert(name, on);
        }
        let mut gates = BTreeMap::new();
        for (name, on) in requested {
            let known = Feature::ALL.into_iter().find(|feature| feature.name() == name);
            let feature = known.ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            gates.insert(feature, on);
        }
        Ok(gates)
    }
}

impl fmt::Display for FeatureGates {
    /// Formats the explicitly set gates as `A=true,B=false`, sorted by name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (feature, on)) in self.overrides.iter().enumerate() {
            let comma = if position == 0 { "" } else { "," };
            write!(f, "{comma}{}={on}", feature.name())?;
        }
        Ok(())
    }
}

impl Setting for FeatureGates {
    const GO_TYPE: &'static str = "string";

    /// Merges into the gates that are already set, so the flag can be repeated.
    fn set(&mut self, text: &str) -> Result<(), String> {
        let requested = Self::parse(text)?;
        for (all, stage) in [(Feature::AllAlpha, Stage::Alpha), (Feature::AllBeta, Stage::Beta)] {
            let Some(on) = requested.get(&all) else { continue };
            for feature in Feature::ALL.into_iter().filter(|feature| feature.stage() == stage) {
                self.overrides.entry(feature).or_insert(*on);
            }
        }
        self.overrides.extend(requested);
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        match node {
            YamlNode::Text(text) => self.set(text).map_err(LoadValueError::Value),
            _ => Err(LoadValueError::Type),
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(given: &[&str], shown: &str) {
        let mut gates = FeatureGates::default();
        for text in given {
            gates.set(text).expect("every gate is known");
        }
        assert_eq!(gates.to_string(), shown, "{given:?}");
    }

    #[test]
    fn repeated_flags_merge_and_last_value_wins() {
        check(
            &["CompactHashCheck=true", " PriorityRequest = 1 ,"],
            "CompactHashCheck=true,PriorityRequest=true",
        );
        check(&["CompactHashCheck=true", "CompactHashCheck=false"], "CompactHashCheck=false");
    }

    #[test]
    fn stage_gates_do_not_override_named_gates() {
        check(
            &["AllAlpha=true,LeaseCheckpoint=false"],
            "AllAlpha=true,CompactHashCheck=true,InitialCorruptCheck=true,LeaseCheckpoint=false,\
             LeaseCheckpointPersist=true,PriorityRequest=true,SetMemberLocalAddr=true,\
             StopGRPCServiceOnDefrag=true",
        );
        check(
            &["AllBeta=false"],
            "AllBeta=false,FastLeaseKeepAlive=false,TxnModeWriteWithSharedBuffer=false",
        );
    }

    #[test]
    fn defaults_follow_the_stage() {
        let gates = FeatureGates::default();
        let on: Vec<&str> =
            Feature::ALL.into_iter().filter(|f| gates.enabled(*f)).map(Feature::name).collect();
        assert_eq!(on, ["FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"]);
    }
}
