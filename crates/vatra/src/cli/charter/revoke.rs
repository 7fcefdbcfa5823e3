//! Construction of a node key revocation from the logs that a running node stores.
//!
//! Used by `vatra charter revoke`, which adds the revocation to a draft, and by `vatra node revoke`, with which a
//! member revokes one of its own nodes immediately.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use vatra_api_types::routes::ReadStatus;
use vatra_api_types::{LogHead, LogStatement, StatementKind, UnconfirmedMembers};
use vatra_config::retirement;
use vatra_founding::node_register::NodeRegister;
use vatra_founding::{CharterDraft, PublicMember};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{Charter, Cutoff, LogEnd, PinnedEntry, Revocation};
use vatra_protocol::{ChangeId, LogId, MemberCode, NodeKey, Seq};

use super::heads::{ListedLog, end_after, stored_entries};
use super::holder::CharterHolder;
use super::impact::{self, CATCH_UP_TIMEOUT, Voided};
use super::print_draft;
use super::review::certificates_in;
use crate::cli::api::Api;
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer};
use crate::cli::signing::RootKey;
use crate::cli::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Entries of that key which the queried node already stores remain valid, unless --keep sets an earlier limit. Later entries \
are retracted on every node that has the new epoch, regardless of when they arrived. Revocation is permanent: create a new \
key for the host with `vatra node init`. --retired or --stolen is required if the result depends on it.

An alert's history (GET /api/v1/alerts/ID/history) shows the log and sequence number of each change.")]
pub(crate) struct RevokeArgs {
    /// Charter draft file.
    draft: PathBuf,
    #[command(flatten)]
    node: RevokedNode,
}

/// Node to revoke, and limits on which of its entries remain valid.
#[derive(Debug, Args)]
pub(in crate::cli) struct RevokedNode {
    /// Node name, such as lt-2, or node key.
    node: String,
    /// Nobody else has had the key. Keep its erasures and pruning checkpoints, the entries that a quarantine withholds,
    /// and its sinks and sources, which its siblings take over.
    #[arg(long, conflicts_with = "stolen")]
    retired: bool,
    /// Somebody else may have the key. Void its erasures and pruning checkpoints that are still in their grace period, and
    /// retract the entries that a quarantine withholds. This also corrects an earlier --retired, and pauses the sinks and
    /// sources that were taken over.
    #[arg(long)]
    stolen: bool,
    /// Keep a log valid only up to and including sequence number SEQ, on the branch that leads to it. LOG:none invalidates
    /// the whole log. LOG:all accepts the branches that have appeared since the log was ended.
    #[arg(long = "keep", value_name = "LOG:SEQ", value_parser = parse_keep)]
    keep: Vec<(LogId, Keep)>,
    /// Keep an erasure or pruning checkpoint valid although its grace period has not ended. `all` keeps all of them.
    #[arg(long, value_name = "ID", value_parser = parse_statement)]
    keep_statement: Vec<StatementSelector>,
    /// Void an erasure or pruning checkpoint although its records are already deleted or an earlier revocation kept it.
    #[arg(long, value_name = "ID")]
    void_statement: Vec<ChangeId>,
}

impl RevokedNode {
    /// Returns whether `--keep LOG:all` was given.
    pub(in crate::cli) fn accepts_branches(&self) -> bool {
        self.keep.iter().any(|(_, keep)| *keep == Keep::AllBranches)
    }

    /// Returns whether `--keep` says where `log` ends.
    fn limits(&self, log: LogId) -> bool {
        self.keep
            .iter()
            .any(|(id, keep)| *id == log && *keep != Keep::AllBranches)
    }
}

/// What `--keep` keeps of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keep {
    Nothing,
    UpTo(Seq),
    AllBranches,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatementSelector {
    All,
    One(ChangeId),
}

fn parse_statement(text: &str) -> Result<StatementSelector, String> {
    match text {
        "all" => Ok(StatementSelector::All),
        id => id
            .parse()
            .map(StatementSelector::One)
            .map_err(|error| format!("expected a statement ID or `all`: {error}")),
    }
}

fn parse_keep(text: &str) -> Result<(LogId, Keep), String> {
    let (log, seq) = text
        .split_once(':')
        .ok_or("expected LOG:SEQ, LOG:none or LOG:all")?;
    let log = log
        .parse()
        .map_err(|error| format!("invalid log ID {log:?}: {error}"))?;
    match seq {
        "none" => Ok((log, Keep::Nothing)),
        "all" => Ok((log, Keep::AllBranches)),
        seq => match seq.parse() {
            Ok(seq) => Ok((log, Keep::UpTo(Seq(seq)))),
            Err(_) => Err(format!(
                "invalid sequence number {seq:?}: expected a number, `none` or `all`"
            )),
        },
    }
}

/// Revocation prepared from the state of a running node.
pub(in crate::cli) struct RevocationPlan {
    pub(in crate::cli) revocation: Revocation,
    /// Member that owns the key, or `None` if the queried node does not know the key.
    pub(in crate::cli) member: Option<MemberCode>,
    /// Certificates for the key that the queried node knows.
    pub(in crate::cli) certificates: Vec<SignedCertificate>,
    /// The members that may have further entries of the key.
    pub(in crate::cli) unconfirmed: UnconfirmedMembers,
    logs: Vec<PlannedLog>,
    /// What depends on whether the key was stolen, if the operator has not said so. The plan keeps all of it.
    undecided: Undecided,
}

/// What a retired key keeps, and a stolen one loses.
#[derive(Default)]
struct Undecided {
    /// Number of erasures and pruning checkpoints in their grace period.
    statements: usize,
    /// Number of logs with entries that the quarantine withholds.
    withheld_logs: usize,
}

/// What decides, besides the nodes that the queried node knows, which key a name selects.
struct Scope {
    charter: Charter,
    /// The member that revokes one of its own nodes.
    member: Option<MemberCode>,
    /// The nodes that its root key has certified, including those that the queried node has never heard from.
    register: NodeRegister,
}

/// One log of the revoked key, with the entries that remain valid.
struct PlannedLog {
    head: LogHead,
    kept: LogEnd,
    /// The end that an earlier cutoff has set.
    previous: Option<LogEnd>,
}

pub(super) fn run(args: &RevokeArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.draft)?;
    let plan = plan_revocation(&args.node, None, target)?;
    plan.check_decided()?;

    // Any member can certify any key, so a certificate alone does not show signers whom a revocation affects. Limit
    // the revocation to the key's member, unless several members have certified the key.
    let is_sole = |member: &MemberCode| {
        plan.certificates
            .iter()
            .all(|signed| signed.certificate().member == *member)
    };
    let revocation = Revocation {
        only_of: plan.member.filter(is_sole),
        ..plan.revocation.clone()
    };
    let scope = revocation.scope();
    draft.revoke(revocation, &plan.certificates)?;
    draft.replace(&args.draft)?;

    if !out.is_json() {
        // Print the revocation as stored in the draft, which may keep fewer entries than requested.
        let drafted = draft
            .revocations()
            .iter()
            .find(|revocation| revocation.scope() == scope);
        plan.print(drafted.unwrap_or(&plan.revocation), out)?;
    }

    print_draft(&draft, target, out)
}

/// Queries a running node to resolve the key and find the valid entries of each of its logs.
///
/// `signer` is the root key that will sign the revocation, or `None` if a new epoch will contain it.
pub(in crate::cli) fn plan_revocation(
    args: &RevokedNode,
    signer: Option<RootKey<'_>>,
    target: &Target,
) -> anyhow::Result<RevocationPlan> {
    let api = target.connect()?;
    let queried = CharterHolder::running(target)?;
    let mut scope = Scope {
        charter: queried.charter()?,
        member: None,
        register: NodeRegister::default(),
    };
    match signer {
        Some(RootKey::Local(keys)) => {
            scope.member = Some(PublicMember::read(keys)?.code);
            scope.register = NodeRegister::read(keys)?;
        }
        Some(RootKey::Offline(_)) => scope.member = Some(queried.member),
        None => {}
    }

    let key = resolve_node(&api, &scope, &args.node)?.revocation.key;
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let unconfirmed = impact::wait_for_catch_up(&api, key, deadline)?;

    // Read the logs again, so that they include everything that has been confirmed.
    let mut plan = resolve_node(&api, &scope, &key.to_string())?;
    plan.unconfirmed = unconfirmed;

    // A repeated revocation withdraws the statement that the key was retired only if that is requested.
    let was_retired = plan
        .member
        .or(scope.member)
        .is_some_and(|member| retirement::is_retired(&scope.charter, member, key));
    let is_correction = was_retired && args.stolen;
    let is_retired = args.retired || (was_retired && !args.stolen);
    if is_retired {
        retirement::mark(&mut plan.revocation);
    }

    let mut limits = args.keep.clone();
    for planned in &plan.logs {
        let log = planned.head.log;
        if is_retired || args.limits(log) {
            continue;
        }

        match limit_before_withheld(planned) {
            Some(limit) if args.stolen => limits.push((log, limit)),
            Some(_) => plan.undecided.withheld_logs += 1,
            None => {}
        }
    }

    for (log, keep) in &limits {
        let Some(entry) = plan
            .logs
            .iter_mut()
            .find(|planned| planned.head.log == *log)
        else {
            return Err(usage(format!(
                "--keep {log}: the queried node has no such log written by {}",
                args.node
            )));
        };
        let limit = match keep {
            Keep::Nothing => LogEnd::default(),
            // This is the remedy for an unpinned branch. It must not drop those that were accepted earlier.
            Keep::UpTo(seq) if entry.head.unpinned_fork.is_some_and(|fork| *seq < fork) => {
                let last = end_after(&api, *log, *seq)?;
                let ranges = LogEnd::from_iter(last.ranges().iter().copied());
                ranges.with_pins(entry.kept.pins().iter().copied())
            }
            Keep::UpTo(seq) => end_after(&api, *log, *seq)?,
            Keep::AllBranches => stored_entries(&entry.head),
        };
        entry.kept = entry.kept.intersection(&limit);
    }

    for selector in &args.keep_statement {
        if let StatementSelector::One(id) = selector {
            check_statement_exists(&plan, "--keep-statement", id, &args.node)?;
        }
    }
    for id in &args.void_statement {
        check_statement_exists(&plan, "--void-statement", id, &args.node)?;
    }

    for planned in &plan.logs {
        let cutoff = &mut plan.revocation.cutoff;
        cutoff.keep(planned.head.log, planned.kept.clone());

        // A statement must not outlast its entry, and the node does not say on which branch it is.
        let stored = stored_entries(&planned.head);
        let loses_branch = |seq| {
            let is_dropped = |pin: &PinnedEntry| !planned.kept.covers(seq, pin.hash);
            limits
                .iter()
                .any(|(log, keep)| *log == planned.head.log && *keep != Keep::AllBranches)
                && stored.pins_at(seq).iter().any(is_dropped)
        };

        for statement in &planned.head.statements {
            let is_named = args
                .keep_statement
                .contains(&StatementSelector::One(statement.id));
            if !planned.kept.contains(statement.seq) || (!is_named && loses_branch(statement.seq)) {
                continue;
            }

            let was_decided = planned.head.ended.is_some() && !is_correction;
            let is_kept = is_statement_kept(args, statement, was_decided);
            if is_kept.is_none() {
                plan.undecided.statements += 1;
            }
            if is_kept != Some(false) {
                cutoff.statements.insert(statement.id);
            }
        }
    }

    Ok(plan)
}

/// Returns the limit that retracts the withheld entries of a log, or `None` if it keeps none of them anyway.
fn limit_before_withheld(planned: &PlannedLog) -> Option<Keep> {
    let withheld = planned.head.withheld_from?;
    if withheld.0 >= planned.kept.height() {
        return None;
    }

    // The limit must be a stored entry, and the log may have a gap before the first withheld one.
    let earlier = planned
        .head
        .ranges
        .iter()
        .filter(|range| range.first < withheld);
    let last = earlier
        .map(|range| range.last.min(Seq(withheld.0 - 1)))
        .max();
    Some(last.map_or(Keep::Nothing, Keep::UpTo))
}

/// Fails with a usage error if none of the logs in `plan` has the statement that `option` names.
fn check_statement_exists(
    plan: &RevocationPlan,
    option: &str,
    id: &ChangeId,
    node: &str,
) -> anyhow::Result<()> {
    let mut statements = plan
        .logs
        .iter()
        .flat_map(|planned| &planned.head.statements);
    if statements.any(|statement| statement.id == *id) {
        return Ok(());
    }

    Err(usage(format!(
        "{option} {id}: the queried node has no such valid statement by {node}; GET /api/v1/logs lists them"
    )))
}

/// Returns whether a statement among the valid entries of a log remains valid after the revocation, or `None` if that
/// depends on whether the key was stolen, and the operator has not said so. `was_decided` states that an earlier
/// cutoff has kept it.
fn is_statement_kept(
    args: &RevokedNode,
    statement: &LogStatement,
    was_decided: bool,
) -> Option<bool> {
    if args.void_statement.contains(&statement.id) {
        return Some(false);
    }

    // The queried node cannot tell whether upgraded nodes have already deleted what such a statement erases.
    if statement.kind == StatementKind::Unknown {
        return Some(true);
    }

    let is_selected = [StatementSelector::All, StatementSelector::One(statement.id)]
        .iter()
        .any(|selector| args.keep_statement.contains(selector));
    if statement.deleted || was_decided || is_selected || args.retired {
        return Some(true);
    }

    // Keeping a thief's erasure loses records, and voiding a genuine one discloses them again.
    args.stolen.then_some(false)
}

impl RevocationPlan {
    /// Fails with a usage error if the result depends on whether the key was stolen, and the operator has not said so.
    pub(in crate::cli) fn check_decided(&self) -> anyhow::Result<()> {
        let Undecided {
            statements,
            withheld_logs,
        } = self.undecided;
        let mut subjects = Vec::new();
        if statements > 0 {
            subjects.push(format!(
                "erasures or pruning checkpoints in their grace period ({statements})"
            ));
        }
        if withheld_logs > 0 {
            subjects.push("entries that the quarantine withholds".to_owned());
        }
        if subjects.is_empty() {
            return Ok(());
        }

        Err(usage(format!(
            "--retired or --stolen is required, because the key has {}; --retired keeps them in effect, and is right \
             if nobody else has had the key; --stolen undoes them",
            subjects.join(" and ")
        )))
    }

    /// Returns the number of entries of the key that the queried node stores.
    pub(in crate::cli) fn stored_entries(&self) -> u64 {
        let counts = self
            .logs
            .iter()
            .map(|planned| stored_entries(&planned.head).entry_count());
        counts.fold(0, u64::saturating_add)
    }

    /// Returns the stored changes that the revocation retracts, and warnings about them and about unconfirmed members.
    pub(in crate::cli) fn impact(&self, api: &Api) -> anyhow::Result<(Voided, Vec<String>)> {
        let mut voided = Voided::default();
        for planned in &self.logs {
            voided.add(api, &planned.head, &planned.kept)?;
        }

        let mut warnings = voided.warnings(api);
        for planned in &self.logs {
            warnings.extend(impact::branch_warning(&planned.head, &planned.kept));
            warnings.extend(impact::withheld_warning(&planned.head, &planned.kept));
            if let Some(previous) = &planned.previous {
                let log = planned.head.log;
                warnings.extend(impact::dropped_branch_warning(log, previous, &planned.kept));
            }
        }
        warnings.extend(impact::unconfirmed_warnings(&self.unconfirmed, "this key"));
        Ok((voided, warnings))
    }

    /// Prints the entries of each log that remain valid under `written`, the revocation that was actually recorded.
    pub(in crate::cli) fn print(
        &self,
        written: &Revocation,
        out: &mut Printer,
    ) -> anyhow::Result<()> {
        print::hint(
            "if the node had a sealing key, its member must also rotate that key with `vatra member rekey`",
        );

        let rows = self.logs.iter().map(|planned| {
            let kept = written.cutoff.end_of(&planned.head.log).to_string();
            vec![planned.head.log.to_string(), kept]
        });

        out.line(&format!(
            "revoking node key {}; these entries remain valid:",
            written.key
        ))?;
        out.table(&["log", "entries"], rows.collect())?;

        let statements = self
            .logs
            .iter()
            .flat_map(|planned| &planned.head.statements);
        let rows = Vec::from_iter(statements.map(|statement| {
            let verdict = if written.cutoff.statements.contains(&statement.id) {
                "valid"
            } else {
                "void"
            };
            vec![
                statement.id.to_string(),
                statement.kind.as_str().to_owned(),
                verdict.to_owned(),
            ]
        }));

        if !rows.is_empty() {
            out.table(&["statement", "kind", "verdict"], rows)?;
        }

        let mut statements = self.logs.iter().flat_map(|log| &log.head.statements);
        if statements.any(|statement| !written.cutoff.statements.contains(&statement.id)) {
            print::hint(
                "a void statement no longer hides its records; erase them again if it was genuine",
            );
        }

        let mut statements = self.logs.iter().flat_map(|log| &log.head.statements);
        if statements.any(|statement| statement.kind == StatementKind::Unknown) {
            print::warning(
                "a statement of an unknown kind may erase records; if the key was stolen, review it on an upgraded \
                 node, and void it with --void-statement",
            );
        }

        if self.logs.is_empty() {
            print::hint(
                "the queried node has no logs of this key, so none of its entries remain valid",
            );
        }
        Ok(())
    }
}

/// Resolves a node name or key, and returns the logs of that key which the queried node stores.
fn resolve_node(api: &Api, scope: &Scope, node: &str) -> anyhow::Result<RevocationPlan> {
    let explicit_key: Option<NodeKey> = node.parse().ok();
    let logs = ListedLog::list(api)?;
    let status = api.call(ReadStatus {})?.status;
    let mut certificates = certificates_in(&logs, &status);
    certificates.extend(scope.register.certificates().cloned());

    let candidates = matching_nodes(&certificates, scope, node);
    let (key, owner) = match (&candidates[..], explicit_key) {
        ([], Some(key)) => (key, None),
        ([], None) => {
            return Err(usage(format!(
                "the queried node does not know a node named {node:?}; query a node that has had a link to it, or \
                 specify the key instead"
            )));
        }
        ([only], _) => (only.key, Some(only)),
        (several, _) => {
            let keys = Vec::from_iter(several.iter().map(describe_candidate));
            return Err(usage(format!(
                "node name {node:?} is ambiguous, and nothing was signed; specify one of these keys: {}",
                keys.join(", ")
            )));
        }
    };

    let mut name = String::new();
    if let Some(owner) = owner {
        name = format!("{} of {}", owner.node, owner.member);
        if explicit_key.is_none() && scope.charter.is_revoked(owner.member, &key) {
            print::warning(&format!(
                "the only known key of {node} was revoked earlier; if a newer node has that name, the queried node \
                 has never heard from it, so query another node or specify the key"
            ));
        }
    }
    certificates.retain(|signed| signed.certificate().key == key);

    let mut cutoffs = Vec::new();
    for log in &logs {
        if log.writer().key == key {
            // The node also stores void entries, and branches that nobody has accepted.
            let mut kept = log.stored();
            let previous = scope.charter.log_end(log.writer(), &log.head.log);
            if let Some(end) = &previous {
                kept = kept.without_new_pins(end).intersection(end);
            }

            cutoffs.push(PlannedLog {
                head: log.head.clone(),
                kept,
                previous,
            });
        }
    }

    let revocation = Revocation {
        key,
        name,
        only_of: None,
        cutoff: Cutoff::default(),
    };
    Ok(RevocationPlan {
        revocation,
        member: owner.map(|owner| owner.member),
        certificates,
        unconfirmed: UnconfirmedMembers::default(),
        logs: cutoffs,
        undecided: Undecided::default(),
    })
}

/// Returns one certificate for each key that `wanted`, a key or a name, selects.
fn matching_nodes(
    certificates: &[SignedCertificate],
    scope: &Scope,
    wanted: &str,
) -> Vec<NodeCertificate> {
    let explicit_key: Option<NodeKey> = wanted.parse().ok();
    let mut matches = Vec::from_iter(certificates.iter().filter(|signed| match explicit_key {
        Some(key) => signed.certificate().key == key,
        None => signed.certificate().node == wanted,
    }));

    // Names are unique only within a member, and any member can give a node the name of another's.
    let is_own = |signed: &&SignedCertificate| Some(signed.certificate().member) == scope.member;
    if matches.iter().any(is_own) {
        matches.retain(is_own);
    }

    // A name outlives a key. Select a key that is no longer valid only if no valid key has that name.
    let is_valid = |signed: &&SignedCertificate| scope.charter.admit(signed).is_ok();
    if matches.iter().any(is_valid) {
        matches.retain(is_valid);
    }

    let mut by_key = BTreeMap::new();
    for certificate in matches.into_iter().map(SignedCertificate::certificate) {
        by_key.entry(certificate.key).or_insert(certificate);
    }
    by_key.into_values().cloned().collect()
}

/// Describes a key so that an operator can tell it from the others of the same name.
fn describe_candidate(certificate: &NodeCertificate) -> String {
    let NodeCertificate {
        key,
        member,
        site,
        not_before,
        ..
    } = certificate;

    let site = print::sanitize(site);
    format!("{key} ({member}, site {site}, certified {not_before})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_of_a_later_version_is_kept_unless_it_is_voided() {
        let statement = LogStatement {
            id: ChangeId([1; 16]),
            seq: Seq(1),
            kind: StatementKind::Unknown,
            deleted: false,
        };
        let mut args = RevokedNode {
            node: "lt-2".to_owned(),
            retired: false,
            stolen: true,
            keep: Vec::new(),
            keep_statement: Vec::new(),
            void_statement: Vec::new(),
        };
        assert_eq!(is_statement_kept(&args, &statement, false), Some(true));

        args.void_statement.push(statement.id);
        assert_eq!(is_statement_kept(&args, &statement, false), Some(false));
    }

    #[test]
    fn keep_accepts_sequence_number_none_or_all() {
        let log = LogId([7; 16]);
        assert_eq!(
            parse_keep(&format!("{log}:12")),
            Ok((log, Keep::UpTo(Seq(12))))
        );
        assert_eq!(parse_keep(&format!("{log}:none")), Ok((log, Keep::Nothing)));
        assert_eq!(
            parse_keep(&format!("{log}:all")),
            Ok((log, Keep::AllBranches))
        );

        for wrong in [
            log.to_string(),
            format!("{log}:"),
            format!("{log}:-1"),
            "xy:3".to_owned(),
        ] {
            assert!(parse_keep(&wrong).is_err(), "{wrong}");
        }
    }
}
