"""Runs README.md, docs/getting-started.md, "Three nodes" and the guide for applications, as printed.

Only the addresses change, to free loopback ports, and rustc stands in for cargo: it links the Rust
programs with the libraries that `cargo test --workspace` has built.
"""

import json
import re
import shlex
import signal
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any

from chapters import parse_arguments, run_chapter
from first_pages import getting_started, readme
from lines import DEV_PORTS, NODE, configure, serve, start_dev
from project import ROOT, Project, write_python
from sandbox import Broken, Job, Sandbox, wait
from setups import blocks, three_nodes

PRODUCERS = {"python": ".venv/bin/python producer.py", "rust": "cargo run --bin producer"}
WORKERS = {
    "python": ".venv/bin/python worker.py",
    "rust": "cargo run --bin worker",
    "loop": ".venv/bin/python group_loop.py",
}
# Prints lines such as `rust-3 19` until a file appears. The keys reach every partition. At most
# eight orders wait for the workers, so that a starved machine builds up no backlog.
ORDERS = """n=0; until [ -e enough ]; do
    finished=$(sort -u {outputs} | grep -c ^{language})
    if ((n - finished < 8)); then echo {language}-$((n % 16)) $n; n=$((n + 1)); fi
    sleep 0.05
done"""
# A body for `bill` of dead_letters.py.
FAILS_TWICE = """
    bill.calls = getattr(bill, "calls", 0) + 1
    if bill.calls % 3:
        raise OSError("not yet")
"""


def lines_of(*files: Path) -> set[str]:
    """Leaves out a last line that is still being written."""
    return {line for file in files for line in file.read_text().split("\n")[:-1]}


def use_dev(box: Sandbox) -> Job:
    dev, port = start_dev(box)
    box.places["127.0.0.1:8090"] = f"127.0.0.1:{port}"
    box.places["127.0.0.1:8290"] = f"127.0.0.1:{port + 200}"
    return dev


def use_nodes(box: Sandbox, count: int) -> list[Job]:
    port = configure(box, "cluster.toml", count)
    box.places["127.0.0.1:8090"] = f"127.0.0.1:{port}"
    return serve(box, *range(count))


def create_topic_and_users(box: Sandbox, project: Project) -> None:
    box.run(f"set -e\n{project.command('user create')}")


def set_up(box: Sandbox, project: Project) -> None:
    project.install(box)
    create_topic_and_users(box, project)


def start_workers(box: Sandbox, project: Project) -> list[Job]:
    return [box.start(f"env {project.command(work)}") for work in WORKERS.values()]


def fails(job: Job, words: str) -> None:
    if job.code() == 0:
        raise Broken(f"no failure of {job.report()}")
    job.says(words)


def edit(box: Sandbox, project: Project, name: str, pattern: str, replacement: str) -> None:
    """Installs a Python program of the guide with one change."""
    program, changes = re.subn(pattern, replacement, project.files[name])
    if changes != 1:
        raise Broken(f"{name} has {pattern!r} {changes} times")
    write_python(box, name, program)


def first_steps(box: Sandbox, project: Project) -> None:
    """A new user's way through the three pages, on one cluster."""
    dev = use_dev(box)
    project.install(box)
    readme(box)
    getting_started(box, dev)
    create_topic_and_users(box, project)
    tokens = box.run("cat *.token")
    create_topic_and_users(box, project)
    box.prints("cat *.token", tokens)
    sends = [project.command(producer) for producer in PRODUCERS.values()]
    for produce in sends:
        fails(box.spawn(produce.replace("checkout.token", "billing.token")), "Unauthorized")
    sends.append(project.command("messages_key"))
    works = map(project.command, WORKERS.values())
    for number, (produce, work) in enumerate(zip(sends, works, strict=True), start=1):
        fails(box.spawn(work.replace("billing.token", "checkout.token")), "Unauthorized")
        box.run(produce)
        # This worker's work fails, so the next worker must get the same order.
        fails(box.spawn(f"{work} > /dev/full"), "No space left")
        worker = box.start(f"env {work}")
        worker.says(f"ada order-{number}")
        worker.stop()
    read = box.run(f"set -e\n{project.command('@base64d')}").splitlines()
    if list(dict.fromkeys(read)) != ["ada order-1", "ada order-2", "ada order-3"]:
        raise Broken(f"curl read {read}")


def tls(box: Sandbox, project: Project) -> None:
    """A cluster of `biplane init` gets the first messages of its page, and then the guide's."""
    hosts = three_nodes(box)
    for printed in ["127.0.0.1:8090", "one.example:8090"]:
        box.places[printed] = hosts.localize("10.0.0.1:8090")
    box.run("cp cluster/client/ca.pem . && mkdir -p examples/python")
    set_up(box, project)
    example = "examples/python/produce.py"
    write_python(box, example, (ROOT / example).read_text())
    # The lines before it install the client.
    send = blocks("deployment.md", "Three nodes")[2].split("\n", 2)[2]
    # Two of the nodes send the client on to the primary.
    for number in [1, 2, 3]:
        printed = hosts.run(send.replace("10.0.0.1", f"10.0.0.{number}"))
        if "sent 100 messages" not in printed or "iggy://" in printed:
            raise Broken(f"{example} printed {printed!r}")
    for language, producer in PRODUCERS.items():
        box.run(f"{project.command('tls=true')}\necho {language} | {producer}")
    if (stored := set(box.run("biplane consume cafe orders").split())) != set(PRODUCERS):
        raise Broken(f"the topic holds {stored}")


def tests(box: Sandbox, project: Project) -> None:
    box.places["18090"] = str(box.claim_ports(DEV_PORTS))
    project.install(box)
    for words, verdict in [("unittest", "Ran 1 test"), ("cargo test", "1 passed")]:
        test = box.spawn(project.command(words))
        test.ends_with(0)
        test.says(verdict)


class Shop:
    """All producers and workers of the guide, with one topic and one consumer group."""

    def __init__(self, box: Sandbox, project: Project) -> None:
        self.box = box
        self.workers = start_workers(box, project)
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
        stored = dict.fromkeys(self.box.run("biplane consume cafe orders").splitlines())
        sent = [order for file in self.inputs for order in file.read_text().splitlines()]

        def key_of(order: str) -> str:
            return order.split()[0]

        if sorted(stored, key=key_of) != sorted(sent, key=key_of):
            raise Broken(f"the topic holds {list(stored)} in place of {sent}")


def rolling_restart(box: Sandbox, project: Project) -> None:
    nodes = use_nodes(box, 3)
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
        "biplane group describe cafe orders billing --json | jq -e '[.partitions[].lag] == [0,0,0]'"
    )
    while shop.workers:
        shop.stop_worker()
    shop.check_order()


def reach_each(box: Sandbox, workers: list[Job], word: str) -> None:
    """Sends to all partitions until each worker has printed the word. No order may be missed."""
    outputs = [worker.stdout for worker in workers]
    sent: set[str] = set()

    def report() -> str:
        return "\n".join([f"the {word} orders:", *(worker.report() for worker in workers)])

    def send_round() -> bool:
        if any(worker.has_ended() for worker in workers):
            raise Broken(f"a worker has ended before {report()}")
        for partition in range(3):
            order = f"{word} {len(sent)}"
            box.run(f"echo {order} | biplane produce cafe orders --partition {partition}")
            sent.add(order)
        return all(sent & lines_of(output) for output in outputs)

    wait(report, send_round)
    wait(report, lambda: sent <= lines_of(*outputs))


def recreated_topic(box: Sandbox, project: Project) -> None:
    use_nodes(box, 1)
    set_up(box, project)
    # One at a time, since each would otherwise create the group for the others.
    for name, work in WORKERS.items():
        worker = box.start(f"env {project.command(work)}")
        reach_each(box, [worker], f"old-{name}")
        box.run("biplane topic delete cafe orders --yes --allow-members")
        box.run("biplane topic create cafe orders --partitions 3")
        # The rights went with the former topic.
        worker.says("joining again after: Unauthorized")
        create_topic_and_users(box, project)
        reach_each(box, [worker], f"new-{name}")
        worker.stop()


def backlog(box: Sandbox, project: Project) -> None:
    """With a pause of a day, the worker reaches the end only if empty partitions cause no pause."""
    use_nodes(box, 1)
    box.run("biplane topic create cafe orders --partitions 32")
    set_up(box, project)
    box.run("seq -f 'order %g' 2500 | biplane produce cafe orders --partition 31")
    edit(box, project, "worker.py", "IDLE_PAUSE = .*", "IDLE_PAUSE = 86400")
    box.start(f"env {project.command(WORKERS['python'])}").says("order 2500")


def ctrl_c_without_nodes(box: Sandbox, project: Project) -> None:
    """Some workers have lost their node, and the others have never reached it."""
    [node] = use_nodes(box, 1)
    set_up(box, project)
    workers = start_workers(box, project)
    reach_each(box, workers, "first")
    node.kill()
    workers += start_workers(box, project)
    for worker in workers:
        # Python handles SIGINT from its start, so only SIGTERM shows the program's own handlers.
        wait(worker.report, partial(worker.handles, signal.SIGTERM))
    for worker in workers:
        worker.stop(signal.SIGINT)


def start_all(box: Sandbox, project: Project, word: str) -> list[Job]:
    """Returns once each producer and worker has logged in, or one of them has ended."""
    jobs = start_workers(box, project)
    for language, producer in PRODUCERS.items():
        produce = project.command(producer).partition("|")[2]
        jobs.append(box.spawn(f"while echo {word} {language}; do sleep 0.2; done | {produce}"))

    def have_logged_in() -> bool:
        if any(job.has_ended() for job in jobs):
            return True
        group = box.run("biplane group describe cafe orders billing --json || echo {}")
        stored = box.run("biplane consume cafe orders")
        have_sent = all(f"{word} {language}" in stored for language in PRODUCERS)
        return have_sent and json.loads(group).get("members") == len(WORKERS)

    wait(lambda: "\n".join(job.report() for job in jobs), have_logged_in)
    return jobs


def expect_exits(jobs: list[Job]) -> None:
    for job in jobs:
        job.ends_with(1)
        job.says("the token no longer works")


def deleted_token(box: Sandbox, project: Project) -> None:
    use_nodes(box, 1)
    set_up(box, project)
    # With such a pause, the client's heartbeat meets the refusal first, and reports it to nobody.
    edit(box, project, "group_loop.py", "milliseconds=10", "seconds=15")
    jobs = start_all(box, project, "first")
    for user in ["checkout", "billing"]:
        box.run(f"biplane token delete first --user {user} --yes")
    expect_exits(jobs)


def expired_token(box: Sandbox, project: Project) -> None:
    """The programs notice the expiry when their node restarts."""
    [node] = use_nodes(box, 1)
    project.install(box)
    # On a starved machine, a short token may expire before the programs have logged in.
    for seconds in [4, 16, 64]:
        expiring = f"--with-token --expiry {seconds}s"
        box.run(f"set -e\n{project.command('user create').replace('--with-token', expiring)}")
        expiry = time.monotonic() + seconds
        jobs = start_all(box, project, f"within-{seconds}")
        if not any(job.has_ended() for job in jobs):
            break
        for job in jobs:
            job.kill()
        box.run("biplane user delete checkout --yes && biplane user delete billing --yes")
    time.sleep(max(0, expiry - time.monotonic()))
    node.stop()
    serve(box, 0)
    expect_exits(jobs)


def dead_letters(box: Sandbox, project: Project) -> None:
    """Failing orders block no other, wait for their topic, and are replayed once and unchanged."""

    def messages(topic: str) -> list[dict[str, Any]]:
        return list(map(json.loads, box.run(f"biplane consume cafe {topic} --json").splitlines()))

    def start_worker(work: str) -> Job:
        edit(box, project, "dead_letters.py", r"(?s)    customer, order = .*?flush=True\)", work)
        return box.start(f"env {project.command('python dead_letters.py')}")

    def wait_for_worker() -> None:
        lags = "biplane group describe cafe orders billing --json | jq -e '[.partitions[].lag]"
        box.until(f"{lags} == [0,0,0]'")

    use_nodes(box, 1)
    set_up(box, project)
    produce = "biplane produce cafe orders"
    box.run(f"printf 'broken\\nada order-1\\n' | {produce} --partition 2 -H source=till")
    box.run(f"printf '\\377%0300d\\n' 0 | {produce} --partition 1")
    # These headers fill all but 10 of the 100,000 bytes that a message may have for them.
    headers = [f"-H {number:03}={'x' * 87}" for number in range(999)] + [f"-H end={'x' * 77}"]
    box.run(f"echo full | {produce} --partition 0 {' '.join(headers)}")
    failing = [message for message in messages("orders") if message["offset"] == 0]

    worker = box.start(f"env {project.command('python dead_letters.py')}")
    worker.says("joining again after")
    box.run(f"set -e\n{project.command('topic create cafe failed-orders')}")
    wait_for_worker()
    worker.says("ada order-1")
    worker.stop()
    listed = list(map(json.loads, box.run(project.command("jq -c")).splitlines()))
    told = {letter["partition"]: letter["headers"] for letter in listed}
    if len(listed) != 3 or told[2]["source"] != "till" or "ValueError" not in told[2]["error"]:
        raise Broken(f"the dead letters are {listed}")

    # They fail again after the first replay, and succeed at the last attempt after the second.
    replay = project.command("--from-json")
    worker = start_worker("    print('attempt', flush=True)\n    raise OSError('again')")
    box.run(replay)
    wait_for_worker()
    worker.stop()
    errors = [letter["headers"]["error"] for letter in messages("failed-orders")]
    if worker.told().count("attempt") != 3 * 3 or errors.count("OSError('again')") != 3:
        raise Broken(f"the errors are {errors} after {worker.report()}")
    worker = start_worker(FAILS_TWICE)
    box.run(replay.replace("produce cafe orders", "produce cafe absent"), code=1)
    box.run(replay)
    box.run(replay)
    wait_for_worker()
    worker.stop()
    if len(messages("failed-orders")) != 6:
        raise Broken(f"an order that succeeds at last is a dead letter: {worker.report()}")

    def identity(message: dict[str, Any]) -> list[object]:
        return [message.get(key) for key in ["partition", "id", "payload", "payload_base64"]]

    stored = list(map(identity, messages("orders")))
    if [stored.count(identity(message)) for message in failing] != [3, 3, 3]:
        raise Broken(f"after two replays the topic holds {stored}")


CHAPTERS = [
    first_steps,
    tls,
    tests,
    rolling_restart,
    recreated_topic,
    backlog,
    ctrl_c_without_nodes,
    deleted_token,
    expired_token,
    dead_letters,
]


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
