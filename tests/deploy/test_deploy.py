"""The files of deploy/: their own tools check them, and their commands run as local processes.

Only paths, host names and ports are replaced. No container engine, systemd or Kubernetes runs.
"""

from __future__ import annotations

import glob
import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
import yaml

from flowlog.base.ports import free_port
from tests.deploy.local import DEPLOY, ROOT, Deployment, put, rooted

pytestmark = pytest.mark.servers


@pytest.fixture
def deployment(tmp_path):
    with Deployment(tmp_path) as deployment:
        yield deployment


def output_of(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_the_dockerfile_copies_all_that_its_install_needs(tmp_path):
    lines = (DEPLOY / "Dockerfile").read_text().splitlines()
    steps = [shlex.split(rooted(line, tmp_path).rstrip("\\"), comments=True) for line in lines]
    context = (DEPLOY / "Dockerfile.dockerignore").read_text().split()
    copies = [step for step in steps if step[:1] == ["COPY"]]
    for _, *sources, target in (step for step in copies if step[1] != "--from=build"):
        for source in sources:
            assert f"!{source}" in context
            if (ROOT / source).is_dir():
                shutil.copytree(ROOT / source, target)
            else:
                put(ROOT / source, Path(target, source))
    build, (*install, pattern) = [step[1:] for step in steps if step[:2] == ["RUN", "pip"]]
    output_of(sys.executable, "-m", *build)
    [wheel], site = glob.glob(pattern), tmp_path / "site"
    assert ["COPY", "--from=build", *[str(Path(wheel).parent)] * 2] in copies
    output_of(sys.executable, "-m", *install, wheel, "--no-deps", "--target", site)
    assert (site / "flowlog/records/_native.abi3.so").is_file()
    words = [json.loads(line.split(" ", 1)[1]) for line in lines if line.startswith(("ENT", "CMD"))]
    program, *arguments = (word for part in words for word in part)
    said = output_of(site / "bin" / program, *arguments, cwd=site, env={"PYTHONPATH": str(site)})
    assert "Usage: flowlog" in said


def test_the_compose_file_serves_containers_and_the_host(deployment):
    checked = output_of("docker-compose", "-f", DEPLOY / "compose.yaml", "config", "--format=json")
    services = json.loads(checked)["services"]
    ports = {number: str(free_port()) for number in ("9092", "19092", "6066")}

    def local(text):
        text = re.sub(r"(?<=:)\d+\b", lambda port: ports[port[0]], rooted(text, deployment.folder))
        return text.replace("0.0.0.0:", "127.0.0.1:").replace("broker:", "localhost:")

    def start(name):
        service = services[name]
        assert (Path(service["build"]["context"]) / service["build"]["dockerfile"]).is_file()
        for volume in service["volumes"]:
            if volume["type"] == "bind":
                put(volume["source"], Path(local(volume["target"])))
        variables = {name: local(value) for name, value in service["environment"].items()}
        return deployment.start(name, map(local, service["command"]), variables)

    def published(name):
        [port] = services[name]["ports"]
        assert port["published"] == str(port["target"])
        return f"{port['host_ip']}:{ports[port['published']]}"

    broker = start("broker")
    health = local(shlex.join(services["broker"]["healthcheck"]["test"][1:]))
    deployment.wait_for_success(health)
    worker, outside = start("worker"), f"-b {published('broker')}"
    assert published("broker") in deployment.run(f"flowlog cluster info {outside}")
    assert local("broker:19092") in deployment.run(local("flowlog cluster info -b broker:19092"))
    deployment.wait_for_success(f"flowlog produce lines {outside}", stdin="to be or not to be")
    query = f"flowlog state get word-counts be --http {published('worker')}"
    deployment.wait_until(
        lambda: json.loads(deployment.run(query, code=None) or "{}").get("value") == 2, "the count"
    )
    deployment.stop(worker)
    deployment.stop(broker)


def start_unit(deployment, template, instance, http=""):
    root, folder = deployment.folder / instance, deployment.folder
    text = (DEPLOY / "systemd" / template).read_text().replace("%d", "/run/credentials")
    text = rooted(text.replace("%i", instance), root).replace("0.0.0.0:6066+", http)
    entries = re.findall(r"^(\w+)=(.*)$", text, re.M)
    put(folder / "flowlog.toml", root / "etc/flowlog/flowlog.toml")
    put(folder / "shop.py", root / "opt/apps/shop.py")
    credentials = [value.split(":") for key, value in entries if key == "LoadCredential"]
    for name, path in credentials:
        put(folder / "secrets" / Path(path).name, root / "run/credentials" / name)
    if not credentials:
        shutil.copytree(folder / "secrets", root / "etc/flowlog/secrets")
    command = shlex.split(dict(entries)["ExecStart"])
    assert f"{root}/var/lib/{dict(entries)['StateDirectory']}" in command
    variables = [value.split("=", 1) for key, value in entries if key == "Environment"]
    return deployment.start(instance, command[1:], variables, cwd="/")


def test_the_systemd_units_are_valid_and_their_commands_run_an_app(deployment, tmp_path):
    program = tmp_path / "opt/flowlog/bin/flowlog"
    put(shutil.which("true"), program)
    for unit in (DEPLOY / "systemd").iterdir():
        path = tmp_path / unit.name.replace("@", "@instance")
        path.write_text(unit.read_text().replace("/opt/flowlog/bin/flowlog", str(program)))
        assert output_of("systemd-analyze", "verify", path) == ""
    deployment.init_secure()
    nodes = [start_unit(deployment, "flowlog-broker@.service", f"node{n}") for n in (1, 2, 3)]
    deployment.add_shop()
    http = f"127.0.0.1:{free_port()}"
    worker = start_unit(deployment, "flowlog-worker@.service", "shop", http)
    deployment.check_shop([http])
    deployment.stop(worker)
    deployment.stop(nodes[0])


def test_each_apps_worker_has_a_user_of_its_own():
    """Without `User=`, systemd names a dynamic user after the template, for all its instances."""
    text = (DEPLOY / "systemd/flowlog-worker@.service").read_text()
    assert "%i" in dict(re.findall(r"^(\w+)=(.*)$", text, re.M)).get("User", "")


class Pod:
    """One pod of a StatefulSet, which sees only the files that its volumes name."""

    def __init__(self, deployment, name, spec, index):
        self.spec, [self.container] = spec, spec["containers"]
        self.address = f"127.0.0.1:{free_port()}"
        root = deployment.folder / f"{name}-{index}"
        self._mount(deployment.folder, root)
        variables = {one["name"]: one.get("value", str(index)) for one in self.container["env"]}
        [port] = [one["containerPort"] for one in self.container["ports"] if one["name"] == "http"]

        def local(text):
            text = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)
            return rooted(text, root).replace(f"0.0.0.0:{port}", self.address)

        arguments = map(local, self.container["args"])
        variables = {name: rooted(value, root) for name, value in variables.items()}
        self.process = deployment.start(root.name, arguments, variables, cwd=root)

    def _mount(self, folder, root):
        put(folder / "shop.py", root / "app/shop.py")
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            volume, path = volumes.get(mount["name"], {}), root / mount["mountPath"][1:]
            if "configMap" in volume:
                put(folder / mount["subPath"], path)
            for item in volume.get("secret", {}).get("items", ()):
                put(folder / "secrets" / item["key"], path / item["path"])

    def status(self, path, scheme="https"):
        """As the kubelet asks: without a token, and without checking the certificate."""
        try:
            url = f"{scheme}://{self.address}{path}"
            return httpx.get(url, verify=False, trust_env=False, timeout=10).status_code
        except httpx.TransportError:
            return None

    def passes_probes(self):
        probes = [self.container[f"{kind}Probe"] for kind in ("startup", "liveness", "readiness")]
        gets = [probe["httpGet"] for probe in probes]
        return all(self.status(get["path"], get["scheme"].lower()) == 200 for get in gets)


def start_pods(deployment, file):
    from kubernetes_validate import validate

    documents = list(yaml.safe_load_all((DEPLOY / "kubernetes" / file).read_text()))
    for document in documents:
        validate(document, "1.32", strict=True)
    [spec] = [one["spec"] for one in documents if one["kind"] == "StatefulSet"]
    first = spec.get("ordinals", {}).get("start", 0)
    indexes = range(first, first + spec["replicas"])
    return [Pod(deployment, spec["serviceName"], spec["template"]["spec"], n) for n in indexes]


def test_the_kubernetes_manifests_fit_the_schema_and_their_pods_run_an_app(deployment):
    deployment.init_secure()
    brokers = start_pods(deployment, "brokers.yaml")
    deployment.add_shop()
    workers = start_pods(deployment, "workers.yaml")
    for pod in (*brokers, *workers):
        deployment.wait_until(pod.passes_probes, f"the probes of {pod.address}")
        assert pod.status("/metrics") == 401
    deployment.check_shop([pod.address for pod in workers])
    for pod in (workers[0], brokers[0]):
        deployment.stop(pod.process, pod.spec["terminationGracePeriodSeconds"])
