# SPDX-License-Identifier: Apache-2.0
"""A shell on a machine of its own, as a reader of the manual has one."""

import itertools
import pathlib
import select
import subprocess
import sys

from support.harness import BINARIES, WAIT_S, clean_environment

COMMAND_S = 4 * WAIT_S
ROOT_MOUNTS = "/var/lib/larder-mounts"


class Terminal:
    """The machine has its own name, network, mounts and processes. Closing it ends all of those."""

    def __init__(self, name, network, directory, environment):
        """`directory` is shared by the machines, and has their file `hosts`."""
        self.directory = directory / name
        self.home = self.directory / "home"
        self.home.mkdir(parents=True)
        self.numbers = itertools.count()
        environment = clean_environment() | environment | {"HOME": str(self.home), "LC_ALL": "C.UTF-8", "TZ": "UTC"}
        environment["PATH"] = f"{BINARIES}:{pathlib.Path(sys.executable).parent}:{environment['PATH']}"
        machine = ["nsenter", f"--net=/run/netns/{network}", "unshare", "--uts", "--pid", "--mount-proc", "--kill-child"]
        self.shell = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *machine, "bash"],
            cwd=self.home, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )
        # The state directories of root's `larder mount` would outlast the test.
        own_state = f"mkdir -p {ROOT_MOUNTS} && mount -t tmpfs -o mode=700 tmpfs {ROOT_MOUNTS}"
        status, output = self.run(f"hostname {name} && mount --bind {directory}/hosts /etc/hosts && {own_state}")
        assert status == 0, output
        # The output is a file, for which `ls` prints no columns by itself.
        self.run('ls() { command ls -C "$@"; }')

    def run(self, command):
        """Returns the exit status, and what a terminal would show, with `~` for the home directory."""
        script = self.directory / f"command-{next(self.numbers)}"
        script.write_text(command + "\n")
        output = script.with_suffix(".output")
        print(f". {script} </dev/null >{output} 2>&1; echo $?", file=self.shell.stdin, flush=True)
        has_ended, _, _ = select.select([self.shell.stdout], [], [], COMMAND_S)
        assert has_ended, f"{command} does not end:\n{output.read_text()}"
        status = int(self.shell.stdout.readline())
        text = output.read_text().replace(str(self.home), "~")
        return status, text.replace(f"{script}: line 1", "bash")

    def close(self):
        self.shell.kill()
        self.shell.communicate()
