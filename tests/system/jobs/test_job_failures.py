# SPDX-License-Identifier: Apache-2.0
"""Failed jobs and schedules show wherever an operator looks, and clear when they are mended."""

import json
import shutil

from support.harness import call, until
from support.overviews import api


def failures(larder):
    return json.loads(larder.cli("--json", "status").stdout)["job_failures"]


def gauges(larder):
    return larder.metric("larder_jobs_failed"), larder.metric("larder_schedules_failing")


def findings(larder):
    return [it["what"] for it in api(larder, "overview")["findings"]]


def test_a_job_with_a_failed_file_is_failed_until_a_retry_succeeds(larder, origin, bucket, tmp_path):
    for key in ("d/blocked", "d/fine"):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    (tmp_path / "to/blocked").mkdir(parents=True)
    (tmp_path / "to/blocked/in the way").touch()
    sync = ["sync", "/lake/d", f"file://{tmp_path}/to"]
    assert larder.cli(*sync, check=False).returncode == 1
    job = json.loads(larder.cli("--json", "jobs").stdout)
    assert (job["state"], job["outcome"]) == ("done", "failed")
    listed = larder.cli("jobs").stdout
    assert "  failed  " in listed and "  done  " not in listed
    assert [it["outcome"] for it in api(larder, "overview")["jobs"]] == ["failed"]
    larder.cli(*sync, "--exclude", "blocked")
    larder.stop()
    larder.start()
    assert f"1 file failed; see `larder jobs {job['id']}`" in larder.cli("status", "--verbose").stdout
    assert gauges(larder) == (1, 0) and findings(larder) == [f"Job {job['id']} has failures"]
    assert "/lake/d" not in call(f"{larder.http}/api/v1/status"), "paths are not for everybody"
    shutil.rmtree(tmp_path / "to/blocked")
    larder.cli("jobs", job["id"], "--retry-failed")
    assert (failures(larder), gauges(larder), findings(larder)) == ([], (0, 0), [])


def test_a_schedule_that_fails_shows_on_the_page_of_every_node(make_cluster, tmp_path):
    source, target = tmp_path / "from", tmp_path / "to"
    source.mkdir()
    target.symlink_to(source)
    cluster = make_cluster(1)
    cluster.more = f'[[sync]]\nfrom = "file://{source}"\nto = "file://{target}"\nevery = "1s"'
    other, node = cluster.nodes[0], cluster.add()
    until(lambda: failures(node))
    assert [it["id"] for it in failures(node)] == [None] and gauges(node) == (0, 1)
    assert "has failed to start" in node.cli("status").stdout
    assert "can't start its job" in findings(other)[0]

    source.rmdir()
    target.unlink()
    (target / "a").mkdir(parents=True)
    (target / "a/in the way").touch()
    causes = lambda: [it["why"] for it in failures(node)]
    until(lambda: causes() == ["the source is empty or missing"])
    source.mkdir()
    (source / "a").write_text("a")
    until(lambda: causes() == ["1 file failed"])
    assert gauges(node) == (0, 1) and findings(other)[0].startswith("Scheduled job")

    shutil.rmtree(target / "a")
    until(lambda: not failures(node))
    assert gauges(node) == (0, 0) and (target / "a").read_text() == "a"
    until(lambda: not findings(other))
