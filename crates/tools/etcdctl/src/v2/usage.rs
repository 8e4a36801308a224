//! Formats the help of v2 mode in the layout of etcd's v2 tool.

use quoin_cli::flags::{Flag, FlagKind};
use quoin_cli::tree::HELP;

use super::table::{V2Command, VERSION, Verb};

/// The etcd release that v2 mode emulates.
pub(super) const ETCD_VERSION: &str = "3.4.23";

/// Returns the top-level help. A group's `help` subcommand also uses this layout.
pub(super) fn program(path: &[&'static V2Command]) -> String {
    let (name, command) = last(path);
    let flags = flags(path);
    let mut text = format!("NAME:\n   {name} - {}\n\n", command.short);
    text += &format!(
        "USAGE:\n   {name} [global options] command [command options] [arguments...]\n\n\
         VERSION:\n   {ETCD_VERSION}\n\nCOMMANDS:\n{}\nGLOBAL OPTIONS:\n{}",
        commands(command),
        lines(&flags.iter().map(|flag| row(flag)).collect::<Vec<_>>()),
    );
    text
}

/// Returns the help of a command group.
pub(super) fn group(path: &[&'static V2Command]) -> String {
    let (name, command) = last(path);
    let flags: Vec<_> = flags(path).into_iter().map(row).collect();
    format!(
        "NAME:\n   {name} - {}\n\nUSAGE:\n   {name} command [command options] [arguments...]\n\n\
         COMMANDS:\n{}\nOPTIONS:\n{}   \n",
        command.short,
        commands(command),
        lines(&flags)
    )
}

/// Returns the help of a command that has no subcommands.
pub(super) fn command(path: &[&'static V2Command]) -> String {
    let (name, command) = last(path);
    let rows: Vec<_> = command.flags.iter().map(row).collect();
    let options = if rows.is_empty() { "" } else { " [command options]" };
    let arguments = if command.arguments.is_empty() { "[arguments...]" } else { command.arguments };
    let mut text =
        format!("NAME:\n   {name} - {}\n\nUSAGE:\n   {name}{options} {arguments}\n", command.short);
    if !command.long.is_empty() {
        text += &format!("\nDESCRIPTION:\n   {}\n", command.long);
    }
    if !rows.is_empty() {
        text += &format!("\nOPTIONS:\n{}   \n", lines(&rows));
    }
    text
}

fn last(path: &[&'static V2Command]) -> (String, &'static V2Command) {
    let names: Vec<&str> = path.iter().map(|command| command.name).collect();
    (names.join(" "), path.last().expect("a command path starts with the root command"))
}

/// Returns the flags that may precede a subcommand of the last command of `path`.
pub(super) fn flags(path: &[&'static V2Command]) -> Vec<&'static Flag> {
    let shared = path.last().into_iter().flat_map(|command| command.shared_flags);
    let version = (path.len() == 1).then_some(&VERSION);
    shared.chain([&HELP]).chain(version).collect()
}

fn commands(command: &V2Command) -> String {
    let listed = command.subcommands.iter();
    // Groups accept the `help` subcommand, but only the root command lists it.
    let listed = listed.filter(|sub| sub.action != Verb::Help || !command.shared_flags.is_empty());
    let name = |sub: &V2Command| match sub.action {
        Verb::Help => "help, h".to_owned(),
        _ => sub.name.to_owned(),
    };
    lines(&listed.map(|sub| (name(sub), sub.short.to_owned())).collect::<Vec<_>>())
}

/// Returns the two help columns of a flag: its names and its description.
fn row(flag: &Flag) -> (String, String) {
    let value = if flag.kind == FlagKind::Bool { "" } else { " value" };
    let mut names = vec![flag.name.to_owned()];
    names.extend(flag.letter.map(String::from));
    names.extend((!flag.alias.is_empty()).then(|| flag.alias.to_owned()));
    let dashed = |name: &String| {
        let dashes = if name.len() == 1 { "-" } else { "--" };
        format!("{dashes}{name}{value}")
    };
    let names: Vec<String> = names.iter().map(dashed).collect();
    let default = match (flag.kind, flag.default) {
        (FlagKind::Bool | FlagKind::List, _) | (_, "") => String::new(),
        (FlagKind::Text, default) => format!(" (default: {default:?})"),
        (FlagKind::Int | FlagKind::Duration, default) => format!(" (default: {default})"),
    };
    (names.join(", "), format!("{}{default}", flag.help))
}

/// Formats name and description pairs as two aligned columns.
fn lines(rows: &[(String, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    rows.iter().map(|(name, help)| format!("   {name:width$}  {help}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::super::table::ROOT;
    use super::*;

    fn find(name: &str) -> &'static V2Command {
        ROOT.subcommands.iter().find(|command| command.name == name).unwrap()
    }

    #[test]
    fn command_help_shows_usage_and_flags() {
        let expected = "NAME:\n   etcdctl get - Shows the value of a key\n\n\
                        USAGE:\n   etcdctl get [command options] <key>\n\n\
                        OPTIONS:\n   --sort        sort the keys by name\n   \
                        --quorum, -q  read through a quorum\n   \n";
        assert_eq!(command(&[&ROOT, find("get")]), expected);
    }

    #[test]
    fn group_help_lists_subcommands() {
        let text = group(&[&ROOT, find("auth")]);
        assert!(text.contains("COMMANDS:\n   enable   Enables authentication\n"), "{text}");
        assert!(text.ends_with("OPTIONS:\n   --help, -h  show this help\n   \n"), "{text}");
        let text = program(&[&ROOT]);
        assert!(text.contains("\n   help, h         Shows the list of commands"), "{text}");
        assert!(
            text.ends_with("\n   --version, -v                    show the version\n"),
            "{text}"
        );
    }
}
