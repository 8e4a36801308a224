//! Generates man pages from the same command tables as the help.
//!
//! All text is escaped so that roff cannot interpret it as markup: backslashes everywhere, and dots
//! and single quotes at the start of a line.

use std::fmt::Write as _;

use crate::flags::Flag;
use crate::tree::{Command, HELP};
use crate::usage;

/// A builder for a section 1 man page, written from top to bottom.
#[derive(Debug)]
pub struct ManPage {
    text: String,
}

impl ManPage {
    /// Starts a page with the title line and the NAME and SYNOPSIS sections.
    pub fn new(program: &str, release: &str, short: &str, synopsis: &str) -> Self {
        let title = escape(&program.to_uppercase());
        let mut page = Self { text: format!(".TH {title} 1 \"\" \"{}\"\n", escape(release)) };
        page.heading("NAME");
        page.lines(&format!("{program} - {}", short.trim_end_matches('.')));
        page.heading("SYNOPSIS");
        page.lines(synopsis);
        page
    }

    /// Starts a page that documents every command and flag below `root`.
    pub fn of_commands<A>(root: &'static Command<A>, release: &str) -> Self {
        let synopsis = format!("{} [flags] command [arguments]", root.name);
        let mut page = Self::new(root.name, release, root.short, &synopsis);
        if !root.long.is_empty() {
            page.heading("DESCRIPTION");
            page.paragraphs(root.long);
        }
        page.heading("COMMANDS");
        page.commands(root);
        page.heading("OPTIONS");
        page.paragraphs("These flags apply to every command.");
        page.flags(root.shared_flags.iter().chain([&HELP]));
        page
    }

    /// Documents each leaf command below `root`, with all of its flags except the global ones.
    pub fn commands<A>(&mut self, root: &'static Command<A>) {
        let mut paths = vec![vec![root]];
        while let Some(path) = paths.pop() {
            let (command, above) =
                path.split_last().expect("a command path starts with the root command");
            // `paths` is a stack, so push in reverse to keep the declared order.
            let below = command.visible_subcommands().rev();
            paths.extend(below.map(|sub| [&path[..], &[sub]].concat()));
            if command.subcommands.is_empty() {
                let names: Vec<&str> = path.iter().map(|command| command.name).collect();
                let call = format!("{} {}", names.join(" "), command.arguments);
                self.group(call.trim_end());
                let long = if command.long.is_empty() { command.short } else { command.long };
                self.paragraphs(long);
                let groups = above.iter().skip(1).flat_map(|group| group.shared_flags);
                self.flags(groups.chain(command.shared_flags).chain(command.flags));
            }
        }
    }

    /// Starts a section.
    pub fn heading(&mut self, title: &str) {
        self.request("SH", title);
    }

    /// Starts a subsection.
    pub fn group(&mut self, title: &str) {
        self.request("SS", title);
    }

    /// Adds paragraphs separated by blank lines. A paragraph that contains an indented line is
    /// preformatted; `man` reflows all others.
    pub fn paragraphs(&mut self, text: &str) {
        for paragraph in text.split("\n\n").filter(|paragraph| !paragraph.trim().is_empty()) {
            self.text.push_str(".PP\n");
            let is_preformatted = paragraph.lines().any(|line| line.starts_with([' ', '\t']));
            if is_preformatted {
                self.text.push_str(".nf\n");
            }
            self.lines(paragraph.trim_matches('\n'));
            if is_preformatted {
                self.text.push_str(".fi\n");
            }
        }
    }

    /// Adds a definition list entry: `word` in bold, followed by `explanation`.
    pub fn item(&mut self, word: &str, explanation: &str) {
        writeln!(self.text, ".TP\n\\fB{}\\fR", escape(word)).ok();
        self.lines(explanation);
    }

    /// Returns the roff source of the page.
    pub fn finish(self) -> String {
        self.text
    }

    fn flags<'a>(&mut self, flags: impl Iterator<Item = &'a Flag>) {
        for flag in flags {
            let explanation = format!("{}{}", flag.help, usage::default_of(flag));
            self.item(usage::head(flag).trim_start(), &explanation);
        }
    }

    fn request(&mut self, name: &str, title: &str) {
        // roff escapes a quote in a quoted argument by doubling it.
        writeln!(self.text, ".{name} \"{}\"", escape(title).replace('"', "\"\"")).ok();
    }

    fn lines(&mut self, text: &str) {
        for line in text.lines() {
            let guard = if line.starts_with(['.', '\'']) { "\\&" } else { "" };
            writeln!(self.text, "{guard}{}", escape(line)).ok();
        }
    }
}

/// Escapes backslashes and dashes for roff. Unescaped dashes may render as Unicode hyphens, which
/// break flags that are copied into a terminal.
fn escape(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-")
}

#[cfg(test)]
mod tests {
    use super::*;

    static ROOT: Command<()> = Command {
        short: "Does things.",
        shared_flags: &[Flag::bool("hex", "bytes as digits")],
        subcommands: &[
            Command {
                subcommands: &[Command {
                    short: "Lists all",
                    flags: &[Flag::text("format", "form of the list")
                        .letter('f')
                        .with_default("short")],
                    ..Command::new("list", ())
                }],
                ..Command::new("member", ())
            },
            Command {
                arguments: "<key>",
                long: "Reads a \\key.\n\n  tool get 'a'\n'quoted'\n\n.hidden\n",
                ..Command::new("get", ())
            },
        ],
        ..Command::new("tool", ())
    };

    #[test]
    fn page_lists_all_commands_in_order() {
        let wanted = r#".TH TOOL 1 "" "quoin 1"
.SH "NAME"
tool \- Does things
.SH "SYNOPSIS"
tool [flags] command [arguments]
.SH "COMMANDS"
.SS "tool member list"
.PP
Lists all
.TP
\fB\-f, \-\-format string\fR
form of the list (default "short")
.SS "tool get <key>"
.PP
Reads a \ekey.
.PP
.nf
  tool get 'a'
\&'quoted'
.fi
.PP
\&.hidden
.SH "OPTIONS"
.PP
These flags apply to every command.
.TP
\fB\-\-hex\fR
bytes as digits
.TP
\fB\-h, \-\-help\fR
show this help
"#;
        assert_eq!(ManPage::of_commands(&ROOT, "quoin 1").finish(), wanted);
    }
}
