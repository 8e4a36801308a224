//! Looks up names and addresses in the text of `/etc/hosts`.

use std::net::{IpAddr, SocketAddr};
use std::str::SplitWhitespace;

use super::addresses::parse_address;

/// The text of a hosts file.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostsFile<'a>(pub(super) &'a str);

impl<'a> HostsFile<'a> {
    /// Returns the addresses of all lines that have `host`. Case and a final dot do not matter.
    pub(super) fn addresses(self, host: &str) -> Vec<SocketAddr> {
        let host = host.trim_end_matches('.');
        let is_host = |name: &str| name.trim_end_matches('.').eq_ignore_ascii_case(host);
        let matching = self.entries().filter(|(_, names)| names.clone().any(is_host));
        matching.filter_map(|(address, _)| parse_address(address, 0)).collect()
    }

    /// Returns the names of all lines that have `address`.
    pub(super) fn names(self, address: IpAddr) -> Vec<String> {
        let is_address = |text| parse_address(text, 0).is_some_and(|it| it.ip() == address);
        let matching = self.entries().filter(|(listed, _)| is_address(listed));
        matching.flat_map(|(_, names)| names).map(str::to_owned).collect()
    }

    fn entries(self) -> impl Iterator<Item = (&'a str, SplitWhitespace<'a>)> {
        self.0.lines().filter_map(|line| {
            let mut words = line.split('#').next()?.split_whitespace();
            Some((words.next()?, words))
        })
    }
}
