"""An OAuth issuer on loopback, for the client credentials flow. OpenSSL makes its RSA keys and its signatures."""
import base64
import contextlib
import json
import ssl
import subprocess
import threading
import time
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from .processes import run

NAME, SECRET = "https://issuer.example", "only-for-this-test"
TOKEN_SECONDS = 12


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Issuer(contextlib.ExitStack):
    """Serves tokens at `token_url`, and keys over TLS at `jwks_url`. The requested scope becomes a token's audience."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        folder.mkdir()
        self.folder = folder
        self.keys: list[dict[str, str]] = []
        self.tokens: list[str] = []
        self.rotate()
        self.authority, tls = self.make_certificate()
        self.token_url = f"http://{self.serve(None)}/token"
        self.jwks_url = f"https://{self.serve(tls)}/keys"

    def rotate(self) -> None:
        """Publishes another key, which signs all later tokens."""
        name = f"key-{len(self.keys)}"
        run("openssl", "genrsa", "-out", self.folder / name, 2048)
        modulus = bytes.fromhex(run("openssl", "rsa", "-in", self.folder / name, "-noout", "-modulus").split("=")[1])
        self.keys.append({"kty": "RSA", "use": "sig", "alg": "RS256", "kid": name, "n": base64url(modulus), "e": "AQAB"})

    def issue(self, client: str, audience: str) -> str:
        key, now = self.keys[-1]["kid"], int(time.time())
        claims = {"iss": NAME, "aud": [audience], "sub": f"id-of-{client}", "azp": client, "iat": now, "exp": now + TOKEN_SECONDS}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": key}, claims))
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self.folder / key], input=signed.encode())
        self.tokens.append(token := f"{signed}.{base64url(signature)}")
        return token

    def make_certificate(self) -> tuple[Path, ssl.SSLContext]:
        certificate, key = self.folder / "tls.pem", self.folder / "tls.key"
        extensions = ("-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")
        new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key)
        run("openssl", "req", "-x509", *new_key, "-subj", "/CN=issuer", *extensions, "-out", certificate)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
        return certificate, tls

    def serve(self, tls: ssl.SSLContext | None) -> str:
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.answer(200, {"keys": issuer.keys})

            def do_POST(self) -> None:
                form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
                client, secret = base64.b64decode(self.headers["Authorization"].split()[1]).decode().split(":")
                if (form["grant_type"], secret) != ("client_credentials", SECRET):
                    return self.answer(401, {"error": "invalid_client"})
                token = issuer.issue(client, form["scope"])
                self.answer(200, {"access_token": token, "token_type": "Bearer", "expires_in": TOKEN_SECONDS})

            def answer(self, status: int, body: object) -> None:
                data = json.dumps(body).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_: object, **__: object) -> None:
                pass

        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        return f"127.0.0.1:{server.server_port}"
