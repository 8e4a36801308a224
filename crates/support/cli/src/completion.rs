//! Generates shell completion scripts for command names, flag names and files.
//!
//! The scripts embed the whole command tree. In every script, `called` holds the command path
//! matched so far, with a space before each word.
//!
//! See `values` for programs that also complete their arguments.

mod values;

use std::fmt::Write as _;

use crate::exit::Exit;
use crate::flags::{Argument, Flag, FlagKind};
use crate::tree::{Command, flags_of};
use crate::{output, usage};

/// The argument synopsis of the `completion` command.
pub const SHELLS: &str = "[bash|zsh|fish|powershell]";

/// The name of the hidden command with which a program completes its arguments.
pub const VALUES_COMMAND: &str = "__complete";

/// Prints the completion script for the shell named in `arguments`. `path` is the command path of
/// the `completion` command, starting at the root.
///
/// # Errors
/// Fails if `arguments` is not exactly one supported shell, or if writing to stdout fails.
pub fn run<A>(path: &[&'static Command<A>], arguments: &[Argument]) -> Result<(), Exit> {
    let root = path.first().expect("a command path starts with the root command");
    let usage_error = |message: String| Exit::usage(&message, &usage::usage(path));
    let [shell] = arguments else {
        return Err(usage_error(format!("accepts 1 arg(s), received {}", arguments.len())));
    };
    let Some(mut script) = script(root.name, shell, &rows(root)) else {
        let names: Vec<&str> = path.iter().map(|command| command.name).collect();
        let (other, names) = (String::from_utf8_lossy(shell), names.join(" "));
        return Err(usage_error(format!("invalid argument {other:?} for {names:?}")));
    };
    if root.subcommands.iter().any(|command| command.name == VALUES_COMMAND) {
        script += &values::script(root.name, shell);
    }
    output::print(&script)
}

/// Returns the completion script for `shell`, or `None` if the shell is unsupported.
///
/// `rows` must start with the root command and contain at least one other command.
pub fn script(program: &str, shell: &[u8], rows: &[CompletionEntry<'_>]) -> Option<String> {
    Some(match shell {
        b"bash" => bash(program, rows),
        // zsh runs bash completion scripts through `bashcompinit`.
        b"zsh" => format!(
            "autoload -U +X compinit && compinit\nautoload -U +X bashcompinit && bashcompinit\n{}",
            bash(program, rows)
        ),
        b"fish" => fish(program, rows),
        b"powershell" => powershell(program, rows),
        _ => return None,
    })
}

/// The completion candidates of one command.
#[derive(Debug)]
pub struct CompletionEntry<'a> {
    /// The command path without the program name, with a space before each word.
    pub called: String,
    /// The name and one-line help of each subcommand.
    pub subcommands: Vec<(&'static str, &'static str)>,
    /// The flags that the command accepts, including inherited flags.
    pub flags: Vec<&'a Flag>,
}

impl CompletionEntry<'_> {
    fn words(&self) -> Vec<String> {
        let names = self.subcommands.iter().map(|(name, _)| (*name).to_owned());
        names.chain(self.flags.iter().map(|flag| format!("--{}", flag.name))).collect()
    }
}

/// Returns one row for `root` and for each command below it, sorted by command path.
pub fn rows<A>(root: &'static Command<A>) -> Vec<CompletionEntry<'static>> {
    let mut rows = Vec::new();
    let mut paths = vec![vec![root]];
    while let Some(path) = paths.pop() {
        let command = path.last().expect("a command path starts with the root command");
        let subcommands = || command.visible_subcommands();
        rows.push(CompletionEntry {
            called: path[1..].iter().map(|command| format!(" {}", command.name)).collect(),
            subcommands: subcommands().map(|sub| (sub.name, sub.short)).collect(),
            flags: flags_of(&path),
        });
        paths.extend(subcommands().map(|sub| [&path[..], &[sub]].concat()));
    }
    rows.sort_by(|a, b| a.called.cmp(&b.called));
    rows
}

/// Returns a shell `case` pattern that matches every command path except the root.
fn commands(rows: &[CompletionEntry<'_>], separator: &str) -> String {
    let called: Vec<String> = rows[1..].iter().map(|row| format!("'{}'", row.called)).collect();
    called.join(separator)
}

fn bash(program: &str, rows: &[CompletionEntry<'_>]) -> String {
    let case = |row: &CompletionEntry<'_>| {
        format!("    '{}') words='{}' ;;\n", row.called, row.words().join(" "))
    };
    let (commands, cases) = (commands(rows, "|"), rows.iter().map(case).collect::<String>());
    format!(
        "_{program}() {{
  local called='' words='' word
  for word in \"${{COMP_WORDS[@]:1:$((COMP_CWORD-1))}}\"; do
    case \"$called $word\" in
    {commands}) called=\"$called $word\" ;;
    esac
  done
  case \"$called\" in
{cases}  esac
  COMPREPLY=($(compgen -W \"$words\" -- \"${{COMP_WORDS[COMP_CWORD]}}\"))
}}
complete -o default -F _{program} {program}
"
    )
}

fn fish(program: &str, rows: &[CompletionEntry<'_>]) -> String {
    let mut text = format!(
        "function __{program}_called
    set -l called ''
    for word in (commandline -opc)[2..-1]
        switch \"$called $word\"
            case {}
                set called \"$called $word\"
        end
    end
    test \"$called\" = \"$argv[1]\"
end
",
        commands(rows, " ")
    );

    // In a single-quoted fish string, quotes and backslashes need a backslash escape.
    let help = |help: &str| help.replace('\\', "\\\\").replace('\'', "\\'");
    for CompletionEntry { called, subcommands, flags } in rows {
        let begin = format!("complete -c {program} -n \"__{program}_called '{called}'\"");
        for (name, short) in subcommands {
            writeln!(text, "{begin} -f -a {name} -d '{}'", help(short)).ok();
        }
        for flag in flags {
            let letter = flag.letter.map_or_else(String::new, |letter| format!(" -s {letter}"));
            let value = if flag.kind == FlagKind::Bool { "" } else { " -r" };
            writeln!(text, "{begin}{letter} -l {}{value} -d '{}'", flag.name, help(flag.help)).ok();
        }
    }
    text
}

fn powershell(program: &str, rows: &[CompletionEntry<'_>]) -> String {
    let row = |row: &CompletionEntry<'_>| {
        let words: Vec<String> = row.words().iter().map(|word| format!("'{word}'")).collect();
        format!("        '{}' = {}\n", row.called, words.join(", "))
    };
    let rows: String = rows.iter().map(row).collect();
    format!(
        "Register-ArgumentCompleter -Native -CommandName '{program}' -ScriptBlock {{
    param($wordToComplete, $commandAst, $cursorPosition)
    $words = @{{
{rows}    }}
    $called = ''
    foreach ($element in $commandAst.CommandElements | Select-Object -Skip 1) {{
        if ($words.ContainsKey(\"$called $element\")) {{ $called = \"$called $element\" }}
    }}
    $words[$called] | Where-Object {{ $_ -like \"$wordToComplete*\" }} | ForEach-Object {{
        [System.Management.Automation.CompletionResult]::new($_, $_, 'ParameterValue', $_)
    }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    static ROOT: Command<()> = Command {
        shared_flags: &[Flag::bool("hex", "")],
        subcommands: &[
            Command {
                subcommands: &[Command::new("list", ()), Command::new("add", ())],
                ..Command::new("member", ())
            },
            Command { flags: &[Flag::text("rev", "")], ..Command::new("get", ()) },
        ],
        ..Command::new("tool", ())
    };

    /// Returns the completions that bash offers for the last of `words`.
    fn completions(words: &[&str]) -> String {
        let line: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
        let script = format!(
            "{}\nCOMP_WORDS=({}); COMP_CWORD={}; _tool; echo \"${{COMPREPLY[*]}}\"",
            bash("tool", &rows(&ROOT)),
            line.join(" "),
            words.len() - 1
        );
        let output = std::process::Command::new("bash").args(["-c", &script]).output();
        String::from_utf8(output.expect("bash is installed").stdout).expect("completions are UTF-8")
    }

    #[test]
    fn bash_completes_commands_and_flags() {
        assert_eq!(completions(&["tool", ""]), "member get --hex --help\n");
        assert_eq!(completions(&["tool", "m"]), "member\n");
        assert_eq!(completions(&["tool", "--hex", "member", "l"]), "list\n");
        assert_eq!(completions(&["tool", "get", "key", "--"]), "--hex --rev --help\n");
    }
}
