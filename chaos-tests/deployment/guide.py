"""Runs every `vatra` command in the shell blocks of docs/operations/, page by page, on one federation.

Usage: guide.py VATRA DIRECTORY. Run it as root in private network and mount namespaces.

The commands run as they are written, except for example IDs and long waits. The steps that a page describes in prose, such as sending
a file to another member, are the hooks in `main`. All hosts of the guide share one network stack here, so each node is
given its own listen addresses. `systemctl` is emulated with the command lines of the units in deploy/.
"""

import http.server
import json
import os
import pathlib
import re
import resource
import shlex
import subprocess
import sys
import threading
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[2]
GUIDE = ROOT / "docs/operations"
NODES = pathlib.Path("/var/lib/vatra")
HOSTS = {
    "kyiv-1": 10,
    "vilnius-1": 20,
    "warsaw-1": 30,
    "tallinn-1": 40,
    "kyiv-2": 11,
    "kyiv-3": 12,
    "kyiv-4": 13,
}

FOUNDERS = ("vatra@kyiv-1", "vatra@vilnius-1", "vatra@warsaw-1")
KYIV = "--dir /var/lib/vatra/kyiv-1"
EXAMPLE_ID = r"\b(?:[0-9a-f]{32}|[0-9a-f]{8}|108M-SBXH|2J4W-Y6F5)\b(?!:)"
# Commands that run until they are interrupted.
ENDLESS = ("vatra tail", "vatra exercise run")
# A command may depend on replication, so it is repeated for this long.
RETRY_SECONDS = 30

units = {}
words = {}
played = set()


def blocks(page, language):
    return re.findall(
        rf"^ *```{language}\n(.*?)^ *```", (GUIDE / page).read_text(), re.S | re.M
    )


def sh(command, codes=(0,)):
    """Runs a shell command until it exits with one of `codes`, and returns its output."""
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        result = subprocess.run(
            ["bash", "-ec", command],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        if result.returncode in codes:
            separate_addresses()
            return result.stdout

        assert time.monotonic() < deadline, (
            f"{command}\nexit code {result.returncode}\n{result.stdout}{result.stderr}"
        )

        time.sleep(0.3)


def separate_addresses():
    for config in NODES.glob("*/node.toml"):
        host = HOSTS[config.parent.name]
        text = config.read_text()
        changed = text.replace(
            'listen = "0.0.0.0:41', f'listen = "192.0.2.{host}:41'
        ).replace('"127.0.0.1:41', f'"127.0.1.{host}:41')

        if changed != text:
            config.write_text(changed)


def unit_command(unit, key):
    template, name = unit.removesuffix(".service").split("@")
    line = re.search(
        rf"^{key}=@PREFIX@/bin/(.*)",
        (ROOT / f"deploy/{template}@.service").read_text(),
        re.M,
    )

    return line[1].replace("%i", name)


def start(unit, command=None):
    if unit not in units:
        # A failing step would stop replication and paging, although the node could run.
        assert "ExecStartPre" not in (ROOT / "deploy/vatra@.service").read_text()

        command = command or unit_command(unit, "ExecStart")
        units[unit] = subprocess.Popen(
            ["prlimit", "--nofile=256:", *shlex.split(command)],
            stdout=subprocess.DEVNULL,
            stderr=open(f"{unit}.log", "a"),
        )
        sh(f"vatra digest --dir {NODES / unit.split('@')[1]}")

        soft, hard = resource.prlimit(units[unit].pid, resource.RLIMIT_NOFILE)
        assert soft == hard, f"{unit} has not raised its limit of open files"


def stop(unit):
    if process := units.pop(unit, None):
        process.terminate()
        assert process.wait() == 0, f"{unit} failed"


def systemctl(verb, *names):
    for unit in (name for name in names if "@" in name and not name.endswith(".timer")):
        if unit.startswith("vatra-backup@"):
            sh(unit_command(unit, "ExecStart"))
            continue

        if verb in ("stop", "restart"):
            stop(unit)
        if verb in ("enable", "start", "restart"):
            start(unit)


def play(page, before={}, unhealthy=()):
    """Runs the commands of a page. `before` maps a text to the hook that precedes the first command that contains it."""
    played.add(page)
    hooks = dict(before)
    background = []
    lines = "".join(blocks(page, "sh")).replace("\\\n", " ").splitlines()

    for line in lines:
        if not re.match(r" *(vatra|systemctl|age-keygen|openssl req) ", line):
            continue

        command = " ".join(line.split())
        for hook in [hooks.pop(text) for text in list(hooks) if text in command]:
            if callable(hook):
                hook()
            else:
                sh(hook)

        command = re.sub(EXAMPLE_ID, lambda _: words["ID"], command)
        for example, actual in words.items():
            command = re.sub(rf"(?<= ){re.escape(example)}(?= |$)", actual, command)

        if re.search(r"node maintenance .*--for| --announce| --drill", command):
            command += " --notice 0s"

        print(f"{page}: {command}", flush=True)

        # The pages are independent of each other, and reuse the names of their files.
        for output in re.findall(r"--out (\S+)", command):
            if os.path.isfile(output):
                os.remove(output)

        if command.startswith("systemctl"):
            systemctl(*command.split()[1:])
        elif command.startswith(f"vatra node run --dir {NODES}"):
            unit = "vatra@" + command.rsplit("/", 1)[1]
            stop(unit)
            start(unit, command)
        elif command.startswith(ENDLESS):
            background.append(
                subprocess.Popen(
                    shlex.split(command),
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                )
            )
        elif command.endswith(".pid"):
            subprocess.run(
                ["bash", "-ec", command], stdout=subprocess.DEVNULL, check=True
            )
        else:
            is_unhealthy = any(text in command for text in unhealthy)
            output = sh(command, (0, 1) if is_unhealthy else (0,))
            assert output or not is_unhealthy, f"{command} printed no report"

            published = re.match(r"published (\w+)", output)
            if published:
                words["ID"] = published[1]

    assert not hooks, f"{page} has no commands for the hooks {list(hooks)}"
    for process in background:
        try:
            assert process.wait(1) == 0, f"{process.args} failed"
        except subprocess.TimeoutExpired:
            process.kill()

    if background:
        sh(f"vatra link heal {KYIV}; vatra link heal --dir {NODES}/vilnius-1")


def publish(node, severity="minor"):
    written = sh(
        f"vatra alert publish --dir {NODES / node} --kind threat --severity {severity} --sector energy --tlp green --title Test --json"
    )
    words["ID"] = json.loads(written)["id"]


def signed_copy(draft, member):
    return f"cp {draft} {draft}.from-{member}; vatra charter sign --force --member {member}-keys {draft}.from-{member}; "


def configure(page, text):
    """Appends the TOML block of `page` that contains `text` to the configuration of kyiv-1."""
    block = next(block for block in blocks(page, "toml") if text in block)
    with open(NODES / "kyiv-1/node.toml", "a") as config:
        config.write(
            "\n"
            + re.sub(
                r"age1[\w.]+", lambda _: sh("age-keygen -y backup.key").strip(), block
            )
        )


def found_federation(work):
    def start_others():
        for node in ("kyiv-1", "warsaw-1"):
            sh(f"vatra join accept baltic.charter --dir {NODES / node}")
            start(f"vatra@{node}")

    def enter_trial():
        systemctl("stop", *FOUNDERS)
        os.mkdir("trial")
        os.chdir("trial")

    def leave_trial():
        sh("kill $(cat *.pid)")
        sh(
            "for node in kyiv-1 vilnius-1 warsaw-1; do vatra doctor --stopped --dir $node; done"
        )
        os.chdir(work)
        systemctl("start", *FOUNDERS)

    def start_newcomer():
        sh(f"vatra join accept new.charter --dir {NODES}/tallinn-1")
        start("vatra@tallinn-1")

    def remove_newcomer():
        publish("tallinn-1")
        sh(f"vatra alert show {words['ID']} {KYIV}")

        sh("".join(signed_copy("without-ee", member) for member in ("ua", "lt", "pl")))
        sh(f"vatra charter apply without-ee.from-* {KYIV}")
        stop("vatra@tallinn-1")

    def make_new_keys():
        os.mkdir("alternative")
        os.chdir("alternative")
        for code in "UA", "LT", "PL":
            sh(
                f"vatra join request --code {code} --name {code} --address 192.0.2.10:4100 --dir {code.lower()}-1"
            )

    play(
        "join.md",
        {
            "systemctl enable": start_others,
            "--address 127.0.0.1:4100": enter_trial,
            "vatra doctor": leave_trial,
            "--member ee.join": f"vatra join request --code EE --name Estonia --address 192.0.2.40:4100 --dir {NODES}/tallinn-1",
            "apply with-ee": signed_copy("with-ee", "lt")
            + signed_copy("with-ee", "pl"),
            "--out without-ee": start_newcomer,
            "--out extension": remove_newcomer,
            "--out first": make_new_keys,
            "apply first": "".join(
                signed_copy("first", member) for member in ("ua", "lt", "pl")
            ),
        },
    )

    os.chdir(work)
    sh(
        f"ln -s {NODES}/kyiv-1 ua-1; ln -s {NODES}/kyiv-1 kyiv-1; ln -s {NODES}/vilnius-1 lt-1; ln -s {NODES}/warsaw-1 pl-1"
    )
    sh(f"mkdir keys; ln -s ../ua-keys keys/ua; cp {NODES}/kyiv-1/charter.vatra .")


def default_node():
    """Checks that a command without a target uses an installed node only if there is no other."""
    sh("vatra alert list", (2,))

    others = [node for node in NODES.iterdir() if node.name != "kyiv-1"]
    hide_others = "".join(f"mount -t tmpfs none {node}; " for node in others)
    for command, code in (
        ("vatra alert list", 0),
        ("VATRA_TOKEN=wrong vatra alert list", 1),
        ("VATRA_TOKEN= vatra alert list", 2),
        ("VATRA_API= vatra alert list", 2),
        ("vatra token list", 2),
    ):
        sh(f"unshare --mount sh -ec '{hide_others}{command}'", (code,))


def paging():
    """Plays the page about paging, with a local gateway that records the pages."""
    pages = []

    class Gateway(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            pages.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

    gateway = http.server.HTTPServer(("127.0.0.1", 0), Gateway)
    threading.Thread(target=gateway.serve_forever, daemon=True).start()
    topic = f"http://127.0.0.1:{gateway.server_port}/duty"
    words["https://ntfy.cert.example/duty"] = topic

    desk = sh(
        f"vatra contact add --name Desk --role duty-officer --tlp green --json {KYIV}"
    )
    words["DESK"] = json.loads(desk)["id"]
    for officer in ("Olena Koval", "Taras Bondar"):
        sh(f"vatra contact add --name '{officer}' --tlp green {KYIV}")
    os.makedirs("site/secrets")
    declaration = blocks("paging.md", "toml")[0]
    pathlib.Path("site/site.toml").write_text(
        declaration.replace("https://ntfy.cert.example/duty", topic)
    )
    for officer in ("olena", "taras"):
        pathlib.Path(f"site/secrets/{officer}.topic").write_text(f"{officer}-7f3k\n")
    pathlib.Path("rota.ics").write_text(
        "BEGIN:VCALENDAR\nBEGIN:VEVENT\nUID:1\nSUMMARY:Olena Koval\n"
        "DTSTART:20260105T080000Z\nDURATION:P7D\nRRULE:FREQ=WEEKLY\n"
        "END:VEVENT\nEND:VCALENDAR\n"
    )

    play("paging.md")
    for address in ("duty", "olena-7f3k"):
        is_paged = any(json.loads(page)["topic"] == address for page in pages)
        assert is_paged, f"no test page arrived at {address}"
    sh(f"vatra sink remove pager {KYIV}")

    pages.clear()
    site_file(topic)
    assert len(pages) >= 2, "a test page did not arrive"


def site_file(topic: str) -> None:
    """Plays the page about the site file. Its source is the gateway of `topic`, and its site loses only the pager."""
    declaration, setting = blocks("site-file.md", "toml")
    declaration = re.sub(r'https://www\.cisa\.gov[^"]+', topic, declaration)
    pathlib.Path("site/site.toml").write_text(declaration)
    for secret in ("pager.url", "cisa.url"):
        pathlib.Path("site/secrets", secret).write_text(f"{topic}\n")

    config = NODES / "kyiv-1/node.toml"
    setting = setting.strip().replace("/etc/vatra", str(NODES / "kyiv-1")) + "\n"

    def supply_file() -> None:
        (NODES / "kyiv-1/site.toml").write_text(declaration)
        config.write_text(config.read_text().replace("[node]\n", f"[node]\n{setting}"))

    def lose_pager() -> None:
        sh(f"vatra sink remove pager {KYIV}")
        sh(f"vatra doctor {KYIV} | grep declared-missing")

    play(
        "site-file.md",
        {"node reload": supply_file, "systemctl enable": lose_pager},
        unhealthy=["site diff", "vatra doctor", "vatra status"],
    )
    sh(f"vatra site diff site/site.toml {KYIV}")

    config.write_text(config.read_text().replace(setting, ""))
    sh(f"vatra node reload {KYIV}; vatra source remove cisa {KYIV}")
    sh(f"vatra sink remove pager {KYIV}; vatra subscription remove archive {KYIV}")


def roster_tables():
    """Plays the page about spreadsheets with its own rota, moved to the coming days."""
    desk = sh(
        f"vatra contact add --name 'Night desk' --tz Europe/Kyiv --tlp green --json {KYIV}"
    )
    words["DESK"] = json.loads(desk)["id"]
    pathlib.Path("team.csv").write_text(
        "Name;Phone\nTaras Melnyk;+380 44 555 0101\nMariia Bondar;+380 44 555 0102\n"
    )
    rota = blocks("roster-tables.md", "text")[0]
    day = time.strftime("%d.%m.%Y", time.gmtime(time.time() + 2 * 86400))
    pathlib.Path("rota.csv").write_text(re.sub(r"\d\d\.\d\d\.\d{4}", day, rota))

    play("roster-tables.md", {"import-rota": f"vatra contact import team.csv {KYIV}"})


def daily_operation():
    def start_scripted_exercise():
        words["LANTERN"] = "LANTERN2"
        pathlib.Path("script.toml").write_text(blocks("exercises.md", "toml")[0])
        sh(
            "vatra exercise start LANTERN2 --members LT,PL --until 48h --dir ua-1; vatra exercise status LANTERN2 --dir lt-1"
        )

    def reach_both_members():
        sh(
            "vatra token add --name verify --role operator --tlp amber --dir lt-1 > lt.token"
        )
        for code, node in (("ua", "kyiv-1"), ("lt", "vilnius-1")):
            example = f"https://{code}.example:4443={code}.token"
            words[example] = f"http://127.0.1.{HOSTS[node]}:4101={code}.token"

    def prepare_drill():
        sh(
            f"vatra token add --name drill --role operator --tlp amber {KYIV} > kyiv-1.token"
        )
        words["https://kyiv-1.example:4443=kyiv-1.token"] = (
            f"http://127.0.1.{HOSTS['kyiv-1']}:4101=kyiv-1.token"
        )

        # The site has only one node so far.
        words["https://kyiv-2.example:4443=kyiv-2.token"] = ""
        words["UA --for 2m"] = "UA --for 1s"

    def enable_tls():
        sh("cat key.pem fullchain.pem > desk.pem")
        sh("install -D -m 600 -t kyiv-1/tls fullchain.pem key.pem")
        configure("tls.md", "[api.tls]")

        os.environ["VATRA_TOKEN"] = (NODES / "kyiv-1/admin.token").read_text()

    play("install.md")
    play("sizing.md")
    play("network.md")
    play("running.md")
    default_node()
    play(
        "access.md", {"vatra node reload": lambda: configure("access.md", "[api.oidc]")}
    )
    play("bundles.md")
    play("console.md")
    play("monitoring.md", {"alert reach": lambda: publish("kyiv-1")})
    paging()
    roster_tables()
    play("quarantine.md")
    play("quota.md")
    play("maintenance.md")
    sh(f"vatra node maintenance --end {KYIV}")
    play("outages.md")
    play("verify.md", {"vatra verify": reach_both_members, "--drill": prepare_drill})
    play(
        "exercises.md",
        {"exercise run": start_scripted_exercise},
        unhealthy=["vatra status"],
    )
    play("tls.md", {"node check": enable_tls})
    del os.environ["VATRA_TOKEN"]
    play("retention.md", {"vatra erase": lambda: publish("kyiv-1")})
    sh(f"vatra sink remove siem {KYIV}")


def wait_until_logs_are_confirmed():
    """Waits until every member has confirmed the logs of kyiv-1, which a key rotation needs after a restore."""
    key = json.loads(sh(f"vatra status --json {KYIV}", (0, 1)))["node"]
    token = (NODES / "kyiv-1/admin.token").read_text().strip()
    url = f"http://127.0.1.{HOSTS['kyiv-1']}:4101/api/v1/logs?node={key}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    deadline = time.monotonic() + RETRY_SECONDS
    while any(json.load(opener.open(request))["unconfirmed"].values()):
        assert time.monotonic() < deadline, "the logs were not confirmed"
        time.sleep(0.3)


def recovery(work):
    def lose_machine():
        stop("vatra@kyiv-1")
        sh(
            f"rm -r {NODES}/kyiv-1; cp $(ls /var/backups/vatra/kyiv-1-*.age | tail -n 1) kyiv-1.age"
        )

    def replace_root_key():
        sh("mv ua-keys lost-keys")

    def move_to_host(node):
        sh(f"mv {node} {NODES}")

    def forge_alert():
        publish("kyiv-2")
        sh(f"vatra alert show {words['ID']} {KYIV}")
        history = sh(f"vatra alert show {words['ID']} --history --json {KYIV}")
        words["cc62c642780d03fafc33bacda2aefc74:41"] = (
            re.search(r'"log": *"(\w+)"', history)[1] + ":0"
        )

    def find_sealing_key():
        words["sealing-3f9a6c0e5b7d2148.key"] = str(
            max(pathlib.Path("ua-keys").glob("sealing-*.key"), key=os.path.getmtime)
        )

    play("troubleshooting.md", {"vatra status": lambda: start("vatra@kyiv-1")})
    play("upgrade.md")
    play(
        "backup.md",
        {
            "vatra node check": lambda: configure("backup.md", "[backup]"),
            "--from kyiv-1.age": lose_machine,
        },
    )

    play(
        "disaster-recovery.md",
        {
            "member new": replace_root_key,
            "--out new-ua": "cp ua-keys/member.toml .",
            "apply new-ua": signed_copy("new-ua", "pl"),
            "systemctl stop": wait_until_logs_are_confirmed,
            "node rotate-key": f"cp new.charter {NODES}/kyiv-1/charter.vatra; cp new.charter charter.vatra",
        },
    )

    play(
        "sites.md",
        {
            "vatra@kyiv-2": lambda: move_to_host("kyiv-2"),
            "peer add": "vatra node show --dir lt-1 > vilnius-1.cert",
        },
    )

    def enter_offline_host():
        os.mkdir("offline")
        os.chdir("offline")

    words["lt-2"] = "vilnius-1"
    pathlib.Path("passphrase").write_text("correct horse battery")
    play(
        "keys.md",
        {
            "member new": enter_offline_host,
            "member passphrase": lambda: os.environ.update(
                VATRA_NEW_PASSPHRASE_FILE=f"{work}/passphrase"
            ),
            "node init": lambda: os.chdir(work),
            "node key add sealing.key": "cp ua-keys/sealing.key .",
            "node key add sealing-": find_sealing_key,
            "node revoke kyiv-2": forge_alert,
        },
        unhealthy=["vatra status"],
    )


def main(binary, work):
    os.chdir(work)
    os.mkdir("bin")
    os.symlink(binary, "bin/vatra")

    os.environ["PATH"] = f"{work}/bin:{os.environ['PATH']}:/usr/sbin:/sbin"
    sh("""ip address add 192.0.2.1/24 dev lo; mount -t tmpfs -o mode=755 none /var/lib; mount -t tmpfs -o mode=755 none /var/backups
        mkdir /var/lib/vatra; echo '127.0.0.1 localhost vatra.cert.example' > hosts; mount --bind hosts /etc/hosts""")
    found_federation(work)
    daily_operation()
    recovery(work)

    # These procedures need a container engine. deploy/check-containers.sh runs them.
    played.update(["containers.md", "kubernetes.md"])

    missing = {page.name for page in GUIDE.glob("*.md")} - played
    assert not missing, f"pages that this test does not run: {missing}"


if __name__ == "__main__":
    main(*sys.argv[1:])
