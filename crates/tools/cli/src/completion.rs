//! Scripts by which shells complete command lines: names of commands and flags, and files.
//!
//! A script is made from the commands themselves and knows all of them; nothing is asked of the
//! program while a user types.
//!
//! In all scripts, `called` is the command found so far, each of its words after a space.

use std::fmt::Write as _;

use crate::exit::Exit;
use crate::flags::{Argument, Flag, Kind};
use crate::tree::{Command, flags_of};
use crate::{output, usage};

/// What follows the name of the command in the line that shows how to use it.
pub const SHELLS: &str = "[bash|zsh|fish|powershell]";

/// Writes the script for the shell that the arguments of the command `path` name.
///
/// # Errors
/// If they name none, or standard output cannot be written.
pub fn run<A>(path: &[&'static Command<A>], arguments: &[Argument]) -> Result<(), Exit> {
    let root = path.first().expect("a path begins with the program");
    let refused = |message: String| Exit::usage(&message, &usage::usage(path));
    let [shell] = arguments else {
        return Err(refused(format!("accepts 1 arg(s), received {}", arguments.len())));
    };
    let Some(script) = script(root.name, shell, &rows(root)) else {
        let names: Vec<&str> = path.iter().map(|command| command.name).collect();
        let (other, names) = (String::from_utf8_lossy(shell), names.join(" "));
        return Err(refused(format!("invalid argument {other:?} for {names:?}")));
    };
    output::print(&script)
}

/// Returns the script for a shell, or none if there is none for it. The first row is that of the
/// program itself, and others follow it.
pub fn script(program: &str, shell: &[u8], rows: &[Row<'_>]) -> Option<String> {
    Some(match shell {
        b"bash" => bash(program, rows),
        // zsh takes the scripts of bash when it is told so.
        b"zsh" => format!(
            "autoload -U +X compinit && compinit\nautoload -U +X bashcompinit && bashcompinit\n{}",
            bash(program, rows)
        ),
        b"fish" => fish(program, rows),
        b"powershell" => powershell(program, rows),
        _ => return None,
    })
}

/// A command, and what may follow it.
#[derive(Debug)]
pub struct Row<'a> {
    /// Its words, each after a space.
    pub called: String,
    /// Names and help of its subcommands.
    pub subcommands: Vec<(&'static str, &'static str)>,
    /// The flags that it understands.
    pub flags: Vec<&'a Flag>,
}

impl Row<'_> {
    fn words(&self) -> Vec<String> {
        let names = self.subcommands.iter().map(|(name, _)| (*name).to_owned());
        names.chain(self.flags.iter().map(|flag| format!("--{}", flag.name))).collect()
    }
}

/// Returns the program and all its commands.
pub fn rows<A>(root: &'static Command<A>) -> Vec<Row<'static>> {
    let mut rows = Vec::new();
    let mut paths = vec![vec![root]];
    while let Some(path) = paths.pop() {
        let command = path.last().expect("a path begins with the program");
        let subcommands = || command.subcommands.iter();
        rows.push(Row {
            called: path[1..].iter().map(|command| format!(" {}", command.name)).collect(),
            subcommands: subcommands().map(|sub| (sub.name, sub.short)).collect(),
            flags: flags_of(&path),
        });
        paths.extend(subcommands().map(|sub| [&path[..], &[sub]].concat()));
    }
    rows.sort_by(|a, b| a.called.cmp(&b.called));
    rows
}

/// The pattern of all commands but the program itself.
fn commands(rows: &[Row<'_>], separator: &str) -> String {
    let called: Vec<String> = rows[1..].iter().map(|row| format!("'{}'", row.called)).collect();
    called.join(separator)
}

fn bash(program: &str, rows: &[Row<'_>]) -> String {
    let case =
        |row: &Row<'_>| format!("    '{}') words='{}' ;;\n", row.called, row.words().join(" "));
    let (commands, cases) = (commands(rows, "|"), rows.iter().map(case).collect::<String>());
    format!(
        "_{program}() {{
  local called='' words='' word
  for word in \"${{COMP_WORDS[@]:1:COMP_CWORD-1}}\"; do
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

fn fish(program: &str, rows: &[Row<'_>]) -> String {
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
    // Within quotes, a quote and a backslash stand behind a backslash.
    let help = |help: &str| help.replace('\\', "\\\\").replace('\'', "\\'");
    for Row { called, subcommands, flags } in rows {
        let begin = format!("complete -c {program} -n \"__{program}_called '{called}'\"");
        for (name, short) in subcommands {
            writeln!(text, "{begin} -f -a {name} -d '{}'", help(short)).ok();
        }
        for flag in flags {
            let letter = flag.letter.map_or_else(String::new, |letter| format!(" -s {letter}"));
            let value = if flag.kind == Kind::Bool { "" } else { " -r" };
            writeln!(text, "{begin}{letter} -l {}{value} -d '{}'", flag.name, help(flag.help)).ok();
        }
    }
    text
}

fn powershell(program: &str, rows: &[Row<'_>]) -> String {
    let row = |row: &Row<'_>| {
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

    /// What bash proposes for a line that is being typed.
    fn proposed(words: &[&str]) -> String {
        let line: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
        let script = format!(
            "{}\nCOMP_WORDS=({}); COMP_CWORD={}; _tool; echo \"${{COMPREPLY[*]}}\"",
            bash("tool", &rows(&ROOT)),
            line.join(" "),
            words.len() - 1
        );
        let output = std::process::Command::new("bash").args(["-c", &script]).output();
        String::from_utf8(output.expect("bash is there").stdout).expect("names are text")
    }

    #[test]
    fn bash_completes_commands_and_flags() {
        assert_eq!(proposed(&["tool", ""]), "member get --hex --help\n");
        assert_eq!(proposed(&["tool", "m"]), "member\n");
        assert_eq!(proposed(&["tool", "--hex", "member", "l"]), "list\n");
        assert_eq!(proposed(&["tool", "get", "key", "--"]), "--hex --rev --help\n");
    }
}
