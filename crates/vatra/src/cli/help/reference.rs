//! Checks that the documentation agrees with the command definitions. `make reference` regenerates
//! `docs/reference/cli.md` from them.

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::{GROUPS, examples_of};

const INTRODUCTION: &str = "\
# Command-line reference

<!-- Generated from the command definitions by `make reference`. Do not edit. -->

`vatra COMMAND --help` prints the same information. See also the [exit codes](exit-codes.md).
";

fn page() -> String {
    let root = <crate::cli::Cli as clap::CommandFactory>::command();
    let mut out = format!("{INTRODUCTION}\n| Group | Commands |\n|---|---|\n");
    for (heading, names) in GROUPS {
        let links: Vec<String> = names
            .iter()
            .map(|name| format!("[`{name}`](#vatra-{name})"))
            .collect();
        let _ = writeln!(out, "| {heading} | {} |", links.join(", "));
    }

    out.push_str("\n## Global options\n");
    write_arguments(&mut out, &root);
    for name in GROUPS.iter().flat_map(|(_, names)| *names) {
        write_command(&mut out, root.find_subcommand(name).unwrap(), &[name]);
    }

    out
}

fn write_command(out: &mut String, command: &Command, path: &[&str]) {
    let name = format!("vatra {}", path.join(" "));
    let about = command
        .get_long_about()
        .or(command.get_about())
        .unwrap()
        .to_string();
    let level = if path.len() == 1 { "##" } else { "###" };
    let _ = writeln!(
        out,
        "\n{level} {name}\n\n{}.",
        escape(about.trim_end_matches('.'))
    );

    if !command.is_subcommand_required_set() {
        let usage = command.clone().bin_name(&name).render_usage().to_string();
        let _ = writeln!(out, "\n```text\n{usage}\n```");
        write_arguments(out, command);
    }

    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        let _ = writeln!(out, "\n{}", escape(&notes.to_string()));
    }

    let examples: Vec<&str> = examples_of(command, path).collect();
    if !examples.is_empty() {
        let _ = writeln!(out, "\n```sh\n{}\n```", examples.join("\n\n"));
    }

    for child in command
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
    {
        write_command(out, child, &[path, &[child.get_name()]].concat());
    }
}

fn write_arguments(out: &mut String, command: &Command) {
    let rows: String = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set())
        .map(row)
        .collect();
    if !rows.is_empty() {
        let _ = write!(out, "\n| Argument | Description |\n|---|---|\n{rows}");
    }
}

fn row(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let mut syntax = Vec::new();
    if let Some(long) = argument.get_long() {
        syntax.push(format!("--{long}"));
    }
    if takes_value && let Some(names) = argument.get_value_names() {
        syntax.push(format!("<{}>", names[0]));
    }

    let help = argument
        .get_long_help()
        .or(argument.get_help())
        .unwrap()
        .to_string()
        .replace('\n', " ");
    let mut text = format!("{}.", escape(help.trim_end_matches('.')));

    let values: Vec<String> = argument
        .get_possible_values()
        .iter()
        .map(|value| value.get_name().to_owned())
        .collect();
    if takes_value && !values.is_empty() {
        let _ = write!(text, " Values: `{}`.", values.join("`, `"));
    }
    if let Some(default) = argument.get_default_values().first() {
        let _ = write!(text, " Default: `{}`.", default.display());
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(text, " Environment: `{}`.", variable.display());
    }

    format!(
        "| `{}` | {} |\n",
        syntax.join(" ").replace('|', "\\|"),
        text.replace('|', "\\|")
    )
}

/// Escapes the characters that Markdown would interpret, except inside code spans.
fn escape(text: &str) -> String {
    let escape_prose = |prose: &str| {
        prose
            .replace('<', "\\<")
            .replace('*', "\\*")
            .replace('[', "\\[")
    };
    let spans = text.split('`').enumerate().map(|(index, span)| {
        if index % 2 == 0 {
            escape_prose(span)
        } else {
            span.to_owned()
        }
    });
    spans.collect::<Vec<_>>().join("`")
}

/// Returns the `vatra` command lines in the `sh` blocks of the Markdown files below `dir`, without shell syntax.
fn documented_commands(dir: &Path) -> Vec<String> {
    let mut commands = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|item| item.unwrap().path()) {
        if path.is_dir() {
            commands.extend(documented_commands(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            let page = fs::read_to_string(&path).unwrap().replace("\\\n", " ");
            let blocks = page
                .split("```sh\n")
                .skip(1)
                .filter_map(|block| block.split("```").next());
            let lines = blocks
                .flat_map(str::lines)
                .map(|line| line.trim().trim_start_matches("target/debug/"))
                .filter(|line| line.starts_with("vatra "));
            commands.extend(lines.map(str::to_owned));
        }
    }

    commands
}

#[test]
fn documented_commands_use_existing_options() {
    let commands = documented_commands(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs"));
    assert!(
        commands.len() > 100,
        "found only {} commands",
        commands.len()
    );

    let mut command = crate::cli::command();
    let mut invalid = Vec::new();
    for line in commands {
        let words = shlex::split(&line).unwrap_or_else(|| panic!("unbalanced quotes: {line}"));
        let is_shell_syntax =
            |word: &str| word.starts_with(['|', '&', '>', '<']) || word.starts_with("2>");
        let result = command
            .try_get_matches_from_mut(words.iter().take_while(|word| !is_shell_syntax(word)));

        // Placeholders such as `ID` are not valid values, so only the command and its options are checked.
        let is_invalid =
            |error: &clap::Error| error.use_stderr() && error.kind() != ErrorKind::ValueValidation;
        invalid.extend(
            result
                .err()
                .filter(is_invalid)
                .map(|error| format!("{line}\n{error}")),
        );
    }

    assert!(invalid.is_empty(), "{}", invalid.join("\n"));
}

#[test]
fn generated_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    if env::var_os("VATRA_UPDATE_REFERENCE").is_some() {
        fs::write(&path, page()).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap() == page(),
        "docs/reference/cli.md is out of date; run `make reference`"
    );
}
