//! `context`: lists, selects, adds, imports, shows and removes named contexts.
//!
//! These commands contact no server. See `crate::context` for the file and for how other commands
//! use it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValue, FlagValues};
use quoin_cli::output;
use quoin_gocompat::{json_string, quote, system_error};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::context::{
    self, Context, ContextFile, ContextList, ENDPOINT_VARIABLES, FIELDS, FILE_VARIABLE, FieldKind,
    NAME_VARIABLE, NO_CONTEXT,
};
use crate::globals;
use crate::printer::json::JsonObjectBuilder;

const HELP: &str = "\
Manages named contexts. A context saves the connection flags of one cluster.

Commands use the current context, unless they get --endpoints, --discovery-srv or one of their
variables. --context or ETCDCTL_CONTEXT selects another context, and the name 'none' selects none.
Other flags override single fields of the context.

The contexts are in $ETCDCTL_CONTEXT_FILE, or else in $XDG_CONFIG_HOME/etcd/contexts.yaml (by
default under ~/.config).

$ context add prod --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --user=root
$ context use prod
";

const ADD_HELP: &str = "\
Saves the connection flags, and their environment variables, as a context.

Paths are made absolute. With --password-file, the password is read from that file for each command.
With --password or --user=NAME:PASSWORD, it is stored in the context file. With neither, commands
prompt for it.
";

const REPLACE: Flag = Flag::bool("replace", "replace a different context that has the same name");
const USE: Flag = Flag::bool("use", "also make it the current context");

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<subcommand>",
    short: "Manages named connection settings for several clusters",
    long: HELP,
    group: group::UTILITY,
    exact_match_only: true,
    subcommands: &[
        CtlCommand {
            short: "Lists the contexts, and marks the current one",
            ..CtlCommand::new("list", CtlAction::Context)
        },
        CtlCommand {
            arguments: "<name or none>",
            short: "Sets the current context",
            ..CtlCommand::new("use", CtlAction::Context)
        },
        CtlCommand {
            arguments: "[name]",
            short: "Shows a context without its secrets; by default, the one in effect",
            ..CtlCommand::new("show", CtlAction::Context)
        },
        CtlCommand {
            arguments: "<name> [connection flags]",
            short: "Saves the connection flags as a context",
            long: ADD_HELP,
            flags: &[
                Flag::text("password-file", "file that has the user's password"),
                REPLACE,
                USE,
            ],
            ..CtlCommand::new("add", CtlAction::Context)
        },
        CtlCommand {
            arguments: "<file>",
            short: "Adds the contexts of another context file",
            flags: &[REPLACE, USE],
            ..CtlCommand::new("import", CtlAction::Context)
        },
        CtlCommand {
            arguments: "<name>",
            short: "Removes a context, but not the files that it refers to",
            ..CtlCommand::new("remove", CtlAction::Context)
        },
    ],
    ..CtlCommand::new("context", CtlAction::Group)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let flags = globals::flags_with_environment(invocation)?;
    let command = invocation.path.last().expect("a command path starts with the root command");
    let text = |argument: &[u8]| String::from_utf8_lossy(argument).into_owned();
    match (command.name, invocation.arguments.as_slice()) {
        ("list", []) => list(is_json(&flags)?),
        ("show", []) => show(&flags, None),
        ("show", [name]) => show(&flags, Some(text(name))),
        ("use", [name]) => select(&text(name)),
        ("add", [name]) => add(&flags, text(name)),
        ("import", [path]) => import(&flags, OsStr::from_bytes(path).into()),
        ("remove", [name]) => remove(&text(name)),
        (name, _) => {
            let usage = format!("usage: etcdctl context {name} {}", command.arguments);
            Err(Exit::bad_arguments(usage.trim_end()))
        }
    }
}

fn is_json(flags: &FlagValues) -> Result<bool, Exit> {
    match flags.text("write-out").as_str() {
        "simple" | "table" => Ok(false),
        "json" => Ok(true),
        _ => Err(Exit::bad_feature("unsupported output format")),
    }
}

fn list(is_json: bool) -> Result<(), Exit> {
    let file = ContextFile::load()?;
    if let Err(exit) = file.current() {
        output::eprint(&exit.text().replacen("Error", "Warning", 1));
    }

    let list = &file.list;
    if is_json {
        let items: Vec<String> = list.contexts.iter().map(|context| json(list, context)).collect();
        return output::print(&format!("{{\"contexts\":[{}]}}\n", items.join(",")));
    }
    if list.contexts.is_empty() {
        output::eprint("No contexts. Add one with `etcdctl context add NAME --endpoints=URLS`.\n");
        return Ok(());
    }

    let mut rows = vec![[" ", "NAME", "USER", "ENDPOINTS"]];
    rows.extend(list.contexts.iter().map(|context| {
        let mark = if list.is_current(&context.name) { "*" } else { " " };
        let servers = context.value("discovery-srv").or(context.value("endpoints"));
        [mark, &context.name, context.value("user").unwrap_or("-"), servers.unwrap_or("-")]
    }));

    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let names = width(1).unwrap_or(0);
    let users = width(2).unwrap_or(0);
    let mut text = String::new();
    for [mark, name, user, servers] in rows {
        text += &format!("{mark} {name:names$}  {user:users$}  {servers}\n");
    }

    warn_if_overridden();
    output::print(&text)
}

fn show(flags: &FlagValues, name: Option<String>) -> Result<(), Exit> {
    let name = match name {
        Some(name) => name,
        None => context::name_in_effect(flags, globals::FLAGS)?
            .ok_or_else(|| Exit::failure("no context is in effect; see `etcdctl context list`"))?,
    };
    let file = ContextFile::load()?;
    let context = file.named(&name)?;
    match is_json(flags)? {
        true => output::print(&format!("{}\n", json(&file.list, &context))),
        false => output::print(&context.redacted().to_yaml("")),
    }
}

fn json(list: &ContextList, context: &Context) -> String {
    let context = context.redacted();
    let object = JsonObjectBuilder::new().text("name", &context.name);
    let mut object = object.with("current", &list.is_current(&context.name).to_string());
    for (field, kind) in FIELDS {
        let Some(value) = context.value(field) else { continue };
        object = match kind {
            FieldKind::Endpoints => {
                let urls: Vec<_> =
                    value.split(',').map(|url| json_string(url.as_bytes())).collect();
                object.with(field, &format!("[{}]", urls.join(",")))
            }
            FieldKind::Bool | FieldKind::Count => object.with(field, value),
            FieldKind::Path | FieldKind::Text | FieldKind::Secret | FieldKind::Duration => {
                object.text(field, value)
            }
        };
    }
    object.end()
}

fn select(name: &str) -> Result<(), Exit> {
    let current = context::update(&location()?, |_, list| {
        list.current = match name.eq_ignore_ascii_case(NO_CONTEXT) {
            true => None,
            false => Some(list.find(name).map_err(Exit::bad_arguments)?.name.clone()),
        };
        Ok(list.current.clone())
    })?;
    output::print(&current_line(current.as_deref()))
}

fn current_line(name: Option<&str>) -> String {
    warn_if_overridden();
    match name {
        Some(name) => format!("The current context is {name}\n"),
        None => "There is no current context\n".to_owned(),
    }
}

fn warn_if_overridden() {
    let names = ENDPOINT_VARIABLES.iter().map(|(_, name)| *name).chain([NAME_VARIABLE]);
    for name in names.filter(|name| context::variable(name).is_some()) {
        output::eprint(&format!("Warning: {name} is set, and overrides the current context\n"));
    }
}

fn add(flags: &FlagValues, name: String) -> Result<(), Exit> {
    context::check_name(&name).map_err(Exit::bad_arguments)?;
    let mut context = Context::new(name);
    for (field, kind) in FIELDS.iter().filter(|(field, _)| flags.is_set(field)) {
        let text = match flags.value(field) {
            FlagValue::List(items) => items.join(","),
            other => other.to_string(),
        };
        context.set(field, *kind, &text).map_err(Exit::bad_arguments)?;
    }
    let context = context.finish().map_err(Exit::bad_arguments)?.relative_to(Path::new(""))?;
    for (field, _) in FIELDS.iter().filter(|(_, kind)| *kind == FieldKind::Path) {
        let Some(path) = context.value(field) else { continue };
        std::fs::metadata(path).map_err(|error| {
            Exit::bad_arguments(format!("--{field}: {path}: {}", system_error(&error)))
        })?;
    }
    let name = context.name.clone();
    merge(flags, vec![context], &name)
}

fn import(flags: &FlagValues, path: PathBuf) -> Result<(), Exit> {
    let source = ContextFile::read(path)?;
    let contexts = source.list.contexts.iter().map(|context| source.resolve(context));
    let contexts = contexts.collect::<Result<Vec<_>, _>>()?;
    let path = source.path.display();
    let preferred = match (source.current()?, contexts.as_slice()) {
        (_, []) => return Err(Exit::failure(format!("{path} has no contexts"))),
        (Some(current), _) => current.name,
        (None, [_, _, ..]) if flags.bool("use") => {
            return Err(Exit::bad_arguments(format!(
                "--use is ambiguous: {path} has several contexts and no `current-context`"
            )));
        }
        (None, [first, ..]) => first.name.clone(),
    };
    merge(flags, contexts, &preferred)
}

/// Adds all of `contexts` or none. Only `--use` makes `preferred` current, because that redirects
/// every command that has no endpoints.
fn merge(flags: &FlagValues, contexts: Vec<Context>, preferred: &str) -> Result<(), Exit> {
    let path = location()?;
    let (mut report, is_current) = context::update(&path, |file, list| {
        let mut report = String::new();
        for context in contexts {
            let name = context.name.clone();
            let result = match list.position(&name) {
                None => {
                    list.contexts.push(context);
                    "added to"
                }
                Some(index) if file.resolve(&list.contexts[index])? == context => "is already in",
                Some(index) if flags.bool("replace") => {
                    list.contexts[index] = context;
                    "replaced in"
                }
                Some(_) => {
                    return Err(Exit::failure(format!(
                        "nothing was changed: a different context {} exists; pass --replace, or \
                         use another name",
                        quote(name)
                    )));
                }
            };
            report += &format!("Context {name} {result} {}\n", path.display());
        }

        if flags.bool("use") {
            list.current = Some(preferred.to_owned());
        }
        Ok((report, list.is_current(preferred)))
    })?;

    report += &match is_current {
        true => current_line(Some(preferred)),
        false => format!("To make it the current context: etcdctl context use {preferred}\n"),
    };
    output::print(&report)
}

fn remove(name: &str) -> Result<(), Exit> {
    let report = context::update(&location()?, |_, list| {
        let name = list.find(name).map_err(Exit::bad_arguments)?.name.clone();
        list.contexts.retain(|context| context.name != name);
        let mut report = format!("Context {name} removed\n");
        if list.is_current(&name) {
            list.current = None;
            report += &current_line(None);
        }
        Ok(report)
    })?;
    output::print(&report)
}

fn location() -> Result<PathBuf, Exit> {
    let missing = || Exit::failure(format!("HOME is not set; set it or {FILE_VARIABLE}"));
    context::location().ok_or_else(missing)
}
