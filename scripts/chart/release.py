"""A release named biplane in a namespace of its own, as an operator and a client handle it."""

import base64
import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from control_plane import (
    ControlPlane,
    Failure,
    Json,
    expect,
    free_port,
    make_certificate,
    wait,
)
from kubelet import Kubelet, Pod

ROOT = Path(__file__).resolve().parents[2]
CHART = "deploy/helm/biplane"
# The first chart records less about a release than later ones do.
FIRST_RELEASE = "bd87ee8"
# The last chart that needs no waiver for clear text.
PLAIN_RELEASE = "630f348e"
LAST_RELEASE = "ec0bfc2d"

PASSWORD = "root-password"
SHARED_SECRET = "the-first-shared-secret-of-the-pods"
MESSAGES = "/streams/s/topics/t/messages"
PAYLOAD = base64.b64encode(b"kept").decode()


class Release:
    """Settings are those of `--set`, such as "replicas=1". Pods run only while a method waits."""

    def __init__(self, plane: ControlPlane, kubelet: Kubelet, chart: Path) -> None:
        self.plane = plane
        self.kubelet = kubelet
        self.chart = chart
        self.namespace = kubelet.path.rsplit("/", 1)[1]
        self.password = PASSWORD
        names = ("tcp", "http", "websocket", "quic", "replica")
        self._defaults = [f"ports.{name}={free_port()}" for name in names]
        self._defaults += [f"auth.rootPassword={PASSWORD}", f"auth.sharedSecret={SHARED_SECRET}"]
        self._defaults += ["minReadySeconds=0"]
        # `install` gives it to this tree's chart only, since the earlier ones refuse it.
        self.waiver = ["insecureNetwork=true"]
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        metadata = {"name": self.namespace, "labels": labels}
        plane.call("/api/v1/namespaces", "POST", {"metadata": metadata})

    def helm(self, *words: str) -> str:
        command = [os.environ.get("HELM", "helm"), *words, "--namespace", self.namespace]
        command += ["--kubeconfig", str(self.plane.kubeconfig)]
        env = {"PATH": os.environ["PATH"], "HOME": str(self.plane.folder)}
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        expect(done.returncode == 0, f"helm {words[0]}: {done.stderr}")
        return done.stdout

    def install(self, *settings: str, chart: Path | None = None) -> str:
        joined = ",".join([*self._defaults, *([] if chart else self.waiver), *settings])
        return self.helm("install", "biplane", str(chart or self.chart), "--set", joined)

    def template(self, *settings: str) -> str:
        """Renders without the cluster, as Argo CD does."""
        joined = ",".join([*self._defaults, *self.waiver, *settings])
        flags = ["--kube-version=1.28.0", "--set", joined]
        return self.helm("template", "biplane", str(self.chart), *flags)

    def upgrade(self, *settings: str, values: str = "--reset-then-reuse-values") -> str:
        flags = [f"--set={setting}" for setting in [*self.waiver, *settings]]
        return self.helm("upgrade", "biplane", str(self.chart), values, *flags)

    def uninstall(self) -> None:
        """Leaves the volumes, as Kubernetes does."""
        wait("a volume", lambda: self.get("persistentvolumeclaims/data-biplane-0"))
        self.helm("uninstall", "biplane")
        wait("the end of the pods", lambda: not self.get("pods")["items"])

    def refuses(self, reason: str, action: Callable[..., str], *settings: str) -> None:
        """`action` must fail for this reason, and leave the chart's Secret as it is."""
        before = self.secret()
        try:
            action(*settings)
        except Failure as failure:
            expect(reason in str(failure), f"{settings} fails for another reason: {failure}")
            expect(self.secret() == before, f"{settings} has changed the Secret")
        else:
            raise Failure(f"{action.__name__} accepts {settings}")

    def path(self, name: str, group: str = "") -> str:
        prefix = f"/apis/{group}/v1" if group else "/api/v1"
        return f"{prefix}/namespaces/{self.namespace}/{name}"

    def get(self, name: str, group: str = "") -> Json:
        return self.plane.call(self.path(name, group))

    def delete(self, name: str) -> None:
        self.plane.call(self.path(name), "DELETE")

    def secret(self) -> dict[str, str]:
        return self.kubelet.content("secrets", "biplane")

    def make_secret(self, name: str, data: dict[str, str]) -> None:
        secret = {"metadata": {"name": name}, "stringData": data}
        self.plane.call(self.path("secrets"), "POST", secret)

    def make_tls_secret(self, name: str) -> None:
        addresses = [self.kubelet.address(index) for index in range(5)]
        certificate, key = make_certificate(self.kubelet.folder / name, addresses)
        self.make_secret(name, {"tls.crt": certificate.read_text(), "tls.key": key.read_text()})

    def pod(self, index: int) -> Pod:
        return self.kubelet.pods[f"biplane-{index}"]

    def run_until(self, what: str, is_done: Callable[[], object]) -> None:
        def step() -> object:
            self.kubelet.step()
            return is_done()

        wait(what, step)

    def run_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.run_until("time to pass", lambda: time.monotonic() > end)

    def roll_out(self) -> None:
        """Waits until all pods are new and ready. None may have stopped without a majority."""

        def is_done() -> bool:
            found = self.get("statefulsets/biplane", "apps")
            status = found["status"]
            counts = {status.get("readyReplicas"), status.get("updatedReplicas")}
            is_seen = status.get("observedGeneration") == found["metadata"]["generation"]
            return is_seen and counts == {found["spec"]["replicas"]}

        self.run_until("the rollout", is_done)
        count = self.get("statefulsets/biplane", "apps")["spec"]["replicas"]
        stops = self.kubelet.ready_at_stops
        is_safe = count == 1 or all(ready > count // 2 for ready in stops)
        expect(is_safe, f"a pod stopped without a majority; ready at each stop: {stops}")

    def request(self, path: str, body: Json | None = None) -> Json:
        """Asks pod 0 as root, until it agrees."""
        answer: Json = {}

        def is_answered() -> bool:
            http = self.kubelet.http
            login = {"username": "iggy", "password": self.password}
            status, text = http.ask(self.pod(0).url("/users/login"), "POST", login)
            if status == 200:
                token = json.loads(text)["access_token"]["token"]
                status, text = http.ask(
                    self.pod(0).url(path), "POST" if body else "GET", body, token
                )
            if status // 100 == 2:
                answer.update(json.loads(text or "{}"))
            return status // 100 == 2

        self.run_until(f"an answer to {path}", is_answered)
        return answer

    def send_message(self) -> None:
        self.request("/streams", {"name": "s"})
        topic = {"name": "t", "partitions_count": 1, "compression_algorithm": "none"}
        self.request("/streams/s/topics", topic | {"message_expiry": 0, "max_topic_size": 0})
        self.add_message()

    def add_message(self) -> None:
        partitioning = {"kind": "balanced", "value": ""}
        self.request(MESSAGES, {"partitioning": partitioning, "messages": [{"payload": PAYLOAD}]})

    def expect_message(self) -> None:
        messages = self.request(f"{MESSAGES}?partition_id=0&kind=first")["messages"]
        expect(messages and messages[0]["payload"] == PAYLOAD, "the message is lost")


def chart_of(release: Release, commit: str) -> Path:
    """Unpacks the chart of a commit into the folder of this check."""
    folder = release.kubelet.folder / commit
    folder.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, CHART], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    return folder / CHART
