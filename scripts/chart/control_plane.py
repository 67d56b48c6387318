"""A Kubernetes control plane on loopback: etcd, the API server and the controller manager."""

import json
import os
import secrets
import signal
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

Json = dict[str, Any]
Process = subprocess.Popen[bytes]

WAIT_SECONDS = 150
CONTROLLERS = "statefulset,garbagecollector,job,cronjob"
# Their controllers do not run.
ADMISSION_OFF = "ServiceAccount,StorageObjectInUseProtection"

_given_ports: set[int] = set()


class Failure(Exception):
    """Something is not as a check expects."""


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def wait(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_done():
        expect(time.monotonic() < deadline, f"waited in vain for {what}")
        time.sleep(0.3)


def free_port() -> int:
    """Below the ports of outgoing connections, since a pod gives its own up while it restarts."""
    while True:
        port = 10000 + secrets.randbelow(20000)
        with suppress(OSError), socket.socket() as probe:
            probe.bind(("", port))
            if port not in _given_ports:
                _given_ports.add(port)
                return port


def spawn(command: list[str], log: Path, env: dict[str, str] | None = None) -> Process:
    """Starts a process group, with none of the caller's credentials, proxies or clusters."""
    variables = {"PATH": os.environ["PATH"], "HOME": str(log.parent)} | (env or {})
    with log.open("ab") as output:
        return subprocess.Popen(
            command,
            env=variables,
            cwd=log.parent,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )


def kill(process: Process | None) -> None:
    if process and process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def make_certificate(stem: Path, addresses: list[str]) -> tuple[Path, Path]:
    certificate = stem.with_suffix(".crt")
    key = stem.with_suffix(".key")
    names = ",".join(f"IP:{address}" for address in addresses)
    command = ["openssl", "req", "-x509", "-nodes", "-days", "1"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-subj", f"/CN={stem.name}", "-addext", f"subjectAltName={names}"]
    command += ["-addext", "basicConstraints=CA:FALSE"]
    command += ["-keyout", str(key), "-out", str(certificate)]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key


class Http:
    """A client without proxies. Like a kubelet's probe, it trusts all unless it is given a file."""

    def __init__(self, trusted: Path | None = None) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if trusted:
            context.load_verify_locations(trusted)
        else:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )

    def ask(
        self, url: str, method: str = "GET", body: Json | None = None, token: str = ""
    ) -> tuple[int, str]:
        """The status and the text of the answer; the status is 0 if there is none."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Content-Type": kind} | ({"Authorization": f"Bearer {token}"} if token else {})
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(url, data, headers, method=method)
        try:
            with self._opener.open(request, timeout=20) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as refusal:
            return refusal.code, refusal.read().decode()
        except OSError as error:
            return 0, str(error)


class ControlPlane:
    """Runs until `stack` is closed."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        folder.mkdir()
        self.folder = folder
        self.kubeconfig = folder / "kubeconfig"
        self._stack = stack
        self._token = secrets.token_hex(16)
        port = free_port()
        self._url = f"https://127.0.0.1:{port}"
        certificate, key = make_certificate(folder / "api", ["127.0.0.1"])
        self._http = Http(certificate)
        self._write_kubeconfig(certificate)
        (folder / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")

        store = f"http://127.0.0.1:{free_port()}"
        peer = f"http://127.0.0.1:{free_port()}"
        self._start(
            "etcd",
            f"--listen-client-urls={store}",
            f"--advertise-client-urls={store}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )
        server = self._start(
            "kube-apiserver",
            f"--etcd-servers={store}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={port}",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={self._url}",
            f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--disable-admission-plugins={ADMISSION_OFF}",
        )

        def is_ready() -> bool:
            if server.poll() is not None:
                raise Failure((folder / "kube-apiserver.log").read_text()[-2000:])
            return self._http.ask(f"{self._url}/readyz", token=self._token)[0] == 200

        wait("the API server", is_ready)
        self._start(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            f"--controllers={CONTROLLERS}",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def _write_kubeconfig(self, certificate: Path) -> None:
        cluster = {"server": self._url, "certificate-authority": str(certificate)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "check", "cluster": cluster}],
            "users": [{"name": "check", "user": {"token": self._token}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "check"}}],
            "current-context": "check",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def _start(self, *command: str) -> Process:
        process = spawn(list(command), self.folder / f"{command[0]}.log")
        self._stack.callback(kill, process)
        return process

    def call(self, path: str, method: str = "GET", body: Json | None = None) -> Json:
        """The answer of the API server, which is empty if the object does not exist."""
        status, text = self._http.ask(self._url + path, method, body, self._token)
        if status == 404 and method != "POST":
            return {}
        expect(200 <= status < 300, f"{method} {path}: {status} {text}")
        answer: Json = json.loads(text)
        return answer
