//! Parses the fenced blocks of a Markdown page into steps. See [`crate::pages`] for the format.

/// The runnable content of a documentation page.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// One block of shell commands and its expected output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The 1-based line number at which the block starts.
    pub line: usize,
    /// The commands, including newlines.
    pub commands: String,
    /// The expected output, with an ellipsis as wildcard.
    pub expected: String,
}

const FENCE: &str = "```";
const LEFT_OUT: &str = "<!-- not run: ";
const HIDDEN: &str = "<!-- test: ";

/// The kind of block that precedes an output block.
enum Above {
    Nothing,
    Step,
    LeftOut,
}

impl Page {
    /// Extracts the steps from a Markdown page.
    ///
    /// # Errors
    /// Returns the line number and the problem: an unterminated block, an indented block (which
    /// would be silently skipped), or an output block without a visible step.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut steps: Vec<Step> = Vec::new();
        let mut above = Above::Nothing;
        let mut left_out = false;
        let mut lines = text.lines().enumerate();
        while let Some((index, line)) = lines.next() {
            let number = index + 1;
            if let Some(rest) = line.strip_prefix(HIDDEN) {
                let command = rest.strip_suffix(" -->");
                let command = command.ok_or(format!("{number}: unterminated hidden step"))?;
                let commands = format!("{command}\n");
                steps.push(Step { line: number, commands, expected: String::new() });
                above = Above::Nothing;
                continue;
            }

            let Some(kind) = line.strip_prefix(FENCE) else {
                if line.trim_start().starts_with(FENCE) {
                    return Err(format!("{number}: indented block"));
                }
                // The marker applies to the next block only, even with prose in between.
                left_out |= line.starts_with(LEFT_OUT);
                continue;
            };
            let body = body(&mut lines).ok_or(format!("{number}: unterminated block"))?;
            match (kind, &above) {
                ("sh", _) if left_out => above = Above::LeftOut,
                ("sh", _) => {
                    steps.push(Step { line: number, commands: body, expected: String::new() });
                    above = Above::Step;
                }
                ("text", Above::Step) => {
                    if let Some(step) = steps.last_mut() {
                        step.expected = body;
                    }
                    above = Above::Nothing;
                }
                ("text", Above::LeftOut) => above = Above::Nothing,
                ("text", Above::Nothing) => {
                    return Err(format!("{number}: output block without a step"));
                }
                _ => {}
            }
            left_out = false;
        }
        Ok(Self { steps })
    }
}

/// Consumes the lines up to the closing fence. Returns `None` if there is no closing fence.
fn body<'a>(lines: &mut impl Iterator<Item = (usize, &'a str)>) -> Option<String> {
    let mut body = String::new();
    for (_, line) in lines {
        if line == FENCE {
            return Some(body);
        }
        body.push_str(line);
        body.push('\n');
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(line: usize, commands: &str, expected: &str) -> Step {
        Step { line, commands: commands.to_owned(), expected: expected.to_owned() }
    }

    #[test]
    fn parses_steps_and_expected_output() {
        let page = "# Page\n\n```sh\necho a\necho b\n```\n\nIt prints:\n\n```text\na\nb\n```\n\
                    \n```yaml\nname: s1\n```\n```sh\ntrue\n```\n\
                    <!-- not run: it needs the network -->\n```sh\npip\n```\n```text\nok\n```\n";
        let page = Page::parse(page).unwrap();
        assert_eq!(page.steps, [step(3, "echo a\necho b\n", "a\nb\n"), step(18, "true\n", "")]);
    }

    #[test]
    fn parses_hidden_steps() {
        let page = Page::parse("<!-- test: lose_disk m3 -->\n\n```sh\ntrue\n```\n").unwrap();
        assert_eq!(page.steps, [step(1, "lose_disk m3\n", ""), step(3, "true\n", "")]);
    }

    #[test]
    fn rejects_malformed_blocks() {
        for (page, wanted) in [
            ("```sh\ntrue\n", "1: unterminated block"),
            ("- item\n  ```sh\n  true\n  ```\n", "2: indented block"),
            ("```text\na\n```\n", "1: output block without a step"),
            ("<!-- test: true\n", "1: unterminated hidden step"),
            ("<!-- test: true -->\n```text\na\n```\n", "2: output block without a step"),
            ("```sh\nx\n```\n```text\na\n```\n```text\nb\n```\n", "7: output block without a step"),
        ] {
            assert_eq!(Page::parse(page), Err(wanted.to_owned()));
        }
    }
}
