//! Command tree, dispatch and exit codes.
//!
//! Each command group has its own module. Commands read the state of a running node through its HTTP API.

pub(crate) mod exit;

mod alert;
mod api;
mod audience;
mod audit;
mod backup;
mod bundle;
mod charter;
mod console;
mod contact;
mod doctor;
mod duty;
mod erase;
mod exercise;
mod false_positive;
mod fields;
mod file_options;
mod fsck;
mod help;
mod hints;
mod import_policy;
mod inbox;
mod input;
mod join;
mod lab;
mod link;
mod maintenance;
mod member;
mod mirror;
mod node;
mod node_connectors;
mod node_keys;
mod outages;
mod peer;
mod print;
mod privileges;
mod quarantine;
mod rebuild;
mod reload;
mod sealing_keys;
mod shell;
mod signing;
mod sink;
mod site;
mod source;
mod status;
mod subscription;
mod tail;
mod target;
mod tlp;
mod token;
mod verify;

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use self::exit::Exit;
use self::print::Printer;
use self::target::Target;

/// Vatra: a partition-tolerant replication mesh for security alerts.
///
/// To try Vatra, run `vatra lab demo`. Commands that read or write alerts need a running node. Select it by directory
/// with --dir, or by URL with --api and --token.
#[derive(Debug, Parser)]
#[command(name = "vatra", version = crate::VERSION, after_long_help = exit::HELP, max_term_width = 100)]
struct Cli {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Publish, import, read and respond to alerts.
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// Search alerts by text, or look up indicator values.
    Search(alert::SearchArgs),
    /// List or withdraw the reports that keep values off this member's blocklists.
    #[command(subcommand)]
    FalsePositive(false_positive::FalsePositiveCommand),
    /// List the audiences whose sealed records this node can read.
    #[command(subcommand)]
    Audience(audience::AudienceCommand),
    /// Manage this member's contact roster.
    #[command(subcommand)]
    Contact(contact::ContactCommand),
    /// Show new, undelivered and unacknowledged alerts, and the contacts to call.
    Duty(duty::DutyArgs),
    /// Open a node's web console in the browser and sign in.
    Console(console::ConsoleArgs),
    /// Stream events from a node as they are committed.
    Tail(tail::TailArgs),
    /// Keep a copy of the matching alerts or contacts, and print its changes as JSON lines.
    ///
    /// Prints `put` for each saved record, `put` and `delete` for each change, and `synced` when the copy first equals
    /// the node. To fail over, list the addresses of all nodes of the site in --api or VATRA_API, separated by commas.
    Mirror(mirror::MirrorArgs),
    /// Export, compare and apply the file that declares the site's sinks and sources.
    #[command(subcommand)]
    Site(site::SiteCommand),
    /// Manage the site's named subscriptions.
    #[command(subcommand)]
    Subscription(subscription::SubscriptionCommand),
    /// Manage event delivery to webhooks, syslog, NATS JetStream and email.
    #[command(subcommand)]
    Sink(sink::SinkCommand),
    /// Manage the MISP, TAXII, CSAF, KEV and CAP sources that the site polls.
    #[command(subcommand)]
    Source(source::SourceCommand),
    /// Release or reject alerts submitted over TAXII.
    #[command(subcommand)]
    Inbox(inbox::InboxCommand),
    /// Show node status: member reachability, replication lag, forks, store and digest. Exits with 1 unless the node is
    /// healthy.
    Status(status::StatusArgs),
    /// Diagnose a running or stopped node and suggest fixes.
    Doctor(doctor::DoctorArgs),
    /// Show when this site was down or cut off, each member's availability, and the urgent alerts that were late.
    Outages(outages::OutagesArgs),
    /// Print the digests of this node's records (comparable between nodes of one schema).
    Digest,
    /// Withhold the new records of a member or node from this site's users.
    #[command(subcommand)]
    Quarantine(quarantine::QuarantineCommand),
    /// Cut and heal links for a partition drill.
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// Run an exercise in its own realm and report the results.
    #[command(subcommand)]
    Exercise(exercise::ExerciseCommand),
    /// Erase one of this member's alerts or contacts on all nodes, and show confirmations.
    Erase(erase::EraseArgs),
    /// Read, verify and export the audit log.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Export, inspect and import bundles for offline transfer.
    #[command(subcommand)]
    Bundle(bundle::BundleCommand),
    /// Create, run, check, reload, back up, restore or rebuild a node.
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Manage a node's peers (applied without a restart).
    #[command(subcommand)]
    Peer(peer::PeerCommand),
    /// Manage API tokens (applied without a restart).
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Check the store of a stopped node for corruption.
    Fsck(fsck::FsckArgs),
    /// Request membership of a federation and complete the setup.
    #[command(subcommand)]
    Join(join::JoinCommand),
    /// Create, rotate and protect a member's keys.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Draft, sign and verify a federation charter.
    #[command(subcommand)]
    Charter(charter::CharterCommand),
    /// Run, partition and verify a test federation, or play the demo.
    #[command(subcommand)]
    Lab(lab::LabCommand),
    /// Publish verification probes at the nodes of any federation, and check availability, delivery and convergence.
    ///
    /// Exits with 0 if all checks pass, with 1 if one fails, and with 4 if no node responds.
    Verify(verify::VerifyArgs),
    /// Print a shell completion script.
    Completions(shell::CompletionsArgs),
    /// Print the manual page, or write one page per command.
    Man(shell::ManArgs),
}

/// Returns the command tree, with help headings and examples.
fn command() -> clap::Command {
    help::apply(Cli::command())
}

/// Returns the command tree with which to parse `arguments`.
///
/// clap checks the required options of a subcommand before it passes down the global ones, so it would miss the
/// directory in `vatra --dir DIR fsck`.
fn parser_for(arguments: impl IntoIterator<Item = OsString>) -> clap::Command {
    for argument in arguments {
        if argument == "--dir" || argument.to_string_lossy().starts_with("--dir=") {
            return with_optional_dir(command());
        }
    }

    command()
}

fn with_optional_dir(command: clap::Command) -> clap::Command {
    command
        .mut_subcommands(with_optional_dir)
        .mut_args(|argument| {
            if argument.get_long() == Some("dir") {
                argument.required(false)
            } else {
                argument
            }
        })
}

/// Parses the arguments, runs the command and returns the process exit code.
pub(crate) fn main() -> ExitCode {
    let mut command = parser_for(env::args_os());
    let matches = command.get_matches_mut();
    if matches
        .subcommand_matches("node")
        .and_then(|node| node.subcommand_name())
        == Some("run")
    {
        crate::daemon::allocator::restart_with_settings();
    }

    // Keys, tokens and decrypted alerts must not end up in a core dump.
    if let Err(error) = vatra_config::privileges::disable_core_dumps() {
        print::warning(&format!("failed to disable core dumps: {error}"));
    }

    let default_dir = target::default_directory(&matches);
    let matches = match privileges::switch_user(matches, default_dir.as_deref()) {
        Ok(matches) => matches,
        Err(error) => return exit::report(&error).into(),
    };

    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let code = match run(cli, default_dir) {
        Ok(code) => code,
        Err(error) => exit::report(&hints::name_options(error, &command, &matches)).into(),
    };
    audit::record_command(&matches, code);
    code
}

fn run(cli: Cli, default_dir: Option<PathBuf>) -> anyhow::Result<ExitCode> {
    vatra_egress::tls::install_default_provider()
        .map_err(|error| exit::usage(error.to_string()))?;

    let Cli {
        mut target,
        command,
    } = cli;
    if let Some(dir) = default_dir {
        target.use_default(dir)?;
    }

    let mut out = Printer::new(target.json);
    let exit: Exit = match command {
        Command::Alert(command) => alert::run(command, &target, &mut out)?,
        Command::Search(args) => alert::search(&args, &target, &mut out)?,
        Command::FalsePositive(command) => {
            false_positive::run(command, &target.connect()?, &mut out)?
        }
        Command::Contact(command) => contact::run(command, &target, &mut out)?,
        Command::Audience(command) => audience::run(&command, &target, &mut out)?,
        Command::Duty(args) => duty::run(&args, &target, &mut out)?,
        Command::Console(args) => console::run(&args, &target, &mut out)?,
        Command::Tail(args) => tail::run(&args, &target, &mut out)?,
        Command::Mirror(args) => mirror::run(&args, &target, &mut out)?,
        Command::Subscription(command) => subscription::run(command, &target.connect()?, &mut out)?,
        Command::Site(command) => site::run(command, &target, &mut out)?,
        Command::Sink(command) => sink::run(command, &target.connect()?, &mut out)?,
        Command::Source(command) => source::run(command, &target.connect()?, &mut out)?,
        Command::Inbox(command) => inbox::run(command, &target.connect()?, &mut out)?,
        Command::Exercise(command) => exercise::run(command, &target, &mut out)?,
        Command::Erase(args) => erase::run(args, &target, &mut out)?,
        Command::Audit(command) => audit::run(command, &target, &mut out)?,
        Command::Status(args) => status::status(&args, &target, &mut out)?,
        Command::Doctor(args) => doctor::run(&args, &target, &mut out)?,
        Command::Outages(args) => outages::run(&args, &target, &mut out)?,
        Command::Digest => status::digest(&target, &mut out)?,
        Command::Quarantine(command) => quarantine::run(&command, &target.connect()?, &mut out)?,
        Command::Link(command) => link::run(command, &target, &mut out)?,
        Command::Bundle(command) => bundle::run(command, &target, &mut out)?,
        Command::Node(command) => return node::run(command, &target, &mut out),
        Command::Peer(command) => peer::run(command, &target, &mut out)?,
        Command::Token(command) => token::run(command, &target, &mut out)?,
        Command::Fsck(args) => fsck::run(&args, &mut out)?,
        Command::Join(command) => join::run(command, &target, &mut out)?,
        Command::Member(command) => member::run(&command, &target, &mut out)?,
        Command::Charter(command) => charter::run(command, &target, &mut out)?,
        Command::Lab(command) => lab::run(command, &target, &mut out)?,
        Command::Verify(args) => verify::run(&args, &target, &mut out)?,
        Command::Completions(args) => shell::completions(&args, &mut out)?,
        Command::Man(args) => shell::man(&args, &mut out)?,
    };
    Ok(exit.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn required_directory_may_precede_the_command() {
        for (line, is_valid) in [
            ("vatra --dir node fsck", true),
            ("vatra node --dir=node check", true),
            ("vatra node check --dir node", true),
            ("vatra node check", false),
        ] {
            let arguments = Vec::from_iter(line.split(' ').map(OsString::from));
            let matches = parser_for(arguments.clone()).try_get_matches_from(arguments);
            let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches));
            assert_eq!(cli.is_ok(), is_valid, "{line}");
        }
    }
}
