//! `vatra token`: manages the API tokens of a node.

use anyhow::Context;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vatra_model::MemberCode;
use vatra_model::schema::enums::Tlp;
use vatra_node::config::directory::{lock_files, random_token};
use vatra_node::config::{CONFIG_FILE, ConfigFile, TOKENS_FILE, TokenConfig, TokenRole, TokensFile, check_token_name};

use super::exit::Exit;
use super::print::{self, Printer};
use super::reload;
use super::target::Target;
use vatra_store::replace_file;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It cannot be shown again, because the node stores only its SHA-256 hash.
    Add(AddArgs),
    /// List tokens with their roles and TLP clearances.
    List,
    /// Revoke a token and close the streams opened with it.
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
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of the token to revoke.
    name: String,
}

fn roles() -> impl TypedValueParser<Value = TokenRole> {
    PossibleValuesParser::new(TokenRole::NAMES).try_map(|word| TokenRole::parse(&word).ok_or("invalid role"))
}

fn labels() -> impl TypedValueParser<Value = Tlp> {
    let words = Tlp::ALL.iter().map(|label| label.as_str());
    PossibleValuesParser::new(words).try_map(|word| Tlp::find(&word).ok_or("invalid TLP label"))
}

/// Runs a `vatra token` subcommand.
pub(crate) fn run(command: TokenCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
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
    let AddArgs { name, role, tlp, may_address, exercises } = args;
    let token = random_token()?;
    let lock = lock_files(target.directory()?)?;
    let (mut tokens, file) = read_tokens(target)?;
    file.add_to(&mut tokens)?;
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
        exercises,
    })?;
    save(&file, target)?;
    drop(lock);
    // Print the token before the reload, which can fail. The token cannot be recovered later.
    if out.is_json() {
        out.json(&json!({"name": name, "role": role.as_str(), "tlp": tlp, "exercises": exercises, "token": token}))?;
    } else {
        out.line(&token)?;
    }
    reload::apply(target)
}

fn list(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let (mut tokens, file) = read_tokens(target)?;
    let configured = tokens.len();
    file.add_to(&mut tokens)?;
    let files = std::iter::repeat_n(CONFIG_FILE, configured).chain(std::iter::repeat(TOKENS_FILE));
    let tokens = tokens.iter().zip(files);
    if out.is_json() {
        let row = |(token, file): (&TokenConfig, &str)| json!({"name": token.name, "role": token.role.as_str(), "tlp": token.tlp, "may_address": token.may_address, "exercises": token.exercises, "file": file});
        out.json(&tokens.map(row).collect::<Vec<Value>>())?;
    } else {
        let row = |(token, file): (&TokenConfig, &str)| {
            let exercises = if token.exercises { "yes" } else { "no" };
            [&token.name, token.role.as_str(), token.tlp.as_str(), exercises, file].map(str::to_owned).to_vec()
        };
        out.table(&["name", "role", "tlp", "exercises", "file"], tokens.map(row).collect())?;
    }
    Ok(Exit::Success)
}

fn remove(args: &RemoveArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let name = &args.name;
    let lock = lock_files(target.directory()?)?;
    let (configured, file) = read_tokens(target)?;
    if configured.iter().any(|token| token.name == *name) {
        anyhow::bail!(
            "token {name:?} is defined in {CONFIG_FILE}; delete its [[api.token]] table there, then run `vatra \
                 node reload`"
        );
    }
    let file = file
        .without(name)
        .with_context(|| format!("no token named {name:?} in {TOKENS_FILE}; see `vatra token list`"))??;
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
