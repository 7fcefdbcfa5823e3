//! `vatra token`: manages the API tokens of a node.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use vatra_api::AccessState;
use vatra_api_types::routes::RevokeToken;
use vatra_api_types::{CreatedConnector, RevokeTokenBody, TokenRevocation};
use vatra_client::Error;
use vatra_config::directory::{lock_files, random_token};
use vatra_config::revocations::{self, Revocations};
use vatra_config::state_file::StateFile;
use vatra_config::{
    ACCESS_FILE, CONFIG_FILE, ConfigFile, SSO_PREFIX, TOKENS_FILE, TokenConfig, TokenRole,
    TokenSource, TokensFile, check_token_name, default_may_address, parse_may_address,
    parse_token_hash,
};
use vatra_formats::export::tlp_label;
use vatra_protocol::{Sha256, WallMs};
use vatra_schema::enums::Tlp;
use vatra_store::replace_file;

use super::exit::{Exit, usage};
use super::input;
use super::print::{self, Printer};
use super::reload;
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It cannot be shown again, because the node stores only its SHA-256 hash.
    Add(AddArgs),
    /// List tokens with their permissions, expiry and last use, and the people who are signed in.
    List,
    /// Revoke a token permanently at every node of the site, and end the sessions and streams opened with it. The sinks and
    /// sources that it has created are paused.
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Name of the client, used in logs and to revoke the token.
    #[arg(long, value_name = "NAME", value_parser = check_token_name)]
    name: String,
    /// Role of the client. alarm-sender is only for Alertmanager, verifier only for `vatra verify`, and constituent for an
    /// outside organisation. Each of the others includes the permissions of the one before it, starting with subscriber.
    #[arg(long, value_name = "ROLE", value_parser = roles())]
    role: TokenRole,
    /// Most restrictive TLP label that the client may read.
    #[arg(long, value_name = "TLP", default_value = "green", value_parser = labels())]
    tlp: Tlp,
    /// Allow the client to write only to records sealed to a subset of these members (comma-separated), or to any with
    /// @federation (default: only your own member for an alarm-sender, and no limit for other roles).
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    may_address: Option<Vec<String>>,
    /// Serve exercises instead of real data to the client over TAXII and feeds. Other tokens cannot read exercises
    /// there.
    #[arg(long)]
    exercises: bool,
    /// Reject the token after this time, such as 12h or 90d (default: never).
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    expires_in: Option<Duration>,
    /// Install the existing token with this SHA-256 hash instead of creating one, so that its client can fail over to
    /// this node.
    #[arg(long, value_name = "HASH", value_parser = parse_token_hash)]
    sha256: Option<[u8; 32]>,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of a token of this node, or sso:NAME to end the sessions of that person.
    name: String,
    /// Keep the token's sinks and sources running, under your own token. Do not use this for a token that may have been
    /// stolen.
    #[arg(long)]
    keep: bool,
}

fn roles() -> impl TypedValueParser<Value = TokenRole> {
    PossibleValuesParser::new(TokenRole::NAMES)
        .try_map(|word| TokenRole::parse(&word).ok_or("invalid role"))
}

fn labels() -> impl TypedValueParser<Value = Tlp> {
    let words = Tlp::ALL.iter().map(|label| label.as_str());
    PossibleValuesParser::new(words).try_map(|word| Tlp::find(&word).ok_or("invalid TLP label"))
}

/// Runs a `vatra token` subcommand.
pub(crate) fn run(
    command: TokenCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        TokenCommand::Add(args) => add(args, target, out),
        TokenCommand::List => list(target, out),
        TokenCommand::Remove(args) => remove(&args, target, out),
    }
}

/// Returns whether `dir` belongs to no node, and has the original of a tokens file that is distributed to a site.
fn has_only_tokens(dir: &Path) -> bool {
    dir.join(TOKENS_FILE).exists() && !dir.join(CONFIG_FILE).exists()
}

/// Returns the tokens defined in `node.toml`, and the tokens file that these commands manage.
fn read_tokens(dir: &Path) -> anyhow::Result<(Vec<TokenConfig>, TokensFile)> {
    if has_only_tokens(dir) {
        return Ok((Vec::new(), TokensFile::read(&dir.join(TOKENS_FILE))?));
    }

    let config = ConfigFile::read(dir)?;
    let file = TokensFile::read(&config.tokens_file(dir)?)?;
    Ok((config.tokens()?, file))
}

fn add(args: AddArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let AddArgs {
        name,
        role,
        tlp,
        may_address,
        exercises,
        expires_in,
        sha256,
    } = args;
    let dir = target.directory()?;

    let may_address = match may_address {
        Some(names) => parse_may_address(&names)
            .map_err(|allowed| usage(format!("--may-address: {allowed}")))?,
        None => default_may_address(role),
    };

    let now = input::now();
    let expires = expires_in
        .map(|duration| now.plus(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)));
    anyhow::ensure!(
        expires.is_none_or(|at| at > now && WallMs::parse(&at.to_string()) == Some(at)),
        "--expires-in: expected a positive duration that ends before the year 9999"
    );

    let (token, sha256) = match sha256 {
        Some(sha256) => (None, sha256),
        None => {
            let token = random_token()?;
            let sha256 = Sha256::digest(&token);
            (Some(token), sha256)
        }
    };
    let new = TokenConfig {
        name,
        sha256,
        role,
        tlp,
        may_address,
        exercises,
        created: Some(now),
        expires,
    };
    if let Some((key, reason)) = new.excessive_permission() {
        return Err(usage(format!("--{}: {reason}", key.replace('_', "-"))));
    }
    install(&new, dir)?;

    // Print the token before the reload, which can fail. The token cannot be recovered later.
    let name = &new.name;
    let sha256 = hex::encode(sha256);
    if out.is_json() {
        out.json(&json!({
            "name": name, "role": role.as_str(), "tlp": tlp, "exercises": exercises, "expires": expires,
            "token": token, "sha256": sha256,
        }))?;
    } else if let Some(token) = &token {
        out.line(token)?;
    } else {
        out.line(&format!("installed token {}", print::sanitize(name)))?;
    }

    let mut clearance = format!("the token's clearance is {}", tlp_label(tlp));
    if role == TokenRole::Constituent {
        clearance.push_str("; its client sees no sealed alert, no names and no responses");
    } else if tlp < Tlp::Red {
        clearance
            .push_str("; its client sees no trace of alerts with a stricter label (see --tlp)");
    }
    print::note(&clearance);

    if has_only_tokens(dir) {
        print::hint(&format!(
            "distribute {TOKENS_FILE} to the nodes, which then load it by themselves"
        ));
        return Ok(Exit::Success);
    }

    if token.is_some() && !out.is_json() {
        print::note(&format!(
            "only this node accepts the token; to install it on another, repeat the command there with --sha256 {sha256}"
        ));
    }
    reload::apply(target)
}

/// Adds `new` to the tokens file in `dir`. Fails if the file is supplied, if the hash is revoked, or if the name or hash
/// is in use.
pub(super) fn install(new: &TokenConfig, dir: &Path) -> anyhow::Result<()> {
    let _lock = lock_files(dir)?;
    let revoked = revocations::saved(dir)?;
    anyhow::ensure!(
        !new.is_revoked(&revoked),
        "--sha256: this token is permanently revoked; omit the option to create a new one"
    );

    let (mut tokens, mut file) = read_tokens(dir)?;
    anyhow::ensure!(
        !file.is_supplied(),
        "{} is read-only or a link, so no token was added; run this command with --dir on the directory that has the \
         original of the file, and distribute the file again; the nodes then load it by themselves",
        file.path().display()
    );

    file.add_to(&mut tokens)?;
    if let Some(other) = tokens.iter().find(|other| other.sha256 == new.sha256) {
        anyhow::bail!(
            "--sha256: this node already has this token, under the name {:?}",
            other.name
        );
    }

    let name = &new.name;
    if let Some(old) = tokens.iter().find(|old| old.name == *name) {
        anyhow::ensure!(
            old.is_revoked(&revoked),
            "--name {name:?}: a token with this name already exists; choose another name, or revoke it with \
             `vatra token remove`"
        );

        // A revocation at a sibling leaves the token in this node's files.
        file = file.without(name).with_context(|| {
            format!("--name {name:?}: a revoked token has this name; delete its [[api.token]] table from {CONFIG_FILE}")
        })??;
    }

    save(&file.with(new)?)
}

fn list(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let rows = token_rows(target)?;
    if out.is_json() {
        out.json(&rows)?;
        return Ok(Exit::Success);
    }

    let columns = [
        "name",
        "role",
        "tlp",
        "exercises",
        "file",
        "state",
        "expires",
        "last used",
    ];

    let cell = |row: &Value, column: &str| match &row[column.replace(' ', "_")] {
        Value::Bool(is_set) => (if *is_set { "yes" } else { "no" }).to_owned(),
        Value::String(time) if matches!(column, "expires" | "last used") => {
            time.replace('T', " ").chars().take(16).collect()
        }
        value => value.as_str().unwrap_or("-").to_owned(),
    };
    out.table(
        &columns,
        rows.iter()
            .map(|row| columns.map(|column| cell(row, column)).to_vec())
            .collect(),
    )?;
    Ok(Exit::Success)
}

/// Returns a JSON object for each token and for each unexpired single sign-on session.
fn token_rows(target: &Target) -> anyhow::Result<Vec<Value>> {
    let dir = target.directory()?;
    let (mut tokens, file) = read_tokens(dir)?;
    let configured = tokens.len();
    file.add_to(&mut tokens)?;

    // The node replaces a corrupt access file when it starts.
    let access = AccessState::read(&dir.join(ACCESS_FILE))
        .ok()
        .flatten()
        .unwrap_or_default();
    let revoked = revocations::saved(dir)?;
    let now = input::now();

    let mut rows = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        let file = if index < configured {
            CONFIG_FILE
        } else {
            TOKENS_FILE
        };

        let state = match token.expires {
            _ if token.is_revoked(&revoked) => "revoked",
            Some(expires) if expires <= now => "expired",
            _ => "valid",
        };

        let sha256 = hex::encode(token.sha256);
        let last_used = access.last_used.get(&sha256);
        rows.push(json!({
            "name": token.name, "role": token.role.as_str(), "tlp": token.tlp, "may_address": token.may_address,
            "exercises": token.exercises, "file": file, "state": state, "created": token.created,
            "expires": token.expires, "last_used": last_used, "sha256": sha256,
        }));
    }

    for (hash, session) in &access.sessions {
        if session.name.starts_with(SSO_PREFIX) && session.expires > now {
            rows.push(json!({
                "name": session.name, "state": "session", "created": session.created,
                "expires": session.expires, "last_used": access.last_used.get(hash),
            }));
        }
    }

    Ok(rows)
}

fn remove(args: &RemoveArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if target.api.is_none() && target.dir.as_deref().is_some_and(has_only_tokens) {
        return Err(usage(
            "only a node can revoke a token, and --dir has none; add --api with the address of the site",
        ));
    }

    let name = &args.name;
    let request = || RevokeToken {
        body: RevokeTokenBody {
            name: name.clone(),
            keep: args.keep,
        },
    };

    // A stopped node may have no token for this command. Send the request anyway, to find out whether it is running.
    let (api, token_error) = match target.connect() {
        Ok(api) => (api, None),
        Err(error) => (target.connect_without_token()?, Some(error)),
    };
    let error = match target.maintain(&api, |api| api.call(request())) {
        Ok(revocation) => return finish_removal(&revocation, target, out),
        Err(error) => error,
    };

    // Only siblings have a token of that name.
    if let Error::Rejected(problem) = &error
        && problem.status.as_u16() == 409
        && problem.field.as_deref() == Some("name")
    {
        print::warning(&problem.detail);
        print::hint("run this command there");
        return Ok(Exit::Partial);
    }

    if let Error::Rejected(problem) = &error
        && problem.status.as_u16() == 422
        && problem.field.as_deref() == Some("name")
        && let Some(dir) = target.dir.as_deref().filter(|dir| has_only_tokens(dir))
        && delete_from_original(name, dir)?
    {
        let line = format!("deleted {} from {TOKENS_FILE}", print::sanitize(name));
        out.json_or_line(&json!({"name": name}), &line)?;
        print::warning(&problem.detail);
        print::hint(
            "distribute the file again; if a copy with the token is on its way to the nodes, they accept the token \
             until the new file arrives, or until you repeat this command once they have loaded it",
        );
        return Ok(Exit::Partial);
    }

    // With `--api`, the directory may belong to another node than the one that has failed.
    if let (Some(dir), None) = (&target.dir, &target.api)
        && !name.starts_with(SSO_PREFIX)
        && !args.keep
    {
        let identity = ConfigFile::read(dir)?.identity()?;
        let is_relay = identity.certificate.certificate().is_relay;
        let is_left_to_files = match &error {
            Error::Unreachable { .. } => true,
            Error::Rejected(problem) => {
                is_relay && target.token.is_none() && problem.status.as_u16() == 403
            }
            _ => false,
        };
        if is_left_to_files {
            return remove_in_files(name, is_relay, target, out);
        }
    }

    Err(token_error.unwrap_or_else(|| error.into()))
}

/// Deletes a token that the site has not loaded from the original tokens file in `dir`. Returns whether it was there.
fn delete_from_original(name: &str, dir: &Path) -> anyhow::Result<bool> {
    let _lock = lock_files(dir)?;
    let (_, file) = read_tokens(dir)?;
    if file.is_supplied() {
        return Ok(false);
    }

    let Some(edited) = file.without(name) else {
        return Ok(false);
    };
    save(&edited?)?;
    Ok(true)
}

/// Reports a revocation that the node has made, and deletes the token from the tokens file.
fn finish_removal(
    revocation: &TokenRevocation,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let name = &revocation.name;
    let mut nodes = vec!["this node".to_owned()];
    nodes.extend_from_slice(&revocation.confirmed);
    let line = format!(
        "revoked {name} at {}; sessions ended on this node: {}",
        nodes.join(", "),
        revocation.sessions
    );
    out.json_or_line(revocation, &line)?;
    for connector in &revocation.created {
        report_connector(connector);
    }
    print::hint(&format!(
        "if it was stolen, audit sinks may still deliver to the thief, and alerts and pages may be missing: follow \
         \"If a token is stolen\" in the manual, which replaces every sink and subscription, runs \
         `vatra subscription replay NAME --since TIME` for each, and reviews `vatra audit list --actor {}` on each node",
        print::sanitize(name)
    ));

    let mut exit = Exit::Success;
    if !revocation.namesakes.is_empty() {
        print::warning(&format!(
            "another token named {name} is still accepted by {}",
            revocation.namesakes.join(", ")
        ));
        print::hint("to revoke that token too, run this command there");
        exit = Exit::Partial;
    }
    if !revocation.unconfirmed.is_empty() {
        print::warning(&format!(
            "not confirmed by {}, which may accept {name} and run its sinks until linked to a node that has the revocation",
            revocation.unconfirmed.join(", ")
        ));
        print::hint(
            "run this command there too; a token can also be removed while its node is stopped",
        );
        exit = Exit::Partial;
    } else if revocation.confirmed.is_empty() && revocation.namesakes.is_empty() {
        print::note(
            "this node knows no other reading node of its site; any other learns of the revocation when they link",
        );
    }
    if !revocation.relays.is_empty() {
        print::note(&format!(
            "relay-only nodes do not confirm or report other tokens of that name, and apply the revocation once they link to a reading node: {}",
            revocation.relays.join(", ")
        ));
    }

    if let Some(sha256) = &revocation.sha256 {
        if let Some(dir) = &target.dir
            && let Err(error) = delete_definition(&revocation.name, sha256, dir)
        {
            print::warning(&format!("{TOKENS_FILE} was not changed: {error:#}"));
            exit = Exit::Partial;
        }
        return Ok(exit);
    }

    print::hint("to prevent a new sign-in, disable the account at the identity provider");
    if revocation.sessions == 0 {
        print::warning(
            "no session on this node has that name; check the spelling with `vatra token list` on each node",
        );
        exit = Exit::Partial;
    }
    Ok(exit)
}

/// Says what has become of a sink or source of the revoked token.
fn report_connector(connector: &CreatedConnector) {
    let name = print::sanitize(&connector.name);
    let address = print::sanitize(&connector.address);
    let kind = if connector.source { "source" } else { "sink" };

    if connector.kept {
        print::note(&format!(
            "{kind} {name} ({address}) now belongs to your token"
        ));
    } else {
        print::warning(&format!(
            "{kind} {name} ({address}) is paused, because the token created it"
        ));
        print::hint(&format!(
            "add it again from your own records with `vatra {kind} add --replace`, or remove it; a thief can change its path or \
             recipients without changing this address"
        ));
    }
}

/// Records the revocation of a token in the directory of a node that is not reachable, or is relay-only.
///
/// The result is always partial, because no other node has learnt of the revocation.
fn remove_in_files(
    name: &str,
    is_relay: bool,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let dir = target.directory()?;
    let lock = lock_files(dir)?;
    let (mut tokens, file) = read_tokens(dir)?;
    file.add_to(&mut tokens)?;
    let Some(token) = tokens.iter().find(|token| token.name == name) else {
        anyhow::bail!(
            "this node has no token named {name:?}, so nothing was revoked; see `vatra token list`"
        );
    };

    let sha256 = hex::encode(token.sha256);
    let now = input::now();
    revocations::record(dir, &Revocations::of_token(sha256.clone(), now), now)?;
    drop(lock);

    if let Err(error) = delete_definition(name, &sha256, dir) {
        print::warning(&format!("{TOKENS_FILE} was not changed: {error:#}"));
    }

    let line = format!(
        "recorded the revocation of {} in this node's directory",
        print::sanitize(name)
    );
    out.json_or_line(&json!({"name": name, "sha256": sha256}), &line)?;

    // A relay is running, and another node may have started in the meantime.
    reload::apply(target)?;

    if is_relay {
        print::warning(
            "a relay-only node cannot revoke for its site, so other nodes that list the token still accept it",
        );
    } else {
        print::warning(
            "other nodes that list the token still accept it until this node runs and links to them",
        );
    }
    print::note(
        "the sinks and sources that the token has created will be paused; `vatra doctor` lists them",
    );
    print::hint(
        "to revoke it there now, and to find other tokens of that name, run this command on a running reading node",
    );
    Ok(Exit::Partial)
}

/// Deletes the token `name` from the tokens file in `dir`, if it is there. Fails unless its hash is `revoked_sha256`.
///
/// If a supplied file lists the token, only tells the operator to delete it.
fn delete_definition(name: &str, revoked_sha256: &str, dir: &Path) -> anyhow::Result<()> {
    let _lock = lock_files(dir)?;
    let (mut tokens, file) = read_tokens(dir)?;
    let inline = TokenSource::new(&dir.join(CONFIG_FILE), tokens.clone());
    let listed = file.load_into(&mut tokens)?;

    let load = if has_only_tokens(dir) {
        "distribute the file"
    } else {
        "run `vatra node reload`"
    };
    let is_other =
        |token: &TokenConfig| token.name == name && hex::encode(token.sha256) != revoked_sha256;
    anyhow::ensure!(
        !tokens.iter().any(is_other),
        "the files define another token named {name:?}, which the node has not loaded and which is not revoked; \
         to revoke it, {load} and repeat this command"
    );

    for source in [inline, listed] {
        if source.is_supplied && source.tokens.iter().any(|token| token.name == name) {
            print::warning(&format!(
                "{} is read-only or a link, and still lists the hash {revoked_sha256}; the revocation is lost if the \
                 site loses its disks",
                source.path.display()
            ));
            print::hint(
                "delete the token from the original of that file, and distribute the file again; until then, the nodes \
                 report `revoked-token-listed`",
            );
            return Ok(());
        }
    }

    match file.without(name) {
        Some(file) => save(&file?),
        None => Ok(()),
    }
}

fn save(file: &TokensFile) -> anyhow::Result<()> {
    let path = file.path();
    replace_file(path, file.text().as_bytes()).with_context(|| path.display().to_string())
}
