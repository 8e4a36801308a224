//! Extends a completion script with the values that the program itself finds.
//!
//! The script runs `PROGRAM __complete -- LINE [WORD]`, where `LINE` is the command line up to the
//! cursor. The program prints one candidate per line, or fails to request the static completions.
//!
//! - bash does not quote candidates, and replaces only the end of a word, passed as `WORD`.
//!   Each candidate is `WORD` and a quoted continuation, with a space if the word is complete.
//! - zsh and fish get whole, unquoted words. A word that ends with `/` is not complete.
//!
//! No script evaluates or expands a candidate.

use super::VALUES_COMMAND;

const BASH: &str = r#"_PROGRAM_values() {
  local program=PROGRAM found
  type -P -- "$1" >/dev/null && program=$1
  if found=$(command "$program" COMMAND -- "${COMP_LINE:0:COMP_POINT}" "$2" \
    </dev/null 2>/dev/null); then
    COMPREPLY=()
    if [[ -n $found ]]; then
      while IFS= read -r found; do COMPREPLY+=("$found"); done <<<"$found"
    fi
    compopt -o nospace +o default 2>/dev/null
    return 0
  fi
  _PROGRAM
}
complete -o default -F _PROGRAM_values PROGRAM
"#;

const ZSH: &str = r#"_PROGRAM_values() {
  local program=PROGRAM found
  local -a names
  whence -p -- "$words[1]" >/dev/null && program=$words[1]
  if found=$(command "$program" COMMAND -- "${words[1,CURRENT-1]} $QIPREFIX$PREFIX" \
    </dev/null 2>/dev/null); then
    names=(${(f)found})
    compadd -S '' -- ${(M)names:#*/}
    compadd -- ${names:#*/}
    return 0
  fi
  _bash_complete -o default -F _PROGRAM
}
compdef _PROGRAM_values PROGRAM
"#;

const FISH: &str = r#"function __PROGRAM_values
    set -l line (commandline -cp | string collect)
    set -l program (commandline -opc)[1]
    command -q -- $program; or set program PROGRAM
    set -g __PROGRAM_found (command $program COMMAND -- "$line" </dev/null 2>/dev/null)
end
complete -c PROGRAM -f -n __PROGRAM_values -a '$__PROGRAM_found'
complete -c PROGRAM -f -n __PROGRAM_values -l context -l prefix -r \
    -a '(string replace -r -- "^--[a-z]+=" "" $__PROGRAM_found)'
"#;

/// Returns the text to append to the static script of `shell`.
pub(super) fn script(program: &str, shell: &[u8]) -> String {
    let template = match shell {
        b"bash" => BASH,
        b"zsh" => ZSH,
        b"fish" => FISH,
        _ => "",
    };
    template.replace("PROGRAM", program).replace("COMMAND", VALUES_COMMAND)
}
