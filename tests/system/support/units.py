# SPDX-License-Identifier: Apache-2.0
"""The rights that a packaged systemd unit gives to its server."""

import configparser

from support.harness import ROOT


def service(name):
    """The `[Service]` section of a unit."""
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.read(ROOT / f"packaging/systemd/{name}.service")
    return unit["Service"]


def with_rights_of(section, user=None, without=None):
    """A prefix that runs a command as that service, optionally as another user or without one capability."""

    def capabilities(setting):
        names = [it for it in section.get(setting, "").split() if it != without]
        return ",+".join(["-all", *(it.lower().removeprefix("cap_") for it in names)])

    user = user or section["User"]
    ambient = capabilities("AmbientCapabilities")
    return ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "--no-new-privs",
            f"--bounding-set={capabilities('CapabilityBoundingSet')}", f"--inh-caps={ambient}", f"--ambient-caps={ambient}",
            "env", *section.get("Environment", "").split()]
