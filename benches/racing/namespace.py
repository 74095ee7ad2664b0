"""Moves a race into a network namespace of its own."""
import os
import subprocess
import sys

from harness import installs

INSIDE_VARIABLE = "IN_RACE_NAMESPACE"
LOOPBACK_MTU = 65536


def enter_namespace(mtu: int = LOOPBACK_MTU) -> None:
    """Runs this script again in a new network namespace, unless it is there already."""
    if INSIDE_VARIABLE in os.environ:
        return
    installs.need("unshare", "ip")
    user = ["--user", "--map-root-user"] if os.geteuid() else []
    inside = ["unshare", *user, "--net", "sh", "-c", f'ip link set lo up mtu {mtu} && exec "$@"', "sh"]
    if subprocess.run([*inside, "true"]).returncode:
        sys.exit("cannot create a network namespace: it needs root or unprivileged user namespaces")
    os.execvpe("unshare", [*inside, sys.executable, *sys.argv], os.environ | {INSIDE_VARIABLE: "1"})
