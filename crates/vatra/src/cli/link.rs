//! `vatra link`: partition drills that cut and heal links.

use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use vatra_api_types::limits::CUT_SECONDS_MAX;
use vatra_api_types::routes::{CutLinks, HealLinks, ReadStatus, StartMaintenance};
use vatra_api_types::{CutRequest, CutTarget, MaintenanceRequest, MaintenanceScope, Status};
use vatra_protocol::MemberCode;

use super::api::Api;
use super::exit::{Exit, usage};
use super::maintenance::{self, Notice};
use super::print::{self, Printer};
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum LinkCommand {
    /// Cut this node's links to some or all members until the duration expires or the links are healed.
    ///
    /// Alerts still travel through any node that stays linked, such as another node of this site. To partition a lab,
    /// use `vatra lab partition`.
    Cut(CutArgs),
    /// Heal all cut links immediately.
    Heal,
}

#[derive(Debug, Args)]
#[command(mut_arg("notice", |arg| arg.requires("announce")))]
pub(crate) struct CutArgs {
    /// Member codes (comma-separated), or `all`.
    #[arg(value_name = "MEMBER[,MEMBER]|all")]
    members: String,
    /// Duration of the cut, such as 30s or 5m.
    #[arg(long = "for", value_name = "DURATION", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Reason for the drill, shown in the node's status.
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// First announce a maintenance window for this node, so that its absence pages nobody.
    #[arg(long)]
    announce: bool,
    #[command(flatten)]
    notice: Notice,
}

/// Runs a `vatra link` subcommand.
pub(crate) fn run(
    command: LinkCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        LinkCommand::Cut(args) => cut(&args, target, out)?,
        LinkCommand::Heal => match target.connect()?.call(HealLinks {})? {
            healed if out.is_json() => out.json(&healed)?,
            _ => out.line("healed")?,
        },
    }

    Ok(Exit::Success)
}

fn cut(args: &CutArgs, target: &Target, out: &mut Printer) -> anyhow::Result<()> {
    let body = cut_body(args)?;
    let api = target.connect()?;
    if args.announce {
        announce(&body, args.notice, &api, out)?;
    }

    let cut = api.call(CutLinks { body })?;
    let duration = humantime::format_duration(args.duration);
    out.json_or_line(
        &cut,
        &format!("cut links to {} for {duration}", args.members),
    )?;

    if args.announce {
        print::hint("if you heal the links early, also run `vatra node maintenance --end`");
    } else if !out.is_json() {
        print::warning(
            "this drill may page people, here and at other members; --announce prevents that",
        );
    }
    Ok(())
}

/// Opens a window that covers `cut`, and waits until it is known.
fn announce(cut: &CutRequest, notice: Notice, api: &Api, out: &mut Printer) -> anyhow::Result<()> {
    let seconds = notice.window_seconds(Duration::from_secs(cut.seconds))?;
    let status = api.call(ReadStatus {})?.status;
    check_members(cut, &status)?;

    // The node has one window, so this one must not shorten or narrow one that an operator has opened for other work.
    let mut body = MaintenanceRequest {
        scope: MaintenanceScope::Node,
        seconds,
        reason: cut.reason.clone(),
    };
    if let Some(open) = status.maintenance.iter().find(|it| it.node == status.node) {
        let remaining_ms = open.until.0.saturating_sub(node_time(&status));
        body.scope = open.scope;
        body.seconds = seconds.max(remaining_ms / 1000);
    }

    let started = api.call(StartMaintenance { body })?;
    maintenance::print_announcement(&started, out)?;
    thread::sleep(notice.begin(&started));
    Ok(())
}

/// Fails for a member that the node would refuse to cut off. It must not be left with a window but no drill.
fn check_members(cut: &CutRequest, status: &Status) -> anyhow::Result<()> {
    let CutTarget::Members(codes) = &cut.members else {
        return Ok(());
    };

    for code in codes {
        if *code == status.member || status.members.iter().all(|it| it.member != *code) {
            return Err(usage(format!(
                "{code} is not another member of this federation"
            )));
        }
    }
    Ok(())
}

/// Returns the node's clock in milliseconds, which is when it has last seen its own member.
fn node_time(status: &Status) -> u64 {
    let own = status.members.iter().find(|it| it.member == status.member);
    own.and_then(|it| it.last_seen_at).map_or(0, |time| time.0)
}

fn cut_body(args: &CutArgs) -> anyhow::Result<CutRequest> {
    let members = if args.members == "all" {
        CutTarget::All
    } else {
        let codes: Result<Vec<MemberCode>, _> = args
            .members
            .split(',')
            .map(|code| code.trim().parse())
            .collect();
        CutTarget::Members(codes.map_err(|error| usage(error.to_string()))?)
    };

    let seconds = args.duration.as_secs();
    if !(1..=CUT_SECONDS_MAX).contains(&seconds) {
        let longest = humantime::format_duration(Duration::from_secs(CUT_SECONDS_MAX));
        return Err(usage(format!(
            "invalid --for {seconds}s: duration must be between 1s and {longest}"
        )));
    }

    Ok(CutRequest {
        members,
        nodes: Vec::new(),
        seconds,
        reason: args.reason.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(members: &str, seconds: u64) -> anyhow::Result<CutRequest> {
        let duration = Duration::from_secs(seconds);
        cut_body(&CutArgs {
            members: members.into(),
            duration,
            reason: "drill".into(),
            announce: false,
            notice: Notice::default(),
        })
    }

    #[test]
    fn cut_body_validates_members_and_duration() {
        assert_eq!(
            body("all", 30).unwrap(),
            CutRequest {
                members: CutTarget::All,
                nodes: Vec::new(),
                seconds: 30,
                reason: "drill".into()
            }
        );

        let members = ["LT", "PL"].map(|code| code.parse().unwrap()).to_vec();
        assert_eq!(
            body("LT,PL", 5).unwrap().members,
            CutTarget::Members(members)
        );
        assert!(body("lt", 5).is_err());
        assert!(body("LT,", 5).is_err());
        assert!(body("LT", 0).is_err() && body("LT", 86_400).is_ok());

        let error = body("LT", 86_401).unwrap_err().to_string();
        assert_eq!(
            error,
            "invalid --for 86401s: duration must be between 1s and 1day"
        );
    }
}
