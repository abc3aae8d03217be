"""A real Kubernetes control plane, and a stand-in for its kubelet and DNS. Needs `unshare -n -m`.

The stand-in runs each pod's command as its user in a network namespace, with its environment, probes and preStop
hook. There is no image, cgroup or root file system: a volume is a directory, whose path replaces the mount's.
"""

import base64
import json
import random
import re
import secrets
import shutil
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import netns

SERVER = "https://127.0.0.1:6443"
CONTROLLERS = "statefulset,disruption,endpointslice,serviceaccount"
PATIENCE = 240
# Like a kubelet's probes, the tests do not verify certificates.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}),
                                   urllib.request.HTTPSHandler(context=ssl._create_unverified_context()))


def call(url: str, key: str = "", body: object = None, method: str | None = None) -> tuple[int, Any]:
    """Returns the status, and the response as JSON if it is that."""
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Content-Type": kind} | ({"Authorization": f"Bearer {key}"} if key else {})
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers, method=method)
    try:
        response = HTTP.open(request, timeout=60)
    except urllib.error.HTTPError as e:
        response = e
    with response:
        text = response.read().decode()
        return response.status, json.loads(text) if "json" in response.headers.get("Content-Type", "") else text


def until(what: str, condition: Callable[[], Any]) -> Any:
    """Returns the condition's first true value. A connection error counts as false."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with suppress(OSError):
            if value := condition():
                return value
        time.sleep(0.5)
    raise SystemExit(f"waited {PATIENCE} s until {what}")


class ControlPlane:
    """etcd, kube-apiserver and kube-controller-manager on loopback. They end with the stack."""

    def __init__(self, tools: Path, work: Path, stack: ExitStack) -> None:
        self.tools, self.work, self.stack, self.token = tools, work, stack, secrets.token_hex(16)
        key, tokens, config = work / "accounts.key", work / "tokens.csv", work / "kubeconfig"
        self.env = {"HOME": str(work), "KUBECONFIG": str(config)}
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        config.touch(0o600)
        config.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": "apiserver.crt"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
        self.start("etcd", f"--data-dir={work}/etcd")
        self.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
                   "--advertise-address=10.77.0.254", "--service-cluster-ip-range=10.96.0.0/24", f"--cert-dir={work}",
                   f"--token-auth-file={tokens}", "--authorization-mode=RBAC", f"--service-account-issuer={SERVER}",
                   f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}")
        until("the API server is ready", lambda: call(SERVER + "/readyz", self.token)[0] == 200)
        self.start("kube-controller-manager", f"--kubeconfig={config}", f"--controllers={CONTROLLERS}",
                   "--leader-elect=false", "--secure-port=0")

    def start(self, program: str, *flags: str) -> None:
        with (self.work / f"{program}.log").open("wb") as log:
            process = subprocess.Popen([self.tools / program, *flags], stdout=log, stderr=log, env=self.env)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def api(self, path: str, body: object = None, method: str | None = None) -> Any:
        status, response = call(SERVER + path, self.token, body, method)
        assert status < 300, f"{path}: {status} {response}"
        return response

    def helm(self, *args: str | Path, values: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.tools / "helm", *args, "--values", "-"], input=json.dumps(values), env=self.env,
                              capture_output=True, text=True, timeout=PATIENCE, check=False)


class Pod:
    """One pod from its start to its deletion."""

    def __init__(self, kubelet: Kubelet, pod: Any, address: str) -> None:
        self.kubelet, self.spec, self.address = kubelet, pod["spec"], address
        self.name, self.uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        self.container, self.path = self.spec["containers"][0], f"{kubelet.path}/pods/{self.name}"
        self.namespace, self.user = self.uid[:8], self.spec["securityContext"]["runAsUser"]
        self.log = kubelet.work / f"{self.name}.log"
        self.base = f"{self.container['readinessProbe']['httpGet']['scheme'].lower()}://{address}:9494"
        self.deleted, self.crashed, self.ready = threading.Event(), False, False
        self.hook: int | None = None  # the exit status of preStop
        netns.ip(f"netns add {self.namespace}")
        netns.ip(f"link add to-{self.namespace} type veth peer name eth0 netns {self.namespace}")
        netns.ip(f"link set to-{self.namespace} master bridge up")
        netns.ip("link set lo up", self.namespace)
        netns.set_address(self.namespace, address)
        netns.ip("neigh flush dev bridge")
        self.env = self.environment()
        kubelet.plane.api(self.path + "/binding", {"metadata": {"name": self.name}, "target": {"name": "machine"}})
        self.process = self.run(self.container["command"])
        self.thread = threading.Thread(target=self.live, daemon=True)

    def volume(self, name: str) -> Path:
        volume = next(v for v in self.spec["volumes"] if v["name"] == name)
        directory: Path = self.kubelet.work / volume.get("persistentVolumeClaim", {}).get("claimName", self.uid + name)
        directory.mkdir(exist_ok=True)
        shutil.chown(directory, group=self.spec["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        if "secret" in volume:
            for file, text in self.kubelet.secret(volume["secret"]["secretName"]).items():
                (directory / file).write_text(text)
        return directory

    def environment(self) -> dict[str, str]:
        env = {"PATH": f"{self.kubelet.work}/bin:/usr/bin:/bin", "GODEBUG": "netdns=go"}
        mounts = {m["mountPath"]: self.volume(m["name"]) for m in self.container["volumeMounts"]}
        for variable in self.container["env"]:
            source = variable.get("valueFrom", {})
            if ref := source.get("secretKeyRef"):
                value = self.kubelet.secret(ref["name"])[ref["key"]]
            elif ref := source.get("fieldRef"):
                value = {"metadata.name": self.name, "status.podIP": self.address}[ref["fieldPath"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda m: env.get(m[1], m[0]), variable["value"])
            env[variable["name"]] = re.sub(r"^/\w+", lambda m: str(mounts[m[0]]), value)
        return env

    def run(self, command: list[str]) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log, netns.inside(self.namespace):
            return subprocess.Popen(command, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/",
                                    user=self.user, group=self.spec["securityContext"]["runAsGroup"], extra_groups=[])

    def probe(self, kind: str) -> bool:
        get = self.container[kind]["httpGet"]
        port = next(p["containerPort"] for p in self.container["ports"] if p["name"] == get["port"])
        try:
            return call(f"{get['scheme'].lower()}://{self.address}:{port}{get['path']}")[0] == 200
        except OSError:
            return False

    def report(self, ready: bool) -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        self.kubelet.plane.api(self.path + "/status", {"status": {
            "phase": "Running", "podIP": self.address, "podIPs": [{"ip": self.address}],
            "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}]}}, "PATCH")
        self.ready = ready

    def live(self) -> None:
        self.report(False)
        started = False
        while not self.deleted.wait(1):
            assert self.crashed or self.process.poll() is None, f"{self.name} ended"
            assert not started or self.probe("livenessProbe") or self.crashed, f"{self.name} is not live"
            started = started or self.probe("startupProbe")
            if (ready := started and self.probe("readinessProbe")) != self.ready:
                self.report(ready)
        self.ready = False
        if not self.crashed:
            deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            self.hook = self.run(self.container["lifecycle"]["preStop"]["exec"]["command"]).wait(PATIENCE)
            self.process.terminate()
            assert self.process.wait(deadline - time.monotonic()) == 0, f"{self.name} did not stop in order"
        self.process.wait()
        netns.ip(f"link del to-{self.namespace}")
        netns.ip(f"netns del {self.namespace}")
        self.kubelet.plane.api(self.path + "?gracePeriodSeconds=0", method="DELETE")

    def crash(self) -> None:
        self.crashed = True
        self.process.kill()


class Kubelet:
    """Runs the pods of one Kubernetes namespace, and lists its services' endpoints in /etc/hosts."""

    def __init__(self, plane: ControlPlane, namespace: str, program: Path, stack: ExitStack) -> None:
        self.plane, self.namespace, self.work = plane, namespace, plane.work
        self.path = f"/api/v1/namespaces/{namespace}"
        self.pods: dict[str, Pod] = {}  # all that ever ran, by UID
        self.addresses = (f"10.77.0.{i}" for i in range(1, 254))
        self.reserved: dict[str, str] = {}  # the address of the next pod of a name
        self.faults: list[BaseException | None] = []
        threading.excepthook = lambda args: self.faults.append(args.exc_value)
        self.work.chmod(0o755)
        (self.work / "bin").mkdir()
        shutil.copy(program, self.work / "bin/tandem")
        self.hosts = self.work / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        subprocess.run(["mount", "--bind", self.hosts, "/etc/hosts"], check=True)
        plane.api("/api/v1/nodes", {"metadata": {"name": "machine"}})
        stack.callback(self.close)

    def close(self) -> None:
        for pod in self.pods.values():
            pod.crash()
            pod.process.wait()

    def secret(self, name: str) -> dict[str, str]:
        data = self.plane.api(f"{self.path}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def endpoints(self) -> list[tuple[str, str]]:
        """Each service with the address of each of its ready endpoints."""
        slices = self.plane.api(f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices")["items"]
        return sorted((s["metadata"]["labels"]["kubernetes.io/service-name"], e["addresses"][0])
                      for s in slices for e in s.get("endpoints") or [] if e["conditions"]["ready"])

    def sync(self) -> list[Pod]:
        """Starts and stops pods as the API server says. Returns those that should run, by name."""
        assert not self.faults, repr(self.faults)
        running = []
        for item in self.plane.api(self.path + "/pods")["items"]:
            meta = item["metadata"]
            if meta["uid"] not in self.pods:
                self.pods[meta["uid"]] = Pod(self, item, self.reserved.pop(meta["name"], "") or next(self.addresses))
                self.pods[meta["uid"]].thread.start()
            if "deletionTimestamp" in meta:
                self.pods[meta["uid"]].deleted.set()
            else:
                running.append(self.pods[meta["uid"]])
        lines = [f"{address} {service}.{self.namespace}.svc\n" for service, address in self.endpoints()]
        if sorted(lines) != sorted(self.hosts.read_text().splitlines(keepends=True)[1:]):
            self.hosts.write_text("127.0.0.1 localhost\n" + "".join(random.sample(lines, len(lines))))
        return running
