"""The part of an archive that began with `flowlog init --secure`: users, ACLs, a quota, apps and a backup."""

import re
from contextlib import contextmanager
from datetime import timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from flowlog.base.ports import free_ports
from tests.upgrade.golden.apps import stories
from tests.upgrade.golden.client import PlainClient
from tests.upgrade.golden.site import Site, for_each
from tests.upgrade.golden.stories.pages import Pages
from tests.upgrade.golden.stories.payments import Payments
from tests.upgrade.releases import broker, flowlog

ADMIN = "--profile admin"
ALICE = "-X sasl.username=alice -X sasl.password.file=password"
PASSWORD = "the password of alice and of shop"
APPS = Payments, Pages
CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n", re.DOTALL)


class SecuredSite(Site):
    """Workers and commands are the user `shop`, who has only what the release's `acl grant-app` gave."""

    def run(self, line, stdin=""):
        """A command that reads the site's flowlog.toml."""
        return flowlog(self.release, *line.split(), cwd=self.home, input=stdin)

    @contextmanager
    def broker(self, folder="data"):
        """Each start gets free ports."""
        config = self.home / "flowlog.toml"
        text = config.read_text()
        old_ports = re.search(r"CLIENTS://[\d.]+:(\d+).*NODES://[\d.]+:(\d+)", text).groups()
        ports = dict(zip(old_ports, free_ports(2), strict=True))
        config.write_text(re.sub(r"(?<=\d:)\d+", lambda x: str(ports.get(x[0], x[0])), text))
        self.bootstrap = f"127.0.0.1:{ports[old_ports[0]]}"
        as_shop = self.login("shop", PASSWORD)
        self.login_options = [f"-X{name}={value}" for name, value in as_shop.items()]
        options = {"config": config, "arguments": ["--profile", "node1"]}
        with broker(self.release, self.home / folder, self.broker_properties, **options) as server:
            as_admin = self.login(
                "admin", (self.home / "secrets/admin.password").read_text().strip()
            )
            self.client = PlainClient({"bootstrap.servers": self.bootstrap} | as_admin)
            try:
                yield server
            finally:
                self.client = None

    def login(self, user, password):
        return {
            "security.protocol": "sasl_ssl",
            "ssl.ca.location": str(self.home / "secrets/ca.pem"),
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user,
            "sasl.password": password,
        }


def make(archive, home):
    site = SecuredSite(archive, home, archive.first)
    site.run("init --secure --nodes 127.0.0.1:9092")
    extend_certificates(home / "secrets")
    (home / "password").touch(0o600)
    (home / "password").write_text(PASSWORD)
    with site.broker():
        for user in "alice", "shop":
            site.run(f"users add {user} --password-file password {ADMIN}")
        site.run(f"acl add --user alice --operation Read --topic orders {ADMIN}")
        site.run(f"quotas set --user alice consumer_byte_rate=10MB {ADMIN}")
        (home / "quotas.json").write_text(site.run(f"quotas list -o json {ADMIN}"))
        site.run(f"topics create orders -p 1 {ADMIN}")
        site.run(f"produce orders {ADMIN}", "old")
        site.run(f"backup backups {ADMIN}")
        for story in stories(site, APPS):
            site.run(f"acl grant-app {story.path} --user shop {ADMIN}")
        for_each(stories(site, APPS), "begin")
    site.release = archive.last
    with site.broker():
        for_each(stories(site, APPS), "interrupt")
        site.check_records()


def extend_certificates(folder):
    """Sign each certificate again, as it is but for a hundred years."""
    key = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), None)

    def extended(match):
        old = x509.load_pem_x509_certificate(match[0])
        start = old.not_valid_before_utc
        names = old.issuer, old.subject
        times = start, start + timedelta(days=36_500)
        new = x509.CertificateBuilder(
            *names, old.public_key(), old.serial_number, *times, list(old.extensions)
        )
        return new.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    for path in folder.glob("*.pem"):
        path.write_bytes(CERTIFICATE.sub(extended, path.read_bytes()))
