"""What scripts/check-chart checks. Arguments: the binary, and the names of some checks or none."""

import base64
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from string import Template
from urllib.parse import urlsplit

from control_plane import (
    ControlPlane,
    Failure,
    Http,
    Json,
    expect,
    free_port,
    kill,
    spawn,
    wait,
)
from hosts import new_hosts, own_affinity, rendered_hosts, shared_host
from kubelet import Kubelet, Pod
from release import (
    CHART,
    FIRST_RELEASE,
    LAST_RELEASE,
    PASSWORD,
    PLAIN_RELEASE,
    ROOT,
    SHARED_SECRET,
    Release,
    chart_of,
)

KEY = base64.b64encode(b"a" * 32).decode()
FINGERPRINT = "ea65aedb823f11de8267af242a21f3b701329d57b49a56f455a5c06399ccb387"
OTHER_KEY = base64.b64encode(b"b" * 32).decode()
ENCRYPTED = f"encryption.enabled=true,encryption.key={KEY}"
OTHERWISE_ENCRYPTED = f"encryption.enabled=true,encryption.key={OTHER_KEY}"
NEXT_SECRET = "the-second-shared-secret-of-the-pods"
NO_AUTH = "auth.rootPassword=,auth.sharedSecret="
AUTH = {"root-username": "iggy", "root-password": PASSWORD, "shared-secret": SHARED_SECRET}
KEY_DIFFERS = "holds the encryption key"
SECRET_DIFFERS = "the shared secret differs"
NOT_WAIVED = "set insecureNetwork=true"
WAIVER_VARIABLE = "IGGY_NODE_INSECURE_NETWORK"
KEY_DROPPED = "a previous encryption key that the values lack"


def key_in(secret: str) -> str:
    return f"encryption.enabled=true,encryption.key=,encryption.existingSecret={secret}"


def shared_secrets(current: str, previous: str) -> str:
    return f"auth.sharedSecret={current},auth.previousSharedSecret={previous}"


def reinstall(release: Release) -> None:
    """An install over volumes takes only their secrets, whichever chart has left them."""
    release.install(ENCRYPTED, chart=chart_of(release, FIRST_RELEASE))
    for _ in range(2):
        release.uninstall()
        install = release.install
        release.refuses(KEY_DIFFERS, install, OTHERWISE_ENCRYPTED)
        release.refuses(KEY_DIFFERS, install)
        release.refuses(KEY_DIFFERS, install, key_in("absent"))
        release.refuses("would overwrite", install, key_in("biplane"))
        release.refuses(SECRET_DIFFERS, install, ENCRYPTED, f"auth.sharedSecret={NEXT_SECRET}")
        release.refuses(SECRET_DIFFERS, install, ENCRYPTED, "replicas=1")
        release.refuses("root-password differs", install, ENCRYPTED, "auth.rootPassword=other")
        release.install(ENCRYPTED)

    release.uninstall()
    for index in range(3):
        release.delete(f"persistentvolumeclaims/data-biplane-{index}")
    release.refuses(KEY_DIFFERS, release.install, OTHERWISE_ENCRYPTED)
    release.delete("secrets/biplane")
    release.install("auth.rootPassword=other")
    release.refuses("cannot change", release.upgrade, ENCRYPTED)
    release.uninstall()
    release.refuses("cannot change", release.install, ENCRYPTED, "auth.rootPassword=other")


def upgrade_secrets(release: Release) -> None:
    """An upgrade may move the secrets to other Secrets, but not change them."""
    release.make_secret("same", AUTH | {"encryption-key": KEY + "\n"})
    release.make_secret("other", AUTH | {"encryption-key": OTHER_KEY, "shared-secret": NEXT_SECRET})
    release.install(ENCRYPTED)
    upgrade = release.upgrade
    release.refuses(KEY_DIFFERS, upgrade, OTHERWISE_ENCRYPTED)
    release.refuses(KEY_DIFFERS, upgrade, "encryption.enabled=false,encryption.key=")
    release.refuses(KEY_DIFFERS, upgrade, key_in("other"))
    release.refuses(SECRET_DIFFERS, upgrade, f"auth.sharedSecret={NEXT_SECRET}")
    release.refuses(SECRET_DIFFERS, upgrade, NO_AUTH, "auth.existingSecret=other")
    release.refuses("root-username differs", upgrade, "auth.rootUsername=other")

    release.upgrade(key_in("same"), NO_AUTH, "auth.existingSecret=same")
    release.refuses(KEY_DIFFERS, upgrade, key_in("other"))
    release.refuses(SECRET_DIFFERS, upgrade, "auth.existingSecret=other")
    release.uninstall()
    release.delete("secrets/biplane")
    release.refuses(KEY_DIFFERS, release.install, key_in("other"))
    release.install(key_in("same"))


def rotation(release: Release) -> None:
    """The shared secret changes in three rounds, in their order, each after the last."""
    rounds = [(SHARED_SECRET, NEXT_SECRET), (NEXT_SECRET, SHARED_SECRET), (NEXT_SECRET, "")]
    release.install()
    release.roll_out()
    release.send_message()
    release.refuses(SECRET_DIFFERS, release.upgrade, shared_secrets(*rounds[1]))
    for number, (current, previous) in enumerate(rounds, 1):
        release.upgrade(shared_secrets(current, previous))
        if number < len(rounds):
            release.refuses(
                "wait for the rollout", release.upgrade, shared_secrets(*rounds[number])
            )
        release.roll_out()
        for pod in release.kubelet.pods.values():
            signs = pod.variables["IGGY_CLUSTER_AUTH_SHARED_SECRET"]
            accepts = pod.variables.get("IGGY_CLUSTER_AUTH_PREVIOUS_SHARED_SECRET", "")
            expect((signs, accepts) == (current, previous), f"{pod.name} misses round {number}")
    release.expect_message()


def key_rotation(release: Release) -> None:
    """The manual's rounds change the key twice. Only its own fingerprint lets a key go."""
    manual = (ROOT / "docs/kubernetes.md").read_text()
    add, swap, retire, *rest = re.findall(r"(?m)^change (.*encryption\..*)", manual)
    # Unlike the other two, this key has bytes of all kinds.
    second = base64.b64encode(bytes(range(255, 0, -8))).decode()

    def change(line: str, **variables: str) -> str:
        flags = shlex.split(Template(line).substitute(variables))
        chart = str(release.chart)
        return release.helm("upgrade", "biplane", chart, "--reset-then-reuse-values", *flags)

    def rotate(old: str, new: str) -> None:
        for line, current in [(add, old), (swap, new)]:
            change(line, OLD=old, NEW=new)
            release.roll_out()
            for pod in release.kubelet.pods.values():
                expect(pod.variables["IGGY_ENCRYPTION_KEY"] == current, f"{pod.name} misses {line}")
        release.expect_message()

    def retire_as(fingerprint: str) -> str:
        return change(retire, FINGERPRINT=fingerprint)

    def as_root(command: str) -> str:
        login = f"--address {release.pod(0).url('')} --username iggy --password {PASSWORD}"
        return output_of(release.pod(0), f"biplane {command} {login}")

    def fingerprints() -> set[str]:
        return set(re.findall(r"\b[0-9a-f]{64}\b", as_root("status --json")))

    release.install(ENCRYPTED)
    release.roll_out()
    release.send_message()
    [of_first] = fingerprints()
    rotate(KEY, second)
    [of_second] = fingerprints() - {of_first}
    release.refuses(KEY_DROPPED, change, "--set-json encryption.previousKeys=[]")
    as_root("topic purge s t --yes")
    retire_as(of_first)
    release.roll_out()
    expect("previous-encryption-keys" not in release.secret(), "the retired key is still there")
    release.add_message()

    # The first key's fingerprint is still set, and the message needs the second key.
    rotate(second, OTHER_KEY)
    release.refuses(KEY_DROPPED, change, "--set-json encryption.previousKeys=[]")
    release.refuses(f"with the fingerprint {of_second}", retire_as, of_first)
    release.refuses(KEY_DROPPED, retire_as, "0" * 64)
    # A third rotation whose first round replaces the list.
    release.refuses(KEY_DROPPED, change, Template(add).substitute(NEW=KEY))

    for line in rest:
        change(line)
    release.roll_out()
    is_set = "IGGY_ENCRYPTION_RETIRED_KEYS" in release.pod(0).variables
    expect(not is_set, "the manual's rounds leave a key retired")
    release.expect_message()


def retired_keys(release: Release) -> None:
    """A fingerprint releases one key of several, in an upgrade and in an install over volumes."""
    third = base64.b64encode(b"c" * 32).decode()
    retired = f"encryption.retiredKeys={{{FINGERPRINT}}}"
    release.install(OTHERWISE_ENCRYPTED, f"encryption.previousKeys={{{KEY},{third}}}", retired)
    release.refuses(KEY_DROPPED, release.upgrade, f"encryption.previousKeys={{{KEY}}}")
    release.upgrade(f"encryption.previousKeys={{{third}}}")
    release.uninstall()
    release.refuses(KEY_DROPPED, release.install, OTHERWISE_ENCRYPTED, retired)


def secret_forms(release: Release) -> None:
    """The chart refuses a secret of a wrong form, or in a wrong place, and does not print it."""
    for name, secret in [
        ("auth.rootPassword", "zq"),
        ("auth.rootPassword", "long" * 26),
        ("auth.sharedSecret", "too-short"),
        ("auth.previousSharedSecret", "too-short"),
        ("auth.sharedSecret", "1234567890" * 4),
        ("encryption.key", KEY[1:]),
        ("encryption.previousKeys", OTHER_KEY[1:]),
        ("encryption.retiredKeys", OTHER_KEY),
    ]:
        for value in [secret, f"{{{secret}}}"]:
            try:
                release.install(ENCRYPTED, f"{name}={value}")
            except Failure as failure:
                expect(name.partition(".")[2] in str(failure), f"{name} is not named: {failure}")
                expect(secret not in str(failure), f"{name} is printed: {failure}")
            else:
                raise Failure(f"the chart accepts {name}={value}")


def sick_pod(release: Release) -> None:
    """A pod that lacks memory gets a higher limit before its turn, while the gate holds."""
    memory = "resources.limits.memory={0},resources.requests.memory={0}"
    release.install(memory.format("1Gi"), chart=chart_of(release, FIRST_RELEASE))
    release.roll_out()
    release.send_message()
    kill(release.pod(0).process)
    release.run_for(5)
    release.run_until("a quorum", lambda: release.pod(1).is_ready() and release.pod(2).is_ready())
    release.kubelet.step()

    notes = release.upgrade(memory.format("3Gi"))
    release.run_until("the deletion of pod 2", lambda: release.pod(2).hook)
    release.run_for(5)
    expect(release.pod(2).is_deleted and release.pod(2).is_ready(), "pod 2 does not wait")
    release.delete("pods/biplane-0")
    release.run_until("a new pod 0", lambda: "biplane-0" not in release.kubelet.pods)
    wait("a new pod 0", lambda: release.get("pods/biplane-0"))
    limits = release.get("pods/biplane-0")["spec"]["containers"][0]["resources"]["limits"]
    expect(limits["memory"] == "3Gi", f"pod 0 comes back with {limits}")
    release.roll_out()
    release.expect_message()
    expect("delete pod biplane-0" in notes, "the notes do not name the sick pod")
    expect("delete pod biplane-1" not in notes, "the notes name a healthy pod")


def http_changes(release: Release) -> None:
    """Rollouts that change how pods serve HTTP pass the gate, but not without a majority."""
    release.make_tls_secret("first")
    release.make_tls_secret("second")
    release.install()
    release.roll_out()
    release.send_message()

    # Pod 1 crashes during the rollout, and must come back as it was.
    kill(release.pod(1).process)
    release.upgrade("tls.existingSecret=first", f"ports.http={free_port()}")
    release.run_until("the deletion of pod 2", lambda: release.pod(2).hook)
    release.run_for(5)
    expect(release.pod(2).is_deleted and release.pod(2).is_ready(), "pod 2 does not wait")
    release.pod(1).restart()
    release.roll_out()

    release.upgrade("tls.existingSecret=second")
    release.roll_out()
    # A third way of serving arrives while the pods have two.
    release.upgrade(f"ports.http={free_port()}")
    release.run_until("the end of pod 2", lambda: "biplane-2" not in release.kubelet.pods)
    wait("a new pod 2", lambda: release.get("pods/biplane-2"))
    release.upgrade("tls.existingSecret=", f"ports.http={free_port()}")
    release.roll_out()
    release.helm("rollback", "biplane", "3")
    release.roll_out()
    release.expect_message()


def released_chart(release: Release) -> None:
    """A release of the first chart upgrades with its values, and rolls back."""
    release.make_tls_secret("tls")
    release.install(ENCRYPTED, "front.enabled=true", chart=chart_of(release, FIRST_RELEASE))
    release.roll_out()
    release.send_message()
    release.refuses(KEY_DIFFERS, release.upgrade, OTHERWISE_ENCRYPTED)
    release.refuses("an earlier chart", release.upgrade, "tls.existingSecret=tls")
    release.upgrade(values="--reuse-values")
    release.refuses("an earlier chart", release.upgrade, f"ports.http={free_port()}")
    release.roll_out()
    release.expect_message()
    release.helm("rollback", "biplane", "1")
    release.roll_out()
    release.expect_message()

    # The reused values lack all defaults of the backup. No pod runs after this.
    release.upgrade("backup.enabled=true,backup.destination=s3://bucket", values="--reuse-values")
    job = release.get("cronjobs/biplane-backup", "batch")["spec"]
    expect(job["schedule"] == "0 3 * * *", "no default is used")
    [container] = job["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    expect(container["args"] == ["s3://bucket"], f"the backup runs with {container['args']}")


def last_chart(release: Release) -> None:
    """A release of the last published chart upgrades with its values, and rolls back."""
    chart = chart_of(release, LAST_RELEASE)
    release.install(ENCRYPTED, "front.enabled=true", *release.waiver, chart=chart)
    release.roll_out()
    release.send_message()
    release.refuses(KEY_DIFFERS, release.upgrade, OTHERWISE_ENCRYPTED)
    release.upgrade()
    release.roll_out()
    release.expect_message()
    release.helm("rollback", "biplane", "1")
    release.roll_out()
    release.expect_message()


def init(release: Release, *words: str) -> None:
    """Runs `biplane init` in the folder of this check."""
    folder = release.kubelet.folder
    command = [str(folder / "bin/biplane"), "init", *words]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    expect(done.returncode == 0, f"init fails: {done.stderr}")


def init_secrets(release: Release) -> None:
    """The certificate also names the addresses that stand for the pods' names."""
    names = ",".join(release.kubelet.address(index) for index in range(3))
    init(release, "--helm", "biplane", "--namespace", release.namespace, "--name", names)


def apply_secret(release: Release, file: str) -> None:
    secret = json.loads((release.kubelet.folder / "cluster" / file).read_text())
    path = release.path(f"secrets/{secret['metadata']['name']}")
    if release.plane.call(path):
        release.plane.call(path, "PUT", secret)
    else:
        release.plane.call(release.path("secrets"), "POST", secret)


def secure_install(release: Release) -> None:
    """The Secrets of `biplane init` need no waiver, and a renewal needs no restart."""
    release.waiver.clear()
    release.refuses(NOT_WAIVED, release.install)
    init_secrets(release)
    for name in ["auth", "tls"]:
        apply_secret(release, f"secrets/{name}.json")
    manual = (ROOT / "docs/kubernetes.md").read_text()
    [settings] = re.findall(r"--set (auth\.existingSecret=.*)", manual)
    release.refuses(NOT_WAIVED, release.install, NO_AUTH, settings, "tls.replicas=false")
    release.install(NO_AUTH, settings)
    release.roll_out()
    expect(WAIVER_VARIABLE not in release.pod(0).variables, "a pod has the waiver unasked")
    client = release.kubelet.folder / "cluster/client"
    release.password = (client / "root.password").read_text().strip()
    release.kubelet.http = Http(client / "ca.pem")
    release.send_message()

    init(release, "--renew", "cluster")
    apply_secret(release, "renewal-1/secrets/tls.json")
    renewed = release.kubelet.content("secrets", "biplane-tls")["tls.crt"]
    for pod in release.kubelet.pods.values():
        pod.mount()
        address = (pod.address, urlsplit(pod.url("")).port or 0)
        wait("the new certificate", partial(serves_certificate, address, renewed))
    release.expect_message()


def serves_certificate(address: tuple[str, int], certificate: str) -> bool:
    return ssl.get_server_certificate(address).split() == certificate.split()


def plain_release(release: Release) -> None:
    """An upgrade of a plain release needs the waiver, and turns on TLS only when it is told to."""
    release.waiver.clear()
    release.install(f"env.{WAIVER_VARIABLE}=true", chart=chart_of(release, PLAIN_RELEASE))
    release.roll_out()
    release.send_message()
    init_secrets(release)
    apply_secret(release, "secrets/tls.json")
    for values in ["--reuse-values", "--reset-then-reuse-values"]:
        release.refuses(NOT_WAIVED, partial(release.upgrade, values=values))
    release.upgrade("insecureNetwork=true", f"env.{WAIVER_VARIABLE}=null")
    release.roll_out()
    expect(release.pod(0).url("").startswith("http:"), "the upgrade has turned on TLS")
    expect(release.pod(0).variables.get(WAIVER_VARIABLE) == "true", "a pod lacks the waiver")

    manual = (ROOT / "docs/kubernetes.md").read_text()
    release.upgrade(*re.findall(r"(?m)^change --set (tls\..*)", manual))
    release.roll_out()
    expect(release.pod(0).url("").startswith("https:"), "the manual's step turns on no TLS")
    expect(WAIVER_VARIABLE not in release.pod(0).variables, "the waiver stays")
    release.expect_message()


def ipv6(release: Release) -> None:
    """A pod answers its probes in both families. Only this check binds all addresses."""
    release.kubelet.keeps_wildcards = True
    release.install("replicas=1")
    release.roll_out()
    expect(release.pod(0).is_ready("[::1]"), "the probe fails over IPv6")
    release.upgrade("listenAddress=0.0.0.0")
    release.roll_out()
    expect(not release.pod(0).is_ready("[::1]"), "listenAddress has no effect")


def shards(release: Release) -> None:
    """The example in values.yaml limits the shards, and pins no thread."""
    example = re.search(r"env: .*CPU_ALLOCATION.*", (release.chart / "values.yaml").read_text())
    if not example:
        raise Failure("values.yaml does not say how to limit the shards")
    # Fewer than any host has CPUs.
    variables = re.findall(r"(\w+): (\w+)", re.sub(r"\d+", "1", example[0]))
    release.install("replicas=1", *(f"env.{name}={value}" for name, value in variables))
    release.roll_out()
    expect(has_said(release.pod(0), "shards=1 pinned=[]"), "the example has another effect")


def make_token(release: Release) -> None:
    token = release.request("/personal-access-tokens", {"name": "check", "expiry": 2**64 - 1})
    release.make_secret("token", {"token": token["token"]})


def define_service_monitors(plane: ControlPlane) -> None:
    """Without the schema of the Prometheus Operator, which is not at hand."""
    schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    definition = {
        "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"plural": "servicemonitors", "kind": "ServiceMonitor"},
            "versions": [version],
        },
    }
    plane.call("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "POST", definition)
    wait("the kind ServiceMonitor", lambda: plane.call("/apis/monitoring.coreos.com/v1"))


def selects(selector: Json, found: Json) -> bool:
    return bool(selector.items() <= found["metadata"]["labels"].items())


def service_monitor(release: Release) -> None:
    """The monitor selects one Service, and a scrape as it describes one gets metrics."""
    define_service_monitors(release.plane)
    release.make_tls_secret("tls")
    release.install("replicas=1,tls.existingSecret=tls")
    release.roll_out()
    make_token(release)
    release.upgrade("serviceMonitor.enabled=true", "serviceMonitor.tokenSecret=token")
    monitor = release.get("servicemonitors/biplane", "monitoring.coreos.com")["spec"]
    services = release.get("services")["items"]
    chosen = [found for found in services if selects(monitor["selector"]["matchLabels"], found)]
    expect(len(chosen) == 1, f"the monitor selects {len(chosen)} Services")

    def content(reference: Json) -> str:
        return release.kubelet.content("secrets", reference["name"])[reference["key"]]

    endpoint = monitor["endpoints"][0]
    ports = {port["name"]: port["port"] for port in chosen[0]["spec"]["ports"]}
    host = f"{release.pod(0).address}:{ports[endpoint['port']]}"
    token = content(endpoint["authorization"]["credentials"])
    url = f"{endpoint['scheme']}://{host}{endpoint['path']}"
    status, text = release.kubelet.http.ask(url, token=token)
    expect(status == 200 and "biplane_ready" in text, f"the scrape fails with {status}")
    expect("CERTIFICATE" in content(endpoint["tlsConfig"]["ca"]["secret"]), "it trusts nothing")


def run_backup(release: Release, name: str) -> str:
    """As `kubectl create job --from`. Returns the name of the job's pod."""
    template = release.get("cronjobs/biplane-backup", "batch")["spec"]["jobTemplate"]
    job = {"metadata": {"name": name}, "spec": template["spec"]}
    release.plane.call(release.path("jobs", "batch"), "POST", job)

    def has_succeeded() -> bool:
        status = release.get(f"jobs/{name}", "batch")["status"]
        expect(not status.get("failed"), f"the job {name} has failed")
        return bool(status.get("succeeded"))

    release.run_until(f"the job {name}", has_succeeded)
    return next(pod for pod in release.kubelet.pods if pod.startswith(name))


@contextmanager
def bucket(*releases: Release) -> Iterator[str]:
    """A real S3 server. Yields the settings by which these releases reach it."""
    folder = releases[0].kubelet.folder / "minio"
    (folder / "store/bucket").mkdir(parents=True)
    address = f"127.0.0.1:{free_port()}"
    keys = {"AWS_ACCESS_KEY_ID": "check", "AWS_SECRET_ACCESS_KEY": os.urandom(16).hex()}
    env = {"MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off"}
    env |= {"MINIO_ROOT_USER": "check", "MINIO_ROOT_PASSWORD": keys["AWS_SECRET_ACCESS_KEY"]}
    for release in releases:
        release.make_secret("store", keys)
    store = spawn(["minio", "server", "store", "--address", address], folder / "minio.log", env)
    try:
        health = f"http://{address}/minio/health/cluster"
        wait("the store", lambda: releases[0].kubelet.http.ask(health)[0] == 200)
        yield f"backup.existingSecret=store,backup.env.AWS_ENDPOINT_URL=http://{address}"
    finally:
        kill(store)


def backup(release: Release) -> None:
    """The CronJob's pods write generations to a real S3 server, also while pod 0 is down."""
    release.waiver.clear()
    release.make_tls_secret("tls")
    with bucket(release) as access:
        release.install(
            "tls.existingSecret=tls,backup.enabled=true,backup.destination=s3://bucket/prod",
            f"backup.keep=2,{access}",
            # Never, so that only the jobs below run.
            "backup.schedule=0 0 30 2 *",
        )
        release.roll_out()
        release.send_message()
        run_backup(release, "as-root")
        make_token(release)
        release.upgrade("backup.tokenSecret=token")
        kill(release.pod(0).process)
        pod = release.kubelet.pods[run_backup(release, "with-token")]

        output_of(pod, "biplane verify s3://bucket/prod")
        listed = output_of(pod, "biplane backup s3://bucket/prod --list")
        expect(listed.count("1 message") == 2, f"these are not two generations: {listed}")
        selector = release.get("services/biplane")["spec"]["selector"]
        expect(not selects(selector, pod.manifest), "the Service leads clients to the job")


def output_of(pod: Pod, line: str) -> str:
    """As `kubectl exec`. The command must succeed."""
    log = pod.root / "exec.log"
    log.unlink(missing_ok=True)
    code = pod.run(line.split(), "exec").wait()
    expect(code == 0, f"{line} fails: {log.read_text()}")
    return str(log.read_text())


def has_said(pod: Pod, words: str) -> bool:
    return words in (pod.root / "container.log").read_text()


def resize(old: Release) -> None:
    """One pod becomes three in another release, by the steps of docs/kubernetes.md."""
    binary = (old.kubelet.folder / "bin/biplane").resolve()
    kubelet = Kubelet(old.plane, "resized", old.kubelet.folder / "next", binary)
    kubelet.runs_init_containers = True
    new = Release(old.plane, kubelet, old.chart)
    place = "s3://bucket/prod"
    with closing(kubelet), bucket(old, new) as access:
        old.install(ENCRYPTED, "replicas=1")
        old.roll_out()
        old.upgrade(access, f"backup.every=1s,backup.destination={place}")
        old.run_until("the feed", lambda: len(old.kubelet.pods) == 2)
        feed = next(pod for name, pod in old.kubelet.pods.items() if "feed" in name)
        wait("a generation", lambda: has_said(feed, "It is generation"))
        new.install(ENCRYPTED, access, f"maintenance.bucketAccess=true,maintenance.follow={place}")
        new.run_until("the standbys", lambda: len(kubelet.pods) == 3)
        pods = kubelet.pods.values()
        age = "The standby has generation"
        new.run_until("their age", lambda: all(has_said(pod, age) for pod in pods))
        old.send_message()

        address = old.pod(0).url("")
        output_of(feed, f"biplane freeze --address {address}")
        told = output_of(feed, f"biplane backup {place} --address {address}")
        expect("It is final" in told, f"the generation is not final: {told}")
        name = told.split("It is generation ")[1].split(";")[0]
        job = "jobs/" + old.get("jobs", "batch")["items"][0]["metadata"]["name"]
        old.run_until("the feed's end", lambda: old.get(job, "batch")["status"].get("succeeded"))
        for index in range(3):
            finish = f"biplane restore {place} --generation {name} --replica-id {index}"
            output_of(new.pod(index), finish)
        new.roll_out()
        new.expect_message()

        # A folder that has served is not followed again.
        new.delete("pods/biplane-1")
        new.run_until("the end of pod 1", lambda: "biplane-1" not in kubelet.pods)
        new.roll_out()
        revision = new.get("statefulsets/biplane", "apps")["metadata"]["generation"]
        new.upgrade("maintenance.follow=")
        now = new.get("statefulsets/biplane", "apps")["metadata"]["generation"]
        expect(now == revision, "clearing maintenance.follow restarts the pods")


CHECKS = [
    reinstall,
    upgrade_secrets,
    rotation,
    key_rotation,
    retired_keys,
    secret_forms,
    sick_pod,
    http_changes,
    released_chart,
    last_chart,
    secure_install,
    plain_release,
    new_hosts,
    shared_host,
    rendered_hosts,
    own_affinity,
    ipv6,
    shards,
    service_monitor,
    backup,
    resize,
]


def show_logs(folder: Path) -> None:
    for log in sorted([*folder.glob("*/*.log"), *folder.glob("next/*/*.log")]):
        lines = log.read_text(errors="replace").splitlines()
        print(f"-- {log.relative_to(folder)}", *lines[-5:], sep="\n")


def main(binary: Path, names: list[str]) -> bool:
    checks = {check.__name__: check for check in CHECKS}
    expect(set(names) <= checks.keys(), f"the checks are {', '.join(checks)}")
    chart = Path(os.environ.get("CHART", ROOT / CHART)).resolve()
    is_in_order = True
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        plane = ControlPlane(work / "plane", stack)
        for name in names or checks:
            began = time.monotonic()
            kubelet = Kubelet(plane, name.replace("_", "-"), work / name, binary)
            try:
                checks[name](Release(plane, kubelet, chart))
                print(f"ok      {name} ({time.monotonic() - began:.0f} s)", flush=True)
            except Failure as failure:
                is_in_order = False
                show_logs(kubelet.folder)
                print(f"FAILED  {name}: {failure}", flush=True)
            finally:
                kubelet.close()
    return is_in_order


if __name__ == "__main__":
    # The servers must stop when this is ended.
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _frame: sys.exit(128 + number))
    try:
        sys.exit(0 if main(Path(sys.argv[1]), sys.argv[2:]) else 1)
    except Failure as problem:
        sys.exit(f"check-chart: {problem}")
