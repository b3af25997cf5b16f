# SPDX-License-Identifier: Apache-2.0
"""What botocore makes of AWS profile files, for Larder's own parser to agree with.

Written anew by `LARDER_TEST_UPDATE=1 pytest tests/system/stores/test_profiles.py`; the Rust tests of
`crates/larder-ufs` read the file.
"""

import json
import os
import pathlib
import random

import botocore.session
from botocore.configprovider import ConfiguredEndpointProvider
from botocore.credentials import ConfigProvider, SharedCredentialProvider
from botocore.exceptions import ConfigParseError, InvalidConfigError, PartialCredentialsError

CASES = pathlib.Path(__file__).parents[3] / "crates" / "larder-ufs" / "tests" / "profiles.json"
SETTINGS = ["region", "role_arn", "credential_process", "output", "endpoint_url"]
KEYS = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"]


def written(random, name, value):
    """A setting as people write it."""
    name = random.choice([name, name, name.upper(), name.title()])
    between = random.choice([" = ", "=", " =", ": ", " : "])
    return name + between + value


def section(random, heading, names):
    depth = random.choice(["", "", "  ", "\t", "    "])
    lines = [heading]
    for name in random.sample(names, random.randint(0, len(names))):
        lines.append(depth + written(random, name, random.choice(["a-1", "http://b:1", "c d=e"])))
        if random.random() < 0.2:
            lines.append(random.choice(["", "# said", "  ; said", "\t"]))
    if random.random() < 0.3:
        lines.append(f"{depth}s3 =\n{depth}  endpoint_url = http://special\n{depth}  x = y")
    if random.random() < 0.3:
        lines.append(depth + "services = local")
    return lines


def files(random):
    """A config file and a credentials file."""
    config, credentials = [], []
    headings = ["[default]", "[profile a]", '[profile "b c"]', "[profile  'd']", "[e]", "[DEFAULT]"]
    for heading in random.sample(headings, random.randint(1, 5)):
        config += section(random, heading, SETTINGS)
        if random.random() < 0.3:
            config += [written(random, name, name[4:7]) for name in KEYS]
    if random.random() < 0.5:
        config += ["[services local]", "dynamodb =", "  endpoint_url = http://other"]
        config += ["s3 =", "  endpoint_url = http://local"]
    for heading in random.sample(["[default]", "[a]", "[b c]", "[e]"], random.randint(0, 3)):
        credentials += section(random, heading, ["region", "output"])
        given = KEYS[:random.choice([2, 3])]
        credentials += [written(random, name, "own-" + name[4:7]) for name in given]
    return ["\n".join(lines) + "\n" for lines in (config, credentials)]


def plain(value):
    """A setting that is one line and says something."""
    return value if isinstance(value, str) and value and not value.startswith("\n") else None


def keys(provider):
    found = provider.load()
    return None if found is None else [found.access_key, found.secret_key, found.token]


def told(directory, texts):
    """What botocore makes of the two files, by profile; nothing where it refuses them."""
    config, credentials = [str(directory / name) for name in ("config", "credentials")]
    for path, text in zip((config, credentials), texts, strict=True):
        pathlib.Path(path).write_text(text)
    session = botocore.session.Session()
    session.set_config_variable("config_file", config)
    session.set_config_variable("credentials_file", credentials)

    def of(name):
        full = session.full_config
        profile = full["profiles"].get(name, {})
        endpoint = ConfiguredEndpointProvider(full, profile, "s3", environ={}).provide()
        own, other = SharedCredentialProvider(credentials, name), ConfigProvider(config, name)
        lines = {key: plain(profile.get(key)) for key in SETTINGS[:3]}
        return {"endpoint": plain(endpoint), "keys": [keys(own), keys(other)], **lines}

    try:
        return {name: of(name) for name in ("default", "a", "b c", "d", "e")}
    except (ConfigParseError, InvalidConfigError, PartialCredentialsError):
        return None


def test_the_cases_are_what_botocore_says(tmp_path):
    chance, cases = random.Random(3), []
    while len(cases) < 60:
        texts = files(chance)
        if answers := told(tmp_path, texts):
            cases.append({"config": texts[0], "credentials": texts[1], "told": answers})
    if "LARDER_TEST_UPDATE" in os.environ:
        CASES.write_text("[\n" + ",\n".join(json.dumps(case) for case in cases) + "\n]\n")
    assert json.loads(CASES.read_text()) == cases
