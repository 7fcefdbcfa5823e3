//! The `list` and `explain` subcommands.

use serde_json::json;
use vatra_sim::scenario::format::Scenario;
use vatra_sim::scenario::library::{LIBRARY, load};

use crate::command::explain;
use crate::command::{Explain, List, out};

/// Lists the built-in scenarios.
pub(super) fn list(args: &List) -> anyhow::Result<u8> {
    for (name, text) in LIBRARY {
        let scenario = Scenario::read(name, text)?;
        if args.json {
            out::line(json!({ "name": name, "why": scenario.why }))?;
        } else {
            out::line(format_args!("{name:<18} {}", scenario.why))?;
        }
    }
    Ok(0)
}

/// Describes a term or a scenario, or lists all terms.
pub(super) fn explain(args: &Explain) -> anyhow::Result<u8> {
    let Some(word) = &args.word else {
        out::text(explain::terms())?;
        return Ok(0);
    };
    if let Some(text) = explain::term(word) {
        out::text(text)?;
        return Ok(0);
    }

    match load(word) {
        Ok(loaded) => out::text(explain::scenario(&loaded.scenario))?,
        Err(error) if std::path::Path::new(word).exists() => return Err(error.into()),
        Err(_) => anyhow::bail!(
            "unknown term or scenario \"{word}\"; `vatra-chaos explain` lists all terms"
        ),
    }

    Ok(0)
}
