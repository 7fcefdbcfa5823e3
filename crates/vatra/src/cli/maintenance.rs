//! `vatra node maintenance`, and the announcement that precedes a drill.

use std::thread;
use std::time::Duration;

use clap::Args;
use vatra_api_types::limits::MAINTENANCE_SECONDS_MAX;
use vatra_api_types::routes::{EndMaintenance, StartMaintenance};
use vatra_api_types::{MaintenanceRequest, MaintenanceScope, MaintenanceStarted};

use super::exit::{Exit, usage};
use super::print::{self, Printer};
use super::status::format_time;
use super::target::Target;

/// The longest notice that a node asks for.
const NOTICE_MAX: Duration = Duration::from_secs(80);
/// Time by which the window of a drill outlasts the notice and the cut. The handover and the new links need it.
const DRILL_MARGIN: Duration = Duration::from_secs(40);

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    /// Duration of the window, such as 30m. At most 8h. It replaces the node's open window.
    #[arg(long = "for", value_name = "DURATION", required_unless_present = "end", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Reason for the window, shown in this node's status. Other nodes do not get it.
    #[arg(long, value_name = "TEXT", required_unless_present = "end")]
    reason: Option<String>,
    /// Cover all nodes of the site, and not only this one.
    #[arg(long)]
    site: bool,
    #[command(flatten)]
    notice: Notice,
    /// End the window that this node has announced.
    #[arg(long, conflicts_with_all = ["duration", "reason", "site", "notice"])]
    end: bool,
}

/// The wait between an announcement and the work.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(super) struct Notice {
    /// Time to wait for other nodes and Prometheus to learn of the window. Default: 20s, or 80s with a metered link.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    notice: Option<Duration>,
}

impl Notice {
    /// Returns the time to wait after `started`, and says so.
    pub(super) fn begin(self, started: &MaintenanceStarted) -> Duration {
        let default = Duration::from_secs(started.notice_seconds);
        let wait = self.notice.unwrap_or(default);
        if !wait.is_zero() {
            print::note(&format!(
                "waiting {} for other nodes and Prometheus to learn of the window",
                humantime::format_duration(wait)
            ));
        }
        wait
    }

    /// Returns the length in seconds of a window that covers this notice and then a `cut`.
    ///
    /// Fails if no window is that long. The error names `--for`.
    pub(super) fn window_seconds(self, cut: Duration) -> anyhow::Result<u64> {
        let notice = self.notice.unwrap_or_default().max(NOTICE_MAX);
        let window = cut.saturating_add(notice).saturating_add(DRILL_MARGIN);

        let excess = window.as_secs().saturating_sub(MAINTENANCE_SECONDS_MAX);
        if excess > 0 {
            return Err(usage(format!(
                "invalid --for: a maintenance window of at most 8h must cover the drill; make it {} shorter",
                humantime::format_duration(Duration::from_secs(excess))
            )));
        }
        Ok(window.as_secs())
    }
}

/// Runs `vatra node maintenance`.
pub(crate) fn run(
    args: MaintenanceArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let (Some(duration), Some(reason)) = (args.duration, args.reason) else {
        return end(target, out);
    };

    let seconds = duration.as_secs();
    if !(1..=MAINTENANCE_SECONDS_MAX).contains(&seconds) {
        return Err(usage(format!(
            "invalid --for {}: a window lasts from 1s to 8h; to extend it, run the command again before it ends",
            humantime::format_duration(duration)
        )));
    }

    let scope = if args.site {
        MaintenanceScope::Site
    } else {
        MaintenanceScope::Node
    };
    let body = MaintenanceRequest {
        scope,
        seconds,
        reason,
    };
    let started = target.connect()?.call(StartMaintenance { body })?;
    print_announcement(&started, out)?;

    if args.site || !started.kept.is_empty() {
        print::warning("nobody is paged at this site while all of its nodes are down");
    }
    if !started.kept.is_empty() {
        print::warning(&print::sanitize(&format!(
            "no node outside maintenance has taken over {}; nothing is sent or polled there while the nodes in maintenance are down",
            started.kept.join(", ")
        )));
    }

    let wait = args.notice.begin(&started);
    thread::sleep(wait.min(duration));
    let summary = if wait >= duration {
        "the window has already ended"
    } else if args.site {
        "you can stop the nodes now"
    } else {
        "you can stop the node now"
    };
    out.json_or_line(&started, summary)?;
    Ok(Exit::Success)
}

fn end(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let result = target.connect()?.call(EndMaintenance {})?;
    let summary = if result.ended {
        "ended the maintenance window"
    } else {
        "this node has no open maintenance window"
    };

    out.json_or_line(&result, summary)?;
    Ok(Exit::Success)
}

/// Prints the window, the handover and the members that were not told. Prints nothing with `--json`.
pub(super) fn print_announcement(
    started: &MaintenanceStarted,
    out: &mut Printer,
) -> anyhow::Result<()> {
    if out.is_json() {
        return Ok(());
    }

    let window = &started.window;
    let mut lines = vec![format!(
        "{} is in maintenance until {} UTC",
        window.subject(),
        format_time(window.until)
    )];
    for (node, names) in &started.handed_over {
        lines.push(format!("{node} has taken over {}", names.join(", ")));
    }
    if !started.not_told.is_empty() {
        let codes = Vec::from_iter(started.not_told.iter().map(ToString::to_string));
        lines.push(format!(
            "not told, because unreachable: {}",
            codes.join(", ")
        ));
    }

    for line in lines {
        out.line(&print::sanitize(&line))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_of_a_drill_covers_the_notice_and_the_cut() {
        let seconds = |notice: Option<u64>, cut| {
            let notice = notice.map(Duration::from_secs);
            Notice { notice }.window_seconds(Duration::from_secs(cut))
        };

        assert_eq!(seconds(None, 300).unwrap(), 420);
        assert_eq!(seconds(Some(600), 300).unwrap(), 940);
        assert_eq!(seconds(None, 28_680).unwrap(), MAINTENANCE_SECONDS_MAX);

        let error = seconds(None, 28_800).unwrap_err().to_string();
        assert!(error.ends_with("make it 2m shorter"), "{error}");
    }
}
