//! `--config-file`: takes the flags that a command lacks from a member's configuration file.
//!
//! The server's parser reads the file, so both agree on keys, defaults and errors.
//!
//! Invariants:
//! - A flag on the command line overrides the file. The environment is not read.
//! - Nothing is guessed. A wrong directory or member list would start an empty or a split cluster,
//!   so the command fails and names the flag if the file does not determine a value.

use std::collections::BTreeSet;
use std::path::Path;

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::output;
use quoin_config::{Config, EarlyExit, url_strings};
use quoin_gocompat::{one_line, read_file};
use quoin_log::LogValue;
use quoin_store::{Member, Membership};

use crate::action::UtlInvocation;
use crate::cluster::{RestoredCluster, url_map};
use crate::files::parent_of;

pub(crate) const CONFIG_FILE: Flag =
    Flag::text("config-file", "the member's configuration file, for the flags that are not set");

/// The largest file that is read.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Returns the invocation with the flags that its `--config-file` implies, if it has one.
pub(crate) fn complete(invocation: &UtlInvocation) -> Result<UtlInvocation, Exit> {
    let mut flags = invocation.flags.clone();
    if flags.is_set(CONFIG_FILE.name) {
        let path = flags.text(CONFIG_FILE.name);
        let invalid = |reason| Exit::bad_arguments(format!("--config-file {path}: {reason}"));
        let settings = implied(&path, &flags).map_err(invalid)?;

        for flag in invocation.path.last().map_or(&[][..], |command| command.flags) {
            let setting = settings.iter().find(|(name, _)| *name == flag.name);
            if let Some((_, value)) = setting.filter(|_| !flags.is_set(flag.name)) {
                flags.set(flag, value).map_err(invalid)?;
            }
        }
    }
    Ok(UtlInvocation::new(invocation.path.clone(), flags, invocation.arguments.clone()))
}

/// Returns whether the members of a restore come from the file. Call this before [`complete`].
pub(crate) fn supplies_members(flags: &FlagValues) -> bool {
    flags.is_set(CONFIG_FILE.name) && !flags.is_set("initial-cluster")
}

/// Compares the `new` members with the `old` voters. Nothing updates a file's `initial-cluster`
/// when members come and go, so the files of one cluster may disagree.
///
/// Fails if the file lists only some of the voters, as that of a founder does. The hosts would then
/// restore separate clusters. Other changes get a warning.
pub(crate) fn check_members(
    old: &Membership,
    new: &[Member],
    is_from_file: bool,
) -> Result<(), String> {
    // An added member has no name until it has started.
    let voters = old.members().filter(|member| !member.is_learner && !member.name.is_empty());
    let old: BTreeSet<&str> = voters.map(|member| member.name.as_str()).collect();
    let new: BTreeSet<&str> = new.iter().map(|member| member.name.as_str()).collect();
    if old.is_empty() || old == new {
        return Ok(());
    }

    let is_partial = is_from_file && new.is_subset(&old);
    let [old, new] = [old, new].map(|names| one_line(Vec::from_iter(names).join(", ").as_bytes()));
    if is_partial {
        return Err(format!(
            "the old cluster's voters are {old}, but the file lists only {new}; restore every host \
             with the same --initial-cluster"
        ));
    }
    output::eprint(&format!(
        "Warning: the old cluster's voters are {old}, and the new one's are {new}. Every host must \
         restore with the same initial-cluster.\n"
    ));
    Ok(())
}

/// Returns the values that the file gives to the flags, by name.
fn implied(path: &str, flags: &FlagValues) -> Result<Vec<(&'static str, String)>, String> {
    let mut config = parse(path)?;
    let lists_members = config.initial_cluster != Config::default().initial_cluster;
    let has_discovery = config.uses_v3_discovery() || !config.discovery_srv.is_empty();
    let finds_members = has_discovery || config.autopilot_size > 0 && !lists_members;
    // The server may advertise its default host. Only a one-member cluster can rely on that.
    config.apply_derived_defaults(Ok(String::new()));

    let mut settings = Vec::new();
    if flags.defines("data-dir") {
        settings.extend(directories(path, &config, flags)?);
    }
    if flags.defines("initial-cluster") {
        if finds_members && !flags.is_set("initial-cluster") {
            return Err("the file does not list the members; pass --initial-cluster".to_owned());
        }
        settings.extend(membership(&config, flags)?);
    }

    if flags.defines("from") && !flags.is_set("from") && config.backup_to.is_empty() {
        return Err("the file has no backup-to; pass --from".to_owned());
    }
    // The key belongs to the file's backup, and another backup may have none.
    if flags.defines("from") && !config.backup_to.is_empty() {
        let is_own = !flags.is_set("from") || flags.text("from") == config.backup_to;
        if is_own && !flags.is_set("key-file") {
            check_unambiguous(path, "key-file", &config.backup_key_file)?;
            settings.push(("key-file", config.backup_key_file));
        }
        settings.push(("from", config.backup_to));
    }
    Ok(settings)
}

fn parse(path: &str) -> Result<Config, String> {
    if path.is_empty() {
        return Err("the path is empty".to_owned());
    }
    let args = ["etcd", "--config-file", path].map(str::to_owned);
    let parsed = Config::parse(&args, &[], |path| read_file(path, FILE_BYTES_MAX));
    let parsed = parsed.map_err(|exit| reason(&exit))?;

    // With a misspelled `data-dir`, the command would use the default directory.
    match parsed.data_typos.first() {
        Some(typo) => Err(typo.message.clone()),
        None => Ok(parsed.config),
    }
}

/// Returns why the server rejects a file.
fn reason(exit: &EarlyExit) -> String {
    let mut fields = exit.notes.configured.iter().flat_map(|record| &record.fields);
    match fields.rfind(|(name, _)| *name == "error") {
        Some((_, LogValue::Text(reason))) => reason.to_string(),
        Some(_) | None => exit.stderr.trim_end().to_owned(),
    }
}

fn directories(
    path: &str,
    config: &Config,
    flags: &FlagValues,
) -> Result<Vec<(&'static str, String)>, String> {
    let is_elsewhere = flags.is_set("data-dir")
        && Path::new(&flags.text("data-dir")) != Path::new(&config.data_dir);
    // The command would otherwise combine another directory with the member's own log.
    if is_elsewhere && !config.wal_dir.is_empty() && !flags.is_set("wal-dir") {
        return Err("the file sets wal-dir, so --data-dir needs --wal-dir too".to_owned());
    }

    let settings = vec![("data-dir", config.data_dir.clone()), ("wal-dir", config.wal_dir.clone())];
    for (flag, value) in settings.iter().filter(|(flag, _)| !flags.is_set(flag)) {
        check_unambiguous(path, flag, value)?;
    }
    Ok(settings)
}

/// Rejects a relative path unless the command runs in the file's directory. The server resolves it
/// against its own working directory, which the file does not name.
fn check_unambiguous(file: &str, flag: &str, value: &str) -> Result<(), String> {
    let dir = parent_of(Path::new(file));
    let is_here = dir.canonicalize().ok() == Path::new(".").canonicalize().ok();
    if value.is_empty() || Path::new(value).is_absolute() || is_here {
        return Ok(());
    }
    Err(format!(
        "{value:?} is relative to the member's working directory; if that is {}, run this command \
         there, and otherwise pass --{flag}",
        dir.display()
    ))
}

fn membership(config: &Config, flags: &FlagValues) -> Result<Vec<(&'static str, String)>, String> {
    let chosen = |flag, default: &String| flags.typed(flag).unwrap_or_else(|| default.clone());
    let name = chosen("name", &config.name);
    let cluster = chosen("initial-cluster", &config.initial_cluster);
    let Some(peer_urls) = url_map(&cluster)?.remove(&name).map(|urls| urls.join(",")) else {
        return Err(format!("initial-cluster has no member {name:?}"));
    };

    // After `member update`, the file's list may still have the old URL.
    let advertised = &config.initial_advertise_peer_urls;
    let is_overridden = ["name", "initial-cluster", "initial-advertise-peer-urls"]
        .iter()
        .any(|flag| flags.is_set(flag));
    if !is_overridden && *advertised != Config::default().initial_advertise_peer_urls {
        let checked =
            RestoredCluster::read(&cluster, "", &name, &url_strings(advertised).join(","));
        checked
            .map_err(|reason| format!("{reason}; correct the file, or pass --initial-cluster"))?;
    }

    Ok(vec![
        ("name", name),
        ("initial-cluster", cluster),
        ("initial-cluster-token", config.initial_cluster_token.clone()),
        ("initial-advertise-peer-urls", peer_urls),
    ])
}
