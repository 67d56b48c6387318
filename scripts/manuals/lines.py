"""Runs the command lines of the last release's manual, and checks exit codes and JSON fields.

Scripts rely on these lines, so a release adds its own. A line may change or go if the last
release's manual no longer shows it, or with an upgrade step. Hosts and paths become loopback ports
and a temporary folder, https:// becomes http://, and loads are cut short. The lines for systemd,
Kubernetes and S3 are left to check-deploy, check-chart and check-s3.
procedures.py and setups.py take their lines from the present pages.
"""

import base64
import json
import sys
import urllib.request
from pathlib import Path

from chapters import parse_arguments, run_chapter
from procedures import Procedure, Units
from sandbox import Broken, Job, Sandbox
from setups import new_address, one_node_to_three, tls_cluster, tls_for_clients

CAPTURE = Path(__file__).resolve().parents[2] / "wire/tests/golden/replica-frames.jsonl"
NODE = "--config /etc/biplane/cluster.toml --replica-id {0} --data /var/lib/biplane/{0}"
STATUS = "biplane status --address 10.0.0.1:3000"
PASSWORD = "root-password"
# Its hash at the least cost that Argon2 allows.
CHEAP_HASH = (
    "$argon2id$v=19$m=8,t=1,p=1$c2FsdC1vZi10aGUtcm9vdA$QLQEuCelvNU12pYeU2IFaH/J4bccl90ZeLV0wrz8FO4"
)
# The distances of the ports of `biplane dev` from its base port.
DEV_PORTS = [step + node for step in [0, 100, 200, 300, 1000] for node in range(3)]


def configure(box: Sandbox, file: str, nodes: int) -> int:
    """Writes a roster, and leads the manuals' addresses to it. Returns node 0's TCP port."""
    port = box.claim_ports(range(3 * nodes))
    text = """
        quic.enabled = false
        websocket.enabled = false
        data_maintenance.messages.interval = "200ms"
        [cluster]
        enabled = true
        name = "orders"
        first_boot_waits_for_all_nodes = true
        auth = { enabled = true, shared_secret = "0123456789abcdef0123456789abcdef" }
    """
    for replica, name in enumerate(["one", "two", "three"][:nodes]):
        tcp = port + 3 * replica
        text += f"""
            [[cluster.nodes]]
            name = "{name}"
            ip = "127.0.0.1"
            replica_id = {replica}
            ports = {{ tcp = {tcp}, http = {tcp + 1}, tcp_replica = {tcp + 2} }}
        """
        box.places[f"10.0.0.{replica + 1}:3000"] = f"127.0.0.1:{tcp + 1}"
        box.places[f"https://{name}.example:3000"] = f"http://127.0.0.1:{tcp + 1}"
    (box.folder / "etc" / file).write_text(text)
    box.variables |= {
        "IGGY_ROOT_USERNAME": "iggy",
        "IGGY_ROOT_PASSWORD": PASSWORD,
        "BIPLANE_ADDRESS": box.places["10.0.0.1:3000"],
        "BIPLANE_USERNAME": "iggy",
        "BIPLANE_PASSWORD": PASSWORD,
    }
    return port


def serve(box: Sandbox, *replicas: int) -> list[Job]:
    nodes = [box.start(f"biplane serve {NODE.format(replica)}") for replica in replicas]
    box.until(STATUS)
    return nodes


def single_node(box: Sandbox) -> Job:
    """Each command logs in, which takes 60 ms with the hash that a first boot makes."""
    configure(box, "cluster.toml", 1)
    (metadata := box.folder / "data/0/metadata").mkdir(parents=True)
    (metadata / "root.user").write_text(f"iggy\n{CHEAP_HASH}\n")
    return serve(box, 0)[0]


def send_and_rewind(box: Sandbox) -> None:
    box.run("biplane topic create shop payments --retention 7d --durability persisted")
    box.run(r"printf 'first\nsecond\n' | biplane produce shop payments")
    box.prints("biplane consume shop payments --group billing", "first\nsecond\n")
    box.run("biplane group seek shop payments billing --to start --yes")
    box.prints("biplane consume shop payments --group billing", "first\nsecond\n")


def start_dev(box: Sandbox) -> tuple[Job, int]:
    """Also returns the base port."""
    port = box.claim_ports(DEV_PORTS)
    dev = box.start(f"biplane dev --base-port {port}")
    # Its nodes write while they stop, so they must end before the folder goes.
    box.cleanup.callback(dev.stop)
    dev.says("the cluster is ready")
    return dev, port


def getting_started(box: Sandbox) -> None:
    start_dev(box)
    box.run("echo hello | biplane produce shop orders --create")
    box.prints("biplane consume shop orders", "hello\n")
    send_and_rewind(box)
    box.start("biplane status --watch").says("primary")


def configuration(box: Sandbox) -> None:
    box.run("biplane config example > node.toml")
    box.run("biplane config check node.toml")
    box.run("echo 'unknown = 1' > wrong.toml; biplane config check wrong.toml", 1)
    box.run("biplane serve --config wrong.toml", 1)
    box.run("biplane config path")
    box.run("source <(biplane completions bash) && complete -p biplane")
    (box.folder / "capture").symlink_to(CAPTURE)
    box.run("biplane inspect capture")


def messages(box: Sandbox) -> None:
    single_node(box)
    box.run("biplane topic create shop orders --partitions 3 --retention 7d --max-size 10GB")
    box.has_fields("topic", "biplane topic create shop copy --json")
    (box.folder / "orders.csv").write_text("ada,1\r\n\nada,2")
    produce = "biplane produce shop orders --file orders.csv --key-separator ,"
    box.run(f"{produce} --header source=import")
    box.has_fields("message", "biplane consume shop orders --from 2h --count 10 --json")
    box.prints("biplane consume shop orders --from 2h --until 1h --json", "")
    box.prints("biplane consume shop orders --last 10", "ada,1\nada,2\n")
    box.run("biplane consume shop orders --json | biplane produce shop copy --from-json")
    box.prints("biplane consume shop copy --raw", "ada,1ada,2")
    box.has_fields("produce", r"printf '\xff' | biplane produce shop copy --raw --json")
    box.has_fields("binary message", "biplane consume shop copy --from 2 --json")
    box.run("echo long | biplane produce shop copy --max-size 3", 1)
    box.prints("biplane consume shop orders --follow | head -1", "ada,1\n")

    seek = "biplane group seek shop orders billing --to"
    member = box.start("biplane consume shop orders --group billing --follow")
    member.says("ada,2")
    box.has_fields("group with member", "biplane group describe shop orders billing --json")
    box.run(f"{seek} start --yes", 1)
    client = box.run("biplane evict").split()[0]
    member.kill()
    box.run(f"biplane evict {client}")
    box.until(f"{seek} end --yes")
    box.run(f"{seek} 2026-01-31T09:00:00Z", 1)
    for position in ["2026-01-31T09:00:00Z", "2026-01-31", "2h", "0", "+2", "-1"]:
        box.has_fields("group seek", f"{seek} {position} --yes --json")
    for kind, line in [
        ("topic", "biplane topic alter shop orders --retention forever"),
        ("topic", "biplane topic describe shop orders"),
        ("stream list", "biplane stream list"),
        ("topic list", "biplane topic list"),
        ("group describe", "biplane group describe shop orders billing"),
        ("group list", "biplane group list"),
        ("lag", "biplane lag shop orders --partitions"),
    ]:
        box.run(line)
        box.has_fields(kind, f"{line} --json")
    box.run("biplane lag")
    box.has_fields("topics", "biplane topics shop orders --json")
    for kind, target in [
        ("group delete", "shop orders billing"),
        ("topic purge", "shop orders"),
        ("topic delete", "shop orders"),
        ("stream delete", "shop"),
    ]:
        box.run(f"biplane {kind} {target}", 1)
        box.has_fields(kind, f"biplane {kind} {target} --yes --json")


def retention(box: Sandbox) -> None:
    single_node(box)
    box.run("seq 3 | biplane produce shop orders --create")
    box.run("biplane consume shop orders --group billing --count 1")
    # No command stores the offset of a consumer outside a group.
    token = box.run("biplane token create offsets").strip()
    request = urllib.request.Request(
        f"http://{box.variables['BIPLANE_ADDRESS']}/streams/shop/topics/orders/consumer-offsets",
        json.dumps({"consumer_id": 7, "partition_id": 0, "offset": 0}).encode(),
        {"authorization": f"Bearer {token}", "content-type": "application/json"},
        method="PUT",
    )
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=180).close()
    box.run("biplane release shop orders --consumer 7", 1)
    box.run("biplane topic alter shop orders --retention 1s --yes")
    box.until("biplane release shop orders --consumer 7 --yes")
    box.run("biplane release shop orders --group billing", 1)
    box.run("biplane release shop orders --group billing --yes")


def copies(box: Sandbox) -> None:
    single_node(box)
    box.run("echo first | biplane produce shop/orders --create")
    box.has_fields("topic copy", "biplane topic copy shop orders shop orders-2 --json")
    box.run("biplane login --profile old && biplane login --profile new")
    mirror = "biplane topic copy shop orders shop orders-2 --from-profile old --profile new"
    follower = box.start(f"{mirror} --follow")
    box.run("echo second | biplane produce shop orders")
    box.until("biplane consume shop orders-2 | grep second")
    follower.kill()
    box.run(mirror)
    box.prints("biplane consume shop orders-2", "first\nsecond\n")

    box.has_fields("backup", "biplane backup /backups/prod --compress --json")
    box.has_fields("backup list", "biplane backup /backups/prod --list --json")
    box.has_fields("verify", "biplane verify /backups/prod --json")
    box.run("biplane topic delete shop orders --yes")
    box.run("biplane topic copy shop orders --from-backup /backups/prod")
    box.prints("biplane consume shop orders", "first\nsecond\n")
    box.run("biplane backup /backups/prod --no-compress")


def declared_state(box: Sandbox) -> None:
    single_node(box)
    box.run("biplane topic create shop orders --retention 30d --retention-mode strict")
    box.run("biplane export > cluster-state.toml")
    box.run("biplane apply cluster-state.toml --dry-run")
    box.run("echo '[streams.shop.topics.payments]' >> cluster-state.toml")
    box.run("biplane apply cluster-state.toml --dry-run", 3)
    box.has_fields("apply", "biplane apply cluster-state.toml --json")
    box.run("biplane topic describe shop payments")


def access(box: Sandbox) -> None:
    single_node(box)
    box.run("biplane topic create shop orders && biplane topic create shop payments")
    token = box.run("biplane user create prometheus --monitor --with-token").strip()
    box.run(f"BIPLANE_TOKEN={token} biplane lag")
    for topic in ["payments", "orders"]:
        create = f"biplane user create checkout --produce shop/orders --consume shop/{topic}"
        login = f"--username checkout --password {box.run(create).strip()}"
        box.run(f"echo a | biplane produce shop orders {login}")
        box.run(f"biplane consume shop {topic} --group billing {login}")
        box.has_fields("user delete", "biplane user delete checkout --yes --json")
    box.has_fields("user create", "biplane user create ada --manage shop/orders --exact --json")
    box.has_fields("user with token", "biplane user create bob --monitor --with-token --json")
    box.has_fields("user", "biplane user grant ada --consume shop --json")
    box.has_fields("user", "biplane user revoke ada --consume shop --json")
    box.has_fields("user", "biplane user describe ada --json")
    box.has_fields("user list", "biplane user list --json")
    change = "(biplane user create eve; echo another) | biplane user password eve --json"
    box.has_fields("user password", change)
    box.has_fields("token create", "biplane token create spare --expiry 7d --json")
    box.has_fields("token list", "biplane token list --json")
    box.has_fields("token delete", "biplane token delete spare --yes --json")
    box.run("biplane token create stolen --expiry 7d --username eve --password another")
    box.has_fields("token list", "biplane token list --user eve --json")
    box.run("biplane token delete stolen --user eve", 1)
    box.has_fields("token delete", "biplane token delete stolen --user eve --yes --json")
    box.has_fields("user password", "echo a-third | biplane user password eve --reset --json")
    box.run("biplane token list --username eve --password a-third")
    stolen = box.run("biplane token create stolen --username eve --password a-third").strip()
    box.run("biplane user end-access eve", 1)
    box.run(f"BIPLANE_TOKEN={stolen} biplane token list")
    box.has_fields("user end-access", "biplane user end-access eve --yes --json")
    box.run(f"BIPLANE_TOKEN={stolen} biplane token list", 1)
    box.run("echo a-third | biplane user password iggy --reset", 1)

    box.has_fields("login", "biplane login --json")
    box.run("biplane profile use default")
    box.has_fields("profile list", "biplane profile list --json")
    box.has_fields("logout", "biplane logout --json")
    box.run("biplane login --profile prod")
    box.run("test -f ~/.config/biplane/profiles/prod.json")
    box.run("BIPLANE_PASSWORD=wrong biplane lag --profile prod")
    box.run("env -u BIPLANE_USERNAME -u BIPLANE_ADDRESS BIPLANE_PROFILE=prod biplane lag")


def root_password(box: Sandbox) -> None:
    node = single_node(box)
    recover = "biplane recover root-password --data /var/lib/biplane/0"
    box.run(recover, 1)
    node.stop()
    box.variables["BIPLANE_PASSWORD"] = box.run(recover).strip()
    [node] = serve(box, 0)
    node.stop()
    box.run(f"echo another | {recover} --password-stdin")
    box.variables["BIPLANE_PASSWORD"] = "another"
    serve(box, 0)


def key_change(box: Sandbox) -> None:
    old, new = (base64.b64encode(byte * 32).decode() for byte in [b"o", b"n"])
    box.variables |= {"IGGY_ENCRYPTION_ENABLED": "true", "IGGY_ENCRYPTION_KEY": old}
    node = single_node(box)
    box.run("echo first | biplane produce shop orders --create")
    node.stop()
    box.variables["IGGY_ENCRYPTION_KEY"] = new
    box.run(f"biplane serve {NODE.format(0)}", 1)
    box.variables["IGGY_ENCRYPTION_PREVIOUS_KEYS"] = f"[{old}]"
    serve(box, 0)
    box.run("echo second | biplane produce shop orders")
    box.prints("biplane consume shop orders", "first\nsecond\n")
    box.has_fields("status with keys", f"{STATUS} --json")


def operations(box: Sandbox) -> None:
    configure(box, "cluster.toml", 3)
    box.run("biplane config check /etc/biplane/cluster.toml")
    one, two, three = serve(box, 0, 1, 2)
    box.run("echo hello | biplane produce shop orders --create")
    box.until(f"BIPLANE_PASSWORD={PASSWORD} {STATUS} --username iggy --json > status.json")
    box.has_fields("status", "cat status.json")
    box.run(f"BIPLANE_PASSWORD=wrong {STATUS} --timeout 10s", 1)
    addresses = "https://one.example:3000,https://two.example:3000"
    box.run(f"biplane login --address {addresses} --profile prod")
    box.run("biplane drain --address 10.0.0.1:3000")
    box.run("biplane drain --undo --address 10.0.0.1:3000")
    box.until(STATUS)
    box.run("biplane lead two")

    box.run(f"biplane may-stop {NODE.format(2)} --timeout 10m")
    box.run("biplane recover rejoin --data /var/lib/biplane/2", 1)
    three.stop()
    box.until(STATUS, 2)
    box.until(f"biplane may-stop {NODE.format(0)} --timeout 1s", 3)
    box.run("biplane recover rejoin --data /var/lib/biplane/2")
    [three] = serve(box, 2)
    two.kill()
    three.kill()
    box.until(STATUS, 3)
    one.kill()
    box.run(STATUS, 1)
    for order in ["force-lead metadata", "force-lead 0/0/0", "force-lead", "accept-damage 0/0/0"]:
        box.run(f"biplane recover {order} --data /var/lib/biplane/0")
    box.run("biplane recover accept-damage 9/9/9 --data /var/lib/biplane/0", 1)


def backup(box: Sandbox) -> None:
    node = single_node(box)
    box.run("echo first | biplane produce shop orders --create")
    box.run("biplane backup /backups/prod --address 10.0.0.1:3000")
    box.run("biplane backup /backups/prod --keep 14 --address 10.0.0.1:3000")
    older = box.run("biplane backup /backups/prod --list").split()[0]
    box.run("echo second | biplane produce shop orders")
    for flag in ["--check-all", "--quick", "--timeout 60s"]:
        box.run(f"biplane backup /backups/prod {flag}")
    box.run("biplane verify /backups/prod")
    box.run(f"biplane verify /backups/prod --generation {older}")
    box.run("biplane verify /var/lib/biplane/0", 1)
    box.run("biplane verify", 2)
    node.stop()
    box.run("biplane verify /var/lib/biplane/0")

    restore = f"biplane restore /backups/prod {NODE.format(0)}"
    box.run(restore, 1)
    box.places["/copies/node-1"] = "copy"
    box.run("mv /var/lib/biplane/0 /copies/node-1")
    for flag in ["", "--drop-damaged-tails"]:
        box.run(f"biplane restore /copies/node-1 {NODE.format(0)} --jumps first {flag}")
        box.run("rm -r /var/lib/biplane/0")
    box.run(restore)
    box.run(f"{restore} --generation {older}", 1)
    [node] = serve(box, 0)
    box.prints("biplane consume shop orders", "first\nsecond\n")
    box.run("biplane backup /backups/prod", 1)
    box.run("biplane backup /backups/prod --replace")
    node.stop()

    box.run("rm -r /var/lib/biplane/0; find /backups/prod -name '*.batches' -delete")
    box.run("biplane verify /backups/prod", 3)
    box.run(restore, 1)
    box.run(f"{restore} --accept-damage")


def adoption(box: Sandbox) -> None:
    node = single_node(box)
    box.run("echo hello | biplane produce shop orders --create")
    box.run("biplane backup /backups/prod")
    node.stop()
    data, partition = "/var/lib/biplane/0", "streams/0/topics/0/partitions/0"
    box.run(f"mv {data} original && rm -r original/{partition}")
    box.run(f"biplane restore /backups/prod {NODE.format(0)}")
    [node] = serve(box, 0)
    node.stop()
    box.run(f"mv {data}/{partition} original/{partition} && rm -r {data} && mv original {data}")
    box.run(f"biplane verify {data}", 3)
    box.run(f"biplane recover adopt 9/9/9 --data {data}", 1)
    box.run(f"biplane recover adopt 0/0/0 --data {data}")
    serve(box, 0)
    box.prints("biplane consume shop orders", "hello\n")


def resize(box: Sandbox) -> None:
    old = single_node(box)
    box.run("echo hello | biplane produce shop orders --create")
    box.run("biplane freeze && biplane freeze --undo")
    box.variables["BACKUP"] = "backups/next"
    box.variables["BACKUP_FLAGS"] = f"--address {box.variables['BIPLANE_ADDRESS']}"
    configure(box, "next.toml", 1)
    target = "--config /etc/biplane/next.toml --replica-id 0 --data /var/lib/biplane/next-0"
    feed = box.start("biplane backup $BACKUP $BACKUP_FLAGS --every 10s")
    feed.says("It is generation")
    standby = box.start(f"biplane restore $BACKUP --follow {target}")
    standby.says("has generation")
    box.run("biplane freeze $BACKUP_FLAGS")
    last = box.start("biplane backup $BACKUP $BACKUP_FLAGS")
    last.ends_with(0)
    last.says("It is final")
    feed.ends_with(0)
    name = box.run("biplane backup $BACKUP --list").split()[0]
    for _ in range(2):
        box.run(f"biplane restore $BACKUP --generation {name} {target}")
    standby.ends_with(0)
    old.stop()
    box.run("mv -T --backup=numbered /etc/biplane/next.toml /etc/biplane/cluster.toml")
    box.run("mv -T --backup=numbered /var/lib/biplane/next-0 /var/lib/biplane/0")
    # Without a subcommand it serves.
    box.start(f"biplane {NODE.format(0)}")
    box.until(STATUS)
    box.prints("biplane consume shop orders", "hello\n")


def with_standbys(box: Sandbox, count: int) -> tuple[Job, Units]:
    """A node with one message, and the standbys of its successor."""
    old = single_node(box)
    box.variables["BACKUP"] = "backups/next"
    box.variables["BACKUP_FLAGS"] = f"--address {box.variables['BIPLANE_ADDRESS']}"
    box.places["/run/biplane"] = "run/biplane"
    box.run("echo BACKUP=$BACKUP > /etc/biplane/backup.env")
    configure(box, "next.toml", count)
    units = Units(box)
    send_and_follow(units, "first")
    for replica in range(count):
        box.run(f"cp /etc/biplane/next.toml /etc/biplane/next-{replica}.toml")
        units.start(f"biplane-standby@{replica}").says("has generation")
    return old, units


def send_and_follow(units: Units, message: str) -> None:
    units.box.run(f"echo {message} | biplane produce shop orders --create $BACKUP_FLAGS")
    units.box.run("biplane backup $BACKUP $BACKUP_FLAGS")
    name = units.box.run("biplane backup $BACKUP --list").split()[0]
    for standby in units.running.values():
        standby.says(f"has generation {name},")


def rehearsal(box: Sandbox) -> None:
    _, units = with_standbys(box, 1)
    port = box.claim_ports(range(2))
    box.places |= {":4090": f":{port}", ":4000": f":{port + 1}"}
    steps = Procedure(units, "Rehearse the loss of a site")
    for step in [1, 2, 3]:
        steps.run(step)
    node = box.start(steps.text(4))
    box.until("biplane status --address 127.0.0.1:4000")
    if not (printed := steps.run(5)).endswith("first\n"):
        raise Broken(f"the rehearsal serves {printed!r}")
    node.stop()
    steps.run(6)
    steps.check_done()
    send_and_follow(units, "second")


def lost_site(box: Sandbox) -> None:
    old, units = with_standbys(box, 3)
    units.stop("biplane-standby@2")
    send_and_follow(units, "second")
    old.kill()
    box.run("mv $BACKUP lost-backup && mv /var/lib/biplane/0 lost-node")
    steps = Procedure(units, "Serve after the loss of a site")
    names = [steps.run(2, replica).split()[0] for replica in range(3)]
    latest = max(names, key=lambda name: int(name.split("-")[1]))
    box.places |= {"--generation NAME": f"--generation {latest}", "/mnt/ahead": "data/next-0"}
    for replica, name in enumerate(names):
        steps.run(3 if name == latest else 4, replica)
    for replica in range(3):
        steps.run(5, replica)
    box.until(steps.text(6))
    steps.check_done()
    box.prints("biplane consume shop orders", "first\nsecond\n")


def performance(box: Sandbox) -> None:
    port = configure(box, "cluster.toml", 1)
    [node] = serve(box, 0)
    short = f"--address 127.0.0.1:{port} --seconds 0.5 --warmup 0 --no-probes"
    both = f"produce-consume --producers 4 --consumers 4 --topic-max 1000 --pids {node.process.pid}"
    # A starved machine may complete no request in so short a time.
    produce = f"biplane bench produce --producers 4 {short} --batch 10 --json figures.json"
    box.until(f"{produce} && grep -q '\"requests\": *[1-9]' figures.json")
    box.has_fields("bench", "cat figures.json")
    box.until(f"biplane bench latency --batch 10 --size 100 --rate 1 --html latency.html {short}")
    box.run("test -s latency.html")
    box.until(f"biplane bench {both} {short} --batch 10")
    # These take minutes.
    for command in ["table", "scaling", "protocols"]:
        box.run(f"biplane bench {command} --help")


CHAPTERS = [
    getting_started,
    configuration,
    messages,
    retention,
    copies,
    declared_state,
    access,
    root_password,
    key_change,
    tls_cluster,
    operations,
    tls_for_clients,
    new_address,
    one_node_to_three,
    backup,
    adoption,
    resize,
    rehearsal,
    lost_site,
    performance,
]


def main() -> int:
    program, chosen = parse_arguments("check-manuals", __doc__, CHAPTERS)
    passed = [run_chapter(chapter, program) for chapter in chosen]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
