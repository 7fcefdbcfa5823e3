//! `vatra member rekey` and `vatra node key`: rotation of a member's sealing key, and installation of sealing keys on
//! nodes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use serde_json::json;
use vatra_api_types::routes::Reload;
use vatra_config::keys::{Key, KeyKind};
use vatra_config::privileges::as_owner;
use vatra_config::{ConfigFile, NodeConfig, charter_update, sealing};
use vatra_founding::signing_request::SigningRequest;
use vatra_founding::{FederationBinding, write_public};
use vatra_protocol::MemberCode;
use vatra_protocol::charter::Charter;

use super::charter::CharterHolder;
use super::exit::Exit;
use super::print::{self, Printer};
use super::signing::{self, RootKey, RootKeyArgs};
use super::target::Target;
use super::{input, node_keys, reload};

/// File in the key directory with the signed charter of a rekey that no node has accepted yet.
const PENDING_REKEY_FILE: &str = "rekey.pending";

#[derive(Debug, Args)]
#[command(
    after_help = "The new key is written to the key directory. The selected node must be one of the member's reading \
     nodes, and refuses unless it has that key. --dir on its host installs the key. Otherwise install it with `vatra node \
     key add`, and repeat the command. The node replicates the new public key like an alert. Other members seal \
     to the new key as soon as they receive it. Records sealed earlier remain readable with the old key, including \
     by anyone who has stolen it."
)]
pub(crate) struct RekeyArgs {
    #[command(flatten)]
    root: RootKeyArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Install the member's sealing keys on a node, so that it can decrypt sealed records, including those it has only
    /// relayed.
    Add {
        /// Sealing key files, such as ua-keys/sealing*.key.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// List the sealing keys installed in a node directory.
    List,
}

pub(super) fn rekey(args: &RekeyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let holder = CharterHolder::select(target)?;
    let member = holder.member;
    let mut charter = holder.charter()?;
    let keys_dir = match args.root.get() {
        RootKey::Local(keys_dir) => keys_dir,
        RootKey::Offline(file) => {
            let request = SigningRequest {
                rekey: true,
                ..SigningRequest::new(member, charter)
            };
            return signing::write_request(&request, file, out);
        }
    };
    let keys = node_keys::load_member_keys(keys_dir, member)?;
    node_keys::check_root(&charter, &keys)?;

    let binding = FederationBinding::to(&charter);
    binding.check(keys_dir)?;
    node_keys::record_binding(&binding, &keys);

    // Save the statement before sending it, so that after a refusal the operator can install its key and try again.
    let pending = keys_dir.join(PENDING_REKEY_FILE);
    let (key, file) = match resume(&pending, &mut charter, member, keys_dir)? {
        Some(resumed) => resumed,
        None => {
            let rotated = rotate(&mut charter, &keys.root, member, keys_dir)?;
            write_public(&pending, &charter.encode())?;
            rotated
        }
    };

    let unannounced = || {
        format!(
            "the new key is in {}, but the rekey is not confirmed",
            file.display()
        )
    };
    let is_installed = install_on_host(&key, &holder, target).with_context(unannounced)?;
    let installed = holder.install(&charter).with_context(unannounced)?;
    as_owner(&pending, || fs::remove_file(&pending))?;
    anyhow::ensure!(
        installed.charter.sealing_key(member) == Some(key.public()),
        "a later rekey has superseded this one; if it was not yours, the root key is stolen"
    );

    let public = hex::encode(key.public());
    let has_key = is_installed || holder.is_running();
    let result = json!({
        "member": member, "sealing": public, "file": file, "installed": has_key, "held": installed.to_json(),
    });
    out.json_or_line(&result, &format!("new sealing key of {member}: {public}"))?;
    let exit = installed.report(out)?;

    let nodes = if has_key { "other node" } else { "node" };
    print::hint(&format!(
        "each {nodes} that must read sealed alerts needs it, at all sites: `vatra node key add {}`",
        file.display()
    ));
    Ok(exit)
}

/// Adds the rekey in the file `pending` to `charter`, and returns its key and the file of that key.
///
/// Discards the rekey if the charter has changed since it was signed, because its key may be on a node that has been
/// revoked meanwhile.
fn resume(
    pending: &Path,
    charter: &mut Charter,
    member: MemberCode,
    keys_dir: &Path,
) -> anyhow::Result<Option<(Key, PathBuf)>> {
    if !as_owner(pending, || pending.try_exists())? {
        return Ok(None);
    }

    let signed = input::read_charter(pending)?;
    let keys = as_owner(keys_dir, || sealing::keys_in(keys_dir))?;
    let is_new = |key: &Key| {
        signed.sealing_key(member) == Some(key.public())
            && !charter.knows_sealing_key(member, &key.public())
    };

    if let Some(key) = keys.into_iter().find(is_new)
        && charter_update::contains(&signed, charter)
    {
        print::note(&format!(
            "continuing an earlier rekey; to start again with another key, delete {}",
            pending.display()
        ));
        *charter = signed;
        let file = keys_dir.join(sealing::file_name(&key));
        return Ok(Some((key, file)));
    }

    as_owner(pending, || fs::remove_file(pending))?;
    Ok(None)
}

/// Installs `key` in `--dir` if that is the directory of `holder`, and has the node load it. Returns whether it did.
fn install_on_host(key: &Key, holder: &CharterHolder<'_>, target: &Target) -> anyhow::Result<bool> {
    let Some(dir) = &target.dir else {
        return Ok(false);
    };

    // Install the key only if the directory already has sealing keys. A relay-only node must remain one, and keys
    // supplied by the service manager must not be written to disk.
    let certificate = ConfigFile::read(dir)?.identity()?.certificate;
    if certificate.certificate().key != holder.key || sealing::node_keys(dir)?.is_empty() {
        return Ok(false);
    }

    sealing::add(dir, std::slice::from_ref(key))?;
    if holder.is_running() {
        target.maintain(&target.connect()?, |api| api.call(Reload {}))?;
    }
    Ok(true)
}

/// Generates a sealing key, adds it to `charter` and writes it to `keys_dir`. Returns the key and its file.
pub(super) fn rotate(
    charter: &mut Charter,
    root: &Key,
    member: MemberCode,
    keys_dir: &Path,
) -> anyhow::Result<(Key, PathBuf)> {
    let key = Key::random(KeyKind::Sealing, root.purpose())?;
    charter.rekey(
        member,
        vatra_seal::public_key(key.seed()),
        &root.secret(),
        input::now(),
    )?;

    // Make the secret key durable before publishing the public key, or records could be sealed to a lost key.
    let file = keys_dir.join(sealing::file_name(&key));
    as_owner(&file, || key.write(&file, KeyKind::Sealing))?;
    Ok((key, file))
}

pub(super) fn run(
    command: &KeyCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let dir = target.directory()?;
    let NodeConfig {
        member,
        charter,
        is_relay_only,
        ..
    } = NodeConfig::load(dir)?;
    let mut exit = Exit::Success;
    if let KeyCommand::Add { files } = command {
        anyhow::ensure!(
            !is_relay_only,
            "a relay cannot have sealing keys; create a reading node with `vatra node init`"
        );

        let load = |file: &PathBuf| as_owner(file, || Key::load(file, KeyKind::Sealing));
        let keys: Vec<Key> = files.iter().map(load).collect::<Result<_, _>>()?;
        for (file, key) in files.iter().zip(&keys) {
            if charter.knows_sealing_key(member, &key.public()) {
                continue;
            }

            let mut others = charter.current().members.iter().map(|other| other.code);
            if let Some(other) =
                others.find(|other| charter.knows_sealing_key(*other, &key.public()))
            {
                anyhow::bail!(
                    "{} is a key of {other}, but this node belongs to {member}; no keys were added",
                    file.display()
                );
            }
        }

        sealing::add(dir, &keys)?;
        exit = reload::apply(target)?;
    }

    let state = |key: [u8; 32]| match charter.knows_sealing_key(member, &key) {
        true if charter.sealing_key(member) == Some(key) => "current",
        true => "replaced",
        false => "not in the charter",
    };

    let keys = sealing::node_keys(dir)?;
    let rows = keys
        .iter()
        .map(|key| (hex::encode(key.public()), state(key.public())));
    if out.is_json() {
        out.json(&Vec::from_iter(
            rows.map(|(key, state)| json!({"key": key, "state": state})),
        ))?;
    } else {
        out.table(
            &["sealing key", "state"],
            rows.map(|(key, state)| vec![key, state.to_owned()])
                .collect(),
        )?;
    }

    Ok(exit)
}
