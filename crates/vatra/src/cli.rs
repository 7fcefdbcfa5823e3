//! The command line: the tree of commands, and how an outcome becomes an exit code.
//!
//! One file per command group. What a running node knows is asked over its HTTP API.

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
mod fields;
mod fsck;
mod inbox;
mod input;
mod join;
mod lab;
mod link;
mod member;
mod node;
mod node_keys;
mod peer;
mod print;
mod reload;
mod sealing_keys;
mod shell;
mod sink;
mod status;
mod subscription;
mod tail;
mod target;
mod token;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use self::exit::Exit;
use self::print::Printer;
use self::target::Target;

/// Vatra, the alert replication mesh: node and command line.
///
/// Commands that read or write alerts talk to a running node: name its directory with --dir, or its
/// API with --api and --token.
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
    /// Publish, import, read and answer alerts.
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// See for which sets of members sealed records are read here.
    #[command(subcommand)]
    Audience(audience::AudienceCommand),
    /// Keep this member's roster of contacts.
    #[command(subcommand)]
    Contact(contact::ContactCommand),
    /// See what a duty desk has to know: what is new, who lacks what, what waits for us, whom to call.
    Duty(duty::DutyArgs),
    /// Open the console of a node in the browser, signed in.
    Console(console::ConsoleArgs),
    /// Follow what a node stores, as it stores it.
    Tail(tail::TailArgs),
    /// Keep the site's named subscriptions: list, pause and replay them.
    #[command(subcommand)]
    Subscription(subscription::SubscriptionCommand),
    /// Have the site deliver events to a webhook, syslog, NATS JetStream or e-mail.
    #[command(subcommand)]
    Sink(sink::SinkCommand),
    /// Release or reject what tools have submitted over TAXII.
    #[command(subcommand)]
    Inbox(inbox::InboxCommand),
    /// Show how a node is: members and since when they are linked or not, lag, forks, store, digest.
    Status,
    /// Say what is wrong with a node, running or stopped, and what to do.
    Doctor(doctor::DoctorArgs),
    /// Print the digest over the federation's records, then one for each audience: equal digests, equal views.
    Digest,
    /// Drill: cut links on purpose and heal them.
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// Play an exercise in a realm of its own: start it, run its script, write its report.
    #[command(subcommand)]
    Exercise(exercise::ExerciseCommand),
    /// Erase an alert or a contact of this member at every node, and see who has confirmed that.
    Erase(erase::EraseArgs),
    /// Read, verify and export the log of what was done with authority.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Carry entries by hand: write them as a file, look at one, take one in.
    #[command(subcommand)]
    Bundle(bundle::BundleCommand),
    /// Run a node; make its directory, show it, check it, reload it; back it up, restore or clone it.
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Keep the list of nodes that a node links with; a running node takes it over at once.
    #[command(subcommand)]
    Peer(peer::PeerCommand),
    /// Keep the tokens of callers of a node's API; a running node takes them over at once.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Check the store of a stopped node and say what is damaged.
    Fsck(fsck::FsckArgs),
    /// Join a federation: ask to be taken in, and begin with the charter that it answers with.
    #[command(subcommand)]
    Join(join::JoinCommand),
    /// Make, replace and protect a member's keys.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Draft, sign and verify the charter of a federation.
    #[command(subcommand)]
    Charter(charter::CharterCommand),
    /// Make a whole federation for a lab.
    #[command(subcommand)]
    Lab(lab::LabCommand),
    /// Print a completion script for a shell.
    Completions(shell::CompletionsArgs),
    /// Print the manual page, or write one page per command.
    Man(shell::ManArgs),
}

/// Parses the arguments, runs the command and turns its outcome into an exit code.
pub(crate) fn main() -> ExitCode {
    let matches = Cli::command().get_matches();
    let code = run(Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()))
        .unwrap_or_else(|error| exit::report(&error).into());
    audit::record_command(&matches, code);
    code
}

fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let Cli { target, command } = cli;
    let mut out = Printer::new(target.json);
    let exit: Exit = match command {
        Command::Alert(command) => alert::run(command, &target, &mut out)?,
        Command::Contact(command) => contact::run(command, &target, &mut out)?,
        Command::Audience(command) => audience::run(&command, &target, &mut out)?,
        Command::Duty(args) => duty::run(&args, &target, &mut out)?,
        Command::Console(args) => console::run(&args, &target, &mut out)?,
        Command::Tail(args) => tail::run(&args, &target, &mut out)?,
        Command::Subscription(command) => subscription::run(command, &target.connect()?, &mut out)?,
        Command::Sink(command) => sink::run(command, &target.connect()?, &mut out)?,
        Command::Inbox(command) => inbox::run(command, &target.connect()?, &mut out)?,
        Command::Exercise(command) => exercise::run(command, &target, &mut out)?,
        Command::Erase(args) => erase::run(args, &target.connect()?, &mut out)?,
        Command::Audit(command) => audit::run(command, &target, &mut out)?,
        Command::Status => status::status(&target, &mut out)?,
        Command::Doctor(args) => doctor::run(&args, &target, &mut out)?,
        Command::Digest => status::digest(&target, &mut out)?,
        Command::Link(command) => link::run(command, &target, &mut out)?,
        Command::Bundle(command) => bundle::run(command, &target, &mut out)?,
        Command::Node(command) => return node::run(command, &target, &mut out),
        Command::Peer(command) => peer::run(command, &target, &mut out)?,
        Command::Token(command) => token::run(command, &target, &mut out)?,
        Command::Fsck(args) => fsck::run(&args, &mut out)?,
        Command::Join(command) => join::run(command, &target, &mut out)?,
        Command::Member(command) => member::run(&command, &target, &mut out)?,
        Command::Charter(command) => charter::run(command, &target, &mut out)?,
        Command::Lab(command) => lab::run(command, &mut out)?,
        Command::Completions(args) => shell::completions(&args, &mut out)?,
        Command::Man(args) => shell::man(&args, &mut out)?,
    };
    Ok(exit.into())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Cli;

    #[test]
    fn command_tree_is_consistent() {
        Cli::command().debug_assert();
    }
}
