"""Certificates near their end. Brokers start in the past, so that Prometheus's clock is right."""
from harness.processes import run
from history.hosts import HOSTS

from ..operator import Operator
from ..scenario import provokes
from ..site import DAY_SECONDS, Site


@provokes("users-expiring")
def forgotten_user(site: Site, operator: Operator) -> None:
    site.env |= site.fake_clock("site", -350 * DAY_SECONDS)
    site.found_standalone()
    profile = site.folder / "billing.toml"
    site("user", "create", "billing", "--out", profile)
    site.halt(1)
    site.fake_clock("site", 0)

    site.boot(1)
    assert "billing" in operator.pastes(operator.sees("users-expiring", alert="QuireUserExpiring"), "quire user list")
    # Any use of the profile renews its certificate.
    site("topic", "list", "--profile", profile)


@provokes("authority-expiring", minutes=2)
def missed_rotation(site: Site, operator: Operator) -> None:
    """A cluster that was stopped for years has missed its rotation. Prometheus keeps the real time, so only the finding alerts."""
    site.env |= site.fake_clock("site", 0)
    site.found_cluster()
    site.halt(*HOSTS)
    site.fake_clock("site", 3640 * DAY_SECONDS)

    site.boot(*HOSTS)
    site.import_profile(str(site.data(1)))
    shown = operator.pastes(operator.sees("authority-expiring"), "quire cluster authority show")
    assert "is replacing it" in shown, shown
    site("cluster", "authority", "rotate", "--finish", "--yes")


@provokes("certificate-not-renewed")
def company_certificate(site: Site, operator: Operator) -> None:
    certificate, key = site.folder / "chain.pem", site.folder / "key.pem"

    def issue(days: int) -> None:
        subject = ["-subj", "/CN=host1.test", "-addext", "subjectAltName=DNS:host1.test"]
        algorithm = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run("openssl", "req", "-x509", *algorithm, *subject, "-days", days, "-keyout", key, "-out", certificate)

    issue(10)
    site.found_standalone(QUIRE_TLS_CERTIFICATE=str(certificate), QUIRE_TLS_KEY=str(key))
    assert "replace tls.certificate" in operator.sees("certificate-not-renewed", alert="QuireCertificateExpiring")
    issue(90)
