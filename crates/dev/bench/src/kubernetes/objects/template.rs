//! Encoded objects with fixed-width slots, which are patched to produce an instance.
//!
//! A document marks a slot with [`TemplateSlot::placeholder`]. Every replacement has the width of
//! the encoded placeholder, so all protobuf lengths stay valid.

/// The number of distinct pod name suffixes. Serial numbers below it yield unique names.
pub(in crate::kubernetes) const POD_NAMES: u64 = 27u64.pow(5);
/// The alphabet of the names that Kubernetes generates.
pub(super) const NAME_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
/// The start of the simulated clock, in Unix seconds.
const EPOCH_S: u64 = 1_760_000_000;
/// 2100-01-01 in Unix seconds. Time placeholders lie in the minute after it.
const PLACEHOLDER_S: u64 = 4_102_444_800;
/// The fraction of a microsecond time's placeholder.
const PLACEHOLDER_NS: u64 = 999_999_000;
/// The first whole microsecond whose nanoseconds take five bytes as a varint.
const MIN_FRACTION_US: u64 = 268_436;
/// The placeholder of `restartCount`, the largest one-byte varint.
pub(super) const PLACEHOLDER_RESTARTS: u8 = 127;

/// The facts that distinguish an instance from the others of its template.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kubernetes) struct ObjectIdentity {
    /// Determines the name.
    pub(in crate::kubernetes) serial: u32,
    /// Determines the UID, the pod's address and the container IDs.
    pub(in crate::kubernetes) seed: u64,
    pub(in crate::kubernetes) node: u32,
    pub(in crate::kubernetes) restarts: u8,
    /// Times on the simulated clock.
    pub(in crate::kubernetes) created_s: u32,
    pub(in crate::kubernetes) started_s: u32,
    pub(in crate::kubernetes) changed_us: u64,
}

/// A part of an object that differs between instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TemplateSlot {
    NameSuffix,
    EventSuffix,
    TokenSuffix,
    Uid,
    OwnerUid,
    NodeName,
    HostIp,
    PodIp,
    ContainerId,
    Created,
    Initialized,
    Started,
    Changed,
    Fraction,
    Restarts,
}

impl TemplateSlot {
    const ALL: [Self; 15] = [
        Self::NameSuffix,
        Self::EventSuffix,
        Self::TokenSuffix,
        Self::Uid,
        Self::OwnerUid,
        Self::NodeName,
        Self::HostIp,
        Self::PodIp,
        Self::ContainerId,
        Self::Created,
        Self::Initialized,
        Self::Started,
        Self::Changed,
        Self::Fraction,
        Self::Restarts,
    ];

    /// Returns the text that marks the slot in a document. `Fraction` is `Changed` in microseconds.
    pub(super) fn placeholder(self) -> String {
        let text = |width: usize| format!("~{:~<1$}", char::from(b'A' + self as u8), width - 1);
        match self {
            Self::NameSuffix | Self::TokenSuffix => text(5),
            Self::EventSuffix => text(16),
            Self::Uid | Self::OwnerUid => text(36),
            Self::NodeName | Self::HostIp | Self::PodIp => text(14),
            Self::ContainerId => text(64),
            Self::Created | Self::Initialized | Self::Started | Self::Changed => {
                format!("2100-01-01T00:00:{:02}Z", self as u8)
            }
            Self::Fraction => format!("2100-01-01T00:00:{:02}.999999Z", Self::Changed as u8),
            Self::Restarts => PLACEHOLDER_RESTARTS.to_string(),
        }
    }

    /// Returns the encoded placeholder.
    fn pattern(self) -> Vec<u8> {
        match self {
            Self::Created | Self::Initialized | Self::Started | Self::Changed => {
                varint(PLACEHOLDER_S + self as u64).to_vec()
            }
            Self::Fraction => varint(PLACEHOLDER_NS).to_vec(),
            // The tags of `restartCount` and `image` surround the count.
            Self::Restarts => vec![0x28, PLACEHOLDER_RESTARTS, 0x32],
            Self::NameSuffix
            | Self::EventSuffix
            | Self::TokenSuffix
            | Self::Uid
            | Self::OwnerUid
            | Self::NodeName
            | Self::HostIp
            | Self::PodIp
            | Self::ContainerId => self.placeholder().into_bytes(),
        }
    }

    /// Overwrites the placeholder at the start of `out`. `ordinal` counts earlier equal slots.
    fn fill(self, identity: &ObjectIdentity, ordinal: u64, out: &mut [u8]) {
        let random = mix(identity.seed ^ mix(self as u64));
        let mut time = |seconds: u64| out[..5].copy_from_slice(&varint(EPOCH_S + seconds));
        match self {
            Self::Created => time(identity.created_s.into()),
            Self::Initialized => time(u64::from(identity.created_s) + random % 4),
            Self::Started => time(identity.started_s.into()),
            Self::Changed => time(identity.changed_us / 1_000_000),
            Self::Fraction => {
                let spread = mix(random ^ identity.changed_us) % (1_000_000 - MIN_FRACTION_US);
                out[..5].copy_from_slice(&varint((MIN_FRACTION_US + spread) * 1000));
            }
            Self::Restarts => out[1] = identity.restarts.min(PLACEHOLDER_RESTARTS),
            // The factor is coprime to `POD_NAMES`, so the product permutes the names.
            Self::NameSuffix => suffix(u64::from(identity.serial) * 8_868_113 % POD_NAMES, out),
            Self::TokenSuffix => suffix(random, out),
            Self::EventSuffix => hex(identity.serial.into(), &mut out[..16]),
            Self::Uid | Self::OwnerUid => uid(random, out),
            Self::NodeName => address(identity.node.into(), b'-', out),
            Self::HostIp => address(identity.node.into(), b'.', out),
            Self::PodIp => address(random, b'.', out),
            Self::ContainerId => {
                hex(mix(random ^ (ordinal << 8) ^ u64::from(identity.restarts)), &mut out[..64]);
            }
        }
    }
}

/// An encoded key or value and the offsets of its slots.
#[derive(Debug)]
pub(in crate::kubernetes) struct ByteTemplate {
    bytes: Vec<u8>,
    slots: Vec<SlotPosition>,
}

#[derive(Debug)]
struct SlotPosition {
    slot: TemplateSlot,
    offset: usize,
    ordinal: u64,
}

impl ByteTemplate {
    /// Locates the placeholders in `bytes`.
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        let mut slots = Vec::new();
        for slot in TemplateSlot::ALL {
            let pattern = slot.pattern();
            let windows = bytes.windows(pattern.len()).enumerate();
            let found = windows.filter(|(_, window)| window[0] == pattern[0] && *window == pattern);
            let position = |((offset, _), ordinal)| SlotPosition { slot, offset, ordinal };
            slots.extend(found.zip(0..).map(position));
        }
        Self { bytes, slots }
    }

    /// Returns the instance for `identity`.
    pub(in crate::kubernetes) fn render(&self, identity: &ObjectIdentity) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        for position in &self.slots {
            position.slot.fill(identity, position.ordinal, &mut bytes[position.offset..]);
        }
        bytes
    }
}

/// The SplitMix64 output function, a bijection with well-distributed bits.
pub(super) fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Fills `out` with random hexadecimal digits.
pub(super) fn hex(mut state: u64, out: &mut [u8]) {
    for chunk in out.chunks_mut(16) {
        state = mix(state);
        for (index, digit) in chunk.iter_mut().enumerate() {
            *digit = b"0123456789abcdef"[(state >> (4 * index)) as usize & 15];
        }
    }
}

/// Writes a version 4 UUID to the start of `out`.
pub(super) fn uid(random: u64, out: &mut [u8]) {
    hex(random, &mut out[..36]);
    for index in [8, 13, 18, 23] {
        out[index] = b'-';
    }
    (out[14], out[19]) = (b'4', b"89ab"[random as usize & 3]);
}

fn suffix(mut number: u64, out: &mut [u8]) {
    for letter in &mut out[..5] {
        *letter = NAME_ALPHABET[(number % 27) as usize];
        number /= 27;
    }
}

/// Writes an address in 10.0.0.0/8 whose other octets have three digits.
fn address(mut number: u64, separator: u8, out: &mut [u8]) {
    out[..2].copy_from_slice(b"10");
    for part in out[2..14].rchunks_mut(4) {
        let octet = 100 + (number % 155) as u8;
        let digit = |unit: u8| b'0' + octet / unit % 10;
        part.copy_from_slice(&[separator, digit(100), digit(10), digit(1)]);
        number /= 155;
    }
}

/// Encodes a value from 2^28 to 2^35 as a varint.
fn varint(value: u64) -> [u8; 5] {
    std::array::from_fn(|index| {
        (value >> (7 * index)) as u8 & 0x7f | if index < 4 { 0x80 } else { 0 }
    })
}
