"""The setups of docs/deployment.md, docs/tls.md and docs/operations.md, run as printed.

Each host is a folder, and the address 10.0.0.N becomes 127.0.0.N.
"""

import os
import re
import textwrap

from procedures import ROOT, for_node
from sandbox import Broken, Job, Sandbox

HOSTS = ["one", "two", "three"]
PORTS = ["8090", "8092", "3000", "9090"]
PASSWORD = "root-password"
SERVE = (
    "biplane serve --config /etc/biplane/cluster.toml --replica-id {0} --data /var/lib/biplane/{0}"
)


def blocks(page: str, heading: str, language: str = "sh") -> list[str]:
    """The code blocks below a heading, also those inside numbered steps."""
    text = (ROOT / "docs" / page).read_text()
    section = re.split(r"\n##+ ", text.partition(f"# {heading}\n")[2])[0]
    if not (found := re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)):
        raise Broken(f"{page} has no block of {language} below {heading!r}")
    return list(map(textwrap.dedent, found))


def certificate_commands() -> str:
    """They leave ca.pem, and a folder for each host with its node.pem and node.key."""
    commands = blocks("tls.md", "A new cluster")[0]
    return "set -e\n" + commands.replace("10.0.0.", "127.0.0.").replace(".example", ".test")


class Hosts:
    """Three hosts with the file of "Three nodes"."""

    def __init__(self, box: Sandbox) -> None:
        self.box = box
        base = box.claim_ports(range(len(PORTS)))
        self.ports = {port: str(base + distance) for distance, port in enumerate(PORTS)}
        self.nodes: dict[int, Job] = {}
        box.variables |= {
            "IGGY_CLUSTER_AUTH_SHARED_SECRET": "0123456789abcdef0123456789abcdef",
            "IGGY_ROOT_USERNAME": "iggy",
            "IGGY_ROOT_PASSWORD": PASSWORD,
            "BIPLANE_PASSWORD": PASSWORD,
        }
        [self.roster] = blocks("deployment.md", "Three nodes", "toml")
        for replica in range(3):
            self.write(replica, "etc/cluster.toml", self.roster)

    def localize(self, text: str) -> str:
        text = re.sub(rf"\b({'|'.join(PORTS)})\b", lambda port: self.ports[port[0]], text)
        return self.box.localize(text.replace("10.0.0.", "127.0.0."))

    def write(self, replica: int, name: str, text: str) -> None:
        """The hosts share their ports, so each binds only its own address."""
        file = self.box.folder / HOSTS[replica] / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(self.localize(text.replace('"0.0.0.0', f'"10.0.0.{replica + 1}')))

    def run(self, lines: str, replica: int | None = None) -> str:
        folder = "." if replica is None else HOSTS[replica]
        return self.box.run(self.localize(f"set -e; cd {folder}\n{lines}"))

    def start(self, replica: int, line: str = SERVE) -> None:
        self.nodes[replica] = self.box.spawn(f"cd {HOSTS[replica]}; exec {line.format(replica)}")

    def start_all(self) -> None:
        for replica in range(3):
            self.start(replica)

    def wait_for_status(self, flags: str = "") -> None:
        status = f"biplane status --address 10.0.0.1:3000 --username iggy {flags}"
        self.box.until(self.localize(status))

    def log_in(self) -> None:
        self.wait_for_status()
        self.run("biplane login --address 10.0.0.1:3000 --username iggy")


def tls_cluster(box: Sandbox) -> None:
    hosts = Hosts(box)
    _, install, check, connect = blocks("tls.md", "A new cluster")
    [settings] = blocks("tls.md", "A new cluster", "toml")
    box.run(certificate_commands())
    for replica in range(3):
        hosts.run(install.replace("-g biplane", f"-g {os.getgid()}"), replica)
        hosts.write(replica, "etc/cluster.toml", hosts.roster + settings)
        hosts.run(check, replica)
    hosts.start_all()
    hosts.wait_for_status("--cert-file ca.pem")
    hosts.run(connect)
    hosts.run("echo hello | biplane produce shop orders --create")
    box.prints("biplane consume shop orders", "hello\n")
    for number in [1, 2, 3]:
        # Two of the nodes are followers, and forward the change.
        at_node = f"--address https://10.0.0.{number}:3000 --cert-file ca.pem --username iggy"
        hosts.run(f"biplane topic create shop t{number} {at_node}")
        verify = f"-CAfile ca.pem -verify_ip 10.0.0.{number} -verify_return_error -x509_strict"
        for port in hosts.ports:
            hosts.run(f"openssl s_client -connect 10.0.0.{number}:{port} {verify}")


def new_address(box: Sandbox) -> None:
    """The last node moves, which is the hardest case: both others dial it."""
    hosts = Hosts(box)
    edit, wait_until_ready = blocks("operations.md", "Give a host a new address")
    hosts.start_all()
    hosts.log_in()
    hosts.run("echo before | biplane produce shop orders --create")
    hosts.nodes[2].stop()
    hosts.run("echo meanwhile | biplane produce shop orders")
    for replica in range(3):
        hosts.run(edit, replica)
    hosts.run("sed -i s/10.0.0.3:/10.0.0.4:/ /etc/biplane/cluster.toml", 2)
    hosts.start(2)
    for replica in [0, 1]:
        hosts.nodes[replica].stop()
        hosts.start(replica)
        hosts.run(wait_until_ready.replace("10.0.0.1", f"10.0.0.{replica + 1}"))
    hosts.wait_for_status()
    # Now no write commits without the moved node.
    hosts.nodes[0].stop()
    hosts.run("biplane login --address 10.0.0.4:3000 --username iggy")
    hosts.run("echo after | biplane produce shop orders")
    box.prints("biplane consume shop orders", "before\nmeanwhile\nafter\n")


def one_node_to_three(box: Sandbox) -> None:
    """A user with a replaced token, and a group's offset, go along."""
    hosts = Hosts(box)
    hosts.write(0, "node.toml", *blocks("deployment.md", "One node", "toml"))
    _, check, serve = blocks("deployment.md", "One node")[0].splitlines()
    hosts.run(check, 0)
    hosts.start(0, serve)
    hosts.log_in()
    hosts.run("seq 2 | biplane produce shop orders --create")
    box.prints("biplane consume shop orders --group billing --count 1", "1\n")
    hosts.run("biplane user create checkout --produce shop/orders --with-token > lost.token")
    hosts.run(blocks("commands.md", "Replace a token")[0])
    box.run("echo lost | BIPLANE_TOKEN=$(cat lost.token) biplane produce shop orders", 1)

    move, restore = blocks("deployment.md", "From one node to three")
    hosts.nodes[0].stop()
    hosts.run(move, 0)
    hosts.run("cp -a one/data two && cp -a one/data three")
    for replica in range(3):
        hosts.run(for_node(restore, replica).replace(f"cluster-{replica}", "cluster"), replica)
    hosts.start_all()
    hosts.log_in()
    hosts.run("echo 3 | BIPLANE_TOKEN=$(cat checkout.token) biplane produce shop orders")
    box.prints("biplane consume shop orders --group billing", "2\n3\n")
