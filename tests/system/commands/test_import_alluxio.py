# SPDX-License-Identifier: Apache-2.0
"""`larder config import-alluxio`. Every complete configuration that it writes must pass `config check`."""

import configparser
import json
import random
import subprocess
import tomllib
from xml.etree import ElementTree

import pytest
from support.harness import BINARIES, FULL, ROOT, clean_environment

ROOT_UFS = "alluxio.master.mount.table.root.ufs"
OPTION = "alluxio.master.mount.table.root.option"
TIER = "alluxio.worker.tieredstore"
SYNC = "alluxio.user.file.metadata.sync.interval"
MINIMAL = f"{ROOT_UFS}=s3://lake\n"
MASKED = "s3a.accessKeyId=******, s3a.secretKey=******"

SITE = f"""\
# Zürich
alluxio.master.hostname=master-1
{ROOT_UFS}=s3a://lake/café/
{OPTION}.aws.accessKeyId=root-access
{OPTION}.aws.secretKey=root/SECRET+=
s3a.accessKeyId=site-access
s3a.secretKey=site-SECRET
alluxio.underfs.s3.endpoint=127.0.0.1:9000/
alluxio.underfs.s3.endpoint.region=eu-1
alluxio.underfs.s3.disable.dns.buckets=TRUE
fs.azure.account.key.acme.blob.core.windows.net=SECRETAA
{SYNC}=1min
{SYNC}=90sec
disks=/mnt
{TIER}.levels=2
{TIER}.level0.dirs.path=${{disks}}/a,${{disks}}/b/,/mnt/c
{TIER}.level0.dirs.quota=1.5GB,100g
{TIER}.level1.dirs.path=/hdd
{TIER}.level1.dirs.quota=2TB
{TIER}.level2.dirs.path=/unused
fs.swift.password=swift-SECRET
straySECRET==
"""


def entry(ufs, point, options="", read_only=False):
    kind = "local" if ufs.startswith("/") else "s3"
    flag = "" if read_only else "not "
    return (
        f"{ufs:<40}  on  {point:<12}  ({kind}, capacity=465.72GB, used=-1B(0%), "
        f"{flag}read-only, not shared, properties={{{options}}})\n"
    )


TABLE = (
    entry("s3a://lake/café", "/", "aws.secretKey=******, aws.accessKeyId=******")
    + entry("s3://logs/2024", "/data/Logs", f"{MASKED}, {SYNC}=0, x.y=a, b", read_only=True)
    + entry("s3://more", "/data-logs", "alluxio.underfs.s3.endpoint=https://127.0.0.1:9001")
    + entry("hdfs://127.0.0.1:8020/warehouse", "/wh")
    + entry("gs://acme/x", "/google", "fs.gcs.accessKeyId=hmac, fs.gcs.secretAccessKey=g-SECRET")
    + entry("wasbs://box@acme.blob.core.windows.net/p", "/azure")
    + entry("oss://ali/p", "/oss", "fs.oss.endpoint=127.0.0.1:9002")
    + entry("/srv/on (old)", "/a, b & ${c} on d")
)


def larder(*arguments, **options):
    return subprocess.run(
        [BINARIES / "larder", *arguments], capture_output=True, text=True, timeout=60,
        env=clean_environment(), check=False, **options,
    )


class Imported:
    def __init__(self, directory, site, table=None, *flags, code=0):
        directory.mkdir(exist_ok=True)
        for name, text in (("site", site), ("table", table or "")):
            (directory / name).write_bytes(text.encode() if isinstance(text, str) else text)
        self.out = directory / "out"
        mounts = [] if table is None else ["--mounts", "table"]
        done = larder("config", "import-alluxio", "site", *mounts, "-o", "out", *flags,
                      cwd=directory)
        self.stdout, self.stderr = done.stdout, done.stderr
        assert done.returncode == code, done.stderr
        assert "SECRET" not in done.stdout + done.stderr
        if code == 2:
            return
        checked = larder("config", "check", self.out / "larder.toml")
        assert checked.returncode == (2 if code else 0), checked.stderr
        text = (self.out / "larder.toml").read_text()
        assert "SECRET" not in text + (self.out / "larder-site.xml").read_text()
        self.config = tomllib.loads(text)
        self.mounts = {it["name"]: it for it in self.config.get("mount", [])}
        self.caches = [(it["path"], it.get("size")) for it in self.config.get("cache", [])]
        properties = ElementTree.parse(self.out / "larder-site.xml").getroot()
        self.hadoop = {it.findtext("name"): it.findtext("value") for it in properties}

    def files(self):
        return {it.name: it.read_bytes() for it in self.out.iterdir()}


def test_mounts_caches_and_hadoop_properties(tmp_path):
    imported = Imported(tmp_path, SITE, TABLE)
    mounts = imported.mounts
    assert mounts["/"] == {
        "name": "/", "uri": "s3://lake/café", "endpoint": "http://127.0.0.1:9000",
        "region": "eu-1", "addressing": "path", "writable": True, "freshness": "90s",
        "credentials_file": "larder-credentials", "profile": "root",
    }
    assert mounts["data-logs"]["endpoint"] == "https://127.0.0.1:9001"
    assert mounts["/data/Logs"]["freshness"] == "always"
    assert "writable" not in mounts["/data/Logs"]
    assert mounts["wh"]["uri"] == "hdfs://127.0.0.1:8020/warehouse"
    assert mounts["azure"]["uri"] == "abfss://box@acme.blob.core.windows.net/p"
    assert (mounts["oss"]["uri"], mounts["oss"]["addressing"]) == ("s3://ali/p", "virtual")
    assert mounts["/a, b & ${c} on d"]["uri"] == "file:///srv/on (old)"
    assert imported.caches == [
        ("/mnt/a/larder", "1536MiB"), ("/mnt/b/larder", "100GiB"), ("/mnt/c/larder", "100GiB"),
        ("/hdd/larder", "2TiB"),
    ]
    assert imported.hadoop["fs.alluxio.impl"] == "io.larder.hadoop.LarderFileSystem"
    assert {name: uris for name, uris in imported.hadoop.items() if name.startswith("fs.larder.mount.")} == {
        "fs.larder.mount.larder-root": "alluxio:///",
        "fs.larder.mount.wh": "hdfs://127.0.0.1:8020/warehouse",
        "fs.larder.mount.google": "gs://acme/x",
        "fs.larder.mount.azure": "wasbs://box@acme.blob.core.windows.net/p",
    }


@pytest.mark.parametrize(("site", "fuse"), [
    ("alluxio.fuse.mount.point=/mnt/a", {"mountpoint": "/mnt/a"}),
    ("alluxio.worker.fuse.mount.point=/mnt/b\nalluxio.worker.fuse.mount.options=direct_io, allow_other",
     {"mountpoint": "/mnt/b", "allow_other": True}),
    ("alluxio.fuse.mount.point=/mnt/a\nalluxio.fuse.mount.alluxio.path=/data", None),
    ("alluxio.fuse.mount.point=/mnt/a\nalluxio.fuse.mount.options=ro", None),
])
def test_the_fuse_mount_is_imported_unless_it_would_allow_more(tmp_path, site, fuse):
    imported = Imported(tmp_path, MINIMAL + site)
    assert imported.config.get("fuse") == fuse
    assert ("fuse.mount.point" in imported.stdout) == (fuse is None)


def test_secrets_go_to_private_files_and_the_rest_is_named(tmp_path):
    imported = Imported(tmp_path, SITE, TABLE, "--json")
    keys = configparser.ConfigParser()
    keys.read(imported.out / "larder-credentials")
    assert {name: tuple(keys[name].values()) for name in keys.sections()} == {
        "root": ("root-access", "root/SECRET+="),
        "data-logs": ("site-access", "site-SECRET"),
        "data-logs-2": ("REPLACE_ME", "REPLACE_ME"),
        "google": ("hmac", "g-SECRET"),
    }
    assert imported.files()["larder-credentials.azure"] == b"AccountName=acme;AccountKey=SECRETAA\n"
    assert {it.stat().st_mode & 0o777 for it in imported.out.glob("larder-cred*")} == {0o600}
    assert imported.stderr.count("REPLACE_ME") == 1
    skipped = json.loads(imported.stdout)["not_imported"]
    assert [(it["location"], it["property"]) for it in skipped] == [
        ("site:2", "alluxio.master.hostname"), ("site:12", SYNC),
        ("site:20", f"{TIER}.level2.dirs.path"), ("site:21", "fs.swift.password"),
        ("site:22", "(not shown)"), ("table:2", "x.y"),
    ]
    assert skipped[1]["reason"] == "site:13 overrides it"


def test_files_as_people_save_them(tmp_path):
    expected = Imported(tmp_path / "plain", SITE, TABLE).files()
    session = (
        "\x1b[32mme@host\x1b[0m:~$ alluxio fs mount\n"
        f"2024-01-02 03:04:05,678 INFO  Server - listening on /0.0.0.0:1\n{TABLE}{TABLE}$ "
    )
    typed = "".join(f"  {it.replace('=', ' : ', 1)} \t\n\n! a\\\n" for it in SITE.splitlines())
    pairs = [
        (SITE.replace("\n", end).encode(encoding), TABLE.replace("\n", end).encode(encoding))
        for end, encoding in [("\r\n", "utf-8-sig"), ("\r\n", "utf-16"), ("\r", "utf-8")]
    ]
    pairs += [
        (typed, session),
        (SITE.replace(",", ",\\\r\n    ").replace("é", "\\u00e9").replace("://", "\\://"),
         "\n".join(" ".join(line.split()) for line in TABLE.splitlines())),
    ]
    for number, (site, table) in enumerate(pairs):
        assert Imported(tmp_path / str(number), site, table).files() == expected, number


@pytest.mark.parametrize(("site", "caches"), [
    ("alluxio.worker.memory.size=16GB", [("/mnt/ramdisk/larder", "16GiB")]),
    (f"{TIER}.level0.dirs.path=/a,/a,/b\n{TIER}.level0.dirs.quota=1Gi,1024mb,0",
     [("/a/larder", "2GiB")]),
    ((f"alluxio.worker.block.store.type=PAGE\n{TIER}.level0.dirs.path=/a\n"
     "alluxio.worker.page.store.dirs=/p, /q\nalluxio.worker.page.store.sizes=1000000001,1t"),
     [("/p/larder", "1000000001B"), ("/q/larder", "1TiB")]),
    ("", []),
])
def test_cache_directories(tmp_path, site, caches):
    assert Imported(tmp_path, MINIMAL + site).caches == caches


def test_the_import_names_what_only_the_journal_holds(tmp_path):
    imported = Imported(tmp_path, "alluxio.proxy.web.port=39999", entry("s3://lake", "/"))
    assert all(it in imported.stderr for it in ("modes", "empty directories", "content types", "tags", "TTL"))
    assert "s3.listen" in imported.stdout


def test_an_empty_properties_file_gets_a_warning(tmp_path):
    assert "site has no properties" in Imported(tmp_path, "", entry("s3://lake", "/")).stderr


def test_root_flags_and_amazon_endpoints(tmp_path):
    site = (
        f"alluxio.master.mount.table.root.readonly=true\n{SYNC}=-1\ns3a.secretKey=${{SECRET}}\n"
        "alluxio.underfs.s3.endpoint=s3.eu-west-1.amazonaws.com\n"
    )
    encrypted = "alluxio.underfs.s3a.server.side.encryption.enabled=true"
    table = entry("s3://lake", "/") + entry("s3://sse", "/sse", encrypted)
    imported = Imported(tmp_path, site, table)
    root = imported.mounts["/"]
    assert "writable" not in root and "freshness" not in root
    assert (root["endpoint"], root["region"]) == ("https://s3.eu-west-1.amazonaws.com", "eu-west-1")
    assert imported.mounts["sse"]["write_headers"] == {"x-amz-server-side-encryption": "AES256"}
    assert f"site:2: {SYNC}: " in imported.stdout and "REPLACE_ME" in imported.stderr


def test_unsupported_mounts_are_named_and_keep_their_paths_from_the_outer_store(tmp_path):
    unsupported = {
        "swift": "swift://box/x", "keys": "s3a://id:a/SECRET@lake/x", "ali": "oss://no-endpoint",
        "short": "s3://x",
    }
    table = "".join(entry(ufs, f"/{name}") for name, ufs in unsupported.items())
    imported = Imported(tmp_path, MINIMAL, table, code=1)
    assert {name: it["uri"] for name, it in imported.mounts.items()} == {"/": "s3://lake", **dict.fromkeys(unsupported, "REPLACE_ME")}
    assert "/swift (swift://box/x) was NOT imported" in imported.stdout
    assert "4 mounts could not be imported" in imported.stderr


@pytest.mark.parametrize(("site", "table", "message"), [
    (f"{ROOT_UFS}=${{a}}\na=${{b}}${{b}}\nb=${{a}}", None, "circular"),
    (f"{ROOT_UFS}=${{alluxio.work.dir}}/ufs", None, "${alluxio.home} is not defined"),
    (f"{MINIMAL}alluxio.worker.ramdisk.size=1GB # RAM", None, "site:2: alluxio.worker.ramdisk"),
    (f"{MINIMAL}alluxio.worker.ramdisk.size=99999PB", None, "is not a size"),
    (f"{MINIMAL}{SYNC}=soon", None, "is not a duration"),
    (f"{MINIMAL}a=C:\\users", None, "site:2: \\u is not followed"),
    ("", None, "found no mount"),
    (b"PK\x03\x04\x00\x00", None, "not a text file"),
    (SITE.encode("latin-1"), None, "site is not a text file in UTF-8"),
    (MINIMAL, TABLE.encode("utf-16-be"), "table is not a text file in UTF-8"),
    (TABLE, None, "pass it with --mounts"),
    (MINIMAL, "Failed to connect to master\n", "lists no mounts"),
    (MINIMAL, entry("s3://one", "/") + entry("s3://two", "/b")[:80], "table:2: incomplete"),
    (MINIMAL, entry("s3://one", "/") + entry("s3://two", "/"), "listed twice"),
    (MINIMAL, entry("s3://one\n/wrapped", "/"), "table:2: incomplete"),
], ids=range(15))
def test_bad_input_writes_nothing(tmp_path, site, table, message):
    imported = Imported(tmp_path, site, table, code=2)
    assert message in imported.stderr
    assert not imported.out.exists()


def test_existing_files_are_replaced_only_with_force(tmp_path):
    credentials = tmp_path / "out" / "larder-credentials"
    credentials.parent.mkdir()
    credentials.write_text("mine")
    credentials.chmod(0o644)
    assert Imported(tmp_path, SITE, code=2).files() == {"larder-credentials": b"mine"}
    Imported(tmp_path, SITE, None, "--force")
    assert "[root]" in credentials.read_text() and credentials.stat().st_mode & 0o777 == 0o600


def test_later_files_take_precedence_and_the_table_may_be_piped(tmp_path):
    (tmp_path / "master").write_text(f"{SYNC}=1hour\n")
    (tmp_path / "worker").write_text(f"{SYNC}=2day\n")
    done = larder("config", "import-alluxio", "master", "worker", "--mounts", "-", cwd=tmp_path,
                  input=entry("s3://lake", "/"))
    assert done.returncode == 0, done.stderr
    assert 'freshness = "2d"' in (tmp_path / "larder.toml").read_text()


def test_larder_reads_and_writes_with_the_imported_configuration(tmp_path, minio, larder_on):
    bucket = minio.bucket()
    minio.s3.put_object(Bucket=bucket, Key="root/a", Body=b"in the root")
    minio.s3.put_object(Bucket=bucket, Key="logs/b", Body=b"nested")
    site = (
        f"aws.accessKeyId={minio.access}\naws.secretKey={minio.secret}\n"
        f"alluxio.underfs.s3.endpoint={minio.url.removeprefix('http://')}\n"
        "alluxio.underfs.s3.disable.dns.buckets=true\n"
    )
    table = entry(f"s3a://{bucket}/root", "/") + entry(f"s3://{bucket}/logs", "/x/logs", "", True)
    imported = Imported(tmp_path / "import", site, table)
    # Only the imported files may lead to the store.
    wrong = {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_SECRET_ACCESS_KEY": "wrong"}
    environment = {**wrong, "LARDER_CONFIG": imported.out / "larder.toml"}
    node = larder_on(minio, {}, environment=environment)
    node.start()
    assert node.s3.get_object(Bucket="larder-root", Key="a")["Body"].read() == b"in the root"
    assert node.s3.get_object(Bucket="x", Key="logs/b")["Body"].read() == b"nested"
    node.s3.put_object(Bucket="larder-root", Key="new", Body=b"written")
    assert minio.s3.get_object(Bucket=bucket, Key="root/new")["Body"].read() == b"written"
    with pytest.raises(node.s3.exceptions.ClientError, match="AccessDenied"):
        node.s3.put_object(Bucket="x", Key="logs/new", Body=b"refused")


def random_properties(generator):
    """Defines `k.0` to `k.7` in random syntax, among comments and other properties."""
    pieces = ["a", "é", " ", "\t", "\f", "=", ":", "#", "!", "\\\\", "\\t", "\\n", "\\z", "\\ ",
              "\\u00e9", "\\ud83d\\ude00", "\\\n", "\\\r\n  ", "\\\r#"]
    lines = [f"k.{number}=unset" for number in range(8)]
    for _ in range(30):
        start = generator.choice(["", "", " \t", "\f", "#", " !", "\\\n"])
        key = generator.choice(["k.", "k\\.", "\\u006b.", "k\\\n  .", "k.\\=", "k.\\ "])
        separator = generator.choice(["=", ":", " ", " = ", "\t:", "==", " : ="])
        value = "".join(generator.choices(pieces, k=generator.randrange(8)))
        if start.strip() in ("#", "!"):
            key, value = "k.", "comment\\"
        lines.append(f"{start}{key}{generator.randrange(8)}{separator}{value}")
    references = "".join(f"<${{k.{number}}}>" for number in range(8))
    lines.insert(0, f"{ROOT_UFS}=s3://lake/{references}")
    return "".join(it + generator.choice(["\n", "\r\n", "\r", "\n\n"]) for it in lines)


@FULL
def test_properties_parse_as_in_java(tmp_path):
    files = [tmp_path / f"{seed}.properties" for seed in range(60)]
    for seed, file in enumerate(files):
        # Java reads Latin-1, and Larder the same text in UTF-8.
        file.write_bytes(random_properties(random.Random(seed)).encode("latin-1"))
    program = ROOT / "tests/system/programs/alluxio/DumpProperties.java"
    dump = subprocess.check_output(["java", "-XX:TieredStopAtLevel=1", program, *files], text=True)
    of_java = [{} for _ in files]
    for line in dump.splitlines():
        index, key, value = line.split(",")
        of_java[int(index)][bytes.fromhex(key).decode()] = bytes.fromhex(value).decode()
    for file, expected in zip(files, of_java, strict=True):
        imported = Imported(tmp_path / file.stem, file.read_bytes().decode("latin-1").encode(), None, "--json")
        values = "".join(f"<{expected.pop(f'k.{number}')}>" for number in range(8))
        assert imported.mounts["/"]["uri"] == f"s3://lake/{values}", file
        skipped = json.loads(imported.stdout)["not_imported"]
        others = {it["property"] for it in skipped if "overrides" not in it["reason"]}
        assert others == expected.keys() - {ROOT_UFS}, file
