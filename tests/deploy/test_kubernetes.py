"""deploy/kubernetes with the commands of its page. Each container runs as a local process."""

import re
import shlex
import shutil
from base64 import b64decode

import pytest
import yaml

from flowlog.base.ports import free_port
from flowlog.security.expiry_metrics import EXPIRY
from tests.deploy.local import (
    DEPLOY,
    ROOT,
    Deployment,
    node_address,
    output_of,
    put,
    rooted,
    status_of,
)
from tests.servers.test_prometheus import impatient_prometheus

pytestmark = pytest.mark.servers


def commands(heading, start):
    """The commands in a section of the page that start with these words."""
    page = (ROOT / "docs/operating/kubernetes.md").read_text()
    section = page.split(f"\n## {heading}")[1].split("\n## ")[0]
    found = re.findall(rf"^\$ ({start} .*)", section, re.M)
    assert found
    return found


class Namespace(Deployment):
    """The objects that `kubectl apply -k` would create from the operator's folder."""

    def apply(self):
        from kubernetes_validate import validate

        documents = list(yaml.safe_load_all(output_of("kubectl", "kustomize", self.folder)))
        for document in documents:
            validate(document, "1.32", strict=True)
        self.objects = {(one["kind"], one["metadata"]["name"]): one for one in documents}

    def secret(self, name):
        return {
            key: b64decode(text).decode()
            for key, text in self.objects["Secret", name]["data"].items()
        }

    def containers(self, kind, name):
        """The containers of all its pods, in the order in which they start."""
        spec = self.objects[kind, name]["spec"]
        spec = spec["jobTemplate"]["spec"] if kind == "CronJob" else spec
        first, pod = spec.get("ordinals", {}).get("start", 0), spec["template"]["spec"]
        return [
            Container(self, name, index, pod, container)
            for index in range(first, first + spec.get("replicas", 1))
            for container in (*pod.get("initContainers", ()), *pod["containers"])
        ]

    def start_all(self, *containers):
        for one in containers:
            one.start()
        for one in containers:
            self.wait_until(one.passes_probes, f"the probes of {one.root.name}")

    def administer(self, heading):
        [admin] = self.containers("Deployment", "flowlog-admin")
        for line in commands(heading, "admin"):
            words, _, file = line.partition(" < ")
            admin.run(shlex.split(words)[1:], stdin=file and (self.folder / file).read_text())


class Container:
    """It sees only the files that it mounts."""

    def __init__(self, namespace, name, index, pod, spec):
        self.namespace, self.pod, self.spec = namespace, pod, spec
        self.address = f"127.0.0.1:{free_port()}"
        self.root = namespace.folder / f"{name}-{index}"
        self.variables = {
            one["name"]: rooted(one.get("value", str(index)), self.root)
            for one in spec.get("env", ())
        }

    def start(self):
        self._mount()
        arguments = map(self._local, self.spec["args"])
        self.process = self.namespace.start(
            self.root.name, arguments, self.variables, cwd=self.root
        )

    def run(self, arguments=(), stdin=""):
        self._mount()
        line = shlex.join(["flowlog", *map(self._local, arguments or self.spec["args"])])
        return self.namespace.run(line, stdin=stdin, variables=self.variables, cwd=self.root)

    def stop(self):
        self.namespace.stop(self.process, self.pod.get("terminationGracePeriodSeconds", 30))

    def passes_probes(self):
        def passes(probe):
            get = probe["httpGet"]
            return status_of(f"{get['scheme']}://{self.address}{get['path']}") == 200

        return all(passes(probe) for key, probe in self.spec.items() if key.endswith("Probe"))

    def files(self):
        """The text of each mounted file, by its path."""
        found, volumes = {}, {volume["name"]: volume for volume in self.pod["volumes"]}
        for mount in self.spec["volumeMounts"]:
            volume, path, files = volumes.get(mount["name"], {}), mount["mountPath"], {}
            if "configMap" in volume:
                files = self.namespace.objects["ConfigMap", volume["configMap"]["name"]]["data"]
            elif "secret" in volume:
                files = self.namespace.secret(volume["secret"]["secretName"])
            if only := mount.get("subPath") or self._local(mount.get("subPathExpr", "")):
                found[path] = files[only]
            else:
                found |= {f"{path}/{name}": text for name, text in files.items()}
        return found

    def _mount(self):
        shutil.rmtree(self.root / "etc", ignore_errors=True)
        write_files(self.root, self.files())
        if self.spec["image"].startswith("shop:"):
            put(self.namespace.folder / "shop.py", self.root / "app/shop.py")

    def _local(self, text):
        text = re.sub(r"\$\((\w+)\)", lambda found: self.variables[found[1]], text)
        for port in self.spec.get("ports", ()):
            if port["name"] == "http":
                text = text.replace(f"0.0.0.0:{port['containerPort']}", self.address)
        assert "0.0.0.0" not in text
        return rooted(text, self.root)


def write_files(folder, files):
    for name, text in files.items():
        path = folder / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o640)


@pytest.fixture
def namespace(tmp_path):
    shutil.copytree(DEPLOY / "kubernetes", tmp_path, dirs_exist_ok=True)
    with Namespace(tmp_path) as namespace:
        namespace.init_secure()
        output_of("sh", "-c", *commands("Install", "for"), cwd=tmp_path)
        namespace.apply()
        yield namespace


def start_prometheus(namespace, **containers):
    """With the jobs of prometheus.yml, but local targets."""
    root = namespace.folder / "prometheus"
    write_files(root / "etc/flowlog", namespace.secret("flowlog-prometheus"))
    file = namespace.folder / "prometheus.yml"
    output_of("promtool", "check", "config", "--syntax-only", file)
    jobs = yaml.safe_load(rooted(file.read_text(), root))["scrape_configs"]
    for job in jobs:
        job.pop("dns_sd_configs", None)
        job["static_configs"] = [
            {"targets": [one.address for one in containers.get(job["job_name"], ())]}
        ]
    return impatient_prometheus(root, {}, namespace, more_jobs=jobs)


def test_each_pod_has_only_its_own_key_and_password(namespace):
    secrets = {path.read_text(): path.name for path in namespace.folder.glob("secrets/*")}
    shared = {None, "ca.pem", "http.token", "metrics-token", "initial-users"}
    mounted = {
        (one.root.name, one.spec["name"]): set(map(secrets.get, one.files().values())) - shared
        for kind, name in namespace.objects
        if kind in ("StatefulSet", "Deployment", "CronJob")
        for one in namespace.containers(kind, name)
    }
    assert mounted == {
        **{(f"flowlog-{n}", "broker"): {f"node{n}.pem"} for n in (1, 2, 3)},
        **{(f"shop-{n}", "worker"): {"shop.password", "http.pem"} for n in (0, 1)},
        ("flowlog-console-0", "console"): {"http.pem"},
        ("flowlog-admin-0", "admin"): {"admin.password"},
        ("flowlog-backup-0", "backup"): {"backup.password"},
        ("flowlog-backup-0", "prune"): set(),
    }
    stored = [namespace.secret(name) for kind, name in namespace.objects if kind == "Secret"]
    assert "ca.key" not in {secrets[text] for files in stored for text in files.values()}
    assert namespace.secret("flowlog-prometheus").keys() == {"ca.pem", "metrics-token"}


def test_new_code_starts_only_once_all_old_workers_are_gone():
    documents = yaml.safe_load_all((DEPLOY / "kubernetes/workers.yaml").read_text())
    [workers] = (document["spec"] for document in documents if document["kind"] == "StatefulSet")
    assert workers["updateStrategy"] == {"type": "OnDelete"}
    [(label, value)] = workers["selector"]["matchLabels"].items()
    scale, wait, apply = commands("Deploy new code", "kubectl")
    assert scale == "kubectl scale statefulset/shop --replicas=0"
    assert wait.startswith(f"kubectl wait --for=delete pod --selector {label}={value} ")
    assert (apply, workers["replicas"]) == ("kubectl apply -k .", 2)


def test_the_pods_run_an_app_a_console_and_a_backup_that_prometheus_sees(namespace):
    brokers = namespace.containers("StatefulSet", "flowlog")
    namespace.start_all(*brokers)
    namespace.administer("Install")
    workers = namespace.containers("StatefulSet", "shop")
    [console] = namespace.containers("Deployment", "flowlog-console")
    namespace.start_all(*workers, console)
    namespace.check_shop([one.address for one in workers])
    password = namespace.secret("flowlog-admin")["admin.password"].strip()
    rows = f"{console.address}/api/v1/table/rows?app=shop&table=counts"
    namespace.wait_until(lambda: status_of(f"https://admin:{password}@{rows}") == 200, "the table")
    assert status_of(f"https://admin:{password}@{brokers[0].address}/subjects") == 200
    token = namespace.secret("flowlog-prometheus")["metrics-token"].strip()
    assert status_of(f"https://{rows}", authorization=f"Bearer {token}") in (401, 403)
    for container in namespace.containers("CronJob", "flowlog-backup"):
        container.run()

    prometheus = start_prometheus(namespace, brokers=brokers, shop=workers)
    prometheus.wait_for("count(last_over_time(flowlog_last_backup_timestamp_seconds[5m]) > 0) == 3")
    for subject, count in {"CN=node.": 3, "CN=flowlog-http": 2, "the authority.*": 5}.items():
        series = f'last_over_time({EXPIRY}{{subject=~"{subject}"}}[5m])'
        prometheus.wait_for(f"count(group by (instance) ({series} > time())) == {count}")
    for one in console, workers[0], brokers[0]:
        assert status_of(f"https://{one.address}/metrics") == 401
        one.stop()


@pytest.mark.slow
def test_a_fourth_node_joins_and_the_certificates_are_renewed(namespace):
    brokers = namespace.containers("StatefulSet", "flowlog")
    namespace.start_all(*brokers)
    namespace.run("flowlog topics create orders -p 4 --profile admin")
    namespace.run("flowlog backup backups --profile admin")
    [add_node] = commands("Add a fourth node", "flowlog")
    namespace.run(add_node.replace("flowlog-4.flowlog", node_address()))
    file = namespace.folder / "kustomization.yaml"
    file.write_text(file.read_text().replace("count: 3", "count: 4").replace("# - sec", "- sec"))
    namespace.apply()
    [fourth] = namespace.containers("StatefulSet", "flowlog")[3:]
    assert fourth.pod == brokers[0].pod, "a changed template would restart the other brokers"
    namespace.start_all(fourth)
    namespace.administer("Add a fourth node")
    brokers.append(fourth)
    prometheus = start_prometheus(namespace, brokers=brokers)
    prometheus.wait_for('count(flowlog_log_size_bytes{topic="orders"}) == 4')

    expiries = f'{EXPIRY}{{subject=~"CN=node."}}'
    [before] = prometheus.query(f"max(last_over_time({expiries}[5m]))")
    namespace.run(*commands("Renew certificates", "flowlog"))
    namespace.apply()
    for broker in reversed(brokers):
        broker.stop()
        namespace.start_all(broker)
    prometheus.wait_for(f"count(min by (instance) ({expiries}) > {before['value'][1]}) == 4")
    prometheus.wait_for("count(flowlog_last_backup_timestamp_seconds > 0) == 4")
