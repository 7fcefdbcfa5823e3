//! `vatra site` with a running node: its writes, its exit codes and its output.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{CommandOutput, elements, text};
use serde_json::{Value, json};
use vatra_testing::http::{self, Response};

use crate::site_lab::SiteLab;

/// A text that is in every secret of these tests.
const MARKER: &str = "m731973";

/// A site of one node, with a site file that has an entry of each kind.
struct DeclaredSite {
    site: SiteLab,
    text: String,
    /// The content of each secret, by the name that an export gives its file.
    secrets: Vec<(&'static str, String)>,
    source_requests: Arc<AtomicUsize>,
}

impl DeclaredSite {
    fn start() -> anyhow::Result<DeclaredSite> {
        let site = SiteLab::start(1)?;
        site.token(0, "siem", "subscriber", "green")?;
        site.run(0, "contact add --name Olena --tlp green")?;

        let source_requests = Arc::new(AtomicUsize::new(0));
        let requests = source_requests.clone();
        let source = http::serve(Ipv4Addr::LOCALHOST, move |_| {
            requests.fetch_add(1, Ordering::SeqCst);
            Some(Response::new(200, "a.example\nb.example\nc.example\n"))
        })?;

        let receiver = text(&Receiver::start()?.sink(), "url");
        let secrets = vec![
            ("pager.url", format!("{receiver}{MARKER}")),
            ("pager.headers", format!("A: {MARKER}\r\nB: {MARKER}")),
            ("pager.attention.recipients.olena", MARKER.to_owned()),
            (
                "pager.attention.console_url",
                format!("https://a.example/{MARKER}"),
            ),
            ("soar.eu.url", format!("{receiver}{MARKER}")),
            (
                "soar.eu.secrets",
                format!("whsec_{MARKER}{}", "A".repeat(25)),
            ),
            ("soar.eu.template", format!("{{\r\n\"{MARKER}\": 1\r\n}}")),
            ("list.url", format!("http://{source}/{MARKER}.txt")),
            ("list.secret", MARKER.to_owned()),
        ];
        let text = "
            [sink.pager]
            kind = 'webhook'
            preset = 'ntfy'
            tlp = 'green'
            allow_private = true
            url.file = 'secrets/pager.url'
            headers.file = 'secrets/pager.headers'
            attention.escalate_seconds = 300
            attention.console_url.file = 'secrets/pager.attention.console_url'
            attention.recipients.Olena.file = 'secrets/pager.attention.recipients.olena'

            [sink.'soar.eu']
            kind = 'webhook'
            tlp = 'red'
            allow_private = true
            url.file = 'secrets/soar.eu.url'
            secrets = [{ file = 'secrets/soar.eu.secrets' }]
            template.file = 'secrets/soar.eu.template'

            [source.list]
            kind = 'document'
            tlp = 'amber'
            unlabelled_tlp = 'amber'
            audience = ['LT']
            since = 2026-01-01
            url.file = 'secrets/list.url'
            secret.file = 'secrets/list.secret'

            [subscription.siem]
            token = 'siem'
            filter = ['min_severity=severe']
        ";

        let declared = DeclaredSite {
            site,
            text: text.to_owned(),
            secrets,
            source_requests,
        };
        fs::create_dir(declared.site.lab.dir().join("secrets"))?;
        for (name, secret) in &declared.secrets {
            declared.set_secret(name, secret)?;
        }
        Ok(declared)
    }

    fn set_secret(&self, name: &str, secret: &str) -> anyhow::Result<()> {
        let content = format!("\u{feff}{secret}\r\n");
        self.site.lab.write(&format!("secrets/{name}"), &content)?;
        Ok(())
    }

    /// Runs `vatra site` with a file that has `text`, and checks that it exits with `code` and shows no secret.
    fn run(&self, command: &str, text: &str, code: i32) -> anyhow::Result<CommandOutput> {
        let file = self.site.lab.write("site.toml", text)?;
        let line = format!("site {}", command.replace("FILE", &file));

        let mut last = None;
        self.site.wait("a quorum", || {
            let output = self.site.lab.cli(0).run(line.split(' '))?;
            let has_quorum = !output.stderr.contains("majority");
            last = Some(output);
            Ok(has_quorum)
        })?;

        let output = last.expect("the command has run").expect_code(code)?;
        ensure!(!format!("{output:?}").contains(MARKER), "{output:?}");
        Ok(output)
    }

    fn names(&self) -> anyhow::Result<Vec<String>> {
        let export = self.site.client(0).read("/api/v1/site")?;
        Ok(elements(&export["items"])
            .map(|it| text(it, "name"))
            .collect())
    }

    fn audit_log(&self) -> anyhow::Result<String> {
        let mut log = String::new();
        for file in fs::read_dir(self.site.path(0, "audit"))? {
            log += &String::from_utf8_lossy(&fs::read(file?.path())?);
        }
        Ok(log)
    }
}

#[test]
fn file_is_applied_once_and_exported_without_its_secrets() -> anyhow::Result<()> {
    let declared = DeclaredSite::start()?;
    let DeclaredSite { site, text, .. } = &declared;
    let absent = "+ sink pager\n+ sink soar.eu\n+ subscription siem\n+ source list\n";
    assert_eq!(declared.run("diff FILE", text, 1)?.stdout, absent);
    assert_eq!(declared.source_requests.load(Ordering::SeqCst), 0);

    declared.run("apply FILE", text, 0)?;
    let source = || anyhow::Ok(site.client(0).read("/api/v1/sources")?["items"][0].take());
    site.wait("the first poll", || {
        Ok(source()?["last_success"].is_string())
    })?;

    // Only a write starts a generation, and each write is audited before its response.
    let writes = || anyhow::Ok(declared.audit_log()?.matches("\"putS").count());
    let before = (writes()?, declared.source_requests.load(Ordering::SeqCst));
    assert!(before.0 >= 4);
    let again = declared.run("apply FILE --prune", text, 0)?;
    assert_eq!(again.stdout, "nothing to change\n");
    assert_eq!(
        (writes()?, declared.source_requests.load(Ordering::SeqCst)),
        before
    );

    // The export names the same files, so its secrets are filled in.
    let exported = declared.run("export", text, 0)?.stdout;
    assert_eq!(
        declared.run("diff FILE", &exported, 0)?.stdout,
        "no differences\n"
    );

    for (name, secret) in &declared.secrets {
        declared.set_secret(name, &secret.replace(MARKER, "m731974"))?;
    }
    let changed = text.replace("= 300", "= 60");
    let expected = "\
~ sink pager
    attention.console_url: differs (not shown)
    attention.escalate_seconds: 300 -> 60
    attention.recipients.Olena: differs (not shown)
    headers: differs (not shown)
    url: differs (not shown)
~ sink soar.eu
    secrets: differs (not shown)
    template: differs (not shown)
    url: differs (not shown)
~ source list
    format: \"list\" -> (not set, so it is detected again)
    secret: differs (not shown)
    url: differs (not shown)
    applying reads the source again from its start
";
    assert_eq!(declared.run("diff FILE", &changed, 1)?.stdout, expected);
    let as_json = declared.run("diff FILE --json", &changed, 1)?;
    let applied = declared.run("apply FILE --json", &changed, 0)?;
    assert_eq!(elements(&applied.json()?).count(), 3);
    declared.run("diff FILE", &changed, 0)?;

    let audit_log = declared.audit_log()?;
    assert!(audit_log.contains("exportSite") && audit_log.contains("diffSite"));
    for output in [
        as_json.stdout,
        applied.stdout,
        audit_log,
        site.lab.node(0).log()?,
    ] {
        assert!(!output.contains("m73197"), "{output}");
    }
    Ok(())
}

#[test]
fn export_leaves_out_an_officer_who_has_left() -> anyhow::Result<()> {
    let declared = DeclaredSite::start()?;
    declared.run("apply FILE", &declared.text, 0)?;
    let contacts = declared.site.client(0).read("/api/v1/contacts")?;
    let id = text(&contacts["items"][0], "id");
    declared.site.run(0, &format!("contact remove {id}"))?;

    let export = declared.run("export", "", 3)?;
    let omission = "recipient Olena is left out";
    assert!(export.stdout.contains(omission) && export.stderr.contains(omission));
    assert_eq!(
        declared.run("diff FILE", &export.stdout, 1)?.stdout,
        "~ sink pager\n    attention.recipients.Olena: differs (not shown)\n"
    );
    Ok(())
}

#[test]
fn one_invalid_entry_prevents_all_writes() -> anyhow::Result<()> {
    let declared = DeclaredSite::start()?;
    let text = &declared.text;

    let unknown_token = text.replace("token = 'siem'", "token = 'nobody'");
    let error = declared.run("apply FILE", &unknown_token, 2)?.stderr;
    assert!(
        error.contains("site.toml:31: subscription siem: token"),
        "{error}"
    );

    // Each of these is refused, by the command or by the node, without being quoted.
    for (name, secret) in &declared.secrets {
        declared.set_secret(name, &format!("{{{{ \u{1}{MARKER}"))?;
        declared.run("apply FILE", text, 2)?;
        declared.set_secret(name, secret)?;
    }

    assert_eq!(declared.names()?, [""; 0]);
    assert_eq!(declared.source_requests.load(Ordering::SeqCst), 0);
    Ok(())
}

#[test]
fn prune_comes_last_and_only_after_a_success() -> anyhow::Result<()> {
    let declared = DeclaredSite::start()?;

    // The list stays unavailable, because its alert would put the other entries behind.
    let server = http::serve(Ipv4Addr::LOCALHOST, |_| Some(Response::new(404, "")))?;
    declared.set_secret("list.url", &format!("http://{server}/list"))?;
    let text = declared.text.replace("since =", "format = 'list'\nsince =");
    declared.run("apply FILE", &text, 0)?;
    let all = declared.names()?;

    let other = "[subscription.other]\ntoken = 'siem'\n";
    declared.run("apply FILE --prune", "# Nothing\n", 2)?;

    // Only a download shows that the format of this document is unknown.
    let url = format!("http://{server}/{MARKER}");
    let failing = format!("{other}[source.bad]\nkind = 'document'\ntlp = 'green'\nurl = '{url}'");
    declared.run("apply FILE --prune", &failing, 3)?;
    declared.run("apply FILE", other, 0)?;
    assert_eq!(declared.names()?.len(), all.len() + 1);

    let pruned = declared.run("apply FILE --prune", other, 3)?;
    assert!(pruned.stderr.contains("skipped sink pager"), "{pruned:?}");
    assert_eq!(declared.names()?, ["pager", "other"]);
    Ok(())
}

#[test]
fn entry_that_needs_approval_is_replaced_only_on_request() -> anyhow::Result<()> {
    let declared = DeclaredSite::start()?;
    let DeclaredSite { site, text, .. } = &declared;
    let token = site.run(0, "token add --name leaver --role admin --tlp red")?;
    declared.run(&format!("apply FILE --token={}", token.trim()), text, 0)?;
    site.run(0, "token remove leaver")?;

    let is_held =
        || anyhow::Ok(site.subscription(0, "pager")?["sink"]["needs_approval"] == json!(true));
    site.wait("the pause", is_held)?;
    let exported = declared.run("export", text, 0)?.stdout;
    assert!(exported.contains("# needs approval: "), "{exported}");
    let same = declared.run("diff FILE", &exported, 0)?.stdout;
    assert!(
        same.starts_with("= sink pager\n    needs approval: "),
        "{same}"
    );

    let changed = text.replace("= 300", "= 60");
    declared.run("apply FILE", &changed, 1)?;
    assert!(is_held()?);

    declared.run("apply FILE --approve", &changed, 0)?;
    assert_eq!(site.subscription(0, "pager")?["paused"], Value::Null);
    assert_eq!(
        declared.run("diff FILE", &changed, 0)?.stdout,
        "no differences\n"
    );
    Ok(())
}
