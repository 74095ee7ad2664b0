"""A company's certificate authority, run with openssl and keytool."""
from pathlib import Path

from .installs import need
from .processes import run

STORE_PASSWORD = "only-for-this-test"
CLIENT = "extendedKeyUsage=clientAuth"
SERVER = "subjectAltName=DNS:localhost,IP:127.0.0.1"
AUTHORITY = "basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign"
P256 = "ec -pkeyopt ec_paramgen_curve:P-256"


class Company:
    """Each certificate has a name. NAME.pem holds it with its intermediates, NAME.key its key, and NAME.p12 both."""

    def __init__(self, folder: Path) -> None:
        need("openssl")
        folder.mkdir()
        self.folder = folder

    def file(self, name: str) -> Path:
        return self.folder / name

    def join(self, *names: str) -> str:
        return "".join(self.file(name).read_text() for name in names)

    def openssl(self, words: str, *more: str) -> None:
        run("openssl", *words.split(), *more, cwd=self.folder)

    def keytool(self, words: str, *more: str) -> None:
        run("keytool", *words.split(), *more, "-storepass", STORE_PASSWORD, "-noprompt", cwd=self.folder)

    def create_root(self, name: str) -> None:
        self.openssl(f"req -x509 -newkey rsa:2048 -nodes -days 90 -keyout {name}.key -out {name}.pem -subj /CN={name}")

    def issue(
        self, name: str, subject: str, issuer: str = "root", key: str = "rsa:2048", extensions: str = CLIENT, options: str = ""
    ) -> None:
        self.openssl(f"req -newkey {key} -nodes -utf8 -multivalue-rdn -keyout {name}.key -out {name}.csr -subj", subject)
        self.sign(name, issuer, extensions, options)
        self.export(name)

    def sign(self, name: str, issuer: str, extensions: str, options: str = "") -> None:
        """Signs NAME.csr. Without extensions, OpenSSL before 3.2 writes version 1."""
        self.file(f"{name}.ext").write_text(extensions)
        options += f" -extfile {name}.ext" * bool(extensions)
        self.openssl(f"x509 -req -in {name}.csr -CA {issuer}.pem -CAkey {issuer}.key -days 90 -out {name}.pem {options}")
        if self.file(f"{issuer}.csr").exists():
            self.file(f"{name}.pem").write_text(self.join(f"{name}.pem", f"{issuer}.pem"))

    def export(self, name: str, options: str = "") -> None:
        self.openssl(f"pkcs12 -export -in {name}.pem -inkey {name}.key -out {name}.p12 -passout pass:{STORE_PASSWORD} {options}")


def tls_settings(library: str, roots: Path, store: Path | None = None) -> dict[str, str]:
    """A client's settings. `store` is a key store, or for librdkafka also a PEM file beside its key."""
    if library == "java":
        settings = {"ssl.truststore.type": "PEM", "ssl.truststore.location": str(roots)}
        settings |= {"ssl.keystore.type": "JKS" if store.suffix == ".jks" else "PKCS12"} if store else {}
    else:
        settings = {"ssl.ca.location": str(roots)}
    if store and store.suffix == ".pem":
        settings |= {"ssl.certificate.location": str(store), "ssl.key.location": str(store.with_suffix(".key"))}
    elif store:
        settings |= {"ssl.keystore.location": str(store), "ssl.keystore.password": STORE_PASSWORD}
    return settings | {"security.protocol": "SSL"}


def for_driver(library: str, settings: dict[str, str]) -> object:
    return "".join(f"{name}={value}\n" for name, value in settings.items()) if library == "java" else settings
