"""The checks of the rule that keeps pods on separate hosts."""

import re

from control_plane import Json, expect, wait
from release import Release, chart_of

# The last chart that only preferred separate hosts.
PREFERRING_RELEASE = "630f348e"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
ADVICE = "Set separateHosts=required"


def affinity_of(release: Release) -> Json:
    pod = release.get("statefulsets/biplane", "apps")["spec"]["template"]["spec"]
    affinity: Json = pod["affinity"]
    return affinity


def expect_rule(release: Release, rule: str, when: str) -> None:
    labels = release.get("statefulsets/biplane", "apps")["spec"]["selector"]
    term = {"topologyKey": "kubernetes.io/hostname", "labelSelector": labels}
    terms = [term if rule == REQUIRED else {"weight": 100, "podAffinityTerm": term}]
    found = affinity_of(release)["podAntiAffinity"]
    expect(found == {rule: terms}, f"{when}, the rule is {found}")


def bind_pods(release: Release, hosts: list[str]) -> None:
    """Gives each pod its host, and starts no node."""
    wait("the pods", lambda: len(release.get("pods")["items"]) == len(hosts))
    for index, host in enumerate(hosts):
        binding = {"metadata": {"name": f"biplane-{index}"}, "target": {"name": host}}
        release.plane.call(release.path(f"pods/biplane-{index}/binding"), "POST", binding)


def remove_pods(release: Release) -> None:
    for pod in release.get("pods")["items"]:
        path = release.path(f"pods/{pod['metadata']['name']}")
        release.plane.call(path, "DELETE", {"gracePeriodSeconds": 0})


def orphan_pods(release: Release) -> None:
    """As the steps that enlarge the volumes do."""
    path = release.path("statefulsets/biplane", "apps")
    release.plane.call(path, "DELETE", {"propagationPolicy": "Orphan"})
    wait("the end of the StatefulSet", lambda: not release.plane.call(path))


def new_hosts(release: Release) -> None:
    """A new release requires separate hosts for as long as its volumes exist."""
    expect("need 3 hosts" in release.install(), "the notes do not name the requirement")
    expect_rule(release, REQUIRED, "after an install")
    for values in ["--reuse-values", "--reset-then-reuse-values"]:
        expect(ADVICE not in release.upgrade(values=values), "the notes advise what is set")
        expect_rule(release, REQUIRED, f"after an upgrade with {values}")
    orphan_pods(release)
    release.upgrade("persistence.size=50Gi")
    expect_rule(release, REQUIRED, "with larger volumes")
    release.uninstall()
    release.install()
    expect_rule(release, REQUIRED, "after an install over its volumes")

    release.uninstall()
    release.install("separateHosts=preferred")
    expect_rule(release, PREFERRED, "on a test cluster")
    release.upgrade("separateHosts=")
    expect_rule(release, PREFERRED, "after the value is cleared")
    wait("the last volume", lambda: release.get("persistentvolumeclaims/data-biplane-2"))
    release.uninstall()
    for index in range(3):
        release.delete(f"persistentvolumeclaims/data-biplane-{index}")
    release.install()
    expect_rule(release, REQUIRED, "with new volumes")


def shared_host(release: Release) -> None:
    """An old release gets the requirement only on request, and once its pods are apart."""
    release.install(chart=chart_of(release, PREFERRING_RELEASE))
    bind_pods(release, ["a", "b", "a"])
    for values in ["--reuse-values", "--reset-then-reuse-values"]:
        for number in (1, 2):
            expect(ADVICE in release.upgrade(values=values), "the notes give no advice")
            expect_rule(release, PREFERRED, f"after upgrade {number} with {values}")
        release.helm("rollback", "biplane", "1")
    shared = "biplane-0 and biplane-2 share the host a"
    release.refuses(shared, release.upgrade, "separateHosts=required")
    orphan_pods(release)
    release.upgrade()
    expect_rule(release, PREFERRED, "after an upgrade without the StatefulSet")

    orphan_pods(release)
    remove_pods(release)
    release.uninstall()
    release.install()
    expect_rule(release, PREFERRED, "after an install over old volumes")

    bind_pods(release, ["a", "b", "c"])
    release.upgrade("separateHosts=required")
    expect_rule(release, REQUIRED, "on request")
    release.upgrade("separateHosts=")
    expect_rule(release, REQUIRED, "after the value is cleared")
    release.helm("rollback", "biplane", "1")
    release.upgrade()
    expect_rule(release, PREFERRED, "after a rollback and an upgrade")


def rendered_hosts(release: Release) -> None:
    """A render without the cluster may be an upgrade, so it needs the value."""
    release.refuses("so choose", release.template)
    for value, rule in [("preferred", PREFERRED), ("required", REQUIRED)]:
        found = re.findall(r"\w+DuringScheduling\w+", release.template(f"separateHosts={value}"))
        expect(found == [rule], f"separateHosts={value} renders {found}")


def own_affinity(release: Release) -> None:
    """The pods get the value `affinity`, whose podAntiAffinity replaces the chart's."""
    expression = f"affinity.nodeAffinity.{REQUIRED}.nodeSelectorTerms[0].matchExpressions[0]"
    release.install(f"{expression}.key=pool,{expression}.operator=Exists")
    pool = {"matchExpressions": [{"key": "pool", "operator": "Exists"}]}
    nodes = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [pool]}}}
    expect(nodes.items() <= affinity_of(release).items(), "the nodeAffinity is lost")
    expect_rule(release, REQUIRED, "beside a nodeAffinity")

    release.upgrade(f"affinity.podAntiAffinity.{REQUIRED}[0].topologyKey=zone")
    own = nodes | {"podAntiAffinity": {REQUIRED: [{"topologyKey": "zone"}]}}
    expect(affinity_of(release) == own, f"the affinity is {affinity_of(release)}")
    release.refuses("excludes separateHosts", release.upgrade, "separateHosts=required")
