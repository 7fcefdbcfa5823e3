//! `vatra token`: manages the API tokens of a node.

use std::time::Duration;

use anyhow::Context;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vatra_api::AccessState;
use vatra_api_types::routes::RevokeToken;
use vatra_api_types::{RevokeTokenBody, TokenRevocation};
use vatra_model::schema::enums::Tlp;
use vatra_model::{MemberCode, WallMs};
use vatra_node::SSO_PREFIX;
use vatra_node::config::directory::{lock_files, random_token};
use vatra_node::config::{
    ACCESS_FILE, CONFIG_FILE, ConfigFile, TOKENS_FILE, TokenConfig, TokenRole, TokensFile,
    check_token_name, revoked_until, site_tokens,
};
use vatra_store::replace_file;

use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::reload;
use super::target::Target;

/// What `vatra token list` shows as the file of a token of the whole site.
const SITE: &str = "(site)";

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It cannot be shown again, because the node stores only its SHA-256 hash.
    Add(AddArgs),
    /// List tokens with their permissions, expiry and last use, and the people who are signed in.
    List,
    /// Revoke a token and end the sessions and streams opened with it.
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Name of the client, used in logs and to revoke the token.
    #[arg(long, value_name = "NAME", value_parser = check_token_name)]
    name: String,
    /// Role of the client. Each role includes the permissions of those listed before it.
    #[arg(long, value_name = "ROLE", value_parser = roles())]
    role: TokenRole,
    /// Most restrictive TLP label that the client may read.
    #[arg(long, value_name = "TLP", default_value = "green", value_parser = labels())]
    tlp: Tlp,
    /// Allow the client to write only to records sealed to a subset of these members (comma-separated).
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    may_address: Option<Vec<MemberCode>>,
    /// Serve exercises instead of real data to the client over TAXII and feeds. Other tokens cannot read exercises
    /// there.
    #[arg(long)]
    exercises: bool,
    /// Reject the token after this time, such as 12h or 90d (default: never).
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    expires_in: Option<Duration>,
    /// Make every reading node of the site accept the token, so that its client can fail over.
    #[arg(long)]
    site: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of the token to revoke. With --site, it can also be sso:NAME, which ends the sessions of that person.
    name: String,
    /// Revoke the tokens of this name at every node of the site, including nodes that are stopped or partitioned now.
    /// This node must be running.
    #[arg(long)]
    site: bool,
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

/// Returns the tokens defined in `node.toml`, and the tokens file that these commands manage.
fn read_tokens(target: &Target) -> anyhow::Result<(Vec<TokenConfig>, TokensFile)> {
    let dir = target.directory()?;
    Ok((ConfigFile::read(dir)?.tokens()?, TokensFile::read(dir)?))
}

fn add(args: AddArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let AddArgs {
        name,
        role,
        tlp,
        may_address,
        exercises,
        expires_in,
        site,
    } = args;
    let dir = target.directory()?;
    let is_relay = ConfigFile::read(dir)?
        .identity()?
        .certificate
        .certificate()
        .is_relay;
    anyhow::ensure!(
        !(site && is_relay),
        "--site: a relay-only node cannot decide for its site; use a reading node"
    );

    let now = input::now();
    let expires = expires_in
        .map(|duration| now.plus(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)));
    anyhow::ensure!(
        expires.is_none_or(|at| at > now && WallMs::parse(&at.to_string()) == Some(at)),
        "--expires-in: expected a positive duration that ends before the year 9999"
    );

    // A token must be newer than an earlier revocation of its name, even if a clock was wrong.
    let revocations = access_state(target)?.revoked;
    let revoked = revoked_until(&revocations, &name, tlp).map(|at| at.plus(1));
    let token = random_token()?;
    let lock = lock_files(target.directory()?)?;
    let (mut tokens, mut file) = read_tokens(target)?;
    file.add_to(&mut tokens)?;

    // A revocation at a sibling leaves the token in this node's file.
    if let Some(index) = tokens
        .iter()
        .position(|old| old.name == name && old.is_revoked(&revocations))
        && let Some(without) = file.without(&name)
    {
        file = without?;
        tokens.remove(index);
    }

    tokens.extend(site_tokens::saved(dir));
    if tokens.iter().any(|other| other.name == name) {
        anyhow::bail!(
            "--name {name:?}: a token with this name already exists; choose another name, or revoke it with \
                 `vatra token remove`"
        );
    }

    let file = file.with(&TokenConfig {
        name: name.clone(),
        sha256: Sha256::digest(&token).into(),
        role,
        tlp,
        may_address,
        site,
        exercises,
        created: revoked.max(Some(now)),
        expires,
    })?;
    save(&file, target)?;
    drop(lock);

    // Print the token before the reload, which can fail. The token cannot be recovered later.
    if out.is_json() {
        out.json(&json!({"name": name, "role": role.as_str(), "tlp": tlp, "exercises": exercises, "expires": expires, "token": token}))?;
    } else {
        out.line(&token)?;
    }

    reload::apply(target)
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
    let (mut tokens, file) = read_tokens(target)?;
    let configured = tokens.len();
    file.add_to(&mut tokens)?;

    let of_site = site_tokens::saved(target.directory()?);
    for shared in &of_site {
        if !tokens.contains(shared) {
            tokens.push(shared.clone());
        }
    }

    let access = access_state(target)?;
    let now = input::now();

    let mut rows = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        let file = if index < configured {
            CONFIG_FILE
        } else if !token.site {
            TOKENS_FILE
        } else {
            SITE
        };

        let state = match token.expires {
            _ if token.is_revoked(&access.revoked) => "revoked",
            _ if token.site
                && of_site
                    .iter()
                    .any(|it| it.name == token.name && it != token) =>
            {
                "superseded"
            }
            Some(expires) if expires <= now => "expired",
            _ => "valid",
        };

        let last_used = access.last_used.get(&hex::encode(token.sha256));
        rows.push(json!({
            "name": token.name, "role": token.role.as_str(), "tlp": token.tlp, "may_address": token.may_address,
            "exercises": token.exercises, "file": file, "state": state, "created": token.created,
            "expires": token.expires, "last_used": last_used,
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

/// Returns the sessions, last uses and revocations as the node has last saved them.
fn access_state(target: &Target) -> anyhow::Result<AccessState> {
    // The node replaces a corrupt file when it starts, and it must not prevent the creation of an emergency token.
    Ok(AccessState::read(&target.directory()?.join(ACCESS_FILE)).unwrap_or_default())
}

fn remove_at_site(name: &str, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let request = || RevokeToken {
        body: RevokeTokenBody {
            name: name.to_owned(),
        },
    };
    let revocation = target.maintain(&target.connect()?, |api| api.call(request()))?;

    if target.dir.is_some() {
        let _lock = lock_files(target.directory()?)?;
        let (_, file) = read_tokens(target)?;
        if let Some(file) = file.without(name) {
            save(&file?, target)?;
        }
    }

    let TokenRevocation {
        tokens, sessions, ..
    } = revocation;
    let line = format!(
        "revoked {} for this site; matches on this node: tokens {tokens}, sessions {sessions}",
        print::sanitize(name)
    );
    out.json_or_line(&revocation, &line)?;
    print::note(
        "the other nodes apply the revocation as soon as they have a link to this node or to another one that has it",
    );
    if name.starts_with(SSO_PREFIX) {
        print::hint("to prevent a new sign-in, disable the account at the identity provider");
    }

    if tokens + sessions == 0 {
        print::warning(
            "no token or session on this node has that name; check the spelling with `vatra token list` on each node",
        );
        return Ok(Exit::Partial);
    }

    Ok(Exit::Success)
}

fn remove(args: &RemoveArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let name = &args.name;
    // A token of this node comes first, and is the one to remove if a site token has the same name.
    let is_shared = || {
        let first = token_rows(target)?
            .into_iter()
            .find(|row| row["name"] == **name);
        anyhow::Ok(first.is_some_and(|row| row["file"] == SITE))
    };
    if args.site || is_shared()? {
        return remove_at_site(name, target, out);
    }

    let lock = lock_files(target.directory()?)?;
    let (configured, file) = read_tokens(target)?;
    if configured.iter().any(|token| token.name == *name) {
        anyhow::bail!(
            "token {name:?} is defined in {CONFIG_FILE}; delete its [[api.token]] table there, then run `vatra \
                 node reload`"
        );
    }

    let file = file.without(name).with_context(|| {
        format!("no token named {name:?} in {TOKENS_FILE}; see `vatra token list`")
    })??;
    save(&file, target)?;
    drop(lock);

    let exit = reload::apply(target)?;
    if out.is_json() {
        out.json(&json!({"name": name}))?;
    } else {
        out.line(&format!("revoked token {}", print::sanitize(name)))?;
    }

    Ok(exit)
}

fn save(file: &TokensFile, target: &Target) -> anyhow::Result<()> {
    let path = target.directory()?.join(TOKENS_FILE);
    replace_file(&path, file.text().as_bytes()).with_context(|| path.display().to_string())
}
