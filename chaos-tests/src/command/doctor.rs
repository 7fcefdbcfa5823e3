//! The `doctor` subcommand, which shows the faults that this host can inject.

use serde_json::json;
use vatra_sim::scenario::report;
use vatra_sim::scenario::verdict::Verdict;

use crate::command::out;
use crate::lab::binary;
use crate::netns::Injector;

/// Probes each requirement of the `netns` backend and prints the results.
pub(super) fn doctor(is_json: bool) -> anyhow::Result<u8> {
    let mut probes = vec![("the vatra binary is available", binary::find().map(drop))];
    for injector in Injector::ALL {
        probes.push((injector.faults(), injector.probe()));
    }

    let good = report::style(Verdict::Pass);
    let odd = report::style(Verdict::Void);
    for (faults, probe) in probes {
        let remedy = probe.err().map(|error| error.to_string());
        if is_json {
            out::line(json!({"description": faults, "able": remedy.is_none(), "remedy": remedy}))?;
        } else if let Some(remedy) = remedy {
            out::line(format_args!("{odd}no{odd:#}   {faults}\n     {remedy}"))?;
        } else {
            out::line(format_args!("{good}yes{good:#}  {faults}"))?;
        }
    }
    Ok(0)
}
