//! Privilege dropping at the start of every command. See [`vatra_config::privileges`].

use std::any::TypeId;
use std::env;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{ArgMatches, Command};
use vatra_config::privileges;

/// Switches from root to the user of the selected node, and returns the arguments with which to run the command.
///
/// The switch is irreversible, unless the command has other files to access on behalf of the operator.
pub(super) fn switch_user(
    matches: ArgMatches,
    default_dir: Option<&Path>,
) -> anyhow::Result<ArgMatches> {
    let mut words = Vec::new();
    let mut leaf = &matches;
    while let Some((word, inner)) = leaf.subcommand() {
        words.push(word);
        leaf = inner;
    }

    let paths = |id: &str| {
        leaf.try_get_many::<PathBuf>(id)
            .ok()
            .flatten()
            .into_iter()
            .flatten()
            .map(PathBuf::as_path)
    };

    let dir = paths("dir").next().or(default_dir);
    if let Some(dir) = dir {
        privileges::become_node_user(dir)?;
    }

    let named: Vec<&Path> = leaf.ids().flat_map(|id| paths(id.as_str())).collect();
    let mut has_aliases = false;
    for path in &named {
        has_aliases |= privileges::make_reachable(path)?;
    }

    let has_other_files = match words[..] {
        ["node", "run"] => false,
        // This command has default paths in the working directory.
        ["join", "request"] => true,
        _ => named.iter().any(|path| Some(*path) != dir),
    };
    if !has_other_files {
        privileges::renounce_root()?;
    }

    Ok(if has_aliases {
        with_aliases(super::parser_for(env::args_os())).get_matches()
    } else {
        matches
    })
}

/// Makes all path arguments of `command` and its subcommands parse to their aliases.
fn with_aliases(command: Command) -> Command {
    command.mut_subcommands(with_aliases).mut_args(|argument| {
        if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            argument.value_parser(PathBufValueParser::new().map(|path| privileges::alias(&path)))
        } else {
            argument
        }
    })
}
