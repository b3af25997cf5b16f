# SPDX-License-Identifier: Apache-2.0
"""Restarts where the kernel cannot resend requests, as on most managed clusters."""

import concurrent.futures
import glob
import os
import subprocess
import threading
import time

import pytest
from support.harness import BINARIES, FULL, ROOT, WAIT_S
from support.relay import Relay

SCRIPT = """
cd /tmp; mkdir store mnt; seq 200000 >store/file; sum=$(md5sum <store/file)
export LARDER_STATE=/tmp/state
up() {
    larder up --mount lake=file:///tmp/store --writable lake --fuse /tmp/mnt --cache /tmp/cache:256MiB >>log 2>&1 &
    server=$!
    until larder status >/dev/null 2>&1; do sleep 1; done
}
work() {
    set -e; cd mnt/lake; exec 4>journal-$1; round=0
    until [ -e /tmp/stop ]; do
        [ "$(md5sum <file)" = "$sum" ]
        mkdir $1-$round; echo $round >$1-$round/a; mv $1-$round/a $1-$round/b; [ "$(cat $1-$round/b)" = $round ]
        echo $round >&4; round=$((round + 1))
    done
    exec 4>&-; sync journal-$1; [ "$(wc -l </tmp/store/journal-$1)" = $round ]; echo "worker $1 saw no error"
}
up; larder doctor | grep 'crash recovery'
(work a) & a=$!; (work b) & b=$!
for _ in 1 2 3 4 5; do sleep 2; larder restart; done
touch stop; wait $a $b
echo "adopted $(grep -c 'adopted the mount' log) times"

(cd mnt/lake; while ls >/dev/null; do :; done; echo "the reader got an error") & reader=$!
sleep 2; kill -STOP $server; sleep 1; kill -KILL $server; wait $server; up; wait $reader
[ "$(md5sum <mnt/lake/file)" = "$sum" ] && echo "mounted afresh"
grep 'WARN\\|ERROR' log
"""
# A direct map has the same kind of trigger as systemd's automount units.
AUTOFS = """
mkdir -p /etc /run /sbin /var /tmp/store; ln -s /run /var/run; mount -t tmpfs none /run; ln -s /proc/mounts /etc/mtab
ln -s /bin/larder /sbin/mount.larder; ln -s /bin/larder /sbin/umount.larder
cd /tmp; echo hello >store/file; echo 'automount: files' >/etc/nsswitch.conf
printf '/- /tmp/direct --timeout=2\\n/auto /tmp/indirect --timeout=2\\n' >master
echo '/data -fstype=larder :file:///tmp/store' >direct; echo 'data -fstype=larder :file:///tmp/store' >indirect
setsid /usr/sbin/automount -f /tmp/master &
for _ in $(seq 100); do [ "$(grep -c autofs /proc/mounts)" != 2 ] || break; sleep 1; done
for round in 1 2; do
    for path in /data /auto/data; do echo "round $round reads $(timeout 100 cat $path/file) in $path"; done
    for _ in $(seq 100); do ps | grep -q '[l]arder up' || { echo "round $round has ended"; break; }; sleep 1; done
done
cat /var/lib/larder-mounts/*/output.log
"""
MINIO = (ROOT / ".tools/bin/minio").resolve()
WITH_A_BUCKET = f"""
cd /tmp; mkdir -p minio/bucket
export LARDER_STATE=/tmp/state AWS_ACCESS_KEY_ID=larder-test AWS_SECRET_ACCESS_KEY=larder-test AWS_REGION=us-east-1
MINIO_ROOT_USER=larder-test MINIO_ROOT_PASSWORD=larder-test MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CI_CD=1 \\
    setsid sh -c '{MINIO} server --address 127.0.0.1:9000 minio >minio.log 2>&1 &'
for _ in $(seq 200); do wget -qO- http://127.0.0.1:9000/minio/health/cluster 2>/dev/null && break; sleep 1; done
"""
# Changes arrive over S3, as they would from another node.
CACHED_NAMES = WITH_A_BUCKET + """
mkdir mnt files; for name in file gone directory; do echo old >files/$name; done; echo newer >newer; seq 200000 >files/large
larder up --detach --mount lake=s3://bucket --endpoint http://127.0.0.1:9000 --writable lake --fuse /tmp/mnt \\
    --cache /tmp/b:64MiB
count() { wget -qO- http://127.0.0.1:9711/metrics | awk '/^larder_face_requests_total.*"'$1'"/ {n += $NF} END {print n + 0}'; }
larder cp -r ./files /lake; cd mnt/lake || exit; cat file gone directory; sleep 2; stat file gone directory >/dev/null
before=$(count lookup); stat $(yes file gone directory | head -n 50) >/dev/null
[ $(($(count lookup) - before)) -lt 10 ] && echo "names are cached"
larder cp file:///tmp/newer /lake/file; echo "the file has $(stat -c %s file) bytes: $(cat file)"
larder rm /lake/gone; [ -e gone ] || echo "the removal shows"
larder rm /lake/directory; larder cp file:///tmp/newer /lake/directory/child; sleep 10; echo "the child is $(cat directory/child)"
md5sum large; before=$(count read); md5sum large; [ $(count read) = $before ] && echo "the pages are kept"
echo -ne '\\0' | larder drop-names /tmp/mnt; md5sum large; [ $(count read) != $before ] && echo "the inode was dropped"
echo written >new; echo "the mount is still $(larder cat /lake/new)"
"""
GUARANTEES = WITH_A_BUCKET + """
echo "a secret of the cluster that is long enough" >key
for n in 1 2; do
    mkdir mnt$n; larder --state /tmp/state$n up --detach --mount lake=s3://bucket --endpoint http://127.0.0.1:9000 --shared lake \\
        --writable lake --fuse /tmp/mnt$n --cache /tmp/cache$n:64MiB --s3 127.0.0.1:0 --http 127.0.0.1:0 \\
        --cluster-key key --peer-listen 127.0.0.1:910$n --join 127.0.0.1:9101 >/dev/null
done
sleep 10; one=/tmp/mnt1/lake two=/tmp/mnt2/lake
stored() { larder --state /tmp/state2 cat /lake/$1; }
echo x >$one/lock; /usr/bin/flock $one/lock sh -c "/usr/bin/flock -n $two/lock true || echo a lock excludes the other node"
/usr/bin/flock -w 10 $two/lock echo "its release frees it"
for root in $one $two; do (for line in 1 2 3 4; do echo $root $line >>$root/log; done) & done; wait
echo "the log has $(stored log | sort -u | wc -l) lines"
echo good >$one/last; sh -c "exec >$one/last; echo half; kill -9 \\$\\$"; sleep 3; echo "a killed rewrite leaves $(stored last)"
echo job >$one/job; (mv $one/job $one/a && echo >>won) & (mv $two/job $two/b && echo >>won) & wait
echo "$(wc -l <won) node renames a file"
echo old >$one/name; sleep 2; cat $two/name; echo newer >$one/tmp; mv $one/tmp $one/name
echo "a replaced name has $(stat -c %s $two/name) bytes"
exec 3>$one/running; echo output >&3; sleep 3; echo "a running job shows its $(cat $two/running)"; exec 3>&-
"""
ON_LINUX_6_1 = pytest.mark.skipif(not (ROOT / ".tools/old-kernel/boot").exists(), reason="Linux 6.1 is not installed")


def output_on_linux_6_1(directory, script, *programs):
    (directory / "script").write_text(script)
    command = [ROOT / "tests/testbed/old_kernel.sh", directory, BINARIES / "larder", directory / "script", *programs]
    return subprocess.run(command, capture_output=True, text=True, errors="replace").stdout


@FULL
@ON_LINUX_6_1
@pytest.mark.timeout(1000)
def test_autofs_mounts_on_access_and_again_after_its_timeout(tmp_path):
    modules = glob.glob("/usr/lib/*/autofs/*.so")
    output = output_on_linux_6_1(tmp_path, AUTOFS, "/usr/sbin/automount", "/bin/mount", "/bin/umount", *modules)
    for number in (1, 2):
        for event in ["reads hello in /data", "reads hello in /auto/data", "has ended"]:
            assert f"round {number} {event}" in output, output


@FULL
@ON_LINUX_6_1
@pytest.mark.timeout(1000)
def test_on_linux_6_1_restarts_keep_the_mount_and_a_crash_hangs_nobody(tmp_path):
    output = output_on_linux_6_1(tmp_path, SCRIPT)
    for line in ["6.1.0", "no crash recovery", "worker a saw no error", "worker b saw no error", "adopted 5 times",
                 "the reader got an error", "mounted afresh"]:
        assert line in output, output


@FULL
@ON_LINUX_6_1
@pytest.mark.timeout(1000)
def test_linux_6_1_caches_names_and_shows_each_change(tmp_path):
    output = output_on_linux_6_1(tmp_path, CACHED_NAMES, MINIO)
    for line in ["names are cached", "the file has 6 bytes: newer", "the removal shows", "the child is newer", "the pages are kept",
                 "the inode was dropped", "the mount is still written"]:
        assert line in output, output


@FULL
@ON_LINUX_6_1
@pytest.mark.timeout(1000)
def test_two_nodes_on_linux_6_1_keep_the_guarantees_of_the_mount(tmp_path):
    output = output_on_linux_6_1(tmp_path, GUARANTEES, MINIO, "/usr/bin/flock")
    for line in ["a lock excludes the other node", "its release frees it", "the log has 8 lines", "a killed rewrite leaves good",
                 "1 node renames a file", "a replaced name has 6 bytes", "a running job shows its output"]:
        assert line in output, output


def test_a_restart_answers_a_slow_request_itself(minio, larder_on, tmp_path):
    """`setarch` makes the kernel report an old version."""
    bucket, arrived, requests = minio.bucket(), threading.Event(), []
    minio.s3.put_object(Bucket=bucket, Key="file", Body=bytes(16 << 20) + b"slow")

    def delay(request):
        if request.command == "GET" and request.key == "file":
            requests.append(request)
            arrived.set()
            time.sleep(4)

    with Relay(minio) as relay, concurrent.futures.ThreadPoolExecutor() as pool:
        larder = larder_on(relay, {"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt", prefix=["setarch", "--uname-2.6"])
        larder.start()
        with open(os.open(larder.fuse / "lake/file", os.O_DIRECT), "rb", 0) as file:
            relay.intercept = delay
            read = pool.submit(os.pread, file.fileno(), 4, 16 << 20)
            assert arrived.wait(WAIT_S)
            larder.cli("restart")
            assert read.result(WAIT_S) == b"slow" and len(requests) == 1
    assert "adopted the mount" in larder.log.read_text() and "resend" not in larder.log.read_text()
