//! `--request`, `vatra member sign` and `vatra node accept`: key operations with a root key on another machine.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use serde_json::json;
use vatra_config::directory::{
    NodePlan, PeerAddition, add_peers, create_private_dir, ensure_absent,
};
use vatra_config::keys::{Key, KeyKind, Purpose};
use vatra_config::layout::{PENDING_KEY_FILE, PENDING_REQUEST_FILE};
use vatra_config::privileges::as_owner;
use vatra_config::root_recipient::RootRecipient;
use vatra_config::{
    CONFIG_FILE, EngineKind, NodeConfig, PeerDiscovery, charter_update, decode_certificate,
    retirement,
};
use vatra_founding::node_register::NodeRegister;
use vatra_founding::signing_request::{
    EncodedCharter, NewNode, NodeToCertify, Sibling, SigningRequest, SigningResponse, kept_entries,
};
use vatra_founding::{FederationBinding, MemberKeys, write_charter, write_public};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::Charter;
use vatra_protocol::{MemberCode, NodeKey};
use vatra_runtime::maintenance;
use vatra_runtime::maintenance::install_key;
use vatra_store::replace_file;

use super::charter::CharterHolder;
use super::exit::Exit;
use super::print::{self, Printer};
use super::target::Target;
use super::{input, node_keys, sealing_keys};

/// The two ways to obtain a signature by the root key.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RootKeyArgs {
    /// Key directory of the member, if its root key is on this machine.
    #[arg(long, value_name = "DIR")]
    member: Option<PathBuf>,
    /// Write a signing request for `vatra member sign` instead, if the root key is on another machine.
    #[arg(long, value_name = "FILE")]
    request: Option<PathBuf>,
}

/// The location of the root key.
pub(super) enum RootKey<'a> {
    /// The member's key directory.
    Local(&'a Path),
    /// The request file to write.
    Offline(&'a Path),
}

impl RootKeyArgs {
    pub(super) fn get(&self) -> RootKey<'_> {
        match &self.member {
            Some(dir) => RootKey::Local(dir),
            None => RootKey::Offline(
                self.request
                    .as_deref()
                    .expect("clap requires one of the two options"),
            ),
        }
    }
}

#[derive(Debug, Args)]
#[command(
    after_help = "Run this command on the machine that has the root key. Sign only if the fingerprint equals the one that \
    was printed when the request was written. At a terminal, the command asks for confirmation."
)]
pub(crate) struct SignArgs {
    /// Request written by `vatra node init`, `node rotate-key`, `node revoke` or `member rekey` with --request.
    request: PathBuf,
    /// Key directory of the member.
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// File to write, for `vatra node accept`.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptArgs {
    /// File written by `vatra member sign`.
    signed: PathBuf,
}

/// Writes `request` to `file`, and prints its fingerprint.
pub(super) fn write_request(
    request: &SigningRequest,
    file: &Path,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    write_public(file, request.to_text()?.as_bytes())?;
    let fingerprint = request.fingerprint()?;
    let name = file.display();
    out.json_or_line(
        &json!({"request": file, "fingerprint": fingerprint}),
        &format!("wrote {name}, fingerprint {fingerprint}"),
    )?;
    print::hint(&format!(
        "on the machine with the root key, run: vatra member sign {name} --member DIR --out FILE"
    ));
    Ok(Exit::Success)
}

/// Generates a node key in `dir`, and writes `request` with the certificate that `describe` gives for that key.
///
/// Replaces an earlier request that was not accepted.
pub(super) fn request_certificate(
    dir: &Path,
    mut request: SigningRequest,
    purpose: Purpose,
    describe: impl FnOnce(NodeKey) -> NodeToCertify,
    file: &Path,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    as_owner(file, || ensure_absent(&[file.to_owned()]))?;
    let key = Key::random(KeyKind::Node, purpose)?;
    request.certify = Some(describe(NodeKey(key.public())));
    create_private_dir(dir)?;

    for (name, text) in [
        (PENDING_KEY_FILE, key.to_text(KeyKind::Node, None)?),
        (PENDING_REQUEST_FILE, request.to_text()?),
    ] {
        replace_file(&dir.join(name), text.as_bytes())
            .with_context(|| dir.display().to_string())?;
    }

    write_request(&request, file, out)
}

pub(super) fn sign(args: &SignArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let request = SigningRequest::read(&args.request)?;
    as_owner(&args.out, || ensure_absent(std::slice::from_ref(&args.out)))?;
    let keys = node_keys::load_member_keys(&args.member, request.member)?;
    let register = NodeRegister::read(&args.member)?;
    let mut charter = request.charter.0.clone();
    node_keys::check_root(&charter, &keys)?;

    // A revocation alone is signed for any federation.
    let binding = FederationBinding::to(&charter);
    let grants_access = request.certify.is_some() || request.rekey;
    if grants_access {
        binding.check(&args.member)?;
    }

    let certificate = match &request.certify {
        Some(node) => Some(certify(node, request.member, &keys, &register)?),
        None => None,
    };
    let effects = describe(&request, certificate.as_ref(), &keys)?;
    let fingerprint = request.fingerprint()?;
    warn_of_namesakes(&request, &register);
    confirm_request(&request, &fingerprint, &effects)?;

    if let Some(revocation) = &request.revoke {
        charter = node_keys::with_revocation(charter, &keys, revocation.to_charter())?;
    }
    let mut sealing_key = None;
    if request.rekey {
        let (_, file) =
            sealing_keys::rotate(&mut charter, &keys.root, request.member, &args.member)?;
        sealing_key = Some(file);
    }

    let mut sibling = Vec::new();
    if let Some(certificate) = &certificate
        && let Some(node) = &request.certify
        && let Some(NewNode { mesh, .. }) = node.new
    {
        let NodeCertificate { site, node, .. } = certificate.certificate();
        for peer in register.siblings(site, node, &mesh.into()) {
            sibling.push(Sibling {
                certificate: BASE64_STANDARD.encode(peer.certificate.encode()),
                address: peer.address.map(|address| address.to_string()),
            });
        }
        super::node::register(&args.member, certificate.clone(), mesh, None);
    } else if let Some(certificate) = &certificate {
        super::node::register_rotation(&args.member, certificate.clone());
    }

    let recipient = certificate.is_some().then(|| RootRecipient::of(&keys.root));
    let response = SigningResponse {
        backup_recipient: recipient.map(|recipient| recipient.to_string()),
        certificate: certificate.map(|signed| BASE64_STANDARD.encode(signed.encode())),
        signed_charter: EncodedCharter(charter),
        sibling,
    };
    write_public(&args.out, response.to_text()?.as_bytes())?;
    if grants_access {
        node_keys::record_binding(&binding, &keys);
    }

    let result = json!({"signed": args.out, "fingerprint": fingerprint, "effects": effects, "sealing_key": sealing_key});
    out.json_or_line(&result, &format!("wrote {}", args.out.display()))?;
    if let Some(file) = sealing_key {
        print::hint(&format!(
            "first install {} on each reading node with `vatra node key add`",
            file.display()
        ));
    }
    let name = args.out.display();
    if response.certificate.is_some() {
        print::hint(&format!(
            "on the node, run: vatra node accept {name} --dir DIR"
        ));
    } else {
        print::hint(&format!(
            "then run: vatra node accept {name} --api URL (or --dir DIR)"
        ));
    }
    Ok(Exit::Success)
}

/// Warns of valid keys that have the name of the revoked node. The node that wrote the request may not know them.
fn warn_of_namesakes(request: &SigningRequest, register: &NodeRegister) {
    let Some(draft) = &request.revoke else {
        return;
    };

    let revoked = draft.to_charter().key;
    let certificates = draft
        .certificates
        .iter()
        .filter_map(|text| decode_certificate(text).ok());
    let names = Vec::from_iter(certificates.map(|signed| signed.certificate().node.clone()));

    for signed in register.certificates() {
        let NodeCertificate { node, key, .. } = signed.certificate();
        if *key != revoked && names.contains(node) && request.charter.0.admit(signed).is_ok() {
            print::warning(&format!(
                "another key of a node named {node} stays valid; if it is the stolen one, request the revocation of {key}"
            ));
        }
    }
}

/// Signs the certificate that `node` requests with the member's root key.
fn certify(
    node: &NodeToCertify,
    member: MemberCode,
    keys: &MemberKeys,
    register: &NodeRegister,
) -> anyhow::Result<SignedCertificate> {
    let site = match &node.site {
        Some(site) => site.clone(),
        None => register.default_site()?,
    };

    let now = input::now();
    let claim = NodeCertificate {
        member,
        site,
        node: node.node.clone(),
        key: node.key,
        not_before: now,
        serial: now.0,
        is_relay: node.relay_only,
    };
    Ok(claim.sign(&keys.root.secret())?)
}

/// Shows the effects of a request and, on a terminal, fails unless the operator confirms them.
fn confirm_request(
    request: &SigningRequest,
    fingerprint: &str,
    effects: &[String],
) -> anyhow::Result<()> {
    // The operator must see this before confirming, even if the output is JSON.
    print::note(&format!(
        "request {fingerprint} of {} in {}",
        request.member,
        print::sanitize(&request.charter.0.current().federation)
    ));
    for effect in effects {
        print::note(&print::sanitize(effect));
    }

    confirm_if_attended("Sign this request?")
}

/// Asks `question` if a person is at the terminal, and fails unless they agree.
pub(super) fn confirm_if_attended(question: &str) -> anyhow::Result<()> {
    let is_attended =
        print::stderr_is_terminal() && std::io::IsTerminal::is_terminal(&std::io::stdin());
    ensure!(
        !is_attended || input::confirm(question, std::io::stdin())?,
        "nothing was signed"
    );
    Ok(())
}

/// Lists what signing `request` does. Names a revoked node only from a certificate that the root key has signed.
fn describe(
    request: &SigningRequest,
    certificate: Option<&SignedCertificate>,
    keys: &MemberKeys,
) -> anyhow::Result<Vec<String>> {
    let mut effects = Vec::new();
    if let Some(NodeCertificate {
        node,
        site,
        key,
        is_relay,
        ..
    }) = certificate.map(SignedCertificate::certificate)
    {
        let role = if *is_relay { "relay-only" } else { "reading" };
        effects
            .push(format!("certifies key {key} as {role} node {node} in site {site}; its holder can publish as the member"));
    }

    if let Some(draft) = &request.revoke {
        let revocation = draft.to_charter();
        let mut certificates = draft
            .certificates
            .iter()
            .filter_map(|text| decode_certificate(text).ok());
        let own = certificates.find(|it| {
            it.certificate().key == revocation.key && it.verify(&keys.public.root).is_ok()
        });
        let node = own.map_or("AN UNVERIFIED NODE".to_owned(), |signed| {
            format!("node {}", signed.certificate().node)
        });
        let kept = kept_entries(&revocation.cutoff);
        let logs = revocation.cutoff.logs.len();
        let statements = retirement::kept_statements(&revocation.cutoff).len();
        effects.push(format!(
            "permanently revokes key {} of {node}; it keeps {kept} entries in {logs} logs and {statements} erasures or \
             pruning checkpoints, and retracts everything else",
            revocation.key ));

        if retirement::is_marked(&revocation) {
            effects.push(
                "states that nobody else has had the key, so its sinks and sources keep running"
                    .to_owned(),
            );
        }

        let stored = request
            .stored_entries
            .context("the request lacks stored_entries; write it again on the node")?;
        effects.push(match stored.saturating_sub(kept) {
0 => format!("drops none of the {stored} entries that the requesting node says it stores"),
dropped => format!("DROPS {dropped} of the {stored} entries that the requesting node says it stores; their alerts and edits are retracted at every member"),
});

        for (log, end) in &revocation.cutoff.logs {
            // The first fork alone would hide a new one behind one that the signer has already verified.
            let by_number = end.pins().chunk_by(|a, b| a.seq == b.seq);
            let forks = Vec::from_iter(by_number.filter(|pins| pins.len() > 1).flatten());
            if let [first, .., last] = forks[..] {
                effects.push(format!(
                    "ACCEPTS SEVERAL BRANCHES of log {log}, with {} entries numbered {} to {}; a thief may have \
                     written one of them",
                    forks.len(),
                    first.seq,
                    last.seq
                ));
            }
        }
    }

    if request.rekey {
        effects.push(
            "replaces the member's sealing key with a new one, written to the key directory"
                .to_owned(),
        );
    }

    ensure!(!effects.is_empty(), "the request is empty");
    Ok(effects)
}

pub(super) fn accept(
    args: &AcceptArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let response = SigningResponse::read(&args.signed)?;
    match &response.certificate {
        Some(certificate) => {
            accept_certificate(args, target.directory()?, certificate, &response, out)
        }
        None => accept_charter(args, target, &response.signed_charter.0, out),
    }
}

/// Gives the selected node the charter of a response that has no certificate.
fn accept_charter(
    args: &AcceptArgs,
    target: &Target,
    charter: &Charter,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let holder = CharterHolder::select(target)?;
    let before = holder.charter()?;
    let file = args.signed.display();

    // The file may be an older one that the operator has brought by mistake.
    let expected = charter_update::merge(&before, charter)
        .with_context(|| format!("{file} does not fit the charter of this node"))?;
    ensure!(
        !own_changes(&before, &expected).is_empty(),
        "{file} contains no revocation or sealing key that is new to this node; check that it is the right file, and \
             what is in effect with `vatra charter show`"
    );

    let installed = holder.install(charter)?;
    let changes = own_changes(&before, &installed.charter);
    let result = json!({"changes": changes, "held": installed.to_json()});
    out.json_or_line(&result, &changes.join("\n"))?;
    installed.report(out)
}

/// Describes the unilateral revocations and the sealing keys that are in `after` but not in `before`.
fn own_changes(before: &Charter, after: &Charter) -> Vec<String> {
    let mut changes = Vec::new();
    for own in after.own_revocations() {
        if !before.own_revocations().contains(own) {
            let name = print::sanitize(&own.revocation.name);
            changes.push(format!("revoked key {} ({name})", own.revocation.key));
        }
    }

    for member in &after.current().members {
        if let Some(key) = after.sealing_key(member.code)
            && !before.knows_sealing_key(member.code, &key)
        {
            changes.push(format!(
                "new sealing key of {}: {}",
                member.code,
                hex::encode(key)
            ));
        }
    }

    changes
}

/// Completes the pending request of the node in `dir` by creating the node or rotating its key.
fn accept_certificate(
    args: &AcceptArgs,
    dir: &Path,
    encoded: &str,
    response: &SigningResponse,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let EncodedCharter(charter) = &response.signed_charter;
    let certificate = decode_certificate(encoded)
        .map_err(anyhow::Error::msg)
        .context("certificate")?;
    let (request, key) = read_pending(dir).with_context(|| {
        format!(
            "no request is waiting for a certificate in {}",
            dir.display()
        )
    })?;

    let certified = certificate.certificate().clone();
    let wanted = request.certify.as_ref().context("invalid request")?;
    let is_requested_node = certified.member == request.member
        && certified.node == wanted.node
        && certified.is_relay == wanted.relay_only
        && certified.key.0 == key.public();
    let is_requested_site = wanted
        .site
        .as_ref()
        .is_none_or(|site| *site == certified.site);

    let is_same_federation = charter.founding_hash() == request.charter.0.founding_hash();
    ensure!(
        is_requested_node && is_requested_site && is_same_federation,
        "{} is not the response to the latest request of this node",
        args.signed.display()
    );

    request
        .charter
        .0
        .admit(&certificate)
        .context("the member's root key has not signed the certificate")?;

    if let Some(text) = &response.backup_recipient {
        let recipient = RootRecipient::parse(text, &request.charter.0, request.member);
        recipient.context("backup_recipient")?.install(dir)?;
    }

    match wanted.new {
        Some(new) => create_node(
            dir,
            new,
            &key,
            &certificate,
            &request.charter.0,
            &response.sibling,
        )?,
        None => rotate_key(dir, &request, &key, &certificate, charter)?,
    }
    for path in [PENDING_KEY_FILE, PENDING_REQUEST_FILE].map(|name| dir.join(name)) {
        if path.exists() {
            fs::remove_file(path)?;
        }
    }

    let NodeCertificate {
        member,
        site,
        node,
        key,
        ..
    } = certified;
    let result = json!({"node": node, "member": member, "site": site, "key": key});
    out.json_or_line(
        &result,
        &format!("node {node} of {member} in site {site} now has key {key}"),
    )?;
    print::hint(match wanted.new {
        Some(_) if !wanted.relay_only => {
            "install the sealing keys with `vatra node key add`, then start the node"
        }
        _ => "start the node, and make a new backup",
    });
    Ok(Exit::Success)
}

/// Reads the request that is waiting for a certificate in `dir`, and the key that it names.
fn read_pending(dir: &Path) -> anyhow::Result<(SigningRequest, Key)> {
    let request = SigningRequest::read(&dir.join(PENDING_REQUEST_FILE))?;
    let key = Key::load(&dir.join(PENDING_KEY_FILE), KeyKind::Node)?;
    Ok((request, key))
}

fn create_node(
    dir: &Path,
    new: NewNode,
    key: &Key,
    certificate: &SignedCertificate,
    charter: &Charter,
    siblings: &[Sibling],
) -> anyhow::Result<()> {
    let NodeCertificate { site, node, .. } = certificate.certificate().clone();
    let parse = |sibling: &Sibling| {
        let certificate = decode_certificate(&sibling.certificate).map_err(anyhow::Error::msg)?;
        anyhow::Ok(PeerAddition {
            certificate,
            address: sibling.address.as_deref().map(str::parse).transpose()?,
            dial: true,
        })
    };
    let mut peers: Vec<PeerAddition> = siblings
        .iter()
        .map(parse)
        .collect::<anyhow::Result<_>>()
        .context("sibling")?;
    peers.retain(|peer| charter.admit(&peer.certificate).is_ok());

    let plan = NodePlan {
        site,
        node,
        mesh: new.mesh,
        api: new.api,
        peers: PeerDiscovery::Charter,
        charter: Some(charter.encode()),
        purpose: key.purpose(),
        engine: EngineKind::Redb,
        relay_only: certificate.certificate().is_relay,
    };
    plan.install(dir, key, certificate, input::now())?;
    add_peers(dir, &peers)
}

fn rotate_key(
    dir: &Path,
    request: &SigningRequest,
    key: &Key,
    certificate: &SignedCertificate,
    charter: &Charter,
) -> anyhow::Result<()> {
    let config = NodeConfig::load_unadmitted(dir)
        .with_context(|| dir.join(CONFIG_FILE).display().to_string())?;
    if config.key.public() == key.public() {
        // An earlier run was interrupted after it had installed the key.
        return Ok(());
    }

    let cutoff = maintenance::retire_key(&config, true)?;
    if let Some(revocation) = request.revoke.as_ref().map(|draft| draft.to_charter()) {
        ensure!(
            cutoff == revocation.cutoff,
            "the node has run since the request was written, and the revocation would retract its newer entries; \
             destroy the signed file, and run `vatra node rotate-key --request` again"
        );

        let is_signed = charter
            .own_revocations()
            .iter()
            .any(|own| (own.revocation.key, &own.revocation.cutoff) == (revocation.key, &cutoff));
        ensure!(
            is_signed,
            "the signed file does not contain the revocation that this node requested"
        );
        write_charter(dir, charter)?;
    }

    // A key that had to be revoked before its rotation may have been stolen.
    let is_routine = request.revoke.is_some()
        && !config
            .charter
            .is_revoked(config.member, &NodeKey(config.key.public()));
    install_key(dir, &config, key, certificate, is_routine)
}
