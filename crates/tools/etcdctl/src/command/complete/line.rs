//! Splits an unfinished shell command line into words, and quotes text to continue its last word.
//!
//! Nothing is evaluated. `$NAME` and `~/` are expanded from the environment; a line with any other
//! expansion is rejected, because a guess could select the wrong cluster.

use std::iter::Peekable;
use std::str::Chars;

/// The quoting that is in effect at the end of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quoting {
    Plain,
    /// After an unquoted backslash.
    Escaped,
    Single,
    Double,
}

/// A command line up to the cursor.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TypedLine {
    /// The complete words, starting with the program.
    pub(super) words: Vec<String>,
    /// The word at the cursor, without quotes.
    pub(super) last: String,
    quoting: Quoting,
}

impl TypedLine {
    pub(super) fn parse(line: &str, variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let mut words = Vec::new();
        let mut word = None::<String>;
        let mut quoting = Quoting::Plain;
        let mut rest = line.chars().peekable();

        while let Some(c) = rest.next() {
            if quoting == Quoting::Plain && c.is_ascii_whitespace() {
                words.extend(word.take());
                continue;
            }
            if quoting == Quoting::Plain && c == '\\' && rest.next_if_eq(&'\n').is_some() {
                continue;
            }

            let is_start = word.is_none();
            let word = word.get_or_insert_default();
            match (quoting, c) {
                (Quoting::Escaped, _) => {
                    word.push(c);
                    quoting = Quoting::Plain;
                }
                (Quoting::Single, '\'') | (Quoting::Double, '"') => quoting = Quoting::Plain,
                (Quoting::Plain, '\\') => quoting = Quoting::Escaped,
                (Quoting::Plain, '\'') => quoting = Quoting::Single,
                (Quoting::Plain, '"') => quoting = Quoting::Double,
                (Quoting::Plain, '~') if is_start && rest.peek() == Some(&'/') => {
                    word.push_str(&variable("HOME")?);
                }
                (Quoting::Double, '\\') => {
                    rest.peek()?;
                    word.push(rest.next_if(|next| "\"\\$`".contains(*next)).unwrap_or(c));
                }
                (Quoting::Plain | Quoting::Double, '$') => {
                    let value = variable(&variable_name(&mut rest)?)?;
                    // Shells differ in whether they split an unquoted value into words.
                    if quoting == Quoting::Plain && value.contains(char::is_whitespace) {
                        return None;
                    }
                    word.push_str(&value);
                }
                (Quoting::Plain | Quoting::Double, '`')
                | (Quoting::Plain, '(' | ')' | '<' | '>' | '|' | '&' | ';') => return None,
                (Quoting::Plain | Quoting::Single | Quoting::Double, _) => word.push(c),
            }
        }

        Some(Self { words, last: word.unwrap_or_default(), quoting })
    }

    /// Returns the text that makes bash read the last word as `word`, and that ends the word if
    /// `is_final`. Returns `None` if the open quote cannot hold the text literally.
    pub(super) fn continuation(&self, word: &str, is_final: bool) -> Option<String> {
        let rest = word.strip_prefix(&self.last)?;
        let mut chars = rest.chars();
        let mut text = match self.quoting {
            Quoting::Single => return (!rest.contains('\'')).then(|| rest.to_owned()),
            Quoting::Double => {
                return (!rest.contains(['"', '\\', '$', '`', '!'])).then(|| rest.to_owned());
            }
            Quoting::Escaped => chars.next()?.to_string(),
            Quoting::Plain => String::new(),
        };
        for c in chars {
            if !c.is_alphanumeric() && !"/._-+,:=@%".contains(c) {
                text.push('\\');
            }
            text.push(c);
        }
        text.extend(is_final.then_some(' '));
        Some(text)
    }
}

/// Reads `NAME` or `{NAME}`, which must be followed by more text: completion appends to the line,
/// and would otherwise change the name.
fn variable_name(rest: &mut Peekable<Chars<'_>>) -> Option<String> {
    let has_braces = rest.next_if_eq(&'{').is_some();
    let name = std::iter::from_fn(|| rest.next_if(|c| c.is_ascii_alphanumeric() || *c == '_'));
    let name: String = name.collect();
    let is_closed = if has_braces { rest.next() == Some('}') } else { rest.peek().is_some() };
    (is_closed && !name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<TypedLine> {
        TypedLine::parse(line, |name| ["HOME", "URL"].contains(&name).then(|| format!("/{name}")))
    }

    #[test]
    fn words_are_unquoted_and_expanded() {
        let line = parse(r#"ctl  --a=$URL ~/b "${URL}\"c" '' d\ e 'f $g"#).unwrap();
        assert_eq!(line.words, ["ctl", "--a=/URL", "/HOME/b", "/URL\"c", "", "d e"]);
        assert_eq!(line.last, "f $g");
        assert_eq!(parse("ctl get ").unwrap().last, "");
    }

    #[test]
    fn unknown_expansions_are_rejected() {
        for line in ["ctl $OTHER get ", "ctl $(x) ", "ctl `x` ", "ctl get > ", "ctl $URL"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn continuation_reads_back_as_the_word() {
        let word = "/a $(b) `c` !d *;&|<>#~{e,f}\\\"'";
        for typed in ["", "/a", "/a\\", "'/a '", "\"/\"a"] {
            let rest = parse(typed).unwrap().continuation(word, true).unwrap();
            assert_eq!(parse(&format!("{typed}{rest}")).unwrap().words, [word], "{typed}");
        }
        for typed in ["'/a", "\"/a"] {
            assert_eq!(parse(typed).unwrap().continuation(word, true), None);
            assert_eq!(parse(typed).unwrap().continuation("/a b", true).unwrap(), " b");
        }
    }
}
