//! The command line of `cargo xtask dist`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{self, Path, PathBuf};

use super::architecture::Architecture;

pub(super) const USAGE: &str = "usage: cargo xtask dist [OPTIONS]

Replaces target/dist-release with a new release. The first three options can be repeated.

  --arch amd64|arm64          build this architecture (default: both)
  --prebuilt ARCH=FILE        package this static multicall binary; implies --arch ARCH
  --format tarball|deb|image  write this format (default: all)
  --profile NAME              the Cargo profile (default: dist)
  --pgo train|none|FILE       the execution profile that optimizes this machine's architecture:
                              a new one (default), none, or that of an earlier release
  --debian-mirror URL         the source of the images' CA certificates and shell, with
                              updates at URL-security
                              (default: http://deb.debian.org/debian)";

#[derive(Debug)]
pub(super) struct Options {
    /// Sorted, distinct and not empty.
    pub(super) architectures: Vec<Architecture>,
    pub(super) prebuilt: BTreeMap<Architecture, PathBuf>,
    pub(super) profile: String,
    pub(super) pgo: Pgo,
    pub(super) debian_mirror: String,
    /// Empty means all.
    formats: Vec<Format>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Tarball,
    Debian,
    Image,
}

/// The source of the profile for profile-guided optimization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Pgo {
    Train,
    None,
    File(PathBuf),
}

impl Options {
    pub(super) fn parse(args: &[&str]) -> Result<Self, String> {
        let mut options = Self {
            architectures: Architecture::ALL.to_vec(),
            prebuilt: BTreeMap::new(),
            profile: "dist".to_owned(),
            pgo: Pgo::Train,
            debian_mirror: "http://deb.debian.org/debian".to_owned(),
            formats: Vec::new(),
        };
        let mut chosen = BTreeSet::new();
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            let (flag, inline) = arg.split_once('=').map_or((arg, None), |(a, b)| (a, Some(b)));
            let mut value = || {
                let value = inline.or_else(|| args.next()).filter(|value| !value.is_empty());
                value.ok_or_else(|| format!("{flag} needs a value"))
            };
            match flag {
                "--arch" => chosen.extend([Architecture::parse(value()?)?]),
                "--prebuilt" => {
                    let (name, file) =
                        value()?.split_once('=').ok_or("--prebuilt needs ARCH=FILE")?;
                    let file = path::absolute(file).map_err(|error| format!("{flag}: {error}"))?;
                    options.prebuilt.insert(Architecture::parse(name)?, file);
                }
                "--format" => options.formats.push(Format::parse(value()?)?),
                "--profile" => options.profile = value()?.to_owned(),
                "--pgo" => {
                    options.pgo = match value()? {
                        "train" => Pgo::Train,
                        "none" => Pgo::None,
                        file if Path::new(file).is_file() => Pgo::File(file.into()),
                        other => {
                            return Err(format!("--pgo: {other:?} is not train, none or a file"));
                        }
                    };
                }
                "--debian-mirror" => options.debian_mirror = value()?.to_owned(),
                _ => return Err(format!("unknown option {arg:?}\n{USAGE}")),
            }
        }
        chosen.extend(options.prebuilt.keys());
        if !chosen.is_empty() {
            options.architectures = chosen.into_iter().collect();
        }
        Ok(options)
    }

    pub(super) fn wants(&self, format: Format) -> bool {
        self.formats.is_empty() || self.formats.contains(&format)
    }
}

impl Format {
    fn parse(name: &str) -> Result<Self, String> {
        match name {
            "tarball" => Ok(Self::Tarball),
            "deb" => Ok(Self::Debian),
            "image" => Ok(Self::Image),
            _ => Err(format!("unknown format {name:?}: use tarball, deb or image")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_narrow_the_release() {
        let all = Options::parse(&[]).unwrap();
        assert_eq!(all.architectures, Architecture::ALL);
        assert!(all.wants(Format::Image));

        let one = Options::parse(&["--prebuilt=arm64=/a=b", "--format", "deb"]).unwrap();
        assert_eq!(one.architectures, [Architecture::Arm64]);
        assert_eq!(one.prebuilt[&Architecture::Arm64], PathBuf::from("/a=b"));
        assert!(one.wants(Format::Debian) && !one.wants(Format::Image));
    }

    #[test]
    fn invalid_options_are_named() {
        for (arg, wanted) in [
            ("--arch", "--arch needs a value"),
            ("--arch=s390x", "unknown architecture"),
            ("--prebuilt=quoin", "--prebuilt needs ARCH=FILE"),
            ("--format=rpm", "unknown format"),
            ("--pgo=off", "--pgo: \"off\" is not"),
            ("all", "unknown option"),
        ] {
            assert!(Options::parse(&[arg]).unwrap_err().starts_with(wanted), "{arg}");
        }
    }
}
