#!/usr/bin/env python3
"""Tests the cluster page as an application developer uses it, in a real browser.

Three nodes whose tokens last 20 s, at the width of a desktop and of a phone: lag as trouble, a
topic and its messages, few rights, huge offsets with a gap, slow answers and a node that is cut
off. It takes the arguments and needs the programs of drive.py, and leaves pictures in --out.
"""

import argparse
import base64
import contextlib
import http.server
import json
import pathlib
import shutil
import signal
import socket
import struct
import tempfile
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

import drive
from drive import CELLS, MARKUP, OVERFLOW, PASSWORD, USER, call, wait

DESKTOP, PHONE = 1200, 390
TOKEN_SECONDS = 20
ORDERS = "/streams/shop/topics/orders"
MIRRORED = "ab\u202ecd"
MESSAGES = """return [...document.querySelectorAll('.message')].map((message) => ({
  offset: message.querySelector('b').textContent,
  headers: [...message.querySelectorAll('li')].map((header) => header.textContent),
  payload: message.querySelector('pre').textContent}))"""
IS_ON_SCREEN = """const box = document.querySelector('%s').getBoundingClientRect();
  return box.width > 0 && box.right <= innerWidth && box.bottom + scrollY <= 640"""


def encoded(data):
    return base64.b64encode(data if isinstance(data, bytes) else data.encode()).decode()


def header(key, kind, value):
    return {
        "key": {"kind": "string", "value": encoded(key)},
        "value": {"kind": kind, "value": encoded(value)},
    }


class Cluster(drive.Cluster):
    """Three nodes with short-lived tokens, and root's requests to the first."""

    login = ("", 0.0)

    def start(self, node):
        config = self.config.read_text()
        if "[http.jwt]" not in config:
            expiry = f'[http.jwt]\naccess_token_expiry = "{TOKEN_SECONDS} s"\n'
            self.config.write_text(expiry + config)
        super().start(node)

    def ask(self, method, path, **body):
        if time.monotonic() - self.login[1] > TOKEN_SECONDS / 2:
            self.login = (self.token(0), time.monotonic())
        headers = {"authorization": "Bearer " + self.login[0]}
        status, answer = call(method, self.url(0) + path, body or None, headers)
        assert 200 <= status < 300, (path, status, answer)
        return answer

    def create(self, name, partitions=1, **options):
        body = {"name": name, "partitions_count": partitions, "options": options}
        return self.ask("POST", "/streams/shop/topics", **body)["id"]

    def send(self, topic, payloads, partition=0, headers=()):
        place = {"kind": "partition_id", "value": encoded(struct.pack("<I", partition))}
        messages = [{"payload": encoded(data), "user_headers": headers} for data in payloads]
        path = f"/streams/shop/topics/{topic}/messages"
        self.ask("POST", path, partitioning=place, messages=messages)


class Page(drive.Browser):
    """The page as somebody sees and uses it."""

    def text(self, name):
        return self.run(drive.TEXT % name)

    def shows(self, name, words, limit=20):
        wait(f"{words!r} in #{name}", limit, lambda: words in self.text(name))

    def cells(self, table):
        return [row for row in self.run(CELLS % table) if row]

    def click(self, selector):
        found = self.ask("POST", "/element", {"using": "css selector", "value": selector})
        self.ask("POST", f"/element/{next(iter(found.values()))}/click", {})

    def choose(self, **values):
        for name, value in values.items():
            self.run(f"""const field = document.getElementById('{name}');
                field.value = {json.dumps(value)};
                for (const kind of ['input', 'change']) field.dispatchEvent(new Event(kind))""")

    def look(self, **values):
        self.choose(**values)
        self.click("#look button")

    def log_in(self, url, user=USER):
        self.ask("POST", "/url", {"url": url + "/ping"})
        self.run("sessionStorage.clear()")
        self.ask("POST", "/url", {"url": url + "/"})
        self.choose(user=user, password=PASSWORD)
        self.click("#login button")
        self.shows("name", "paper-plane")

    def open(self, topic):
        self.run(f"location.hash = '#/topics/shop/{topic}'")
        self.shows("topic-name", str(topic))

    def listed(self, key="offset"):
        return [message[key] for message in self.run(MESSAGES)]

    def lists(self, offsets):
        wanted = [str(offset) for offset in offsets]
        wait(f"offsets {wanted[:1]} to {wanted[-1:]}", 30, lambda: self.listed() == wanted)

    def shoot_both(self, path):
        self.shoot(path.with_suffix(".png"))
        self.width(PHONE)
        time.sleep(0.3)
        self.shoot(path.with_name(path.name + "-phone.png"))
        assert self.run(OVERFLOW) == 0, "a phone need not scroll sideways"
        self.width(DESKTOP)


class Proxy(http.server.BaseHTTPRequestHandler):
    """Stands before a node, and shows a topic `sparse` with offsets beyond 2^53 and a gap."""

    FIRST, BEFORE_GAP, GAP = 2**60 + 1, 30, 2**24
    node = ""

    @classmethod
    def shown(cls, offset):
        return cls.FIRST + offset + (cls.GAP if offset >= cls.BEFORE_GAP else 0)

    def advertised(self, nodes):
        """With one node in the roster, the page asks only this proxy."""
        return nodes[:1]

    def do_GET(self):
        path, _, query = self.path.partition("?")
        values = dict(urllib.parse.parse_qsl(query))
        is_poll = "/sparse/messages" in path
        if is_poll and values["kind"] == "offset":
            real = (offset for offset in range(99) if self.shown(offset) >= int(values["value"]))
            values["value"] = next(real, 99)
        length = int(self.headers.get("content-length", 0))
        url = f"{self.node}{path}?{urllib.parse.urlencode(values)}"
        request = urllib.request.Request(url, self.rfile.read(length) or None, dict(self.headers))
        try:
            answer = urllib.request.urlopen(request)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        body = answer.read()
        if is_poll and answer.status == 200:
            polled = json.loads(body)
            polled["current_offset"] = self.shown(polled["current_offset"])
            for message in polled["messages"]:
                message["header"]["offset"] = self.shown(message["header"]["offset"])
            body = json.dumps(polled).encode()
        if path == "/cluster/metadata" and answer.status == 200:
            roster = json.loads(body)
            body = json.dumps(roster | {"nodes": self.advertised(roster["nodes"])}).encode()
        self.send_response(answer.status)
        for name in ("content-type", "content-security-policy"):
            self.send_header(name, answer.headers.get(name, ""))
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        pass


def order(number):
    return json.dumps({"order": 48100 + number, "item": "propeller", "count": number % 5 + 1})


def fill(cluster):
    cluster.ask("POST", "/streams", name="shop")
    cluster.create("orders", 3, durability="persisted", message_expiry="7d")
    for topic, count in [("payments", 4200), ("shipments", 870)]:
        cluster.create(topic, 2)
        cluster.send(topic, map(order, range(count)))
        cluster.ask("PUT", f"/streams/shop/topics/{topic}/consumer-offsets",
                    consumer_id=7, partition_id=0, offset=count - 4)


def lag_is_trouble(cluster, page, out):
    page.shows("summary", "all nodes serve")
    cluster.ask("POST", ORDERS + "/consumer-groups", name="billing")
    trace = [header("source", "string", "checkout"), header("try", "uint8", b"\x01")]
    sent = 0
    deadline = time.monotonic() + 90
    while page.text("summary") != "a consumer is falling behind":
        assert time.monotonic() < deadline, page.text("trouble")
        cluster.send("orders", map(order, range(sent, sent + 60)), sent // 60 % 3, trace)
        sent += 60
        time.sleep(0.5)
    while sent < 12_006:
        count = min(700, 12_006 - sent)
        cluster.send("orders", map(order, range(sent, sent + count)), sent % 3, trace)
        sent += count
        time.sleep(0.5)
    page.shows("summary", "a consumer is 12,006 messages behind")
    page.shows("consumers", "12,006")
    assert page.run("return trouble.className") == "bad"
    assert page.text("events") == "Nothing", "a healthy cluster under load has no events"
    wait("free disk space", 20, lambda: all("iB of " in row[4] for row in page.cells("metadata")))
    page.shoot_both(out / "overview")
    page.width(PHONE)
    for selector in ("#summary", "#reasons b", "#consumers b"):
        assert page.run(IS_ON_SCREEN % selector), f"{selector} is on a phone's first screen"
    page.width(DESKTOP)


def positions(page: dict[str, list[dict[str, object]]]) -> list[dict[str, object]]:
    """The rows of consumers, without the one figure that grows by itself."""
    return [{**row, "stalled_seconds": None} for row in page["rows"]]


def a_topic_opens(cluster, page, out):
    consumers = "/status/consumers?partitions=9"
    before = positions(cluster.ask("GET", consumers))
    page.click("#reasons a")
    page.shows("topic-name", "shop/orders")
    page.shows("topic-readers", "12,006")
    options = dict(page.cells("topic-options"))
    assert (options["durability"], options["message_expiry"]) == ("persisted", "7 d"), options
    assert [row[0] for row in page.cells("topic-partitions")] == ["0", "1", "2"]
    assert page.run("return document.querySelector('#topic-lag polyline').points.length") > 5
    wait("messages", 20, lambda: len(page.listed()) == 20)
    assert page.listed("payload")[0] == order(12_005)
    assert page.listed("headers")[0] == ["source: checkout", "try: 1"]
    page.shoot_both(out / "topic")

    page.look(**{"from": "oldest"})
    page.lists(range(20))
    for steps in range(2, 5):
        page.click("#more-messages")
        wait("one more step", 20, lambda steps=steps: len(page.listed()) == 20 * steps)
    assert page.listed("payload") == [order(number) for number in range(80)], "merged by time"
    page.look(**{"partition": "1", "from": "offset", "offset": "100"})
    page.lists(range(100, 120))
    page.look(offset="-1")
    page.shows("reading", "must be a whole number")
    assert positions(cluster.ask("GET", consumers)) == before, "looking moves nothing"


def payloads_stay_text(cluster, page, out):
    topic = cluster.create(MARKUP + MIRRORED)
    large = '{"id":18446744073709551615,"id":{},"a":[1.50,"x,{"]}'
    payloads = [MARKUP + MIRRORED + "\x1b[2J\n", b"\xff\x00A", large, "\u00e9" * 400_000]
    headers = [header(MIRRORED, "int64", struct.pack("<q", -(2**62) - 1))]
    cluster.send(topic, payloads, headers=headers)
    page.run(f"location.hash = '#/topics/0/{topic}'")
    page.shows("topic-name", f"shop/{MARKUP}ab<U+202E>cd")
    page.lists([3, 2, 1, 0])
    cut, as_sent, binary, text = page.listed("payload")
    assert text == MARKUP + "ab<U+202E>cd<U+001B>[2J\n", text
    assert binary.split() == ["0000", "ff", "00", "41", "..A"], binary
    assert (as_sent, cut) == (large, "\u00e9" * 32_768)
    assert page.listed("headers")[0] == ["ab<U+202E>cd: -4611686018427387905"]
    page.choose(form="json")
    indented = page.listed("payload")[1]
    assert "\n" in indented and "".join(indented.split()) == large, indented
    page.shoot_both(out / "payloads")
    page.choose(form="hex")
    assert page.listed("payload")[3].startswith("0000  3c 69 6d 67")
    page.click("#topic h2 a")
    page.shows("topics", "ab<U+202E>cd")
    assert "\u202e" not in page.run("return document.documentElement.outerHTML")
    assert page.run("return document.images.length") == 0


def time_and_live(cluster, page):
    cluster.create("news")
    cluster.send("news", ["early"] * 3)
    time.sleep(1.1)
    since = time.strftime("%Y-%m-%dT%H:%M:%S")
    cluster.send("news", ["late"] * 2)
    page.open("news")
    page.lists([4, 3, 2, 1, 0])
    page.look(**{"from": "time", "time": since})
    page.lists([3, 4])
    page.click("#live")
    page.shows("reading", "Live")
    cluster.send("news", ["live"])
    page.lists([5, 4, 3, 2, 1, 0])
    cluster.send("news", ["flood"] * 1000)
    wait("the newest of a flood", 20, lambda: page.listed()[0] == "1005")
    page.shows("reading", "leaves some out")
    cluster.ask("DELETE", "/streams/shop/topics/news/purge")
    page.lists([])
    cluster.send("news", ["again"])
    page.lists([0])


def the_login_lasts(page):
    """After a reload the page has no password, so only renewals can keep it logged in."""
    page.run("location.hash = ''; location.reload()")
    page.shows("topics", "shop/orders")
    time.sleep(TOKEN_SECONDS + 10)
    assert page.run("return login.hidden"), page.text("refusal")
    assert [row[1] for row in page.cells("metadata")] == ["serves"] * 3


def slow_answers(cluster, page, out):
    cluster.ask("DELETE", ORDERS + "/consumer-groups/billing")
    page.shows("summary", "all nodes serve")
    speed = {"offline": False, "downloadThroughput": -1, "uploadThroughput": -1}
    page.command("Network.enable")
    page.command("Network.emulateNetworkConditions", latency=2000, **speed)
    page.shows("summary", "3 of 3 nodes answer slowly", 30)
    for _ in range(10):
        assert "slowly" in page.text("summary"), page.text("trouble")
        assert [row[1] for row in page.cells("metadata")] == ["serves"] * 3
        time.sleep(1)
    page.shoot(out / "slow.png", full=False)
    page.command("Network.emulateNetworkConditions", latency=0, **speed)
    page.shows("summary", "all nodes serve")


def few_rights(cluster, page, out):
    flags = ["manage_servers", "read_servers", "manage_users", "read_users", "manage_streams",
             "read_streams", "manage_topics", "read_topics", "poll_messages", "send_messages"]
    for right in ("read_servers", "poll_messages", "read_streams"):
        permissions = {"global": {flag: flag == right for flag in flags}}
        cluster.ask("POST", "/users", username=right, password=PASSWORD, status="active",
                    permissions=permissions)
    page.log_in(cluster.url(0), "read_servers")
    page.open("payments")
    page.shows("reading", "needs the right poll_messages")
    page.shows("topic-readers", "consumer 7")
    assert page.listed() == []
    page.log_in(cluster.url(0), "read_streams")
    page.shows("topics", "shop/payments")
    page.shows("consumers", "consumer 7")
    page.shows("summary", "all nodes serve")
    page.shoot_both(out / "developer")
    page.log_in(cluster.url(0), "poll_messages")
    page.shows("sizes", "No topics")
    page.shows("readers", "needs the right read_servers")
    page.choose(**{"open-stream": "shop", "open-topic": "payments"})
    page.click("#open button")
    page.lists(range(4199, 4179, -1))
    cluster.ask("DELETE", "/users/poll_messages")
    wait("the login of a deleted user to end", 30,
         lambda: "The login has ended" in page.text("refusal"))


def huge_offsets_with_a_gap(cluster, page):
    cluster.create("sparse")
    cluster.send("sparse", map(order, range(35)))
    Proxy.node = cluster.url(0)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        page.log_in(f"http://127.0.0.1:{proxy.server_port}")
        page.open("sparse")
        for oldest in (15, 0):
            page.lists(map(Proxy.shown, range(34, oldest - 1, -1)))
            page.click("#more-messages")
        page.shows("read", "no older ones")
        page.look(**{"from": "offset", "offset": str(Proxy.shown(28))})
        page.lists(map(Proxy.shown, range(28, 35)))
        page.log_in(cluster.url(0))
        proxy.shutdown()


def one_forwarded_port(cluster, page):
    class Forward(Proxy):
        node = cluster.url(0)

        def advertised(self, nodes):
            return [node | {"endpoints": {"http": closed.getsockname()[1]}} for node in nodes]

    proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Forward)
    with socket.socket() as closed, proxy:
        closed.bind(("127.0.0.1", 0))
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        page.log_in(f"http://127.0.0.1:{proxy.server_port}")
        page.shows("summary", "all nodes serve", 60)
        page.ask("POST", "/url", {"url": "about:blank"})
        proxy.shutdown()


def a_node_that_is_cut_off(cluster, page, out):
    page.shows("consumers", "consumer 7")
    for node in (1, 2):
        cluster.processes[node].send_signal(signal.SIGSTOP)
    page.shows("summary", "2 of 3 nodes do not answer", 40)
    page.shows("readers", "Unknown")
    page.shows("reasons", "The lag of consumers is unknown")
    assert page.cells("consumers") == []
    page.shoot_both(out / "cut-off")
    for node in (1, 2):
        cluster.processes[node].send_signal(signal.SIGCONT)
    page.shows("summary", "all nodes serve", 60)
    page.shows("consumers", "consumer 7")


def check_console(page):
    """Refused requests are logged too; anything else is a fault of a script or of the policy."""
    entries = page.ask("POST", "/se/log", {"type": "browser"})
    faults = [entry for entry in entries if entry["source"] != "network"]
    assert not faults, faults


def run(cluster, page, out):
    for node in range(3):
        wait(f"node {node} to be ready", 60, lambda node=node: cluster.ready(node))
    fill(cluster)
    page.width(DESKTOP)
    one_forwarded_port(cluster, page)
    page.log_in(cluster.url(0))
    lag_is_trouble(cluster, page, out)
    a_topic_opens(cluster, page, out)
    payloads_stay_text(cluster, page, out)
    time_and_live(cluster, page)
    the_login_lasts(page)
    slow_answers(cluster, page, out)
    few_rights(cluster, page, out)
    huge_offsets_with_a_gap(cluster, page)
    a_node_that_is_cut_off(cluster, page, out)
    check_console(page)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--biplane", default="target/release/biplane", type=pathlib.Path)
    parser.add_argument("--out", default="page-pictures", type=pathlib.Path)
    parser.add_argument("--chromium", default=shutil.which("chromium") or "chromium")
    parser.add_argument("--chromedriver", default=shutil.which("chromedriver") or "chromedriver")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = Cluster(options.biplane.resolve(), folder)
        stack.callback(cluster.stop)
        page = Page(folder, options.chromium, options.chromedriver)
        stack.callback(page.close)
        try:
            run(cluster, page, options.out)
        except BaseException:
            page.shoot(options.out / "failed.png")
            check_console(page)
            raise
    print("the page answers a developer")


if __name__ == "__main__":
    main()
