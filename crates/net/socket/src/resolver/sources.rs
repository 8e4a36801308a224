//! Decides where a name is looked up, and in which order.

/// A source of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameSource {
    /// `/etc/hosts`.
    Files,
    Dns,
    /// The C library, for its other modules, such as mDNS or LDAP.
    System,
}

/// Returns the sources for `host`, given the text of `/etc/nsswitch.conf`.
pub(super) fn of_host(host: &str, nsswitch: &str) -> Vec<NameSource> {
    // Only the C library parses `127.1` and `fe80::1%eth0`.
    let is_short_address = host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if is_short_address || host.contains(':') { vec![NameSource::System] } else { listed(nsswitch) }
}

/// Returns the sources in the order of the `hosts` line. The hosts file and DNS are always among
/// them, because a static program cannot load the modules that would replace them.
pub(super) fn listed(nsswitch: &str) -> Vec<NameSource> {
    let line = nsswitch.lines().find_map(|line| line.trim_start().strip_prefix("hosts:"));
    let line = line.unwrap_or_default().split('#').next().unwrap_or_default();
    // Conditions such as `[NOTFOUND=return]` are ignored.
    let modules = line.split_whitespace().filter(|word| !word.contains(['[', '=', ']']));
    let listed = modules.filter_map(|module| match module {
        "files" => Some(NameSource::Files),
        "dns" => Some(NameSource::Dns),
        _ => cfg!(target_env = "gnu").then_some(NameSource::System),
    });

    let first = quoin_platform::has_own_resolver().then_some(NameSource::System);
    let mut sources = Vec::new();
    for source in first.into_iter().chain(listed).chain([NameSource::Files, NameSource::Dns]) {
        if !sources.contains(&source) {
            sources.push(source);
        }
    }
    sources
}
