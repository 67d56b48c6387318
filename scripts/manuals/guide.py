"""Runs the code of docs/applications.md, and the Python of README.md, as printed.

Only the addresses change, to free loopback ports, and rustc stands in for cargo: it links the Rust
programs with the libraries that `cargo test --workspace` has built.
"""

import shlex
import sys
import tempfile
from pathlib import Path

from chapters import parse_arguments, run_chapter
from lines import DEV_PORTS, NODE, configure, serve, start_dev
from project import Project, blocks, write_python
from sandbox import Broken, Job, Sandbox, wait

PRODUCERS = {"python": ".venv/bin/python producer.py", "rust": "cargo run --bin producer"}
WORKERS = {"python": ".venv/bin/python worker.py", "rust": "cargo run --bin worker"}
# Prints lines such as `rust-3 19` until a file appears. The keys reach every partition. At most
# eight orders wait for the workers, so that a starved machine builds up no backlog.
ORDERS = """n=0; until [ -e enough ]; do
    finished=$(sort -u {outputs} | grep -c ^{language})
    if ((n - finished < 8)); then echo {language}-$((n % 16)) $n; n=$((n + 1)); fi
    sleep 0.05
done"""
CERTIFICATES = """
    set -e
    key='-config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    openssl req $key -x509 -subj /CN=ca -addext basicConstraints=CA:TRUE -keyout ca.key -out ca.pem
    openssl req $key -subj /CN=node -keyout node.key -out node.csr
    echo subjectAltName=IP:127.0.0.1 > names
    openssl x509 -req -in node.csr -CA ca.pem -CAkey ca.key -set_serial 1 -extfile names > node.pem
"""


def lines_of(*files: Path) -> set[str]:
    """Leaves out a last line that is still being written."""
    return {line for file in files for line in file.read_text().split("\n")[:-1]}


def use_dev(box: Sandbox) -> None:
    port = start_dev(box)
    box.places["127.0.0.1:8090"] = f"127.0.0.1:{port}"
    box.places["127.0.0.1:8290"] = f"127.0.0.1:{port + 200}"


def set_up(box: Sandbox, project: Project) -> None:
    project.install(box)
    box.run(f"set -e\n{project.command('user create')}")


def fails(job: Job, words: str) -> None:
    if job.code() == 0:
        raise Broken(f"no failure of {job.report()}")
    job.says(words)


def readme(box: Sandbox, project: Project) -> None:
    use_dev(box)
    project.install(box)
    box.run("echo hello | biplane produce shop orders --create")
    program = "".join(text for language, text in blocks("README.md") if language == "python")
    write_python(box, "readme.py", program)
    box.prints(".venv/bin/python readme.py", "[b'hello', b'order 1']\n")


def first_steps(box: Sandbox, project: Project) -> None:
    use_dev(box)
    set_up(box, project)
    for number, language in enumerate(PRODUCERS, start=1):
        produce = project.command(PRODUCERS[language])
        work = project.command(WORKERS[language])
        fails(box.spawn(produce.replace("checkout.token", "billing.token")), "Unauthorized")
        fails(box.spawn(work.replace("billing.token", "checkout.token")), "Unauthorized")
        box.run(produce)
        # This worker's work fails, so the next worker must get the same order.
        fails(box.spawn(f"{work} > /dev/full"), "No space left")
        worker = box.start(f"env {work}")
        worker.says(f"ada order-{number}")
        worker.stop()
    box.run(project.command("messages_key"))
    read = box.run(f"set -e\n{project.command('@base64d')}").splitlines()
    if list(dict.fromkeys(read)) != ["ada order-1", "ada order-2", "ada order-3"]:
        raise Broken(f"curl read {read}")


def tls(box: Sandbox, project: Project) -> None:
    box.run(CERTIFICATES)
    port = configure(box, "cluster.toml", 1)
    box.places["one.example:8090"] = f"127.0.0.1:{port}"
    box.variables |= {
        "IGGY_TCP_TLS_ENABLED": "true",
        "IGGY_TCP_TLS_CERT_FILE": "node.pem",
        "IGGY_TCP_TLS_KEY_FILE": "node.key",
    }
    serve(box, 0)
    set_up(box, project)
    for language, producer in PRODUCERS.items():
        box.run(f"{project.command('tls=true')}\necho {language} | {producer}")
    if (stored := set(box.run("biplane consume shop orders").split())) != set(PRODUCERS):
        raise Broken(f"the topic holds {stored}")


def tests(box: Sandbox, project: Project) -> None:
    box.places["18090"] = str(box.claim_ports(DEV_PORTS))
    project.install(box)
    for words, verdict in [("unittest", "Ran 1 test"), ("cargo test", "1 passed")]:
        test = box.spawn(project.command(words))
        test.ends_with(0)
        test.says(verdict)


class Shop:
    """A producer and a worker of each language, with one topic and one consumer group."""

    def __init__(self, box: Sandbox, project: Project) -> None:
        self.box = box
        self.workers = [box.start(f"env {project.command(work)}") for work in WORKERS.values()]
        self.outputs = [worker.stdout for worker in self.workers]
        self.inputs = [box.folder / f"{language}.sent" for language in PRODUCERS]
        self.producers: list[Job] = []
        for file in self.inputs:
            file.touch()
            produce = project.command(PRODUCERS[file.stem]).partition("|")[2]
            orders = ORDERS.format(language=file.stem, outputs=shlex.join(map(str, self.outputs)))
            self.producers.append(box.spawn(f"{orders} | tee {file.name} | {produce}"))

    def report(self) -> str:
        return "\n".join(job.report() for job in self.producers + self.workers)

    def wait_for_progress(self) -> None:
        """Each worker must get a new order of each producer, so none can hide another's stall."""
        earlier = lines_of(*self.inputs)

        def has_progressed() -> bool:
            if any(job.has_ended() for job in self.producers + self.workers):
                raise Broken(f"a program has ended:\n{self.report()}")
            return all(
                lines_of(worker.stdout) & (lines_of(file) - earlier)
                for worker in self.workers
                for file in self.inputs
            )

        wait(lambda: f"new orders at each worker:\n{self.report()}", has_progressed)

    def stop_worker(self) -> None:
        self.workers.pop(0).stop()

    def missed(self) -> set[str]:
        return lines_of(*self.inputs) - lines_of(*self.outputs)

    def drain(self) -> None:
        (self.box.folder / "enough").touch()
        for producer in self.producers:
            producer.ends_with(0)
        wait(lambda: f"the orders {self.missed()}:\n{self.report()}", lambda: not self.missed())

    def check_order(self) -> None:
        """Apart from duplicates, the topic holds each key's orders as they were sent."""
        stored = dict.fromkeys(self.box.run("biplane consume shop orders").splitlines())
        sent = [order for file in self.inputs for order in file.read_text().splitlines()]

        def key_of(order: str) -> str:
            return order.split()[0]

        if sorted(stored, key=key_of) != sorted(sent, key=key_of):
            raise Broken(f"the topic holds {list(stored)} in place of {sent}")


def rolling_restart(box: Sandbox, project: Project) -> None:
    port = configure(box, "cluster.toml", 3)
    box.places["127.0.0.1:8090"] = f"127.0.0.1:{port}"
    nodes = serve(box, 0, 1, 2)
    set_up(box, project)
    shop = Shop(box, project)
    shop.wait_for_progress()
    for replica, node in enumerate(nodes):
        box.run(f"biplane may-stop {NODE.format(replica)} --timeout 10m")
        node.stop()
        serve(box, replica)
        shop.wait_for_progress()
    shop.stop_worker()
    shop.wait_for_progress()
    shop.drain()
    box.until(
        "biplane group describe shop orders billing --json | jq -e '[.partitions[].lag] == [0,0,0]'"
    )
    shop.stop_worker()
    shop.check_order()


CHAPTERS = [readme, first_steps, tls, tests, rolling_restart]


def main() -> int:
    program, chosen = parse_arguments("check-guide", __doc__, CHAPTERS)
    with tempfile.TemporaryDirectory(prefix="biplane-") as folder:
        project = Project(Path(folder))
        project.build()
        passed = [run_chapter(chapter, program, project) for chapter in chosen]
    if all(passed) and chosen == CHAPTERS and project.unused:
        raise Broken(f"no chapter runs {sorted(project.unused)}")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Broken as error:
        sys.exit(f"FAILED  {error}")
