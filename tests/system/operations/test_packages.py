# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Packages, installed by dpkg and rpm where only the test sees them. Most tests run the commands
of the units with the user and the capabilities that they name; test_systemd.py runs systemd."""

import contextlib
import os

import pytest
from support.first_release import first  # noqa: F401
from support.harness import FULL, free_port, until
from support.hosts import Host
from support.named_keys import get
from support.packages import packages  # noqa: F401
from support.stores import mount
from support.units import service, with_rights_of

pytestmark = FULL


class Machine(Host):
    def start(self, larder, name, program="/usr/bin/larder"):
        unit = service(name)
        self.run(unit.get("ExecStartPre", "true").lstrip("-+"))
        user = with_rights_of(unit)
        larder.state, larder.s3_port, larder.http_port = self.root / "var/lib/larder", free_port(), free_port()
        ports = [f"--s3=127.0.0.1:{larder.s3_port}", f"--http=127.0.0.1:{larder.http_port}"]
        larder.command = lambda: [*self.enter, *user, program, *unit["ExecStart"].split()[1:], *ports]
        larder.environment["HOME"] = "/var/lib/larder"
        larder.start()


@pytest.fixture
def machine(tmp_path_factory):
    with contextlib.closing(Machine(tmp_path_factory.mktemp("layers"))) as made:
        yield made


def test_a_new_machine_serves_a_bucket(packages, machine, make_larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"hello")
    machine.run(f"dpkg --path-include='*' -i {packages}/*.deb; echo '{mount(f's3://{bucket}')}' >>/etc/larder/larder.toml")
    assert not list(machine.root.glob("etc/systemd/system/**/larder*"))
    assert (machine.root / "usr/share/man/man1/larder-top.1.gz").exists()
    assert machine.run("systemd-analyze verify --man=no larder.service larder-mount.service larder-keeper.service") == ""
    machine.run("systemd-analyze security --offline=yes --threshold=25 /usr/lib/systemd/system/larder.service")
    machine.start(larder := make_larder({}), "larder")
    assert get(larder.s3, "a") == b"hello" and machine.run("larder cat /lake/a") == "hello"
    assert "/etc/larder/larder.toml: no errors, 1 mount" in machine.run("larder config check")
    assert "lake: the store is reachable" in machine.run("larder doctor")
    assert "run this as the user who runs larder" in machine.run("! setpriv --reuid 4321 larder status")
    larder.stop()
    machine.start(larder, "larder-mount")
    assert machine.run("setpriv --reuid 4321 cat /mnt/larder/lake/a") == "hello"
    larder.stop()
    machine.run("dpkg --purge larder; test -s /var/lib/larder/credentials; test ! -e /usr/bin/larder; test ! -e /etc/larder/environment")


def test_two_commands_put_a_bucket_at_a_path(packages, machine, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"hello")
    machine.environment |= {"AWS_ENDPOINT_URL": origin.url, **origin.environment()}
    machine.run(f"dpkg -i {packages}/*.deb")
    assert machine.run(f"mount --mkdir -t larder s3://{bucket} /mnt/data; cat /mnt/data/a; umount /mnt/data") == "hello"


@pytest.mark.parametrize("install", ["dpkg -i *.deb", "rpm --dbpath /run/rpm --nodeps -U *.rpm"])
def test_over_the_first_release(install, first, packages, machine, make_larder, origin, bucket, proxy):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=(body := os.urandom(3 << 20)))
    config = mount(f"s3://{bucket}", freshness="immutable")
    machine.run(f"""useradd --system larder; install -d -o larder /var/lib/larder /etc/larder
        install {first} /usr/local/bin/larder; printf %s '{config}' >/etc/larder/larder.toml""")
    machine.start(larder := make_larder({}), "larder", "/usr/local/bin/larder")
    assert get(larder.s3, "a") == body
    assert "/usr/local/bin/larder shadows the packaged file" in machine.run(f"cd {packages}; {install}")
    access = larder.access
    larder.stop()
    machine.start(larder, "larder")
    proxy.reset()
    assert get(larder.s3, "a") == body and proxy.bytes() == 0 and larder.access == access
    assert machine.run("cat /etc/larder/larder.toml") == config


def test_copyright_changelog_and_log_rotation(packages, machine, make_larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"hello")
    config = mount(f"s3://{bucket}") + '[access_log]\nfile = "/var/log/larder/access.log"\n'
    machine.run(f"""dpkg --path-include='*' -i {packages}/*.deb; echo '{config}' >>/etc/larder/larder.toml
        install -d -m 750 -o larder -g larder /var/log/larder""")
    assert "Apache-2.0" in machine.run("cat /usr/share/doc/larder/copyright")
    assert machine.run("zcat /usr/share/doc/larder/changelog.gz | dpkg-parsechangelog -l- -S Source") == "larder\n"
    assert "/etc/logrotate.d/larder" in machine.run("dpkg-query -W -f '${Conffiles}' larder")
    machine.start(larder := make_larder({}), "larder")
    log = machine.root / "var/log/larder/access.log"
    for _ in range(2):
        assert get(larder.s3, "a") == b"hello"
        until(lambda: log.exists() and "REST.GET.OBJECT" in log.read_text())
        machine.run("logrotate --force /etc/logrotate.d/larder")
    assert "REST.GET.OBJECT" in machine.run("zcat /var/log/larder/access.log.2.gz")
