//! Help layout: headings for the top-level commands, and an `Examples:` section for every command.
//!
//! The examples are in `help/examples.txt`. Each one is a paragraph with a `#` comment and one command line, and is
//! attached to the command that the line invokes.

#[cfg(test)]
mod reference;

use std::fmt::Write as _;
use std::sync::LazyLock;

use clap::Command;
use clap::builder::StyledStr;

/// Headings of the top-level help, each with its commands in display order.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Everyday tasks",
        &[
            "console", "duty", "alert", "search", "contact", "status", "doctor", "outages",
        ],
    ),
    ("Trials and drills", &["lab", "verify", "exercise", "link"]),
    (
        "Integrations",
        &[
            "tail",
            "mirror",
            "site",
            "subscription",
            "sink",
            "source",
            "inbox",
            "false-positive",
            "token",
        ],
    ),
    (
        "Data protection",
        &["audience", "erase", "quarantine", "audit"],
    ),
    (
        "Node administration",
        &["node", "peer", "bundle", "digest", "fsck"],
    ),
    ("Federation", &["join", "member", "charter"]),
    ("Shell", &["completions", "man"]),
];

/// The examples. Every start of the program searches them once for each command, so they are parsed only once.
static EXAMPLES: LazyLock<Vec<Example>> = LazyLock::new(|| {
    let paragraphs = include_str!("help/examples.txt").trim_end().split("\n\n");
    paragraphs.map(Example::parse).collect()
});

/// One paragraph of `help/examples.txt`.
struct Example {
    text: &'static str,
    /// The words of the command line after `vatra`.
    words: Vec<&'static str>,
}

impl Example {
    fn parse(text: &'static str) -> Example {
        let words = command_line(text)
            .split_ascii_whitespace()
            .skip(1)
            .collect();
        Example { text, words }
    }

    /// Returns whether the example invokes `command`, which is at `path`, rather than one of its subcommands.
    fn invokes(&self, command: &Command, path: &[&str]) -> bool {
        match self.words.strip_prefix(path) {
            Some([next, ..]) => command.find_subcommand(next).is_none(),
            Some([]) => true,
            None => false,
        }
    }
}

/// Adds the headings and the examples to the command tree.
pub(super) fn apply(root: Command) -> Command {
    let template = grouped_template(&root);
    root.help_template(template)
        .mut_subcommands(|command| with_examples(command, &[]))
}

/// Builds the template of the top-level help. clap has headings for options, but not for subcommands.
fn grouped_template(root: &Command) -> StyledStr {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or_default();

    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            let _ = writeln!(
                text,
                "  {literal}{:width$}{literal:#}  {about}",
                command.get_name()
            );
        }
    }

    let _ = write!(
        text,
        "\n{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    text.into()
}

/// Appends the `Examples:` section to `command` and its subcommands. `parents` is the path below `vatra`.
fn with_examples(mut command: Command, parents: &[&str]) -> Command {
    let name = command.get_name().to_owned();
    let path = [parents, &[&name]].concat();
    let examples: Vec<String> = examples_of(&command, &path)
        .map(|example| example.replace('\n', "\n  "))
        .collect();
    if !examples.is_empty() {
        let header = command.get_styles().get_header();
        let section = format!("{header}Examples:{header:#}\n  {}", examples.join("\n\n  "));
        let append = |notes: &StyledStr| format!("{}\n\n{section}", notes.ansi());
        if let Some(long) = command.get_after_long_help().map(append) {
            command = command.after_long_help(long);
        }
        let short = command.get_after_help().map(append);
        command = command.after_help(short.unwrap_or(section));
    }

    command.mut_subcommands(|child| with_examples(child, &path))
}

/// Returns the examples that invoke `command` itself, rather than one of its subcommands.
fn examples_of<'a>(
    command: &'a Command,
    path: &'a [&str],
) -> impl Iterator<Item = &'static str> + 'a {
    EXAMPLES
        .iter()
        .filter(move |example| example.invokes(command, path))
        .map(|example| example.text)
}

/// Returns an example without its comment.
fn command_line(example: &str) -> &str {
    example.split_once('\n').map_or(example, |(_, line)| line)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::FromArgMatches;

    use super::*;
    use crate::cli::{Cli, command};

    /// Maximum width of the help, in columns. clap wraps longer lines, which would break an example.
    const COLUMNS_MAX: usize = 100;

    /// Returns the path and the rendered help of every command that can be run.
    fn runnable_help(command: &Command, path: &str) -> Vec<(String, String)> {
        let mut pages = Vec::new();
        for child in command
            .get_subcommands()
            .filter(|child| !child.is_hide_set())
        {
            let path = format!("{path} {}", child.get_name());
            if !child.is_subcommand_required_set() {
                pages.push((path.clone(), child.clone().render_help().to_string()));
                pages.push((path.clone(), child.clone().render_long_help().to_string()));
            }
            pages.extend(runnable_help(child, &path));
        }

        pages
    }

    #[test]
    fn every_top_level_command_is_under_one_heading() {
        let root = command();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.iter().copied())
            .collect();
        grouped.sort_unstable();
        let all: BTreeSet<&str> = root.get_subcommands().map(Command::get_name).collect();
        assert_eq!(grouped, Vec::from_iter(all));
    }

    #[test]
    fn top_level_summaries_fit_on_one_line() {
        let help = command().render_help().to_string();
        for child in command().get_subcommands() {
            let about = child.get_about().unwrap().to_string();
            assert!(
                help.contains(&about),
                "shorten the summary of `{}`: {about}",
                child.get_name()
            );
        }
    }

    #[test]
    fn every_runnable_command_shows_examples_that_parse() {
        let mut parser = command();
        for (path, help) in runnable_help(&command(), "vatra") {
            let (_, section) = help
                .split_once("\nExamples:\n")
                .unwrap_or_else(|| panic!("`{path}` has no examples"));
            for example in section.split("\n\n") {
                let line = command_line(example).replace("\\\n", "");
                let line = line.split(" > ").next().unwrap().trim();
                assert!(
                    line.starts_with(&path),
                    "`{path}` shows an example of another command: {line}"
                );
                let matches = parser.try_get_matches_from_mut(shlex::split(line).unwrap());
                let parsed = matches.and_then(|matches| Cli::from_arg_matches(&matches));
                assert!(parsed.is_ok(), "{line}\n{}", parsed.unwrap_err());
            }
        }
    }

    #[test]
    fn every_example_is_shown_without_wrapping() {
        let help: String = runnable_help(&command(), "vatra")
            .into_iter()
            .map(|(_, help)| help)
            .collect();
        for line in EXAMPLES.iter().flat_map(|example| example.text.lines()) {
            assert!(
                line.len() + 2 <= COLUMNS_MAX && help.contains(line),
                "not shown as written: {line}"
            );
        }
    }
}
