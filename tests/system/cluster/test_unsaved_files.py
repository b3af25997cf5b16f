# SPDX-License-Identifier: Apache-2.0
"""A file that is open for writing on one node, as the mounts of the others see it."""

import errno
import fcntl
import os
import signal
import subprocess
import sys
from io import FileIO

import pytest
from support.harness import until
from support.proxied_lake import error_of
from support.queuing_lake import sync


@pytest.fixture
def nodes(make_cluster):
    return make_cluster(2, mounted=True, writable=["lake"]).nodes


@pytest.fixture
def lakes(nodes):
    return [it.fuse / "lake" for it in nodes]


def test_a_new_file_exists_on_other_nodes_from_its_creation(lakes, stored):
    (lakes[0] / "d").mkdir()
    here, there = (it / "d/f" for it in lakes)
    assert not there.exists()
    data = os.urandom(3 << 20)
    with FileIO(os.open(here, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o640), "w") as file:
        assert (there.stat().st_size, there.stat().st_mode) == (0, 0o100640)
        file.write(data)
        assert os.listdir(there.parent) == ["f"] and there.read_bytes() == data
        with pytest.raises(OSError, match=os.strerror(errno.ENOTEMPTY)):
            there.parent.rmdir()
        assert stored("d/f") == {}
        inode = there.stat().st_ino
    assert (there.stat().st_ino, there.read_bytes()) == (inode, data)


@pytest.mark.parametrize(("before", "mode"), [(None, "w"), (None, "a"), (b"", "w"), (b"old\n", "w"), (b"old\n", "a"), (b"old\n", "r+")])
def test_tail_prints_each_line_of_a_running_job_once(lakes, stored, tmp_path, before, mode):
    if before is not None:
        (lakes[1] / "out").write_bytes(before), (lakes[1] / "out").read_bytes()
    with FileIO(lakes[0] / "out", mode) as out, open(tmp_path / "seen", "wb") as seen:
        out.seek(0, os.SEEK_END), out.write(b"begin\n")
        until(lambda: (lakes[1] / "out").read_bytes().endswith(b"begin\n"))
        with subprocess.Popen(["tail", "-n+1", "-s0.1", "-F", lakes[1] / "out"], stdout=seen, stderr=seen) as tail:
            try:
                for step in os.fstat, os.fsync, os.fstat:
                    out.write(b"line\n"), step(out.fileno())
                    until(lambda: (tmp_path / "seen").stat().st_size >= out.tell())
                out.write(b"end\n"), out.close()
                until(lambda: (tmp_path / "seen").read_bytes().endswith(b"end\n"))
            finally:
                tail.kill()
    assert (tmp_path / "seen").read_bytes() == stored("out")["out"]


def test_fsync_on_another_node_stores_an_open_file_or_fails(lakes, stored):
    (lakes[0] / "rewritten").write_bytes(b"old")
    with FileIO(lakes[0] / "new", "w") as new, FileIO(lakes[0] / "rewritten", "w") as rewritten:
        new.write(b"new"), rewritten.write(b"half")
        until(lambda: (lakes[1] / "rewritten").read_bytes() == b"half")
        assert [error_of(sync, lakes[1] / it) for it in ["new", "rewritten"]] == [None, "EIO"]
        assert stored("") == {"new": b"new", "rewritten": b"old"}
        new.write(b" and more")
    assert stored("") == {"new": b"new and more", "rewritten": b"half"}


def test_a_rewrite_that_another_node_reads_replaces_nothing_until_it_ends(lakes, stored):
    (lakes[0] / "f").write_bytes(b"the old file")
    program = ["sh", "-c", "exec >f; printf half; read _"]
    with FileIO(lakes[1] / "f") as earlier, subprocess.Popen(program, cwd=lakes[0], stdin=subprocess.PIPE) as writer:
        until(lambda: (lakes[1] / "f").read_bytes() == b"half")
        assert stored("f") == {"f": b"the old file"} and earlier.readall() == b"the old file"
        with FileIO(lakes[1] / "f") as later:
            writer.kill(), writer.wait()
            until(lambda: (lakes[1] / "f").read_bytes() == b"the old file")
            with pytest.raises(OSError, match=os.strerror(errno.ESTALE)):
                later.readall()


def test_a_node_reads_what_it_has_stored_during_another_nodes_rewrite(lakes, stored):
    (lakes[0] / "f").write_bytes(b"old")
    with FileIO(lakes[0] / "f", "w") as file:
        file.write(b"slow")
        until(lambda: (lakes[1] / "f").read_bytes() == b"slow")
        (lakes[1] / "f").chmod(0o600), (lakes[1] / "f").write_bytes(b"quick")
        assert (lakes[1] / "f").read_bytes() == stored("f")["f"] == b"quick"
    assert stored("f") == {"f": b"slow"}


def test_ranks_write_into_the_file_that_the_first_still_has_open(lakes, stored):
    with FileIO(lakes[0] / "f", "w") as first:
        first.write(b"head")
        with FileIO(lakes[1] / "f", "r+") as second:
            assert second.readall() == b"head"
            os.pwrite(second.fileno(), b"2222", 8)
        first.write(b"1111")
    assert stored("f") == {"f": b"head11112222"}


def test_a_new_file_of_another_node_can_be_renamed_linked_and_removed(lakes, stored):
    with FileIO(lakes[0] / "a", "w") as moved, FileIO(lakes[0] / "b", "w") as linked, FileIO(lakes[0] / "c", "w") as removed:
        moved.write(b"a"), linked.write(b"b"), removed.write(b"c")
        (lakes[1] / "a").rename(lakes[1] / "moved"), os.link(lakes[1] / "b", lakes[1] / "link"), (lakes[1] / "c").unlink()
        moved.write(b"a")
    assert stored("") == {"moved": b"aa", "b": b"b", "link": b"b"}


@pytest.mark.parametrize("is_new", [True, False], ids=["new", "truncated"])
@pytest.mark.parametrize("script", ["rm f; printf final > f", "printf final > t; mv t f"], ids=["rm", "mv"])
def test_a_writer_does_not_overwrite_the_file_that_has_replaced_its_own(lakes, stored, is_new, script):
    if not is_new:
        (lakes[0] / "f").write_bytes(b"old")
    program = [sys.executable, "-c", "import sys; f = open(sys.argv[1], 'wb', 0); f.write(b'draft'); input(); f.write(b'!'); f.close()"]
    with subprocess.Popen([*program, lakes[0] / "f"], stdin=subprocess.PIPE, stderr=subprocess.PIPE) as writer:
        until(lambda: (lakes[1] / "f").exists() and (lakes[1] / "f").read_bytes() == b"draft")
        subprocess.run(["sh", "-ec", script], cwd=lakes[1], check=True)
        assert os.strerror(errno.ESTALE).encode() in writer.communicate(b"\n")[1]
    assert stored("") == {"f": b"final"}


def write_beside(lakes, script):
    """Runs `script` on the second node, between the last write and the close of a writer on the first. Returns its errors."""
    steps = "f = open(sys.argv[1], 'wb', 0); f.write(b'head'); input(); f.write(b'er'); print(flush=True); input(); f.close()"
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", f"import sys; {steps}", lakes[0] / "f"], bufsize=0, **pipes) as writer:
        until(lambda: (lakes[1] / "f").exists() and (lakes[1] / "f").read_bytes() == b"head")
        subprocess.run(["sh", "-ec", ": >> f"], cwd=lakes[1], check=True)
        writer.stdin.write(b"\n"), writer.stdout.readline()
        subprocess.run(["sh", "-ec", script], cwd=lakes[1], check=True)
        return writer.communicate(b"\n")[1]


WRITE_AT_8 = "printf rank | dd of=f bs=8 seek=1 conv=notrunc status=none"


@pytest.mark.parametrize(("script", "expected"), [(WRITE_AT_8, b"header\0\0rank"), ("printf other > f", b"header")], ids=["edit", "overwrite"])
def test_the_creator_of_a_file_keeps_an_edit_of_another_node_and_wins_over_an_overwrite(lakes, stored, script, expected):
    assert write_beside(lakes, script) == b""
    assert stored("") == {"f": expected}


def test_a_truncated_file_does_not_silently_replace_an_edit_of_another_node(lakes, stored):
    (lakes[0] / "f").write_bytes(b"old data")
    assert os.strerror(errno.ESTALE).encode() in write_beside(lakes, WRITE_AT_8)
    assert stored("") == {"f": b"old datarank"}


@pytest.mark.parametrize(("script", "expected"), [
    (WRITE_AT_8, b"old datarank"),
    ("flock f sh -c 'printf line >> f'", b"old dataline"),
    ("rm f; set -C; printf final > f", b"final"),
    ("mv earlier f", b"earlier"),
    ("printf other > f", b"new"),
    ("chmod 600 f; touch f", b"new"),
], ids=["edit", "append", "create", "rename", "overwrite", "touch"])
def test_a_truncation_that_another_node_has_not_heard_of_spares_its_changes(lakes, stored, script, expected):
    (lakes[0] / "f").write_bytes(b"old data"), (lakes[0] / "earlier").write_bytes(b"earlier")
    program = [sys.executable, "-c", "import sys; f = open(sys.argv[1], 'wb', 0); f.write(b'new'); print(flush=True); input(); f.close()"]
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([*program, lakes[0] / "f"], **pipes) as writer:
        writer.stdout.readline()
        subprocess.run(["sh", "-ec", script], cwd=lakes[1], check=True)
        errors = writer.communicate(b"\n")[1]
    assert (stored("")["f"], os.strerror(errno.ESTALE).encode() in errors) == (expected, expected != b"new")


def test_what_is_written_under_a_lock_is_saved_by_its_holder_alone(lakes, stored):
    with FileIO(lakes[0] / "f", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX), file.write(b"half")
        with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
            (lakes[1] / "f").unlink()
        with FileIO(lakes[1] / "f") as reader:
            assert reader.readall() == b"half" and stored("f") == {}
            file.write(b" and the rest"), fcntl.flock(file, fcntl.LOCK_UN), fcntl.flock(reader, fcntl.LOCK_SH)
            assert os.pread(reader.fileno(), 99, 0) == b"half and the rest"


def test_a_reader_outlasts_the_restarts_and_the_departure_of_the_writers_node(nodes, lakes):
    program = ["sh", "-c", 'exec 3>"$0"; while read -r word; do printf "$word" >&3; echo; done', lakes[0] / "f"]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as writer:
        def write(word):
            writer.stdin.write(word + b"\n"), writer.stdout.readline()

        write(b"a")
        with subprocess.Popen(["sh", "-c", 'exec 3<"$0"; echo; while read _; do cat <&3; echo; done', lakes[1] / "f"],
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as reader:
            def read():
                reader.stdin.write(b"\n")
                return reader.stdout.readline().strip()

            assert reader.stdout.readline() == b"\n" and read() == b"a"
            for node in nodes:
                node.crash(), node.start(), write(b"b")
                assert until(read) == b"b"
            write(b"c"), writer.stdin.close(), writer.wait(), nodes[0].stop()
            assert until(read) == b"c"


def test_the_unsaved_files_of_a_frozen_node_fail_no_lookup(nodes, lakes):
    with FileIO(lakes[0] / "f", "w"):
        assert os.listdir(lakes[1]) == ["f"]
        nodes[0].process.send_signal(signal.SIGSTOP)
        try:
            # The threads of a process stop one by one.
            until(lambda: os.listdir(lakes[1]) == [] and not (lakes[1] / "f").exists())
        finally:
            nodes[0].process.send_signal(signal.SIGCONT)
        until((lakes[1] / "f").exists)


def test_an_appender_continues_a_log_that_was_truncated_before_its_last_save(lakes, stored):
    (lakes[0] / "log").write_bytes(b"old\n")
    with FileIO(lakes[0] / "log", "a") as log:
        log.write(b"rotated\n")
        with FileIO(lakes[1] / "log", "w") as truncated:
            truncated.write(b"new\n"), os.fsync(log.fileno()), log.write(b"kept\n")
    assert stored("") == {"log": b"new\nkept\n"}


def test_an_unsaved_append_does_not_hide_an_overwrite(lakes):
    (lakes[0] / "log").write_bytes(b"old\n")
    with FileIO(lakes[0] / "log", "a") as log:
        log.write(b"unsaved\n"), (lakes[1] / "log").write_bytes(b"new\n")
        assert (lakes[0] / "log").read_bytes().startswith(b"new\n")


@pytest.mark.parametrize("change", ["remove", "replace"])
def test_an_unsaved_append_does_not_hide_the_next_file_of_its_name(lakes, stored, change):
    here, there = (it / "log" for it in lakes)
    here.write_bytes(b"old\n")
    with FileIO(here, "a") as log:
        log.write(b"staged\n")
        if change == "remove":
            there.unlink()
        else:
            there.with_name("next").write_bytes(b"new\n"), there.with_name("next").rename(there)
        log.write(b"unsaved\n")
        with FileIO(here, "a") as later:
            later.write(b"later\n")
        with pytest.raises(OSError, match=os.strerror(errno.ESTALE)):
            log.close()
    assert here.read_bytes() == stored("")["log"] == (b"later\n" if change == "remove" else b"new\nlater\n")


def test_a_directory_with_an_unsaved_file_of_another_node_is_not_replaced(lakes, stored):
    (lakes[0] / "a").mkdir(), (lakes[0] / "b").mkdir(), (lakes[0] / "a/f").write_bytes(b"precious")
    with FileIO(lakes[1] / "b/f", "w"), pytest.raises(OSError, match=os.strerror(errno.ENOTEMPTY)):
        (lakes[0] / "a").rename(lakes[0] / "b")
    assert stored("a/f") == {"a/f": b"precious"}


@pytest.mark.parametrize("is_noticed", [True, False], ids=["noticed", "at_once"])
@pytest.mark.parametrize("before", [b"", b"old"], ids=["empty", "filled"])
def test_the_close_of_a_truncated_file_does_not_undo_its_removal(lakes, stored, before, is_noticed):
    (lakes[0] / "f").write_bytes(before)
    steps = "f = open(sys.argv[1], 'wb', 0); f.write(b'new'); print(flush=True); input(); f.write(b'!'); f.close()"
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", f"import sys; {steps}", lakes[0] / "f"], **pipes) as writer:
        writer.stdout.readline()
        until(lambda: not is_noticed or (lakes[1] / "f").read_bytes() == b"new")
        (lakes[1] / "f").unlink()
        assert [os.listdir(it) for it in lakes] == [[], []]
        assert os.strerror(errno.ESTALE).encode() in writer.communicate(b"\n")[1]
    assert stored("") == {}


def test_a_link_does_not_copy_the_old_content_of_a_file_that_is_being_rewritten(lakes, stored):
    (lakes[0] / "f").write_bytes(b"old")
    with FileIO(lakes[0] / "f", "w") as file:
        file.write(b"new")
        until(lambda: (lakes[1] / "f").read_bytes() == b"new")
        with pytest.raises(PermissionError):
            os.link(lakes[1] / "f", lakes[1] / "link")
    os.link(lakes[1] / "f", lakes[1] / "link")
    assert stored("") == {"f": b"new", "link": b"new"}
