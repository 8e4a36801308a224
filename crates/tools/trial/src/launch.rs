//! Finds the arguments and variables with which etcd is started.

use std::path::{Path, PathBuf};

use quoin_gocompat::read_file;
use quoin_yaml::YamlNode;

const FILE_BYTES_MAX: u64 = 16 << 20;
/// The field of a container that sets variables without naming them.
const ENV_FROM: &str = "envFrom";

/// How etcd is started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Launch {
    /// The arguments, starting with the program name.
    pub args: Vec<String>,
    /// The environment variables.
    pub env: Vec<(String, String)>,
    /// The directory to which relative paths refer, if it is known.
    pub working_dir: Option<PathBuf>,
    /// The sources of variables whose values only Kubernetes knows.
    pub unknown_env: Vec<String>,
}

impl Launch {
    /// Returns the launch of a member that reads the configuration file at `path`.
    pub fn of_config_file(path: &str) -> Self {
        let args = vec!["etcd".to_owned(), format!("--config-file={path}")];
        Self { args, ..Self::default() }
    }

    /// Reads the command line and the environment of a running process, on Linux.
    pub fn of_process(pid: i64) -> Result<Self, String> {
        let dir = PathBuf::from(format!("/proc/{pid}"));
        let words = |name: &str| -> Result<Vec<String>, String> {
            let bytes = read(&dir.join(name))?;
            Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
        };

        let args = words("cmdline")?;
        if !is_member(&args) {
            let program = args.first().cloned().unwrap_or_default();
            return Err(format!("process {pid} runs {program:?}, and is not an etcd member"));
        }
        let pair = |word: &String| word.split_once('=').map(|(a, b)| (a.to_owned(), b.to_owned()));
        let env = words("environ")?.iter().filter_map(pair).collect();
        Ok(Self { args, env, working_dir: Some(dir.join("cwd")), unknown_env: Vec::new() })
    }

    /// Reads the etcd container of a pod's manifest.
    pub fn of_manifest(path: &Path) -> Result<Self, String> {
        let file = quoin_yaml::read(&read(path)?).map_err(|error| error.to_string());
        let pod = file.and_then(|file| Self::of_pod(&file.root));
        pod.map_err(|reason| format!("cannot use {path:?}: {reason}"))
    }

    fn of_pod(pod: &YamlNode) -> Result<Self, String> {
        let containers = items(field(field(pod, "spec"), "containers"));
        let mut members: Vec<_> =
            containers.iter().filter(|it| is_member(&command_line(it))).collect();
        // A sidecar such as `etcd-backup` can have flags alone, too.
        if members.len() > 1 {
            members.retain(|it| Path::new(&command_line(it)[0]).ends_with("etcd"));
        }
        let [container] = members[..] else {
            return Err("not exactly one container runs an etcd member; use --pid instead".into());
        };

        let working_dir = Some(text(field(container, "workingDir"))).filter(|dir| !dir.is_empty());
        let mut launch = Self { working_dir: working_dir.map(PathBuf::from), ..Self::default() };
        for variable in items(field(container, "env")) {
            let name = text(field(variable, "name"));
            if *field(variable, "valueFrom") == YamlNode::Null {
                let value = launch.expand(&text(field(variable, "value")));
                launch.env.push((name, value));
            } else {
                launch.unknown_env.push(name);
            }
        }
        if !items(field(container, ENV_FROM)).is_empty() {
            launch.unknown_env.push(ENV_FROM.to_owned());
        }

        launch.args = command_line(container).iter().map(|word| launch.expand(word)).collect();
        launch.check_expanded()?;
        Ok(launch)
    }

    /// Fails if a setting refers to a variable whose value only Kubernetes knows.
    fn check_expanded(&self) -> Result<(), String> {
        let has_any = self.unknown_env.iter().any(|name| name == ENV_FROM);
        let is_unknown = |name: &&str| has_any || self.unknown_env.iter().any(|it| it == name);

        let etcd_env = self.env.iter().filter(|(name, _)| name.starts_with("ETCD_"));
        let settings = self.args.iter().chain(etcd_env.map(|(_, value)| value));
        let references = settings.flat_map(|setting| setting.split("$(").skip(1));
        let mut names = references.filter_map(|rest| Some(rest.split_once(')')?.0));
        match names.find(is_unknown) {
            Some(name) => Err(format!("only Kubernetes knows $({name}); use --pid instead")),
            None => Ok(()),
        }
    }

    /// Replaces each `$(NAME)` of a known variable, as Kubernetes does.
    fn expand(&self, word: &str) -> String {
        let replace = |word: String, (name, value): &(String, String)| {
            word.replace(&format!("$({name})"), value)
        };
        self.env.iter().rev().fold(word.to_owned(), replace)
    }
}

fn command_line(container: &YamlNode) -> Vec<String> {
    ["command", "args"].iter().flat_map(|name| items(field(container, name))).map(text).collect()
}

/// Returns whether a command line starts a member, and not a tool or a subcommand such as
/// `grpc-proxy`. Accepts names such as `etcd-3.5.21`, which Kubernetes' image has.
fn is_member(words: &[String]) -> bool {
    let name = words.first().and_then(|program| Path::new(program).file_name()?.to_str());
    let suffix = name.and_then(|name| name.strip_prefix("etcd"));
    let is_etcd = suffix.is_some_and(|it| !it.starts_with(|c: char| c.is_ascii_alphabetic()));
    is_etcd && words.get(1).is_none_or(|word| word.starts_with(['-', '$']))
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    read_file(path, FILE_BYTES_MAX).map_err(|error| {
        format!("open {}: {}", path.display(), quoin_gocompat::system_error(&error))
    })
}

fn field<'a>(node: &'a YamlNode, name: &str) -> &'a YamlNode {
    match node {
        YamlNode::Map(fields) => fields.get(name).unwrap_or(&YamlNode::Null),
        _ => &YamlNode::Null,
    }
}

fn items(node: &YamlNode) -> &[YamlNode] {
    match node {
        YamlNode::List(items) => items,
        _ => &[],
    }
}

fn text(node: &YamlNode) -> String {
    match node {
        YamlNode::Text(text) => text.clone(),
        YamlNode::Null => String::new(),
        other => other.to_json(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_pod(text: &str) -> Result<Launch, String> {
        Launch::of_pod(&quoin_yaml::read(text.as_bytes()).unwrap().root)
    }

    #[test]
    fn the_etcd_container_is_read_with_its_variables() {
        let launch = of_pod(
            "spec:
  containers:
  - {command: [etcd-backup, --name=b]}
  - {command: [etcd, grpc-proxy, start]}
  - {command: [etcdctl, --debug]}
  - command: [/usr/local/bin/etcd, --name=a]
    workingDir: /srv
    args: [--data-dir=$(DIR)/data]
    env:
    - {name: DIR, value: /var/lib/etcd}
    - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
",
        );
        let launch = launch.unwrap();
        assert_eq!(launch.args[1..], ["--name=a", "--data-dir=/var/lib/etcd/data"]);
        assert_eq!(launch.env, [("DIR".to_owned(), "/var/lib/etcd".to_owned())]);
        assert_eq!(launch.unknown_env, ["NODE"]);
        assert_eq!(launch.working_dir, Some("/srv".into()));
    }

    #[test]
    fn a_reference_to_an_unknown_variable_is_rejected() {
        for container in [
            "command: [etcd, --name=$(A)], env: [{name: A, valueFrom: {}}]",
            "command: [etcd], env: [{name: A, valueFrom: {}}, {name: ETCD_NAME, value: $(A)}]",
            "command: [etcd, --name=$(A)], envFrom: [{}]",
        ] {
            let error = of_pod(&format!("spec: {{containers: [{{{container}}}]}}")).unwrap_err();
            assert_eq!(error, "only Kubernetes knows $(A); use --pid instead", "{container}");
        }
    }

    #[test]
    fn a_shell_script_or_another_document_is_rejected() {
        for text in ["spec: {containers: [{command: [sh, -c, etcd]}]}", "name: a", "[]", ""] {
            assert!(of_pod(text).unwrap_err().contains("--pid"), "{text}");
        }
    }
}
