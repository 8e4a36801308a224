//! Sends the commands of a step to the hosts that its comments name.
//!
//! A comment selects the hosts of the lines below it, up to the next such comment:
//!
//! | comment | hosts |
//! |---|---|
//! | `# On m1:` | `m1` |
//! | `# On m2 and m3:`, `# On m1, m2 and m3:` | those |
//! | `# On every host:` | `m1`, `m2` and `m3` |
//! | `# On your machine:`, or none | the session's own shell |

/// Ends the here-document with the commands for the hosts.
const DELIMITER: &str = "END_OF_HOST_COMMANDS\n";

/// Rewrites `commands` so that the lines for hosts are the input of `on HOST...`.
///
/// The session must define the shell function `on`.
pub fn on_hosts(commands: &str) -> String {
    let mut script = String::new();
    let mut is_remote = false;
    for line in commands.lines() {
        let Some(place) = line.strip_prefix("# On ").and_then(|it| it.strip_suffix(':')) else {
            script.extend([line, "\n"]);
            continue;
        };

        if is_remote {
            script.push_str(DELIMITER);
        }

        let hosts = match place {
            "your machine" => String::new(),
            "every host" => "m1 m2 m3".to_owned(),
            list => list.replace(" and ", " ").replace(',', ""),
        };
        is_remote = !hosts.is_empty();
        if is_remote {
            // The backslash keeps the session's shell from expanding the commands.
            script.extend(["on ", &hosts, " <<\\", DELIMITER]);
        }
    }

    if is_remote {
        script.push_str(DELIMITER);
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_select_hosts() {
        let commands = "a\n# On m1, m2 and m4:\nb\n# Other\n# On your machine:\nc\n\
                        # On m1:\nd\n# On every host:\ne\n";
        let script = "a\non m1 m2 m4 <<\\END\nb\n# Other\nEND\nc\n\
                      on m1 <<\\END\nd\nEND\non m1 m2 m3 <<\\END\ne\nEND\n";
        assert_eq!(on_hosts(commands), script.replace("END\n", DELIMITER));
    }
}
