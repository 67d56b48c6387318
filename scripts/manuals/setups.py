"""The setups of docs/deployment.md, docs/tls.md and docs/operations.md, run as printed.

Each host is a folder, and the address 10.0.0.N becomes 127.0.0.N.
"""

import os
import re
import textwrap

from procedures import ROOT, for_node
from sandbox import Broken, Job, Sandbox

HOSTS = ["one", "two", "three"]
# In the order of `biplane init --first-port`.
PORTS = ["8090", "3000", "8092", "8080", "9090"]
QUIC_PORT = "8080"
PASSWORD = "root-password"
SERVE = (
    "biplane serve --config /etc/biplane/cluster.toml --replica-id {0} --data /var/lib/biplane/{0}"
)
AS_UNIT = f"env IGGY_ENV_PATH=/etc/biplane/secrets.env {SERVE}"


def blocks(page: str, heading: str, language: str = "sh") -> list[str]:
    """The code blocks below a heading, also those inside numbered steps."""
    text = (ROOT / "docs" / page).read_text()
    section = re.split(r"\n##+ ", text.partition(f"# {heading}\n")[2])[0]
    if not (found := re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)):
        raise Broken(f"{page} has no block of {language} below {heading!r}")
    return list(map(textwrap.dedent, found))


class Hosts:
    """Three hosts that share their ports."""

    def __init__(self, box: Sandbox) -> None:
        self.box = box
        base = box.claim_ports(range(len(PORTS)))
        self.ports = {port: str(base + distance) for distance, port in enumerate(PORTS)}
        self.nodes: dict[int, Job] = {}

    def localize(self, text: str) -> str:
        text = re.sub(rf"\b({'|'.join(PORTS)})\b", lambda port: self.ports[port[0]], text)
        text = text.replace("10.0.0.", "127.0.0.").replace(".example.com", ".test")
        return self.box.localize(text.replace("-g biplane", f"-g {os.getgid()}"))

    def run(self, lines: str, replica: int | None = None) -> str:
        folder = "." if replica is None else HOSTS[replica]
        return self.box.run(self.localize(f"set -e; cd {folder}\n{lines}"))

    def start(self, replica: int, line: str = SERVE) -> None:
        self.nodes[replica] = self.box.spawn(f"cd {HOSTS[replica]}; exec {line.format(replica)}")

    def start_all(self, line: str = SERVE) -> None:
        for replica in range(3):
            self.start(replica, line)

    def wait_for_status(self, flags: str = "") -> None:
        status = f"biplane status --address 10.0.0.1:3000 --username iggy {flags}"
        self.box.until(self.localize(status))


class PlainHosts(Hosts):
    """They have the file of "On a private network"."""

    def __init__(self, box: Sandbox) -> None:
        super().__init__(box)
        box.variables |= {
            "IGGY_CLUSTER_AUTH_SHARED_SECRET": "0123456789abcdef0123456789abcdef",
            "IGGY_ROOT_USERNAME": "iggy",
            "IGGY_ROOT_PASSWORD": PASSWORD,
            "BIPLANE_PASSWORD": PASSWORD,
        }
        [self.roster] = blocks("deployment.md", "On a private network", "toml")
        # With the printed addresses, which need the waiver.
        (box.folder / "cluster.toml").write_text(self.roster)
        box.prints("biplane config check cluster.toml | tail -n 1", "cluster.toml: no problem\n")
        for replica in range(3):
            self.configure(replica, self.roster)

    def configure(self, replica: int, text: str) -> None:
        """Each host binds only its own address."""
        file = self.box.folder / HOSTS[replica] / "etc/cluster.toml"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(self.localize(text.replace('"0.0.0.0', f'"10.0.0.{replica + 1}')))

    def log_in(self) -> None:
        self.wait_for_status()
        self.run("biplane login --address 10.0.0.1:3000 --username iggy")


class SecureHosts(Hosts):
    """They get their files from `biplane init`."""

    def init(self, line: str, folder: str = "cluster") -> None:
        self.run(f"{line.strip()} --first-port 8090")
        self.hand_out(folder)

    def hand_out(self, folder: str) -> None:
        for number, host in enumerate(HOSTS, 1):
            source = f"{folder}/10.0.0.{number}"
            self.run(f"if [ -d {source} ]; then cp -rpT {source} {host}; fi")

    def install(self, replica: int) -> None:
        """The lines of "The unit" that fill /etc/biplane."""
        [lines] = blocks("deployment.md", "The unit")
        self.run("\n".join(re.findall(r"(?m)^install .* /etc/biplane.*", lines)), replica)

    def log_in(self) -> None:
        self.box.until(self.localize(f"set -e\n{blocks('deployment.md', 'Three nodes')[-1]}"))

    def shake_hands(self, number: int, flags: str = "") -> str:
        """A command that verifies each port of a node, and prints its certificates."""
        verify = "-CAfile cluster/client/ca.pem -verify_return_error -x509_strict"
        verify += f" {flags or f'-verify_ip 10.0.0.{number}'}"
        connects = (
            f"openssl s_client -connect 10.0.0.{number}:{port} {verify}"
            for port in PORTS
            if port != QUIC_PORT
        )
        return self.localize(" && ".join(connects))


def three_nodes(box: Sandbox) -> SecureHosts:
    """Steps 1 and 2 of "Three nodes", and the login."""
    hosts = SecureHosts(box)
    init, serve, *_ = blocks("deployment.md", "Three nodes")
    hosts.init(init)
    hosts.start_all("env " + serve.replace("--replica-id 0", "--replica-id {0}"))
    hosts.log_in()
    return hosts


def tls_cluster(box: Sandbox) -> None:
    """A new cluster as the unit runs it. Its certificates are renewed, and get another name."""
    hosts = SecureHosts(box)
    hosts.init(*blocks("tls.md", "A new cluster"))
    for replica in range(3):
        hosts.install(replica)
        check = "biplane config check --strict /etc/biplane/cluster.toml"
        hosts.run(f"IGGY_ENV_PATH=/etc/biplane/secrets.env {check}", replica)
    hosts.start_all(AS_UNIT)
    hosts.log_in()
    hosts.run("echo hello | biplane produce shop orders --create")
    for number in [1, 2, 3]:
        # Two of the nodes are followers, and forward the change.
        login = "--username iggy --password $(cat cluster/client/root.password)"
        at_node = f"--address https://10.0.0.{number}:3000 --cert-file cluster/client/ca.pem"
        hosts.run(f"biplane topic create shop t{number} {at_node} {login}")
        box.run(hosts.shake_hands(number))

    renew, install = blocks("tls.md", "Renew certificates")
    [add] = blocks("tls.md", "Add a name or an address")
    for run, (lines, name) in enumerate([(renew, "biplane"), (add, "balancer")], 1):
        hosts.run(lines)
        hosts.hand_out(f"cluster/renewal-{run}")
        for replica, host in enumerate(HOSTS):
            hosts.run(install, replica)
            # This line has the random serial number.
            serial = (box.folder / host / "node.pem").read_text().splitlines()[1]
            served = hosts.shake_hands(replica + 1, f"-verify_hostname {name}.test")
            box.until(f"({served}) > served && grep -qF {serial} served")
    verify = "openssl verify -CAfile cluster/client/ca.pem -verify_ip 10.0.0.4"
    hosts.run(f"{verify} cluster/renewal-3/10.0.0.4/node.pem")
    box.prints("biplane consume shop orders", "hello\n")


def tls_for_clients(box: Sandbox) -> None:
    """A plain cluster gets TLS for its clients in a rolling restart."""
    hosts = PlainHosts(box)
    [settings] = blocks("tls.md", "Turn on TLS for clients", "toml")
    hosts.start_all()
    hosts.log_in()
    hosts.run("echo hello | biplane produce shop orders --create")
    hosts.run(blocks("deployment.md", "Three nodes")[0])
    trust = "cluster/client/ca.pem"
    for replica, host in enumerate(HOSTS):
        address = f"10.0.0.{replica + 1}"
        hosts.run(f"cp cluster/{address}/{{node.pem,node.key,ca.pem}} {host}/etc")
        hosts.configure(replica, hosts.roster + settings)
        hosts.run("biplane config check --strict /etc/biplane/cluster.toml", replica)
        hosts.nodes[replica].stop()
        hosts.start(replica)
        box.until(hosts.localize(f"curl -f --cacert {trust} https://{address}:3000/health/ready"))
    hosts.wait_for_status(f"--cert-file {trust}")
    hosts.run(f"biplane login --address https://10.0.0.1:3000 --cert-file {trust} --username iggy")
    box.prints("biplane consume shop orders", "hello\n")


def new_address(box: Sandbox) -> None:
    """The last node moves, which is the hardest case: both others dial it."""
    hosts = PlainHosts(box)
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
    hosts = SecureHosts(box)
    hosts.init(*blocks("deployment.md", "One node"))
    hosts.install(0)
    hosts.start(0, AS_UNIT)
    hosts.log_in()
    password = hosts.run("cat cluster/client/root.password").strip()
    hosts.run("seq 2 | biplane produce shop orders --create")
    box.prints("biplane consume shop orders --group billing --count 1", "1\n")
    hosts.run("biplane user create checkout --produce shop/orders --with-token > lost.token")
    replace_token = blocks("commands.md", "Replace a token")[0]
    hosts.run(f"export BIPLANE_PASSWORD={password}\n{replace_token}")
    box.run("echo lost | BIPLANE_TOKEN=$(cat lost.token) biplane produce shop orders", 1)

    init, move, restore = blocks("deployment.md", "From one node to three")
    restore = restore.strip() + " --jumps first"
    hosts.nodes[0].stop()
    hosts.run(move, 0)
    hosts.init(init, "next")
    hosts.run("cp -a one/data two && cp -a one/data three")
    for replica in range(3):
        hosts.install(replica)
        hosts.run(for_node(restore, replica).replace(f"cluster-{replica}", "cluster"), replica)
    hosts.start_all(AS_UNIT)
    hosts.log_in()
    hosts.run("echo 3 | BIPLANE_TOKEN=$(cat checkout.token) biplane produce shop orders")
    box.prints("biplane consume shop orders --group billing", "2\n3\n")
