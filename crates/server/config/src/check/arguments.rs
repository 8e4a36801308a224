//! Reads the flags and environment variables, and reports every problem with them.
//!
//! Messages omit the values of unknown flags and variables, which may be passwords.

use quoin_gocompat::{quote, split_flag};

use super::problem::{Findings, Place};
use super::spelling::closest_flag;
use super::typos;
use crate::env::{lookup, needs_flag, variable};
use crate::flags::{PartialConfig, ScanError, names};
use crate::ignored::ignored_names;
use crate::legacy;
use crate::settings::Config;

/// Parses the arguments after the program name. Returns whether they ask for help.
pub(super) fn scan(draft: &mut PartialConfig, args: &[String], found: &mut Findings) -> bool {
    let mut rest = args.iter().peekable();
    while let Some(argument) = rest.next() {
        if argument == "--" && rest.peek().is_none() {
            break;
        }

        let flag = argument.starts_with('-') && argument != "-" && argument != "--";
        let Some((name, value)) = flag.then(|| split_flag(argument).ok()).flatten() else {
            let position = args.len() - rest.len();
            let message = format!(
                "argument {position} is not a flag; name a configuration file with --config-file"
            );
            found.problems.push(Place::named("command line").error(message));
            continue;
        };

        let reason = match draft.scan_flag(argument, &mut rest) {
            Ok(()) => continue,
            Err(ScanError::Help) => return true,
            Err(ScanError::Malformed(reason)) => reason,
        };

        let place = Place::named(&format!("--{name}"));
        if let Some(known) = names().get(name) {
            found.problems.push(place.error(reason));
            found.rejected.push(*known);
            continue;
        }

        let meant = closest_flag(name).map(|flag| format!("; did you mean --{flag}?"));
        found.problems.push(place.error(format!("unknown flag{}", meant.unwrap_or_default())));
        // Skip what is probably the flag's value.
        rest.next_if(|next| value.is_none() && !next.starts_with('-'));
    }
    false
}

/// Applies the environment, and returns the configuration of a member that has no file.
pub(super) fn complete(
    mut draft: PartialConfig,
    env: &[(String, String)],
    found: &mut Findings,
) -> Config {
    for flag in names() {
        let name = variable(flag);
        let mut place = Place::named(&name);
        if draft.given.contains(flag) {
            if env.iter().any(|(key, _)| *key == name) {
                found.problems.push(place.error(format!("--{flag} is also set; keep only one")));
            }
            place = Place::named(&format!("--{flag}"));
        } else if let Some(value) = lookup(env, &name).filter(|_| flag != "version") {
            if let Err(reason) = draft.assign(flag, value) {
                let message = format!("invalid value {}: {reason}", quote(value));
                found.problems.push(place.error(message));
                found.rejected.push(flag);
            }
        } else {
            continue;
        }
        found.problems.extend(legacy::advice(flag).map(|advice| place.obsolete(advice)));
        found.places.insert(flag, place);
    }

    if let Err(reason) = draft.apply_flag_defaults() {
        found.problems.push(Place::named("--discovery-fallback").error(reason));
    }

    report_unknown_variables(&draft.config, env, found);
    draft.config
}

/// Reports the variables that have etcd's prefix but belong to no flag.
fn report_unknown_variables(config: &Config, env: &[(String, String)], found: &mut Findings) {
    let data_typos = typos::in_environment(config, env);
    let known: Vec<String> = names().into_iter().map(variable).collect();
    for (name, _) in env.iter().filter(|(name, _)| needs_flag(name)) {
        // Only a warning: Kubernetes and start scripts set other variables with this prefix.
        if !known.contains(name) && data_typos.iter().all(|typo| typo.source != *name) {
            let meant = closest_flag(name).map(variable).filter(|meant| known.contains(meant));
            let meant = meant.map(|meant| format!("; did you mean {meant}?")).unwrap_or_default();
            found.problems.push(Place::named(name).warning(format!("unknown variable{meant}")));
        }
    }

    found.problems.extend(data_typos);
}

/// Warns about the flags and variables that a configuration file makes ineffective.
pub(super) fn report_ignored(
    draft: &PartialConfig,
    env: &[(String, String)],
    found: &mut Findings,
) {
    found.rejected.clear();
    let message = "ignored, because the configuration file replaces all flags and variables";
    for name in ignored_names(draft, env) {
        found.problems.push(Place::named(&name).warning(message));
    }
}
