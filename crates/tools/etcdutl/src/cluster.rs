//! Builds the cluster configuration of a restored member from flags.
//!
//! Invariant: all members restored with the same `--initial-cluster` and token compute the same
//! member and cluster IDs, and these match etcd's.

use std::collections::BTreeMap;

use quoin_gocompat::Url;
use quoin_gocompat::quote;
use quoin_store::{Member, cluster_id, member_id};

/// The ID and membership of a restored cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RestoredCluster {
    pub(crate) id: u64,
    /// The ID of the member being restored.
    pub(crate) local: u64,
    /// All members, sorted by ID.
    pub(crate) members: Vec<Member>,
}

impl RestoredCluster {
    /// Parses an `--initial-cluster` value (`name=url,name=url`). `name` is the member being
    /// restored, and `peer_urls` are its advertised URLs.
    pub(crate) fn read(
        text: &str,
        token: &str,
        name: &str,
        peer_urls: &str,
    ) -> Result<Self, String> {
        let mut advertised = urls(peer_urls.split(','))?;
        advertised.sort();

        let map = url_map(text)?;
        let Some(own) = map.get(name) else {
            let name = quote(name.as_bytes());
            return Err(format!(
                "couldn't find local name {name} in the initial cluster configuration"
            ));
        };
        check_advertised(name, own, &advertised)?;
        check_duplicates(&map)?;

        let member = |(name, urls): (&String, &Vec<String>)| Member {
            id: member_id(urls, token, None),
            peer_urls: urls.clone(),
            name: name.clone(),
            ..Member::default()
        };
        let mut members: Vec<Member> = map.iter().map(member).collect();
        // The cluster ID is a hash of the member IDs in ascending order.
        members.sort_by_key(|member| member.id);

        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        let local = member_id(own, token, None);
        Ok(Self { id: cluster_id(&ids), local, members })
    }
}

/// Parses `name=url,name=url` into a map from name to sorted URLs. A repeated name adds a URL.
pub(crate) fn url_map(text: &str) -> Result<BTreeMap<String, Vec<String>>, String> {
    let mut map: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        // A name without `=` gets an empty URL, which then fails validation.
        let (name, url) = part.split_once('=').unwrap_or((part, ""));
        map.entry(name.trim().to_owned()).or_default().extend(urls([url].into_iter())?);
    }
    map.values_mut().for_each(|urls| urls.sort());
    Ok(map)
}

fn urls<'a>(texts: impl Iterator<Item = &'a str>) -> Result<Vec<String>, String> {
    texts.map(|text| Ok(Url::parse(text)?.to_string())).collect()
}

fn check_duplicates(map: &BTreeMap<String, Vec<String>>) -> Result<(), String> {
    let mut all: Vec<&String> = map.values().flatten().collect();
    let count = all.len();
    all.sort();
    all.dedup();
    if all.len() == count {
        return Ok(());
    }
    let pair = |(name, urls): (&String, &Vec<String>)| -> Vec<String> {
        urls.iter().map(|url| format!("{name}={url}")).collect()
    };
    let pairs: Vec<String> = map.iter().flat_map(pair).collect();
    Err(format!("initial cluster {} has duplicate url", pairs.join(",")))
}

/// Checks that the member's advertised URLs equal its URLs in `--initial-cluster`. Host names are
/// not resolved, because member IDs are derived from the URL strings.
fn check_advertised(name: &str, own: &[String], advertised: &[String]) -> Result<(), String> {
    if own == advertised {
        return Ok(());
    }
    let list: Vec<String> = own.iter().map(|url| format!("{name}={url}")).collect();
    let (list, advertised) = (list.join(","), advertised.join(","));
    Err(format!(
        "--initial-cluster has {list} but missing from --initial-advertise-peer-urls={advertised}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(cluster: &str, name: &str, peer_urls: &str) -> Result<RestoredCluster, String> {
        RestoredCluster::read(cluster, "etcd-cluster", name, peer_urls)
    }

    #[track_caller]
    fn assert_rejected(cluster: &str, name: &str, peer_urls: &str, expected: &str) {
        assert_eq!(read(cluster, name, peer_urls), Err(expected.to_owned()));
    }

    #[test]
    fn ids_match_etcd() {
        // The well-known IDs of etcd's default single-member cluster.
        let alone = "default=http://localhost:2380";
        let cluster = read(alone, "default", "http://localhost:2380").unwrap();
        assert_eq!((cluster.local, cluster.id), (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32));
        let [member] = cluster.members.as_slice() else { panic!("{cluster:?}") };
        assert_eq!((member.id, member.name.as_str()), (cluster.local, "default"));
    }

    #[test]
    fn every_member_computes_the_same_cluster() {
        let text = "b=http://h:2,a=http://h:1,b=http://g:2";
        let one = read(text, "a", "http://h:1").unwrap();
        let two = read(text, "b", "http://h:2,http://g:2").unwrap();
        assert_eq!((one.id, &one.members), (two.id, &two.members));
        assert_ne!(one.local, two.local);
        let urls = &one.members.iter().find(|member| member.name == "b").unwrap().peer_urls;
        assert_eq!(urls, &["http://g:2", "http://h:2"]);
    }

    #[test]
    fn error_messages_match_etcdutl() {
        let local = "http://localhost:2380";
        let missing = "couldn't find local name \"m1\" in the initial cluster configuration";
        assert_rejected("default=http://localhost:2380", "m1", local, missing);
        assert_rejected("", "m1", local, missing);
        let scheme = "URL scheme must be http, https, unix, or unixs:";
        assert_rejected("a=b", "a", local, &format!("{scheme} b"));
        assert_rejected("a=ftp://h:1", "a", local, &format!("{scheme} ftp://h:1"));
        assert_rejected("a", "a", local, &format!("{scheme} "));
        assert_rejected("a=http://h:1", "a", "x", &format!("{scheme} x"));
        assert_rejected("a=http://h:1/x", "a", local, "URL must not contain a path: http://h:1/x");
        let form = "URL address does not have the form \"host:port\": http://h";
        assert_rejected("a=http://h", "a", local, form);
        assert_rejected(
            "default=http://h:1,b=http://h:1",
            "b",
            "http://h:1",
            "initial cluster b=http://h:1,default=http://h:1 has duplicate url",
        );
        assert_rejected(
            "m1=http://10.0.0.1:2380",
            "m1",
            local,
            "--initial-cluster has m1=http://10.0.0.1:2380 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380",
        );
    }
}
