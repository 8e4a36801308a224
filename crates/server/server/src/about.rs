//! The `etcd manual` and `etcd completion SHELL` subcommands, which generate the man page and shell
//! completion scripts from the tables of settings and subcommands.
//!
//! See `quoin-config` for `--help`, and `quoin-cli` for the output formats.

use std::process::ExitCode;

use quoin_cli::completion::{self, CompletionEntry, script};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag};
use quoin_cli::manual::ManPage;
use quoin_cli::output;
use quoin_config as config;

const PROGRAM: &str = "etcd";
const RELEASE: &str = concat!("quoin ", env!("CARGO_PKG_VERSION"));

/// The flags that are not in the settings table.
const EXTRA_FLAGS: [Flag; 4] = [
    Flag::bool("check-config", "check the configuration and exit"),
    Flag::text("config-file", "path of the configuration file"),
    Flag::bool("version", "print the version and exit"),
    Flag::bool("help", "print all flags and exit"),
];

/// Prints the man page.
pub(crate) fn manual() -> ExitCode {
    print(&page())
}

/// Prints the completion script for the shell named in `arguments`.
pub(crate) fn completion(arguments: &[Argument]) -> ExitCode {
    let script = match arguments {
        [shell] => completions(shell),
        _ => None,
    };
    let Some(script) = script else {
        let usage = format!("Usage:\n  {PROGRAM} completion {}\n", completion::SHELLS);
        return Exit::line(usage).report();
    };

    print(&script)
}

fn print(text: &str) -> ExitCode {
    match output::print(text) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => exit.report(),
    }
}

fn page() -> String {
    let short = "a member of a distributed key-value store";
    let mut page = ManPage::new(PROGRAM, RELEASE, short, "etcd [flags]");

    page.heading("DESCRIPTION");
    page.paragraphs(config::USAGE.trim_start_matches("Usage:"));

    page.heading("OPTIONS");
    let mut group = "";
    for setting in config::flag_descriptions() {
        if setting.group != group {
            group = setting.group;
            page.group(group);
        }
        page.item(&format!("--{} '{}'", setting.flag, setting.default), setting.help);
    }

    page.heading("COMMANDS");
    #[cfg(feature = "proxies")]
    page.commands(&quoin_proxy::tcp::ROOT);
    #[cfg(feature = "proxies")]
    page.commands(&quoin_proxy::grpc::ROOT);
    page.commands(&quoin_witness::ROOT);

    page.heading("ENVIRONMENT");
    page.paragraphs(
        "Each flag can also be set by an environment variable: ETCD_ followed by the \
         flag name in upper case with underscores, such as ETCD_DATA_DIR. Setting both a \
         flag and its variable is an error.",
    );

    page.heading("SEE ALSO");
    page.paragraphs("etcdctl(1), etcdutl(1)");
    page.finish()
}

fn completions(shell: &[u8]) -> Option<String> {
    let flag = |setting: config::FlagDescription| {
        let new = if setting.is_bool { Flag::bool } else { Flag::text };
        new(setting.flag, setting.help)
    };
    let settings: Vec<Flag> = config::flag_descriptions().map(flag).chain(EXTRA_FLAGS).collect();

    // Each subcommand has its own root row for `etcd`. Keep only the subcommands of those rows.
    let mut below = Vec::new();
    #[cfg(feature = "proxies")]
    below.extend(completion::rows(&quoin_proxy::tcp::ROOT));
    #[cfg(feature = "proxies")]
    below.extend(completion::rows(&quoin_proxy::grpc::ROOT));
    below.extend(completion::rows(&quoin_witness::ROOT));
    let (roots, below): (Vec<CompletionEntry<'_>>, Vec<CompletionEntry<'_>>) =
        below.into_iter().partition(|row| row.called.is_empty());
    let subcommands = roots.into_iter().flat_map(|root| root.subcommands).collect();

    let mut rows = vec![CompletionEntry {
        called: String::new(),
        subcommands,
        flags: settings.iter().collect(),
    }];
    rows.extend(below);
    script(PROGRAM, shell, &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn man_page_lists_settings_and_subcommands() {
        let page = page();
        for wanted in [
            "\n\\fB\\-\\-data\\-dir ''\\fR\n",
            "\n.SS \"etcd gateway start\"\n",
            "\n.SS \"etcd grpc\\-proxy start\"\n",
            "\n.SS \"etcd witness\"\n",
        ] {
            assert!(page.contains(wanted), "{wanted:?} is missing");
        }
    }

    #[test]
    fn completion_covers_settings_and_subcommands() {
        let script = completions(b"bash").expect("bash is supported");
        assert!(script.contains("'') words='gateway grpc-proxy witness --name "), "{script}");
        assert!(script.contains("' gateway start') words='--listen-addr "), "{script}");
        assert_eq!(completions(b"csh"), None);
    }
}
