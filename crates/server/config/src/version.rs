//! Version and build information, and the `--version` output that tools parse.
//!
//! The etcd version is a plain `major.minor.patch` without a suffix, because Patroni splits it at
//! the dots and Kubernetes uses it to detect features.
//!
//! The cluster version and the storage version are replicated state and are defined elsewhere.

/// The etcd version that quoin implements. It is reported wherever etcd reports its own version.
pub const ETCD_VERSION: &str = "3.7.1";

/// The oldest cluster version that this server can join.
pub const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// The version of quoin itself.
pub const QUOIN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The source commit, if `QUOIN_GIT_SHA` was set at build time.
pub const GIT_SHA: &str = match option_env!("QUOIN_GIT_SHA") {
    Some(sha) => sha,
    None => "Not provided",
};

/// The placeholder reported where etcd reports its Go version.
pub const GO_VERSION: &str = "none (Rust)";

/// Returns the operating system as a Go `GOOS` name.
pub fn go_os() -> &'static str {
    match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    }
}

/// Returns the CPU architecture as a Go `GOARCH` name.
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

/// Returns the output of `etcd --version`: etcd's four lines, followed by the quoin version.
pub fn text() -> String {
    let (os, arch) = (go_os(), go_arch());
    format!(
        "etcd Version: {ETCD_VERSION}\n\
         Git SHA: {GIT_SHA}\n\
         Go Version: {GO_VERSION}\n\
         Go OS/Arch: {os}/{arch}\n\
         quoin Version: {QUOIN_VERSION}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_output_has_etcd_format() {
        let text = text();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 5);
        assert_eq!(lines[0], "etcd Version: 3.7.1");
        assert!(lines[1].starts_with("Git SHA: "));
        assert!(lines[2].starts_with("Go Version: "));
        assert_eq!(lines[3], format!("Go OS/Arch: {}/{}", go_os(), go_arch()));
        assert_eq!(lines[4], format!("quoin Version: {QUOIN_VERSION}"));
    }

    #[test]
    fn the_version_is_three_integers() {
        let parts: Result<Vec<u32>, _> = ETCD_VERSION.split('.').map(str::parse).collect();
        assert_eq!(parts.expect("every part is an integer").len(), 3);
    }
}
