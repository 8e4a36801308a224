//! Produces the text of a changed context file.
//!
//! Only the lines of changed parts are replaced, so comments survive. The result is parsed again;
//! if it does not have the wanted contents, as in a JSON file, the whole file is formatted instead.

use super::model::{CONTEXTS_KEY, CURRENT_KEY, ContextList, FileLayout, NO_CONTEXT, scalar};

/// Returns a text that parses to `wanted`, based on the valid file `text`.
pub(super) fn rewrite(text: &str, wanted: &ContextList) -> Option<String> {
    [text, ""].into_iter().find_map(|text| {
        let (old, layout) = ContextList::parse(text).ok()?;
        let edited = replace_lines(text, &old, &layout, wanted);
        ContextList::parse(&edited).is_ok_and(|(list, _)| list == *wanted).then_some(edited)
    })
}

fn replace_lines(
    text: &str,
    old: &ContextList,
    layout: &FileLayout,
    wanted: &ContextList,
) -> String {
    // The index of a line is its number, and index 0 is for text before the first line.
    let mut lines: Vec<String> =
        [""].into_iter().chain(text.split_inclusive('\n')).map(str::to_owned).collect();
    let first = layout.spans.first().and_then(|span| lines.get(*span.start()));
    let indent = " ".repeat(first.map_or(2, |line| line.len() - line.trim_start().len()));
    let end = lines.len() - 1;
    let mut change = |line: usize, edit: &dyn Fn(&str) -> String| {
        let line = &mut lines[line.min(end)];
        *line = edit(line);
    };

    for (context, span) in old.contexts.iter().zip(&layout.spans) {
        let kept = wanted.position(&context.name).map(|index| &wanted.contexts[index]);
        if kept != Some(context) {
            span.clone().for_each(|line| change(line, &|_| String::new()));
            change(*span.start(), &|_| kept.map(|it| it.to_yaml(&indent)).unwrap_or_default());
        }
    }

    if old.current != wanted.current {
        let name = scalar(wanted.current.as_deref().unwrap_or(NO_CONTEXT));
        match (layout.current, layout.contexts) {
            (Some(line), _) => change(line, &|old| {
                let comment = old.find(" #").map_or("\n", |start| &old[start..]);
                format!("{CURRENT_KEY}: {name}{comment}")
            }),
            (None, Some(line)) => change(line, &|old| format!("{CURRENT_KEY}: {name}\n{old}")),
            (None, None) => change(end, &|old| format!("{old}{CURRENT_KEY}: {name}\n")),
        }
    }

    let added = wanted.contexts.iter().filter(|context| old.position(&context.name).is_none());
    let added: String = added.map(|context| context.to_yaml(&indent)).collect();
    match layout.spans.last().map(|span| *span.end()).or(layout.contexts) {
        Some(line) => change(line, &|old| format!("{old}{added}")),
        None => change(end, &|old| format!("{old}{CONTEXTS_KEY}:\n{added}")),
    }
    lines.concat()
}
