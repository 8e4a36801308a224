//! Pages for `man`, written from the tables from which the help is written.
//!
//! Nothing that a page says can be taken for a request of its language: backslashes are escaped,
//! and so are points and quotes at the beginning of a line.
//!
//! Not here: what a program says beside its commands and flags.

use std::fmt::Write as _;

use crate::flags::Flag;
use crate::tree::{Command, HELP};
use crate::usage;

/// A page of section 1, as it is written from top to bottom.
#[derive(Debug)]
pub struct Page {
    text: String,
}

impl Page {
    /// Begins the page of a program with its name, what it is, and how it is called.
    pub fn new(program: &str, release: &str, short: &str, synopsis: &str) -> Self {
        let title = escape(&program.to_uppercase());
        let mut page = Self { text: format!(".TH {title} 1 \"\" \"{}\"\n", escape(release)) };
        page.heading("NAME");
        page.lines(&format!("{program} - {}", short.trim_end_matches('.')));
        page.heading("SYNOPSIS");
        page.lines(synopsis);
        page
    }

    /// Begins the page of a program that has commands, and describes all of them and their flags.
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
        page.paragraphs("Every command has these flags, too.");
        page.flags(root.shared_flags.iter().chain([&HELP]));
        page
    }

    /// Describes the commands below `root` that do something, and the flags that only they have.
    pub fn commands<A>(&mut self, root: &'static Command<A>) {
        let mut paths = vec![vec![root]];
        while let Some(path) = paths.pop() {
            let (command, above) = path.split_last().expect("a path begins with the program");
            // The last one is the next to be described.
            let below = command.subcommands.iter().rev();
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

    /// Begins a section.
    pub fn heading(&mut self, title: &str) {
        self.request("SH", title);
    }

    /// Begins a part of a section.
    pub fn group(&mut self, title: &str) {
        self.request("SS", title);
    }

    /// Adds paragraphs, which are divided by empty lines. One with indented lines stays laid out as
    /// it is, all others are filled.
    pub fn paragraphs(&mut self, text: &str) {
        for paragraph in text.split("\n\n").filter(|paragraph| !paragraph.trim().is_empty()) {
            self.text.push_str(".PP\n");
            let is_laid_out = paragraph.lines().any(|line| line.starts_with([' ', '\t']));
            if is_laid_out {
                self.text.push_str(".nf\n");
            }
            self.lines(paragraph.trim_matches('\n'));
            if is_laid_out {
                self.text.push_str(".fi\n");
            }
        }
    }

    /// Adds a word with its explanation.
    pub fn item(&mut self, word: &str, explanation: &str) {
        writeln!(self.text, ".TP\n\\fB{}\\fR", escape(word)).ok();
        self.lines(explanation);
    }

    /// Returns the page.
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
        // A quote within quotes is written twice.
        writeln!(self.text, ".{name} \"{}\"", escape(title).replace('"', "\"\"")).ok();
    }

    fn lines(&mut self, text: &str) {
        for line in text.lines() {
            let guard = if line.starts_with(['.', '\'']) { "\\&" } else { "" };
            writeln!(self.text, "{guard}{}", escape(line)).ok();
        }
    }
}

/// Writes dashes so that they can be copied into a terminal.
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
                    flags: &[Flag::text("format", "form of the list").letter('f').or("short")],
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
    fn a_page_has_all_commands_in_order() {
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
Every command has these flags, too.
.TP
\fB\-\-hex\fR
bytes as digits
.TP
\fB\-h, \-\-help\fR
show this help
"#;
        assert_eq!(Page::of_commands(&ROOT, "quoin 1").finish(), wanted);
    }
}
