//! `vatra member rekey` and `vatra node key`: rotation of a member's sealing key, and installation of sealing keys on
//! nodes.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;
use vatra_config::keys::{Key, KeyKind};
use vatra_config::privileges::as_owner;
use vatra_config::{NodeConfig, sealing};
use vatra_founding::install_charter;
use vatra_founding::signing_request::SigningRequest;
use vatra_protocol::MemberCode;
use vatra_protocol::charter::Charter;

use super::exit::Exit;
use super::print::{self, Printer};
use super::signing::{self, RootKey, RootKeyArgs};
use super::target::Target;
use super::{input, node_keys, reload};

#[derive(Debug, Args)]
#[command(
    after_help = "The new key is written to the key directory. --dir must be one of the member's nodes, which replicates the new public key like an alert. Other members seal \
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
    let dir = target.directory()?;
    let NodeConfig {
        member,
        mut charter,
        ..
    } = NodeConfig::load(dir)?;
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
    let (key, file) = rotate(&mut charter, &keys.root, member, keys_dir)?;

    // Install the key only if the directory already has sealing keys. A relay-only node must remain one, and keys
    // supplied by the service manager must not be written to disk.
    let is_installed = !sealing::node_keys(dir)?.is_empty();
    if is_installed {
        sealing::add(dir, std::slice::from_ref(&key))?;
    }
    install_charter(dir, &charter)?;
    let public = hex::encode(key.public());
    if out.is_json() {
        out.json(
            &json!({"member": member, "sealing": public, "file": file, "installed": is_installed}),
        )?;
    } else {
        out.line(&format!("new sealing key of {member}: {public}"))?;
        let nodes = if is_installed { "other node" } else { "node" };
        print::hint(&format!(
            "install it on each {nodes} that must read sealed alerts: `vatra node key add {}`",
            file.display()
        ));
    }
    reload::apply(target)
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
