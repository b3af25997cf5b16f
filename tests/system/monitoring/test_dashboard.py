# SPDX-License-Identifier: Apache-2.0
"""The page in Chromium. Its pictures are left in `.run/page`."""

import re
from datetime import UTC, datetime

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright
from support.cache_disks import DISK_WAIT, Lake, fill, state_of
from support.harness import FULL, ROOT, until
from support.named_keys import allow, client, get, give, pair_of
from support.overviews import api, own, write_past
from support.stores import mount

pytestmark = FULL
expect.set_options(timeout=20_000)


@pytest.fixture
def page():
    with sync_playwright() as driver:
        page, errors = driver.chromium.launch(executable_path="/usr/bin/chromium").new_page(timezone_id="Europe/Berlin"), []
        page.on("pageerror", lambda it: errors.append(it))
        page.on("console", lambda it: "Content Security" in it.text and errors.append(it.text))
        yield page
        assert not errors


def is_readable(page, name):
    for width, scheme in [(360, "dark"), (1200, "light")]:
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme)
        page.evaluate("scrollTo(0, 0)")
        page.screenshot(path=ROOT / f".run/page/{name}-{width}.png", full_page=True, caret="initial")
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        found = Axe().run(page)
        assert not found.violations_count, found.generate_report()


def test_the_five_questions_have_their_answers(page, make_larder, origin, bucket, disk):
    larder = make_larder({}, config=mount(f"s3://{bucket}", writable=True, price_per_gib=0.02), capacity="200MiB")
    write_past(larder)
    larder.start()
    odd = "<b>'ü' & (+)/a"
    larder.s3.put_object(Bucket="lake", Key=odd, Body=b"12345")
    assert get(larder.s3, odd) == b"12345"
    larder.cli("snapshot", "create", "lake", "monday", "--no-keep")
    has = lambda place, text: expect(page.locator(place).first).to_contain_text(text)
    page.goto(larder.http)
    has("h1", "All is well")
    has("#bill", "48.00")
    has("#bill", "The hit ratio fell from 87 % to 59 % since")
    has("#misses", "in the last day")
    is_readable(page, "public")
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    for text in [larder.access, "wrong\n"]:
        page.keyboard.press("Tab")
        page.keyboard.type(text)
    has("#key-error", "invalid signature")
    with page.expect_request("**/snapshots*") as signed:
        page.keyboard.type(larder.secret + "\n")
    assert larder.secret not in str(signed.value.all_headers())
    has("#top tbody tr", "/lake/logs/")
    has("#top", odd[:-1])
    has("#snapshots", "monday")
    page.get_by_label("Path").fill(f"/lake/{odd}")
    for verb, answer in [("Free", "freed"), ("Load", "started loading this path"), ("Explain", "of 5 B")]:
        page.get_by_role("button", name=verb, exact=True).click()
        has("#explained", answer)
        if verb == "Load":
            larder.cli("jobs", page.locator("#explained").inner_text().split()[1], "--follow")
    assert page.locator("b").count() == 0
    assert get(larder.s3, odd) == b"12345"
    page.get_by_label("Path").fill(f"/lake/{odd[:-2]}")
    page.get_by_role("button", name="Free").click()
    has("#explained", "512 B freed")

    lake, cache = Lake(origin, bucket, larder), disk.path / "cache"
    larder.cli("cache", "add", f"{cache}:48MiB")
    fill(lake, larder, cache)
    disk.cut()
    until(lambda: lake.read_new(2) or state_of(larder, cache)["state"] == "faulty", **DISK_WAIT)
    larder.cli("sync", "/lake", f"file://{larder.directory}/copy", "--bwlimit", "64KiB", "--detach")
    has("h1", f"Disk {cache} of this node has failed")
    page.get_by_role("row", name="sync /lake").get_by_role("button", name="Pause").click()
    has("#jobs", "paused")
    is_readable(page, "owner")
    page.get_by_label("In the last").select_option(label="month")
    has("#top tbody tr", "/lake/sales/")
    has("#misses", "in the last month")
    page.get_by_text("Clear the key").click()
    has("h1", "Disk 2 of this node has failed")
    assert "/lake/" not in page.locator("main").inner_text()
    larder.kill()
    has("h1", "Larder is not responding")


def test_teams_and_pending_writes_come_before_the_graphs(page, larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="<b>v/a", Body=bytes(2_048))
    give(larder, "vision", [allow("*", "lake/<b>v/*")], "--share", "1MiB")
    larder.cli("load", "/lake/<b>v", "--pin")
    assert get(client(larder, {**own(larder), "SecretAccessKey": "wrong"}), "a") == "SignatureDoesNotMatch"
    told = api(larder, "overview", own(larder))
    told["teams"]["-"]["reads"] = 7
    [node] = told["nodes"]
    pending = {"files": 101, "bytes": 1 << 20, "since": told["now"], "failing_files": 2, "kept_files": 1, "kept_bytes": 5}
    told["nodes"] += [
        {**node, "address": "away", "figures": None, "pending_writes": None},
        {**node, "address": "new", "stuck_files": 3, "pending_writes": None},
        {**node, "address": "<b>writer", "pending_writes": pending},
    ]
    sign_in(page, larder)
    expect(page.locator("#datasets")).to_contain_text("/lake/<b>v/")
    first = ["Datasets", "Teams", "Pending writes", "Bill", "Hits"]
    assert [it.partition(" in the last")[0] for it in page.locator("h2").all_inner_texts()[:5]] == first
    expect(page.locator("#teams tbody tr")).to_contain_text(["vision0 Bof 1 MiB2 KiB/lake/<b>v/"])
    expect(page.locator("#writes")).to_contain_text("Every written file is in its store")
    page.route("**/overview*", lambda it: it.fulfill(json=told))
    expect(page.locator("#writes tbody tr")).to_have_text([
        re.compile(r"<b>writer101 files, 1\sMiBwaiting since .*at least 2 files1 file, 5\sB"),
        re.compile(r"newunknown.*is starting3 files failing or set aside"),
        "awayunknownthe node is not responding",
    ])
    expect(page.locator("#teams")).to_contain_text("Reads without a key: 7.")
    expect(page.locator("#teams tbody th")).to_have_text(["vision"])
    assert page.locator("b").count() == page.get_by_text("-", exact=True).count() == 0
    is_readable(page, "teams")


def sign_in(page, larder):
    page.goto(larder.http)
    page.get_by_label("Access key").fill(larder.access)
    page.get_by_label("Secret key").fill(larder.secret)
    page.get_by_role("button", name="Show names").click()


def test_pins_are_released_only_after_a_question(page, larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="vision/a", Body=bytes(2_048))
    larder.cli("load", "/lake/vision", "--pin")
    sign_in(page, larder)
    page.get_by_label("Path").fill("/lake")
    page.get_by_role("button", name="Free").click()
    expect(page.locator("#explained")).to_contain_text("has pinned files: /lake/vision")
    page.once("dialog", lambda it: it.dismiss())
    page.get_by_role("button", name="Unpin").click()
    expect(page.locator("#explained")).to_be_empty()
    assert "/lake/vision" in larder.cli("pins").stdout
    page.once("dialog", lambda it: it.accept())
    page.get_by_role("button", name="Unpin").click()
    expect(page.locator("#explained")).to_contain_text("freed")
    expect(page.locator("#datasets td[data-head=Pinned]")).to_have_text(["no"])
    assert not larder.cli("pins").stdout


def test_a_late_reply_shows_nothing_after_the_key_is_cleared(page, larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="vision/a", Body=b"1")
    larder.cli("load", "/lake/vision")
    held = []
    page.route("**/dataset?*", lambda it: held.append(it))
    sign_in(page, larder)
    until(lambda: page.title() and held)
    page.get_by_label("Path").fill("/lake/vision")
    page.get_by_text("Clear the key").click()
    with page.expect_request_finished(lambda it: "/dataset?" in it.url):
        held[0].continue_()
    # The page has handled that reply by the time of its next refresh.
    with page.expect_response("**/overview*"):
        pass
    assert "vision" not in page.content() and not page.locator("#path").input_value()


def test_a_mistyped_path_is_not_shown_as_a_failure(page, larder):
    assert larder.cli("load", "/lake/typo", check=False).returncode == 3
    assert larder.cli("load", "/lake/typo", "--as", "nobody", check=False).returncode == 2
    page.goto(larder.http)
    expect(page.locator("h1")).to_have_text("All is well.")
    expect(page.locator("#jobs td[data-head=State]")).to_have_text(["no files found"])


def test_of_a_hundred_nodes_the_sick_one_comes_first(page, larder):
    """The answer of one node, repeated."""
    told = api(larder, "overview")
    told["nodes"] = [{**told["nodes"][0], "address": f"10.0.0.{at}:9712", "share": 10} for at in range(100)]
    told["nodes"][77].update(state="away", away_since=told["now"], figures=None, disks=[])
    page.route("**/overview*", lambda it: it.fulfill(json=told))
    page.goto(larder.http)
    expect(page.locator("#nodes tbody tr").first).to_contain_text("10.0.0.77:9712away since")
    assert page.locator("#nodes").bounding_box()["height"] < 600
    is_readable(page, "hundred")


def test_the_url_holds_the_period_and_the_node(page, make_cluster, origin, bucket):
    first, second = make_cluster(2).nodes
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"12345")
    assert [get(it.s3, "a") for it in (first, second, second)] == [b"12345"] * 3
    other = api(first, "overview")["nodes"][1]
    until(lambda: api(first, "overview")["total"]["reads"] == 3)

    def shows(period, reads, node):
        expect(page.locator("#misses")).to_contain_text(f"in the last {period}")
        expect(page.locator("#period :checked")).to_have_text(period)
        expect(page.locator("#bill")).to_contain_text(f"of {reads} reads")
        expect(page.locator("#node")).to_have_value(node)

    page.goto(f"{first.http}/?period=constructor")
    shows("day", 3, "")
    page.get_by_label("Access key").fill(first.access)
    page.get_by_label("Secret key").fill(first.secret)
    page.get_by_role("button", name="Show names").click()
    page.get_by_label("In the last").select_option(label="5 minutes")
    page.get_by_role("link", name=other["address"]).click()
    shows("5 minutes", 2, other["id"])
    expect(page.locator("#top")).to_contain_text("/lake/")
    assert page.url == f"{first.http}/?period=5m&node={other['id']}"
    is_readable(page, "node")
    page.reload()
    shows("5 minutes", 2, other["id"])
    page.go_back()
    shows("5 minutes", 3, "")
    page.go_back()
    shows("day", 3, "")
    page.goto(f"{second.http}/?period=1h&node={other['address']}")
    shows("hour", 2, other["id"])
    page.goto(f"{first.http}/?period=1h&node=<b>gone")
    expect(page.locator("#view-error")).to_contain_text("not a member")
    shows("hour", 3, "")


def test_graphs_have_gaps_local_times_and_tooltips(page, larder):
    """A made-up day, on which the clocks in Berlin go back at 01:00 UTC."""
    told, start = api(larder, "overview"), int(datetime(2025, 10, 25, 12, tzinfo=UTC).timestamp() * 1000)
    latency = {"s3": {"requests": 600, "p50": 0.00025, "p90": 0.012, "p99": 60}}
    gap = {"nodes": 0, "bytes_per_second": {}, "requests_per_second": {}, "errors_per_second": {}, "latency": {}, "read_latency": {}}
    busy = {**gap, "nodes": 1, "bytes_per_second": {"cache": 3 << 20}, "latency": latency}
    points = [{**(gap if 100 <= at < 110 and at != 105 else busy), "at": start + at * 600_000} for at in range(145)]
    told["timeline"].update(points=points, total={"bytes": {"cache": 1 << 30}, "errors": {}, "latency": latency, "read_latency": {}})
    told["nodes"].append({**told["nodes"][0], "id": "away", "address": "<b>away</b>", "figures": None, "activity": None})
    page.route("**/overview*", lambda it: it.fulfill(json=told))
    page.goto(larder.http)
    expect(page.locator("#missing")).to_contain_text("<b>away</b>: no response")
    expect(page.get_by_label("Errors. No errors")).to_be_visible()
    plot, tooltip = page.get_by_label("Throughput by source"), page.locator("#tooltip")
    values = ["0 B/s", "1 MiB/s", "2 MiB/s", "3 MiB/s"]
    expect(plot.locator(".axes text")).to_have_text([*values, "18:00", "26 Oct", "06:00", "12:00"])
    assert plot.locator(".line path").get_attribute("d").count("M") == 3 and plot.locator("circle").count() == 1
    plot.press("Home")
    expect(tooltip).to_contain_text(re.compile(r"25 Oct, 14:00.*14:10Cache 3\sMiB/s"))
    for _ in range(10):
        plot.press("PageDown")
    with page.expect_response("**/overview*"):
        expect(tooltip).to_contain_text("Cache –Nothing was recorded")
    plot.press("ArrowLeft")
    expect(tooltip).to_contain_text(re.compile(r"26 Oct, 05:30.*Cache 3\sMiB/s"))
    plot.press("Escape")
    expect(tooltip).to_be_empty()
    page.get_by_label("S3 requests").hover()
    expect(tooltip).to_contain_text("p50 250 µsp90 12 msp99 ≥ 60 sRequests: 600")
    assert page.locator("b").count() == 0
    is_readable(page, "graphs")


def test_a_figure_says_what_it_lacks_and_whose_it_is(page, larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="vision/a", Body=bytes(2_048))
    team = pair_of(larder.cli("--json", "keys", "add", "vision", "--read", "/lake/vision", "--share", "1MiB"))
    larder.cli("load", "/lake/vision", "--pin", "--as", "vision")
    told = api(larder, "overview", team)
    [node] = told["nodes"]
    told["nodes"] += [{**node, "id": "2", "address": "silent", "figures": None, "pending_writes": None}]
    page.route("**/overview*", lambda it: it.fulfill(json=told))
    page.goto(larder.http)
    page.get_by_label("Access key").fill(team["AccessKeyId"])
    page.get_by_label("Secret key").fill(team["SecretAccessKey"])
    page.get_by_role("button", name="Show names").click()
    expect(page.locator("#datasets")).to_contain_text(re.compile("for vision until released.*Measured "))
    expect(page.locator("#bill")).to_contain_text("the bill of all teams")
    for section in ("teams", "bill", "hits", "mounts", "top"):
        expect(page.locator(f"#{section}")).to_contain_text("lack silent")
    assert not page.locator("#snapshots .bad").count()
    told["node"] = node["id"]
    expect(page.locator("#writes")).to_have_text("None on this node.Files may be pending on silent.")
    expect(page.locator("#teams")).to_contain_text(re.compile(r"on this node; the share is 1\sMiB in the cluster"))
    expect(page.locator("#bill")).not_to_contain_text("lack")


def test_files_are_browsed_by_keyboard_and_downloaded(page, larder, origin, bucket):
    odd = "<img src=x onerror=alert(1)> ü+&.html"
    for key in [f"set/{odd}", *(f"set/{it:03}" for it in range(105)), *(f"d{it:02}/a" for it in range(13))]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"<script>document.title = 'ran'</script>", ContentType="text/html")
    for number in range(13):
        larder.cli("load", f"/lake/d{number:02}", "--pin")
    sign_in(page, larder)
    expect(page.locator("#datasets tbody tr")).to_have_count(13)
    page.get_by_role("button", name="Measure /lake/d12/").click()
    expect(page.locator("#datasets button")).to_have_count(0)

    page.get_by_role("navigation").get_by_role("link", name="Files").click()
    expect(page.locator("#files-section")).to_be_in_viewport()
    for name in ("lake/", "set/"):
        page.locator("#files tbody").get_by_role("link", name=name, exact=True).press("Enter")
    rows = page.locator("#files tbody tr")
    expect(rows).to_have_count(100)
    expect(page.locator("#breadcrumbs")).to_be_focused()
    page.get_by_role("button", name="Show more").press("Enter")
    expect(rows).to_have_count(106)
    with page.expect_download() as started:
        page.get_by_role("button", name=f"Download {odd}").click()
    assert started.value.path().read_bytes().startswith(b"<script>") and page.title() == "Larder" and not page.locator("img").count()
    jobs = len(larder.cli("--json", "jobs").stdout.splitlines())
    page.get_by_role("button", name="Load", exact=True).dblclick()
    expect(page.locator("#explained")).to_contain_text("started loading")
    assert len(larder.cli("--json", "jobs").stdout.splitlines()) == jobs + 1

    page.get_by_label("Path").fill(f"s3://{bucket}/d03/a")
    page.get_by_label("Path").press("Enter")
    expect(rows).to_have_text([re.compile(r"a39\sB.*100\s%until released")])
    is_readable(page, "files")
    page.get_by_label("Path").fill("/lake/typo")
    page.get_by_label("Path").press("Enter")
    expect(page.locator("#files")).to_contain_text("/lake/typo does not exist")
