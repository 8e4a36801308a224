//! The architectures of a release, and their names in each tool.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(super) const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    pub(super) fn parse(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|known| known.name() == name);
        found.ok_or_else(|| format!("unknown architecture {name:?}: use amd64 or arm64"))
    }

    /// Returns the name that Go, Debian and OCI use.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the Rust target. Static glibc would load the host's NSS modules to resolve names.
    pub(super) fn target(self) -> String {
        format!("{}-unknown-linux-musl", self.cpu())
    }

    /// Returns the `e_machine` field of an ELF header.
    pub(super) fn elf_machine(self) -> usize {
        match self {
            Self::Amd64 => 62,
            Self::Arm64 => 183,
        }
    }

    /// Returns the emulator that runs this architecture's programs, if this machine needs one.
    pub(super) fn emulator(self) -> Option<String> {
        (!self.is_native()).then(|| format!("qemu-{}-static", self.cpu()))
    }

    pub(super) fn is_native(self) -> bool {
        self.cpu() == std::env::consts::ARCH
    }

    fn cpu(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }
}
