//! `vatra completions` and `vatra man`: generation of shell completions and manual pages for packaging.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;

use super::exit::{self, Exit};
use super::print::Printer;

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for.
    shell: Shell,
}

#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Write one page per command to this directory, instead of printing the top-level page.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Prints the completion script for a shell.
pub(crate) fn completions(args: &CompletionsArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut super::command(), "vatra", &mut script);
    out.raw(&script)?;
    Ok(Exit::Success)
}

/// Prints the top-level manual page or, with `--out`, writes one page per command.
pub(crate) fn man(args: &ManArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut command = super::command().disable_help_subcommand(true);
    command.build();
    let Some(dir) = &args.out else {
        out.raw(&render_page(&command)?)?;
        return Ok(Exit::Success);
    };

    fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
    let count = write_pages(&command, dir)?;
    out.line(&format!("wrote {count} pages to {}", dir.display()))?;
    Ok(Exit::Success)
}

fn write_pages(command: &Command, dir: &Path) -> anyhow::Result<usize> {
    let man = Man::new(command.clone());
    let path = dir.join(man.get_filename());
    fs::write(&path, render_page(command)?).with_context(|| path.display().to_string())?;

    let mut count = 1;
    for child in command.get_subcommands() {
        count += write_pages(child, dir)?;
    }

    Ok(count)
}

/// Renders the manual page of one command. Every page includes the exit codes.
fn render_page(command: &Command) -> anyhow::Result<Vec<u8>> {
    let mut notes = command
        .get_after_long_help()
        .or(command.get_after_help())
        .map(ToString::to_string)
        .unwrap_or_default();
    if !notes.contains(exit::HELP) {
        notes.push_str("\n\n");
        notes.push_str(exit::HELP);
    }

    let command = command
        .clone()
        .after_long_help(notes.trim_start().to_owned());
    let mut bytes = Vec::new();
    Man::new(command).manual("Vatra").render(&mut bytes)?;
    Ok(bytes)
}
