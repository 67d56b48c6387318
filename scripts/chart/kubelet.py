"""A stand-in for the scheduler, the kubelet and DNS, which runs pods as plain processes.

Each pod gets a loopback address, which replaces its host name and the wildcard address, and a
folder, in which its mounts lie. Liveness probes, limits and grace periods are left out, and so is
the init container unless a check asks for it. A container that has ended stays down until a check
restarts it. Each pod has a host of its own.
"""

import base64
import os
import re
import secrets
import shutil
import signal
from contextlib import suppress
from pathlib import Path

from control_plane import ControlPlane, Http, Json, Process, expect, kill, spawn

ENTRY_POINT = ["biplane", "serve"]


class Kubelet:
    """Serves one namespace, and acts only in `step`."""

    def __init__(self, plane: ControlPlane, namespace: str, folder: Path, binary: Path) -> None:
        self.plane = plane
        self.path = f"/api/v1/namespaces/{namespace}"
        self.folder = folder
        self.network = f"127.{20 + secrets.randbelow(200)}.{secrets.randbelow(250)}"
        self.keeps_wildcards = False
        self.runs_init_containers = False
        self.pods: dict[str, Pod] = {}
        self.http = Http()
        # For each node that was stopped, how many others were ready at that moment.
        self.ready_at_stops: list[int] = []
        (folder / "bin").mkdir(parents=True)
        (folder / "bin/biplane").symlink_to(binary)

    def address(self, index: int | str) -> str:
        return f"{self.network}.1{index}"

    def content(self, kind: str, name: str) -> dict[str, str]:
        """The keys of a ConfigMap or Secret."""
        data: dict[str, str] = self.plane.call(f"{self.path}/{kind}/{name}").get("data", {})
        if kind == "secrets":
            return {key: base64.b64decode(value).decode() for key, value in data.items()}
        return data

    def step(self) -> None:
        for manifest in self.plane.call(f"{self.path}/pods")["items"]:
            name = manifest["metadata"]["name"]
            if manifest["status"]["phase"] in ("Succeeded", "Failed"):
                continue
            if name not in self.pods:
                # Only a pod on a node is deleted gracefully.
                binding = {"metadata": {"name": name}, "target": {"name": f"host-of-{name}"}}
                self.plane.call(f"{self.path}/pods/{name}/binding", "POST", binding)
                self.pods[name] = Pod(self, manifest)
            self.pods[name].step(manifest)

    def close(self) -> None:
        for pod in self.pods.values():
            kill(pod.hook)
            kill(pod.process)
        self.pods.clear()


class Pod:
    """A pod with one container."""

    def __init__(self, kubelet: Kubelet, manifest: Json) -> None:
        self.kubelet = kubelet
        self.manifest = manifest
        self.name: str = manifest["metadata"]["name"]
        spec = manifest["spec"]
        first = spec.get("initContainers") if kubelet.runs_init_containers else None
        self.container: Json = (first or spec["containers"])[0]
        index = manifest["metadata"]["labels"].get("apps.kubernetes.io/pod-index", "")
        self.address = kubelet.address(index)
        self.root = kubelet.folder / self.name
        self.process: Process | None = None
        self.hook: Process | None = None
        self._is_signalled = False
        self._status: Json = {}
        # Only the claimed volume outlives a pod.
        shutil.rmtree(self.root / "etc", ignore_errors=True)
        self.root.mkdir(exist_ok=True)
        self.restart()

    @property
    def is_deleted(self) -> bool:
        return "deletionTimestamp" in self.manifest["metadata"]

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def url(self, path: str, host: str = "") -> str:
        probe = self.container["readinessProbe"]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        return f"{probe['scheme'].lower()}://{host or self.address}:{ports[probe['port']]}{path}"

    def is_ready(self, host: str = "") -> bool:
        if not self.is_running or "readinessProbe" not in self.container:
            return False
        path = self.container["readinessProbe"]["httpGet"]["path"]
        return self.kubelet.http.ask(self.url(path, host))[0] == 200

    def restart(self) -> None:
        """Starts the container anew, with what its ConfigMaps and Secrets hold now."""
        kill(self.process)
        self.mount()
        self.variables = self._variables()
        words = self.container.get("command", ENTRY_POINT) + self.container.get("args", [])
        for name, value in self.variables.items():
            words = [word.replace(f"$({name})", value) for word in words]
        self.process = self.run(words, "container")

    def run(self, words: list[str], log: str) -> Process:
        command = [self._localize(word) for word in words]
        return spawn(command, self.root / f"{log}.log", self.variables)

    def step(self, manifest: Json) -> None:
        self.manifest = manifest
        if self.is_deleted and not self.is_running:
            self._remove()
            return
        main = manifest["spec"]["containers"][0]
        if self.is_deleted:
            self._terminate()
        elif self.container["name"] != main["name"] and self.process and self.process.poll() == 0:
            # What a container has started ends with it.
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.container = main
            self.restart()
        self._report()

    def _terminate(self) -> None:
        if self._is_signalled or not self.process:
            return
        hook = self.container.get("lifecycle", {}).get("preStop")
        if hook:
            self.mount()
            self.hook = self.hook or self.run(hook["exec"]["command"], "hook")
            if self.hook.poll() is None:
                return
        others = [pod for pod in self.kubelet.pods.values() if pod is not self]
        self.kubelet.ready_at_stops.append(sum(pod.is_ready() for pod in others))
        self.process.terminate()
        self._is_signalled = True

    def _remove(self) -> None:
        kill(self.hook)
        path = f"{self.kubelet.path}/pods/{self.name}"
        self.kubelet.plane.call(path, "DELETE", {"gracePeriodSeconds": 0})
        del self.kubelet.pods[self.name]

    def _report(self) -> None:
        phase = "Running"
        is_job = self.manifest["spec"]["restartPolicy"] != "Always"
        if is_job and self.process and not self.is_running:
            phase = "Failed" if self.process.returncode else "Succeeded"
        condition = {"type": "Ready", "status": str(self.is_ready())}
        status = {"phase": phase, "conditions": [condition]}
        if status != self._status:
            path = f"{self.kubelet.path}/pods/{self.name}/status"
            self.kubelet.plane.call(path, "PATCH", {"status": status})
            self._status = status

    def _localize(self, text: str) -> str:
        text = re.sub(r"/(etc|var/lib)/biplane", lambda path: f"{self.root}{path[0]}", text)
        host = r"biplane-(\d)\.biplane-headless\.[a-z0-9-]+\.svc\.cluster\.local"
        text = re.sub(host, lambda name: self.kubelet.address(name[1]), text)
        if self.kubelet.keeps_wildcards:
            return text
        return text.replace("[::]", self.address).replace("0.0.0.0", self.address)

    def _field(self, reference: Json) -> str:
        _, kind, key = re.split(r"\.|\[", reference["fieldPath"], maxsplit=2)
        return str(self.manifest["metadata"][kind][key.strip("']")])

    def _variables(self) -> dict[str, str]:
        variables = {
            "PATH": f"{self.kubelet.folder}/bin:/usr/bin:/bin",
            "BIPLANE_CONTAINER": "true",
            "IGGY_ENV_PATH": "/dev/null",
        }
        for source in self.container.get("envFrom", []):
            variables |= self.kubelet.content("secrets", source["secretRef"]["name"])
        for entry in self.container["env"]:
            source = entry.get("valueFrom", {})
            if "fieldRef" in source:
                variables[entry["name"]] = self._field(source["fieldRef"])
            elif reference := source.get("secretKeyRef"):
                value = self.kubelet.content("secrets", reference["name"]).get(reference["key"])
                expect(value or reference.get("optional"), f"{self.name} lacks {reference}")
                variables |= {entry["name"]: value} if value else {}
            else:
                variables[entry["name"]] = self._localize(entry["value"])
        return variables

    def _files(self, volume: Json) -> dict[str, str]:
        if "configMap" in volume:
            return self.kubelet.content("configmaps", volume["configMap"]["name"])
        if "secret" in volume:
            files = self.kubelet.content("secrets", volume["secret"]["secretName"])
            items = volume["secret"].get("items", [])
            return {item["path"]: files[item["key"]] for item in items} or files
        items = volume.get("downwardAPI", {}).get("items", [])
        return {item["path"]: self._field(item["fieldRef"]) for item in items}

    def mount(self) -> None:
        """Brings the files of the ConfigMaps and Secrets up to date."""
        volumes = {volume["name"]: volume for volume in self.manifest["spec"].get("volumes", [])}
        for mount in self.container.get("volumeMounts", []):
            folder = self.root / mount["mountPath"].lstrip("/")
            folder.mkdir(parents=True, exist_ok=True)
            for name, text in self._files(volumes[mount["name"]]).items():
                (folder / ".new").write_text(self._localize(text))
                (folder / ".new").replace(folder / name)
