//! Flag parser for the v2 `etcdctl`, compatible with Go's `flag` package.
//!
//! - A flag has one or two dashes: `-name value` or `-name=value`. Short flags cannot be combined.
//! - `parse` stops at the first positional argument. [`parse_gathered`] reorders the arguments
//!   first, so flags may also follow positional arguments.
//! - An unknown flag after a positional argument is itself positional, so `set key -v` stores `-v`.
//!
//! See `flags` for the parser that the other tools use.

use quoin_gocompat::{quote, split_flag};

use crate::flags::{
    Argument, Flag, FlagError, FlagKind, FlagValue, FlagValueError, FlagValues, ParsedArgs,
};

/// Parses flags up to the first positional argument.
///
/// # Errors
/// Fails if a flag is unknown or has an invalid value.
pub fn parse(flags: Vec<&'static Flag>, arguments: Vec<Argument>) -> Result<ParsedArgs, FlagError> {
    let mut values = FlagValues::new(flags);
    let mut used = Vec::new();
    let mut dash = None;
    let mut arguments = arguments.into_iter().peekable();

    while let Some(argument) = arguments.next_if(is_flag) {
        if argument == b"--" {
            dash = Some(0);
            break;
        }

        let text = String::from_utf8_lossy(&argument).into_owned();
        let (name, value) = split_flag(&text).map_err(FlagError::new)?;
        let Some(flag) = values.flags().iter().copied().find(|flag| flag.has_name(name)) else {
            return Err(FlagError::new(format!("flag provided but not defined: -{name}")));
        };
        let value = match value {
            Some(value) => value.to_owned(),
            None if flag.kind == FlagKind::Bool => "true".to_owned(),
            None => match arguments.next() {
                Some(next) => String::from_utf8_lossy(&next).into_owned(),
                None => return Err(FlagError::new(format!("flag needs an argument: -{name}"))),
            },
        };

        assign(&mut values, flag, name, &value)?;
        used.push((flag.name, name.to_owned()));
    }

    reject_duplicate_forms(&values, &used)?;
    Ok(ParsedArgs { flags: values, arguments: arguments.collect(), dash })
}

/// Parses a command's flags from any position before `--`.
///
/// `ParsedArgs::dash` is the number of positional arguments before `--`. If a positional argument
/// directly follows a boolean flag, `--` itself remains in the returned arguments.
///
/// # Errors
/// Fails if a flag is unknown or has an invalid value.
pub fn parse_gathered(
    flags: Vec<&'static Flag>,
    arguments: Vec<Argument>,
) -> Result<ParsedArgs, FlagError> {
    let (gathered, dash) = gather(&flags, arguments);
    let parsed = parse(flags, gathered)?;
    // A positional argument that `gather` moved along with a boolean flag stops `parse` early,
    // which leaves `--` among the arguments.
    let dash = match parsed.dash {
        Some(_) => dash,
        None => parsed
            .arguments
            .iter()
            .position(|argument| argument == b"--")
            .filter(|_| dash.is_some()),
    };
    Ok(ParsedArgs { dash, ..parsed })
}

/// Reorders the arguments: flags and their possible values, then `--`, then positional arguments.
/// Also returns the number of positional arguments that preceded `--`.
///
/// The argument after a flag moves with the flag even if the flag is boolean. It stays positional,
/// but now precedes the earlier positional arguments. Existing scripts rely on this quirk of etcd.
fn gather(flags: &[&'static Flag], arguments: Vec<Argument>) -> (Vec<Argument>, Option<usize>) {
    let mut gathered = Vec::new();
    let mut positional: Vec<Argument> = Vec::new();
    let mut dash = None;
    let mut may_be_value = false;
    let mut arguments = arguments.into_iter();

    while let Some(argument) = arguments.next() {
        let is_known = is_known_flag(flags, &argument);
        if may_be_value && !is_known {
            may_be_value = false;
            gathered.push(argument);
        } else if argument == b"--" {
            dash = Some(positional.len());
            positional.insert(0, argument);
            positional.extend(arguments);
            break;
        } else if is_known {
            may_be_value = !argument.contains(&b'=');
            gathered.push(argument);
        } else {
            positional.push(argument);
        }
    }

    gathered.append(&mut positional);
    (gathered, dash)
}

fn is_flag(argument: &Argument) -> bool {
    argument.len() > 1 && argument.starts_with(b"-")
}

/// Returns whether `argument` is one of `flags`, with or without `=value`.
fn is_known_flag(flags: &[&'static Flag], argument: &[u8]) -> bool {
    let Some(text) = argument.strip_prefix(b"-") else {
        return false;
    };
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let name = text.split(|&byte| byte == b'=').next().unwrap_or_default();
    std::str::from_utf8(name).is_ok_and(|name| flags.iter().any(|flag| flag.has_name(name)))
}

fn assign(
    values: &mut FlagValues,
    flag: &'static Flag,
    name: &str,
    text: &str,
) -> Result<(), FlagError> {
    let done = match flag.kind {
        FlagKind::List => {
            values.push(flag, text);
            Ok(())
        }
        FlagKind::Bool | FlagKind::Int | FlagKind::Duration | FlagKind::Text => {
            values.try_set(flag, text)
        }
    };

    done.map_err(|reason| {
        let reason = match reason {
            FlagValueError::Number(error) => error.flag_text(),
            FlagValueError::Other(_) => "parse error",
        };
        let text = quote(text.as_bytes());
        FlagError::new(match flag.kind {
            FlagKind::Bool => format!("invalid boolean value {text} for -{name}: {reason}"),
            FlagKind::Int | FlagKind::Duration | FlagKind::Text | FlagKind::List => {
                format!("invalid value {text} for flag -{name}: {reason}")
            }
        })
    })
}

/// Fails if a flag was given under two different names, because one value would be lost.
fn reject_duplicate_forms(
    values: &FlagValues,
    used: &[(&'static str, String)],
) -> Result<(), FlagError> {
    for flag in values.flags() {
        let names = || used.iter().filter(|(name, _)| *name == flag.name).map(|(_, used)| used);
        let long = names().find(|used| *used == flag.name);
        let short = names().find(|used| *used != flag.name);
        if let (Some(long), Some(short)) = (long, short) {
            let message = format!("Cannot use two forms of the same flag: {short} {long}");
            return Err(FlagError::new(message));
        }
    }
    Ok(())
}

impl FlagValues {
    /// Appends `text` to a list flag as one element, without splitting at commas.
    fn push(&mut self, flag: &'static Flag, text: &str) {
        let mut list = self.list(flag.name);
        list.push(text.to_owned());
        self.put(flag, FlagValue::List(list));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static FLAGS: &[Flag] = &[
        Flag::int("ttl", ""),
        Flag::bool("recursive", "").letter('r'),
        Flag::bool("readwrite", "").alias("rw"),
        Flag::text("path", ""),
        Flag::list("roles", "", ""),
        Flag::duration("timeout", "2s", ""),
    ];

    fn read(line: &str) -> Result<(String, FlagValues, Option<usize>), String> {
        let words = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        let parsed = parse_gathered(FLAGS.iter().collect(), words).map_err(|e| e.to_string())?;
        let arguments: Vec<_> = parsed
            .arguments
            .iter()
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        Ok((arguments.join(" "), parsed.flags, parsed.dash))
    }

    #[track_caller]
    fn arguments(line: &str, expected: &str) {
        assert_eq!(read(line).map(|(arguments, ..)| arguments), Ok(expected.to_owned()), "{line}");
    }

    #[track_caller]
    fn assert_rejected(line: &str, expected: &str) {
        assert_eq!(read(line).map(|(arguments, ..)| arguments), Err(expected.to_owned()), "{line}");
    }

    #[test]
    fn flags_may_follow_arguments() {
        let (arguments, values, dash) = read("k v --ttl 5 -r -path=a=b").unwrap();
        assert_eq!((arguments.as_str(), dash), ("k v", None));
        assert_eq!(values.int("ttl"), 5);
        assert!(values.bool("recursive"));
        assert_eq!(values.text("path"), "a=b");
    }

    #[test]
    fn unknown_flag_after_an_argument_is_positional() {
        arguments("k -v", "k -v");
        arguments("k -1", "k -1");
        arguments("k -- -v", "k -v");
        arguments("-- k -v", "k -v");
        arguments("k - -=5", "k - -=5");
        arguments("k -v --ttl 1", "k -v");
        arguments("k v -- --ttl 1", "k v --ttl 1");
        assert_rejected("-v k", "flag provided but not defined: -v");
        assert_rejected("---x", "bad flag syntax: ---x");
    }

    #[test]
    fn argument_after_a_boolean_flag_moves_with_it() {
        arguments("a b -r c", "c a b");
        assert_eq!(read("k -- c d").unwrap().2, Some(1));
    }

    /// In `exec-watch --recursive /dir -- echo`, `/dir` moves with the flag. It must still count as
    /// an argument before `--`, or the command would watch the key `echo`.
    #[test]
    fn moved_argument_counts_as_before_double_dash() {
        for line in ["-r k -- c d", "--ttl 5 -r k -- c d"] {
            let (arguments, _, dash) = read(line).unwrap();
            assert_eq!((arguments.as_str(), dash), ("k -- c d", Some(1)), "{line}");
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        assert_rejected("k --ttl", "invalid value \"k\" for flag -ttl: parse error");
        assert_rejected("--ttl", "flag needs an argument: -ttl");
        assert_rejected("k v --ttl x", "invalid value \"x\" for flag -ttl: parse error");
        assert_rejected("--ttl= k", "invalid value \"\" for flag -ttl: parse error");
        let huge = "99999999999999999999";
        let message = format!("invalid value \"{huge}\" for flag -ttl: value out of range");
        assert_rejected(&format!("--ttl {huge}"), &message);
        assert_rejected("--timeout 5", "invalid value \"5\" for flag -timeout: parse error");
        assert_rejected("-r=x", "invalid boolean value \"x\" for -r: parse error");
        assert_rejected("--rw --readwrite", "Cannot use two forms of the same flag: rw readwrite");
    }

    #[test]
    fn list_flags_accumulate_and_keep_commas() {
        let (_, values, _) = read("bob --roles a,b --roles c").unwrap();
        assert_eq!(values.list("roles"), ["a,b", "c"]);
    }
}
