//! Parses `--target-version` values.

use std::fmt;

use quoin_cli::exit::Exit;
use quoin_gocompat::quote;

/// A major and minor etcd version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TargetVersion {
    pub(crate) major: u64,
    pub(crate) minor: u64,
}

impl fmt::Display for TargetVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Parses `X.Y` and rejects versions before `oldest`, with etcdutl's error messages.
pub(crate) fn read(text: &str, oldest: TargetVersion) -> Result<TargetVersion, Exit> {
    let numbers: Vec<&str> = text.split('.').collect();
    let [major, minor] = numbers.as_slice() else {
        let text = quote(text.as_bytes());
        return Err(Exit::bad_arguments(format!(
            "wrong target version format, expected \"X.Y\", got {text}"
        )));
    };
    let (Ok(major), Ok(minor)) = (major.parse(), minor.parse()) else {
        let text = quote(text.as_bytes());
        return Err(Exit::bad_arguments(format!("failed to parse target version: {text}")));
    };
    let version = TargetVersion { major, minor };
    if version < oldest {
        let message = format!("target version \"{version}\" not supported. Minimal \"{oldest}\"");
        return Err(Exit::bad_arguments(message));
    }
    Ok(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLDEST: TargetVersion = TargetVersion { major: 3, minor: 5 };

    #[track_caller]
    fn assert_rejected(text: &str, expected: &str) {
        assert_eq!(read(text, OLDEST), Err(Exit::bad_arguments(expected)));
    }

    #[test]
    fn versions_have_two_numbers() {
        assert_eq!(read("3.6", OLDEST), Ok(TargetVersion { major: 3, minor: 6 }));
        assert_rejected("3", "wrong target version format, expected \"X.Y\", got \"3\"");
        assert_rejected("3.6.1", "wrong target version format, expected \"X.Y\", got \"3.6.1\"");
        assert_rejected("3.4", "target version \"3.4\" not supported. Minimal \"3.5\"");
        assert_rejected("3.x", "failed to parse target version: \"3.x\"");
    }
}
