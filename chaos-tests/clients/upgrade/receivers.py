"""Receives syslog, mail and NATS messages until standard input closes. Appends each to a file named after its kind of sink.

Usage: receivers.py SYSLOG_PORT SMTP_PORT NATS_PORT
"""

import asyncio
import email
import email.policy
import logging
import subprocess
import sys

import nats
from aiosmtpd.smtp import SMTP

HOST = "127.0.0.1"
SYSLOG_PORT, SMTP_PORT, NATS_PORT = sys.argv[1:]


def record(kind, message):
    with open(kind, "a", encoding="utf-8") as file:
        print(message, file=file)


class Syslog(asyncio.Protocol):
    batch = b""

    def data_received(self, data):
        self.batch += data

    def eof_received(self):
        record("syslog", self.batch.decode())


async def receive_nats(message):
    record("nats", message.data.decode())


class Relay:
    async def handle_DATA(self, _server, _session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        record("email", f"{mail['References']} {mail['Subject']} {mail.get_content()}")
        return "250 OK"


async def main():
    loop = asyncio.get_running_loop()
    await loop.create_server(Syslog, HOST, SYSLOG_PORT)
    await loop.create_server(lambda: SMTP(Relay(), hostname="relay"), HOST, SMTP_PORT)

    # The client logs a traceback for each attempt until the server listens.
    logging.getLogger("nats").setLevel(logging.CRITICAL)
    broker = await nats.connect(f"nats://{HOST}:{NATS_PORT}")
    await broker.jetstream().add_stream(name="events", subjects=["cert.>"])

    # A new subscription starts at the beginning of the stream, which would look as if the sink had repeated it.
    open("nats", "w", encoding="utf-8").close()
    await broker.jetstream().subscribe("cert.>", cb=receive_nats)

    await asyncio.to_thread(sys.stdin.read)
    await broker.close()


options = ["-js", "-sd", ".", "-a", HOST, "-p", NATS_PORT, "-l", "nats.log"]
with subprocess.Popen([f"{sys.prefix}/bin/nats-server", *options]) as server:
    try:
        asyncio.run(main())
    finally:
        server.terminate()
