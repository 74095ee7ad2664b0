"""Certificates near their end. Brokers start in the past, so that Prometheus's clock is right."""
from harness.processes import run, wait_for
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


def issue(site: Site, name: str, days: int, *, age_days: int = 0, issuer: str | None = None) -> str:
    """Returns a certificate that was issued `age_days` ago. An authority keeps its key when its certificate is renewed."""
    certificate, key = site.folder / f"{name}.pem", site.folder / f"{name}.key"
    if not key.exists():
        run("openssl", "genpkey", "-algorithm", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", key)

    options: list[object] = ["-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}", "-days", days, "-key", key]
    if issuer:
        options += ["-CA", site.folder / f"{issuer}.pem", "-CAkey", site.folder / f"{issuer}.key"]
    run("openssl", "req", "-x509", *options, "-out", certificate, env=site.env | site.fake_clock("issuer", -age_days * DAY_SECONDS))
    return certificate.read_text()


@provokes("certificate-not-renewed", minutes=2)
def company_certificate(site: Site, operator: Operator) -> None:
    """The broker's certificate, its issuer and a client authority each near their end. New certificates of 30 days are fine."""
    chain, authorities = site.folder / "chain.pem", site.folder / "clients.pem"
    root = issue(site, "root", 3650, age_days=100)

    def write_chain(*, leaf_age_days: int = 0, issuer_age_days: int = 0) -> None:
        issuer = issue(site, "issuing", 30, age_days=issuer_age_days, issuer="root")
        chain.write_text(issue(site, "host1.test", 30, age_days=leaf_age_days, issuer="issuing") + issuer + root)

    def sees(advice: str) -> None:
        wait_for(advice, lambda: advice in site.unchecked("cluster", "status"))
        operator.sees("certificate-not-renewed", alert="QuireCertificateExpiring")

    write_chain(leaf_age_days=28)
    issue(site, "clients", 30)
    files = {"CERTIFICATE": chain, "KEY": site.folder / "host1.test.key", "CLIENT_AUTHORITIES": authorities}
    site.found_standalone(**{f"QUIRE_TLS_{name}": str(path) for name, path in files.items()})
    sees("replace tls.certificate if that is set")

    write_chain(issuer_age_days=31)
    sees('"CN=issuing" has expired')

    write_chain()
    issue(site, "clients", 30, age_days=28)
    sees("replace it in tls.client_authorities")
    issue(site, "clients", 30)
